//! The fuzz target `delivery`.
#![no_main]

jetwake_fuzz::target!(checks::delivery::delivery);
