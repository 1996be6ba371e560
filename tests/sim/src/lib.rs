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
//!
//! The hidden modules serve jetwake's own tests and the `jetwake sim` command.
#![forbid(unsafe_code)]

#[doc(hidden)]
pub mod administration;
#[doc(hidden)]
pub mod agenda;
#[doc(hidden)]
pub mod assets;
#[doc(hidden)]
pub mod batches;
#[doc(hidden)]
pub mod bounds;
#[doc(hidden)]
pub mod by_index;
#[cfg(feature = "canaries")]
#[doc(hidden)]
pub mod canaries;
#[doc(hidden)]
pub mod checkers;
#[doc(hidden)]
pub mod client;
#[doc(hidden)]
pub mod clock;
#[doc(hidden)]
pub mod cluster;
pub mod conformance;
#[doc(hidden)]
pub mod coverage;
#[doc(hidden)]
pub mod deliveries;
#[doc(hidden)]
pub mod dice;
#[doc(hidden)]
pub mod disk;
#[doc(hidden)]
pub mod engine;
#[doc(hidden)]
pub mod faults;
#[doc(hidden)]
pub mod formation;
mod generations;
#[doc(hidden)]
pub mod history;
#[doc(hidden)]
pub mod jetstream;
#[doc(hidden)]
pub mod known;
#[doc(hidden)]
pub mod ledger;
#[doc(hidden)]
pub mod log;
#[doc(hidden)]
pub mod lone;
#[doc(hidden)]
pub mod membership;
#[doc(hidden)]
pub mod network;
#[doc(hidden)]
pub mod numbers;
#[doc(hidden)]
pub mod pairs;
#[doc(hidden)]
pub mod plain;
#[doc(hidden)]
pub mod process;
#[doc(hidden)]
pub mod record;
#[doc(hidden)]
pub mod records;
#[doc(hidden)]
pub mod reference;
#[doc(hidden)]
pub mod report;
#[doc(hidden)]
pub mod script;
#[doc(hidden)]
pub mod setup;
#[doc(hidden)]
pub mod shrink;
pub mod simulation;
#[doc(hidden)]
pub mod steps;
#[doc(hidden)]
pub mod store;
#[doc(hidden)]
pub mod story;
#[doc(hidden)]
pub mod trace;
#[doc(hidden)]
pub mod wording;
#[doc(hidden)]
pub mod workload;

#[doc(inline)]
pub use checkers::Violation;
#[doc(inline)]
pub use client::ClientPlan;
#[doc(inline)]
pub use cluster::Cluster;
#[doc(inline)]
pub use coverage::Coverage;
#[doc(inline)]
pub use dice::Dice;
#[doc(inline)]
pub use disk::DiskConditions;
#[doc(inline)]
pub use faults::Fault;
#[doc(inline)]
pub use membership::Change;
#[doc(inline)]
pub use network::{Machine, NetworkConditions};
#[doc(inline)]
pub use setup::Setup;
#[doc(inline)]
pub use simulation::Simulation;
#[doc(inline)]
pub use story::Detail;
