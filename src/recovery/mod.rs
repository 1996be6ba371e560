//! Decides how a replica returns to service after a loss.
//!
//! A group gathers the [`Facts`], calls a function of [`decide`] with its replica's [`Phase`], and
//! performs the result. [`alone`], [`conflict`], [`halt`] and [`rollback`] have the rules for those situations.
//! These functions are pure, and see neither Raft nor a state machine. Raft keeps
//! its voting rules, and a stream fetches its own messages.
//!
//! `docs/design/recovery.md` has the tables and the arguments.

pub(crate) mod alone;
pub(crate) mod conflict;
pub(crate) mod decide;
pub(crate) mod facts;
pub(crate) mod halt;
mod incarnation;
pub(crate) mod lineage;
mod phase;
pub(crate) mod rollback;
pub(crate) mod verdict;

pub(crate) use self::facts::{Company, Facts, Kind, Policy};
pub(crate) use self::incarnation::Incarnation;
pub(crate) use self::phase::Phase;
