//! The fuzz target `record_request`.
#![no_main]

jetwake_fuzz::target!(checks::formats::record_request);
