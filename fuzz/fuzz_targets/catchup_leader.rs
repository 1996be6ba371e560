//! The fuzz target `catchup_leader`.
#![no_main]

jetwake_fuzz::target!(checks::catchups::catchup_leader);
