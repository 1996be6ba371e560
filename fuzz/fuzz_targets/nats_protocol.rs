//! The fuzz target `nats_protocol`.
#![no_main]

jetwake_fuzz::target!(nats::protocol);
