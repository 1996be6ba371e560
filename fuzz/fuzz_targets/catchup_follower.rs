//! The fuzz target `catchup_follower`.
#![no_main]

jetwake_fuzz::target!(checks::catchups::catchup_follower);
