//! The fuzz target `consumer_state`.
#![no_main]

jetwake_fuzz::target!(checks::formats::consumer_state, structured::consumer_state);
