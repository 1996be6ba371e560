//! Events that break the contract between a driver and a node.

use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::ids::{GroupId, Index, LoadId, RequestId, StoreId, WriteId};

/// A bug in the driver: an event that the node's commands do not allow. Unless a variant says
/// otherwise, the node ignores the event.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Misuse {
    /// The event names a group that the node has never had.
    #[error("the node has no group {0}")]
    UnknownGroup(GroupId),
    /// The event reports on a group whose disk has not been opened.
    #[error("an event for group {0} arrived before its Opened")]
    NotOpened(GroupId),
    /// A second [`Event::Opened`](crate::event::Event::Opened) arrived for the group.
    #[error("group {0} was opened twice")]
    OpenedTwice(GroupId),
    /// The disk has opened a group without having sent [`Event::Generations`](crate::Event::Generations).
    /// The group halts, because the node could not notice that the disk was restored.
    #[error(
        "group {0} was opened before Event::Generations; send the disk's record first, or turn off \
         Setup::disk.generations"
    )]
    NoGenerations(GroupId),
    /// The event names a log write that the driver has not polled. The node takes it to mean the
    /// last write that was polled.
    #[error("write {found} was reported, but the last write issued is {issued}")]
    WriteNotIssued {
        /// The id in the event.
        found: WriteId,
        /// The last id that the driver polled.
        issued: WriteId,
    },
    /// The event names a store write that the driver has not polled. The node takes it to mean the
    /// last store write that was polled.
    #[error("store write {found} was reported, but the last one issued is {issued}")]
    StoreNotIssued {
        /// The id in the event.
        found: StoreId,
        /// The last id that the driver polled.
        issued: StoreId,
    },
    /// The event completes a load or read that was never issued, or was completed before.
    #[error("load {0} was never issued, or was completed before")]
    UnknownLoad(LoadId),
    /// The event completes a load or read of another kind, as `Event::Read` would for a
    /// `Command::Load`. The node still awaits the right event.
    #[error("load {0} was completed by an event for another kind of command")]
    WrongCompletion(LoadId),
    /// [`Event::Loaded`](crate::event::Event::Loaded) has no record. The node handles it as a load
    /// that made no progress.
    #[error("load {0} returned no record; a load that finds none must fail")]
    EmptyLoad(LoadId),
    /// The state machine reports a record that it was not given.
    #[error("group {group} was applied through {found}, but dispatched only through {dispatched}")]
    NotDispatched {
        /// The group.
        group: GroupId,
        /// The index in the event.
        found: Index,
        /// The last record that the node dispatched.
        dispatched: Index,
    },
    /// A state machine reports on a group whose state machine is part of the core.
    #[error("group {0} is not a plain group, so the driver has no state machine for it")]
    NotPlain(GroupId),
    /// The request has the id of a pending [`Event::Submit`](crate::event::Event::Submit). Only that
    /// earlier request gets a response.
    #[error("request {0} is still pending, so its id cannot be used again")]
    RepeatedRequest(RequestId),
}
