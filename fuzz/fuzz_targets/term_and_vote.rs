//! The fuzz target `term_and_vote`.
#![no_main]

jetwake_fuzz::target!(checks::formats::term_and_vote);
