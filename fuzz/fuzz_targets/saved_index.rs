//! The fuzz target `saved_index`.
#![no_main]

jetwake_fuzz::target!(checks::indexes::saved_index);
