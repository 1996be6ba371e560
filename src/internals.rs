//! What jetwake's other crates and its tests need of the core. It promises nothing.

pub use crate::jetstream::api::rules::{consumer_check, consumer_request};
pub use crate::jetstream::refusal_without_jetstream;
