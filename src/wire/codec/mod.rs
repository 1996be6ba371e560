//! Building blocks of the formats: buffers, varints, Go-compatible JSON and S2 compression.

pub(super) mod buffer;
pub(super) mod extra_fields;
pub(crate) mod go_json;
mod go_shapes;
pub(super) mod go_time;
mod json_path;
pub(super) mod newer_fields;
pub(crate) mod peer_text;
pub(super) mod reader;
pub mod s2;
pub mod s2_stream;
pub(super) mod varint;
