//! The fuzz target `delete_range`.
#![no_main]

jetwake_fuzz::target!(checks::formats::delete_range, structured::delete_range; json);
