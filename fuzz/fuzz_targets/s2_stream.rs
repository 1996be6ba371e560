//! The fuzz target `s2_stream`.
#![no_main]

jetwake_fuzz::target!(checks::formats::s2_stream);
