//! The fuzz target `vote`.
#![no_main]

jetwake_fuzz::target!(checks::formats::vote);
