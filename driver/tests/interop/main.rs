//! Real nats-servers, and our nodes and tools among them: the rows of `docs/interop.md`.
//!
//! A test that finds no Go says so and passes; where `CI` is `true` it fails.

mod access;
mod backup;
mod bed;
mod beds;
mod catchups;
mod churn;
mod cli;
mod clients;
mod connection;
mod consuming;
mod delivery_parity;
mod demo;
mod differential;
mod faults;
mod features;
mod follow;
mod gate;
mod hostile;
mod lead;
mod leaders;
mod leaf;
mod member;
mod migration;
mod mixed;
mod nodes;
mod observe;
mod ours;
#[path = "../ports/mod.rs"]
mod ports;
mod quorums;
mod random;
mod raw;
mod reads;
mod served;
mod serving;
mod shadow;
mod stalled_client;
mod stand_in;
mod tap;
