//! The meta group: the assignment of streams and consumers to servers, and the JetStream API
//! requests that change or query it.
//!
//! * State: `meta` is the state machine and `assignments` its state. `recovery` stages the log
//!   after a restart, `bootstrap` tracks which groups are new to this disk, and `inflight` tracks
//!   the leader's proposals. `stream_index` finds streams by subject and by server, and
//!   `committed` collects the changes that NATS clients wait for.
//! * Placement: `servers` describes the servers. `placement` selects among them for streams and
//!   `consumer_group` for consumers; `consumer_remap` moves consumers after their stream.
//! * Changes: `call` and `api` parse client requests, and `requests` turns them into proposals.
//!   `stream_request` and `consumer_request` decide on them, using the rules in `stream_check`,
//!   `consumer_check` and `levels`.
//! * Queries: `info` and `alternates` report where a stream is, `info_request` decides which
//!   replica responds, and `info_fanout` collects the responses.

pub mod alternates;
pub mod api;
pub mod assignments;
mod bootstrap;
pub(crate) mod call;
pub(crate) mod committed;
pub mod consumer_check;
pub mod consumer_group;
mod consumer_remap;
pub mod consumer_request;
pub(crate) mod deletions;
pub mod inflight;
pub mod info;
pub mod info_fanout;
pub mod info_request;
pub mod levels;
pub mod meta;
mod moves;
mod origin_check;
pub(crate) mod own_settings;
pub mod placement;
pub mod recovery;
pub mod requests;
pub mod servers;
pub(crate) mod snapshot_steps;
pub mod stream_check;
mod stream_index;
pub mod stream_request;

#[doc(hidden)]
pub use info_fanout as gathering;
#[doc(hidden)]
pub use requests as wishes;
