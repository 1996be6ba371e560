//! One member of one group, with its recovery.

mod actions;
mod alone;
mod census;
mod describe;
mod divergence;
mod encounters;
mod halted;
mod inputs;
mod member;
mod opening;
mod rollback;

pub(crate) use self::actions::Action;
pub(crate) use self::census::{Census, STUCK};
pub(crate) use self::divergence::CONFLICT;
pub(crate) use self::encounters::{Reaction, Response, send};
pub(crate) use self::inputs::{Machine, StreamView, Surroundings};
pub(crate) use self::member::Member;
pub(crate) use self::opening::{Opening, Successor};
