//! Plumbing that all groups of a node share. The crate root re-exports these modules, hidden from
//! the docs, for tests and the simulator.

pub(crate) mod allowances;
pub(crate) mod api_json;
pub(crate) mod binary;
pub mod budget;
pub(crate) mod client_link;
pub(crate) mod clock_lead;
pub(crate) mod cluster_facts;
pub mod common;
pub(crate) mod contacts;
pub mod context;
pub(crate) mod credits;
pub(crate) mod filter_tree;
pub(crate) mod fitness;
pub(crate) mod hashed;
pub(crate) mod occupancy;
pub(crate) mod opaque_box;
pub(crate) mod open_batches;
pub mod outbox;
pub(crate) mod pairs;
pub mod random;
pub(crate) mod resend;
pub mod sorted;
pub(crate) mod stored_header;
pub(crate) mod submitted;
pub(crate) mod trail;
pub(crate) mod turns;
pub mod usage;
pub(crate) mod work;
