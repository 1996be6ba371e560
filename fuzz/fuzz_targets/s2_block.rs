//! The fuzz target `s2_block`.
#![no_main]

jetwake_fuzz::target!(checks::formats::s2_block);
