//! Runs in which the nodes serve JetStream clients over leaf connections to a NATS server.
//!
//! `server` routes the messages, `plan` draws the streams and consumers, and `clients` creates and
//! uses them through the JetStream API.

pub(crate) mod clients;
pub(crate) mod plan;
pub(crate) mod server;

pub use crate::workload::attempt_jetstream as attempt;

/// The states that a good number of these runs reaches.
pub const STATES: &[&str] = &[
    "acks confirmed",
    "catchups of logs",
    "catchups of streams",
    "consumers created",
    "crashes",
    "dead letters",
    "elections won",
    "key writes accepted",
    "key writes refused",
    "leaf connections lost",
    "members added",
    "members removed",
    "messages deleted",
    "messages mirrored",
    "messages pulled",
    "messages pushed",
    "messages redelivered",
    "messages removed from work queues",
    "messages sourced",
    "publishes acknowledged",
    "pulls ended by a leader change",
    "snapshots installed",
    "streams changed",
    "streams created",
    "truncations",
];
