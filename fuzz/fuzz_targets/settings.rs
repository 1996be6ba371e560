//! The fuzz target `settings`.
#![no_main]

jetwake_fuzz::target!(driver::settings);
