//! The fuzz target `nats_urls`.
#![no_main]

jetwake_fuzz::target!(driver::nats_urls);
