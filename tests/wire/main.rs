//! The wire formats, against vectors that nats-server made and against themselves.

mod assignments;
mod batch;
mod binary_server;
mod common;
mod consumer_state;
mod every;
#[path = "../golden/formats.rs"]
mod formats;
#[path = "../golden/mod.rs"]
mod golden;
mod json;
mod json_round_trip;
mod json_server;
mod json_shapes;
mod newer_fields;
mod raft;
mod round_trip;
mod sequence_set;
mod stream_message;
mod stream_state;
#[cfg(feature = "arbitrary")]
#[path = "../../fuzz/src/structured/mod.rs"]
pub mod structured;
mod subjects;
