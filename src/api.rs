//! Helpers for a driver that handles JetStream API requests or stream configurations itself.
//!
//! * [`ApiRequest::parse`] parses a request, and [`refusal`] encodes an error response.
//! * [`check_stream`] applies nats-server's rules and defaults to a stream configuration,
//!   [`check_update`] validates a change to one, and [`check_config`] rejects the features that
//!   need the meta group, or that jetwake does not support.
//! * [`Change`] names a membership change that a client requests.
//!
//! The JSON documents themselves are in [`wire`](crate::wire).

#[doc(inline)]
pub use crate::jetstream::api::request::{ApiRequest, Part, Refused, refusal};
#[doc(inline)]
pub use crate::jetstream::api::rules::consumer_request::Action;
#[doc(inline)]
pub use crate::jetstream::api::rules::stream_check::{check as check_stream, check_update};
#[doc(inline)]
pub use crate::raft::Change;
#[doc(inline)]
pub use crate::stream::check_config;
