//! The fuzz target `stream_assignment`.
#![no_main]

jetwake_fuzz::target!(checks::formats::stream_assignment, structured::stream_assignment; json);
