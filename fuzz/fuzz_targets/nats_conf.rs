//! The fuzz target `nats_conf`.
#![no_main]

jetwake_fuzz::target!(conf::read);
