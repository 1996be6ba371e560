//! The fuzz target `router_client`.
#![no_main]

jetwake_fuzz::target!(router::client);
