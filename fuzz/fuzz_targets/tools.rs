//! The fuzz target `tools`.
#![no_main]

jetwake_fuzz::target!(driver::tools);
