//! The fuzz target `append_response`.
#![no_main]

jetwake_fuzz::target!(checks::formats::append_response);
