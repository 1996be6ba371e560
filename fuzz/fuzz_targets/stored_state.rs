//! The fuzz target `stored_state`.
#![no_main]

jetwake_fuzz::target!(checks::cluster::stored_state);
