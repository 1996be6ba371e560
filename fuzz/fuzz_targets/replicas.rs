//! The fuzz target `replicas`.
#![no_main]

jetwake_fuzz::target!(checks::replicas::replicas);
