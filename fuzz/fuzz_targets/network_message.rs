//! The fuzz target `network_message`.
#![no_main]

jetwake_fuzz::target!(driver::network_message);
