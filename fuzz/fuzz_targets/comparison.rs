//! The fuzz target `comparison`.
#![no_main]

jetwake_fuzz::target!(checks::formats::comparison, structured::comparison);
