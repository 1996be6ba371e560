//! The node's requests to send large messages while its output is
//! [rationed](crate::event::ClientEvent::Rationed), and the credits that it has got.
//!
//! Invariant: the driver responds to every request, and all that wait try again at each response.

use bytes::Bytes;

use crate::internal::sorted::{SortedMap, SortedSet};
use crate::time::{Duration, Time};

/// Maximum requests without a response. Further readers ask once there is one.
const MAX_ASKED: usize = 4096;
/// The time after which an unused credit is void, because its request has probably ended.
const VALIDITY: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(crate) struct Credits {
    asked: SortedSet<Bytes>,
    /// Each with the end of its validity.
    granted: SortedMap<Bytes, Time>,
}

impl Credits {
    pub(crate) fn has(&self, inbox: &Bytes) -> bool {
        self.granted.contains_key(inbox)
    }

    pub(crate) fn awaits(&self, inbox: &Bytes) -> bool {
        self.asked.contains(inbox)
    }

    /// Records a request. Returns false if it must not be sent.
    pub(crate) fn ask(&mut self, inbox: &Bytes) -> bool {
        self.asked.len() < MAX_ASKED && self.asked.insert(inbox.clone())
    }

    /// Handles a response, which may be for another shard.
    pub(crate) fn grant(&mut self, now: Time, inbox: Bytes) {
        self.granted.retain(|_, until| *until > now);
        if self.asked.remove(&inbox) {
            self.granted.insert(inbox, now + VALIDITY);
        }
    }

    pub(crate) fn spend(&mut self, inbox: &Bytes) {
        self.granted.remove(inbox);
    }
}
