//! The fuzz target `router_leaf`.
#![no_main]

jetwake_fuzz::target!(leaves::input);
