//! The fuzz target `consumer_info`.
#![no_main]

jetwake_fuzz::target!(checks::formats::consumer_info, structured::consumer_info; json);
