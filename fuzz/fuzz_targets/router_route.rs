//! The fuzz target `router_route`.
#![no_main]

jetwake_fuzz::target!(router::route);
