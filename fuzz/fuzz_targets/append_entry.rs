//! The fuzz target `append_entry`.
#![no_main]

jetwake_fuzz::target!(checks::formats::append_entry, structured::append_entry);
