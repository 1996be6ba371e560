//! The fuzz target `subject`.
#![no_main]

jetwake_fuzz::target!(checks::subjects::subject);
