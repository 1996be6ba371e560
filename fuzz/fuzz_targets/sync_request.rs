//! The fuzz target `sync_request`.
#![no_main]

jetwake_fuzz::target!(checks::formats::sync_request, structured::sync_request; json);
