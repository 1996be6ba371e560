//! The fuzz target `catchup_cluster`.
#![no_main]

jetwake_fuzz::target!(checks::catchups::catchup_cluster);
