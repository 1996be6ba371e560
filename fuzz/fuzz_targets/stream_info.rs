//! The fuzz target `stream_info`.
#![no_main]

jetwake_fuzz::target!(checks::formats::stream_info, structured::stream_info; json);
