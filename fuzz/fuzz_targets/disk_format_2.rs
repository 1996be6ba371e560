//! The fuzz target `disk_format_2`.
#![no_main]

jetwake_fuzz::target!(format_2::convert);
