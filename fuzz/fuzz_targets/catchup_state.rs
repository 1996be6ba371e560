//! The fuzz target `catchup_state`.
#![no_main]

jetwake_fuzz::target!(checks::formats::catchup_state, structured::catchup_state);
