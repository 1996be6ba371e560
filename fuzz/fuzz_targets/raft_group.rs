//! The fuzz target `raft_group`.
#![no_main]

jetwake_fuzz::target!(checks::lives::raft_group);
