//! The fuzz target `control`.
#![no_main]

jetwake_fuzz::target!(checks::formats::control);
