//! JSON of the JetStream API: configurations, responses and errors.

pub(super) mod cluster_info;
pub(super) mod consumer_config;
pub(super) mod consumer_info;
pub(super) mod error;
mod error_table;
pub(super) mod list;
pub(super) mod newer_config;
pub(super) mod publish_ack;
pub(super) mod stream_config;
pub(super) mod stream_info;
