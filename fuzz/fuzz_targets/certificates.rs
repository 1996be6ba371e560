//! The fuzz target `certificates`.
#![no_main]

jetwake_fuzz::target!(driver::certificates);
