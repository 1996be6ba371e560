//! Clusters of real nodes on a simulated network, disk and clock.

mod common;
mod consumer;
mod determinism;
mod disk_corruption;
mod divergence;
mod jepsen;
mod kit;
mod membership;
mod outcomes;
mod raft;
mod random_schedules;
mod self_managed;
mod stream;
