//! Runs in which the nodes serve JetStream clients over leaf connections to a NATS server.
//!
//! `server` routes the messages, `plan` draws the streams and consumers, and `clients` creates and
//! uses them through the JetStream API. With [`attempt_routed_on`], `routers` takes the server's place.

pub(crate) mod backups;
pub(crate) mod clients;
mod edge;
pub(crate) mod fast_batches;
pub(crate) mod plan;
pub(crate) mod rights;
pub(crate) mod routers;
pub(crate) mod server;
pub(crate) mod updates;
pub(crate) mod watcher;

pub use crate::workload::{attempt_jetstream as attempt, attempt_routed_on};

/// The states that a few hundred of these runs reach.
pub const STATES: &[&str] = &[
    "acks confirmed",
    "catchups of logs",
    "catchups of streams",
    "consumers created",
    "consumers updated",
    "crashes",
    "dead letters dropped",
    "dead letters parked",
    "dead letters stored",
    "dead letters",
    "elections won",
    "events that share a turn",
    "fast batches acknowledged",
    "fast batches completed",
    "key gets answered",
    "key writes accepted",
    "key writes refused",
    "leaf connections lost",
    "markers left where a subject had ended",
    "members added",
    "members removed",
    "memory streams restarted",
    "memory budgets filled",
    "messages deferred",
    "messages refused at the budget",
    "subjects refused at the budget",
    "schedules refused at the budget",
    "replicas refused at the budget",
    "batches refused at the budget",
    "ids refused at the budget",
    "messages deleted",
    "messages mirrored",
    "messages pulled",
    "messages pushed",
    "messages redelivered",
    "messages removed by age",
    "messages removed by limits",
    "messages removed by rollups",
    "messages removed from interest streams",
    "messages removed from work queues",
    "messages removed on request",
    "messages sourced through a consumer",
    "messages sourced",
    "publishes acknowledged",
    "publishes repeated",
    "mirrors cut",
    "readers that went back",
    "pulls ended by a leader change",
    "backups checked",
    "backups that outlasted a removal",
    "schedules fired",
    "snapshots installed",
    "starts with a memory budget",
    "starts with several shards",
    "streams changed",
    "streams created",
    "truncations",
    "unclaimed messages kept",
];
