//! The fuzz target `catchup_network`.
#![no_main]

jetwake_fuzz::target!(checks::catchups::catchup_network);
