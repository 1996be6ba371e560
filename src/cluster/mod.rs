//! The meta group: the assignment of streams and consumers to servers.
//!
//! * State: `meta` is the state machine and `assignments` its state. `recovery` stages the log
//!   after a restart, `bootstrap` tracks which groups are new to this disk, and `inflight` tracks
//!   the leader's proposals. `stream_index` finds streams by subject and by server, and
//!   `committed` collects the changes that NATS clients wait for.
//! * Placement: `servers` describes the servers. `placement` selects among them for streams and
//!   `consumer_group` for consumers; `consumer_remap` moves consumers after their stream.
//! * Configurations: `configs` and `levels`. `proposal` has the leader's changes to them.
//! * Queries: `info` and `alternates` report where a stream is, and `info_request` decides which
//!   replica responds.

pub(crate) mod alternates;
pub(crate) mod assignments;
mod bootstrap;
pub(crate) mod committed;
pub(crate) mod configs;
pub(crate) mod consumer_group;
mod consumer_remap;
pub(crate) mod deletions;
pub(crate) mod headroom;
pub(crate) mod inflight;
pub(crate) mod info;
pub(crate) mod info_request;
pub(crate) mod levels;
pub(crate) mod meta;
pub(crate) mod placement;
pub(crate) mod proposal;
pub(crate) mod recovery;
pub(crate) mod servers;
pub(crate) mod snapshot_steps;
mod stream_index;

pub(crate) mod watches;
