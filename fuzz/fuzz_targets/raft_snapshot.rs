//! The fuzz target `raft_snapshot`.
#![no_main]

jetwake_fuzz::target!(checks::formats::raft_snapshot, structured::raft_snapshot);
