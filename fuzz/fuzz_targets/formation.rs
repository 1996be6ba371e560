//! The fuzz target `formation`.
#![no_main]

jetwake_fuzz::target!(checks::formation::formation);
