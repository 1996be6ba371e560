//! A deterministic simulator of jetwake clusters. It runs the same [`Node`](jetwake::node::Node) as
//! a driver does, with a network, disks and clocks that one seed determines.
//!
//! * [`Simulation`] runs your state machine, workload and invariants under random faults.
//! * [`conformance::check`] tests your disk against the contract of commands.
//! * [`Cluster`] runs a scenario that you write, starting from a [`Setup`].
//!
//! Runs use no threads, real clocks or hash order, so a seed gives the same result on every
//! machine. The simulator checks Raft's safety properties and the rules of streams after every
//! step.
//!
//! ```
//! use jetwake_sim::{Cluster, Setup};
//! let mut cluster = Cluster::new(1, Setup::plain(3));
//! let leader = cluster.wait_for_leader(jetwake::ids::GroupId(0));
//! cluster.crash(leader);
//! let next = cluster.wait_for_leader(jetwake::ids::GroupId(0));
//! assert_ne!(leader, next);
//! ```
#![forbid(unsafe_code)]

mod administration;
mod agenda;
mod assets;
mod batches;
mod bounds;
mod by_index;
#[cfg(feature = "canaries")]
mod canaries;
mod checkers;
mod client;
mod clock;
mod cluster;
pub mod conformance;
mod coverage;
mod deliveries;
mod dice;
mod disk;
mod engine;
mod faults;
mod formation;
mod generations;
mod history;
#[doc(hidden)]
pub mod internals;
mod jetstream;
mod known;
mod ledger;
mod log;
mod lone;
mod membership;
mod network;
mod numbers;
mod pairs;
mod plain;
mod process;
mod record;
mod records;
mod reference;
mod report;
mod script;
mod setup;
mod shrink;
pub mod simulation;
mod steps;
mod store;
mod story;
mod trace;
mod wording;
mod workload;

pub use checkers::Violation;
pub use client::ClientPlan;
pub use cluster::Cluster;
pub use coverage::Coverage;
pub use dice::Dice;
pub use disk::DiskConditions;
pub use faults::Fault;
pub use membership::Change;
pub use network::{Machine, NetworkConditions};
pub use setup::Setup;
pub use simulation::Simulation;
pub use story::Detail;
