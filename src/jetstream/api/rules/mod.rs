//! nats-server's rules for changes, as functions of a request and the assignments.
//!
//! `requests` turns a request into a proposal, with `stream_request`, `consumer_request` and `moves`.
//! The other modules check configurations.

pub mod consumer_check;
pub mod consumer_request;
mod existing;
mod moves;
mod origin_check;
mod own_settings;
mod quotas;
pub(crate) mod requests;
pub(crate) mod stream_check;
pub(crate) mod stream_request;
