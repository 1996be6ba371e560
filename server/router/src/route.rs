//! Routes: one ordered connection to the router of each other node, for interest and messages.
//!
//! A route never drops a frame. If it cannot keep up, it is closed, both sides forget each other's
//! subscriptions, and the next route begins with all of them.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::Identity;
use crate::accounts::Space;
use crate::connections::Excess;
use crate::frame::Frame;

/// The unwritten bytes at which a route is closed.
pub(crate) const MAX_ROUTE_PENDING: usize = 256 << 20;
pub(crate) const PING_INTERVAL: Duration = Duration::from_secs(1);
/// The intervals without input from which a queue group's messages avoid a route.
const SUSPECT_INTERVALS: u32 = 2;

/// The addresses at which a server takes each kind of connection. Each is empty if there is none.
#[derive(Debug, Default)]
pub(crate) struct Addresses<T> {
    pub(crate) standard: T,
    pub(crate) websocket: T,
    pub(crate) leaves: T,
}

impl<'a> Addresses<&'a str> {
    pub(crate) fn of(identity: &'a Identity) -> Self {
        Self {
            standard: &identity.advertise,
            websocket: identity.websocket.as_ref().map_or("", |listener| &listener.advertise),
            leaves: &identity.leaves.advertise,
        }
    }

    pub(crate) const fn frame(&self) -> Frame<'a> {
        Frame::Address {
            standard: self.standard.as_bytes(),
            websocket: self.websocket.as_bytes(),
            leaves: self.leaves.as_bytes(),
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct Route {
    pub(crate) name: String,
    /// The other server's ID. It comes with the first frames.
    pub(crate) id: Option<String>,
    pub(crate) addresses: Addresses<String>,
    /// The entries in which the other node has subscribers.
    pub(crate) entries: BTreeSet<usize>,
    /// The accounts of which the other node's JetStream takes no more for now.
    pub(crate) full: BTreeSet<Space>,
    pub(crate) excess: Excess,
    /// The last barrier that the other node has passed, if it knows barriers.
    pub(crate) confirmed: Option<u64>,
    /// The ping intervals since the last input. They are counted, so that a pause of this process is one.
    silent_intervals: u32,
}

impl Route {
    pub(crate) fn new(name: &str) -> Self {
        Self { name: name.into(), ..Self::default() }
    }

    /// Whether the other node may be paused or cut off.
    pub(crate) const fn is_suspect(&self) -> bool {
        self.silent_intervals >= SUSPECT_INTERVALS
    }

    pub(crate) const fn note_input(&mut self) {
        self.silent_intervals = 0;
    }

    /// Counts a ping interval. Returns the length of the silence.
    pub(crate) fn count_interval(&mut self, is_silent: bool) -> Duration {
        self.silent_intervals = if is_silent { self.silent_intervals.saturating_add(1) } else { 0 };
        PING_INTERVAL * self.silent_intervals
    }
}
