//! What the node's memory allows a group at present. `groups::memory` decides it.

/// The default is that of a node without [`Event::Adapt`](crate::event::Event::Adapt).
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Allowances {
    /// Whether the node has had that event.
    pub(crate) adapts: bool,
    /// Whether a log may keep records that only a lagging follower needs.
    pub(crate) spares_records: bool,
    /// The most messages whose index one stream keeps in memory.
    pub(crate) resident_messages: Option<u64>,
    /// The bytes of the streams in memory and their limit, while they exceed it.
    pub(crate) full: Option<(u64, u64)>,
}
