//! The fuzz target `snapshot_transfer`.
#![no_main]

jetwake_fuzz::target!(checks::formats::snapshot_transfer, structured::snapshot_transfer);
