//! The signed claims of NATS, and the decision to admit a client, without I/O, a clock or randomness.
//!
//! This crate is a part of `jetwake-serve`, and has no API for other programs.
//!
//! Tokens are read as nats-server reads them. Upstream: `auth.go`, `auth_callout.go`, and `nats-io/jwt`.

mod account;
mod algorithm;
mod applicant;
mod callout;
mod delete_request;
mod encoding;
#[doc(hidden)]
pub mod internals;
mod json;
mod key;
mod networks;
mod operator;
mod pass;
mod permissions;
mod refusal;
mod registry;
mod settings;
mod template;
mod times;
mod token;
mod trust;
mod user;
mod validity;
mod xkey;
