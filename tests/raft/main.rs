//! One real node whose peers, disk and clock are the test's: the rules of consensus.

mod catchup;
#[path = "../support/cluster.rs"]
mod cluster;
mod common;
mod damage;
mod disk_faults;
mod failover;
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
mod rules;
mod sleep;
mod terms;
mod trace;
