//! The fuzz target `stream_message`.
#![no_main]

jetwake_fuzz::target!(checks::formats::stream_message, structured::stream_message);
