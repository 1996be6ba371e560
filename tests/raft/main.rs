//! One real node whose peers, disk and clock are the test's: the rules of consensus.

mod catchup;
#[path = "../support/cluster.rs"]
mod cluster;
mod common;
mod damage;
mod disk_faults;
mod failover;
#[path = "../../fuzz/src/checks/replicas/mod.rs"]
pub mod fuzzed;
#[path = "../golden/mod.rs"]
mod golden;
mod group;
mod known_bugs;
mod large_snapshots;
mod log_repair;
mod many_groups;
mod model;
mod nrg;
mod outcomes;
mod replica;
mod rules;
mod sleep;
mod terms;
mod trace;
