//! The fuzz target `legacy_stream_state`.
#![no_main]

jetwake_fuzz::target!(checks::formats::legacy_stream_state, structured::legacy_stream_state; json);
