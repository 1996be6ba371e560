//! The fuzz target `meta_snapshot`.
#![no_main]

jetwake_fuzz::target!(checks::formats::meta_snapshot, structured::meta_snapshot; json);
