//! The fuzz target `sequence_set`.
#![no_main]

jetwake_fuzz::target!(checks::formats::sequence_set, structured::sequence_set);
