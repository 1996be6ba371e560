//! The fuzz target `frame`.
#![no_main]

jetwake_fuzz::target!(frames::frame);
