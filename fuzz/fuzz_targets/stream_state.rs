//! The fuzz target `stream_state`.
#![no_main]

jetwake_fuzz::target!(checks::formats::stream_state, structured::stream_state);
