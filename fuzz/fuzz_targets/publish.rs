//! The fuzz target `publish`.
#![no_main]

jetwake_fuzz::target!(checks::publishes::publish);
