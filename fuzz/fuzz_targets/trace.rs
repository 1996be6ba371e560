//! The fuzz target `trace`.
#![no_main]

jetwake_fuzz::target!(checks::traces::trace);
