//! The fuzz target `nats_server`.
#![no_main]

jetwake_fuzz::target!(driver::nats_server);
