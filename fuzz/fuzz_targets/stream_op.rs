//! The fuzz target `stream_op`.
#![no_main]

jetwake_fuzz::target!(checks::formats::stream_op, structured::configure_stream; json);
