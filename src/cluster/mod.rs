//! The cluster: who holds which stream and consumer, and what clients are told of it.
//!
//! The rooms: `assignments` is the state of the meta group, `founding` knows which groups are new to this disk,
//! `recovery` what a restart gathers of its log before anything starts, `inflight` what its leader proposed;
//! `servers` is what is known of servers, `placement` chooses among them for streams and `consumer_group` for
//! consumers; `api` reads what clients ask, `stream_request` and `consumer_request` decide on it, by the rules of
//! `stream_check`, `consumer_check` and `levels`; `meta` is the machine of the meta group, `wishes` what its leader
//! makes of them, and `following` what it proposes for the consumers of a stream that was moved; `info` and
//! `alternates` tell clients where a stream is, `info_request` who of its members does, and `gathering` waits for
//! them.

pub mod alternates;
pub mod api;
pub mod assignments;
mod bootstrap;
pub mod consumer_check;
pub mod consumer_group;
mod consumer_remap;
pub mod consumer_request;
pub mod inflight;
pub mod info;
pub mod info_fanout;
pub mod info_request;
pub mod levels;
pub mod meta;
pub mod placement;
pub mod recovery;
pub mod requests;
pub mod servers;
pub mod stream_check;
pub mod stream_request;

#[doc(hidden)]
pub use info_fanout as gathering;
#[doc(hidden)]
pub use requests as wishes;
