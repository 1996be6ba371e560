//! The fuzz target `consumer_assignment`.
#![no_main]

jetwake_fuzz::target!(checks::formats::consumer_assignment, structured::consumer_assignment; json);
