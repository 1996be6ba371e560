//! The fuzz target `state_machine`.
#![no_main]

jetwake_fuzz::target!(checks::machines::state_machine);
