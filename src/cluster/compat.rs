//! The released paths of the API's modules. Nothing in this crate uses them.

pub use crate::jetstream::api::meta::{info_fanout, info_fanout as gathering};
pub use crate::jetstream::api::request as api;
pub use crate::jetstream::api::rules::{
    consumer_check, consumer_request, requests, requests as wishes, stream_check, stream_request,
};
