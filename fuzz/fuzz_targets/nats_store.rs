//! The fuzz target `nats_store`.
#![no_main]

jetwake_fuzz::target!(nats_store::read);
