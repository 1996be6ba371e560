//! The fuzz target `node_events`.
#![no_main]

jetwake_fuzz::target!(structured::node_events, structured::interface);
