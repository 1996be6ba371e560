//! The fuzz target `go_time`.
#![no_main]

jetwake_fuzz::target!(checks::formats::go_time);
