//! What a store remembers of the stream's schedules: which there are, and when each sends next. The messages that
//! said so may be gone, as what a schedule has sent, or what took its place.
//!
//! Upstream: `encode` and `decode` of `MsgScheduling` in `server/scheduler.go`, whose file is written now and then too.
//! What was said since is read from the messages that are left.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::command::StoreChange;
use crate::ids::Sequence;
use crate::outbox::Outbox;
use crate::stream::Stream;
use crate::stream::contents::Contents;
use crate::time::{Duration, Time};

/// Rest between two notes of the schedules, for each mebibyte of them.
const PERSIST_INTERVAL: Duration = Duration::from_secs(60);
const MEBIBYTE: u64 = 1 << 20;

/// The schedules that there were at some message.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(in crate::stream) struct PersistedSchedules {
    /// The last message of the stream then.
    pub(in crate::stream) last: Sequence,
    /// When each sends next, by the message that it is.
    pub(in crate::stream) next: BTreeMap<Sequence, i64>,
}

/// When the store is told next.
#[derive(Debug, Default)]
pub(in crate::stream) struct PersistTimer {
    /// Whether the schedules are others than it was told.
    pub(in crate::stream) due: bool,
    after: Time,
}

impl Stream {
    /// What the store remembers of the schedules; before [`open`](Self::open). If that cannot be read, the messages say
    /// as much as they can.
    pub fn remember_schedules(&mut self, persisted: Option<&Bytes>) {
        let read = |bytes: &Bytes| postcard::from_bytes(bytes).ok();
        self.contents.schedules.restore(persisted.and_then(read));
    }
}

impl Contents {
    /// Has the store remember the schedules, if they have changed: the messages alone do not say which have ended, and
    /// the snapshot that did is forgotten.
    pub(in crate::stream) fn persist_schedules_now(&mut self, out: &mut Outbox, now: Time) {
        self.schedules.persist_timer.after = now;
        self.persist_schedules(out, now);
    }

    /// Has the store remember the schedules, if they have changed and it is time for it.
    pub(in crate::stream) fn persist_schedules(&mut self, out: &mut Outbox, now: Time) {
        let persist_timer = &mut self.schedules.persist_timer;
        if !persist_timer.due || now < persist_timer.after {
            return;
        }
        let persisted =
            PersistedSchedules { last: self.index.last(), next: self.schedules.times() };
        let bytes: Vec<u8> = postcard::to_allocvec(&persisted).unwrap_or_default();
        let mebibytes = bytes.len() as u64 / MEBIBYTE + 1;
        let after = now + Duration::from_secs(PERSIST_INTERVAL.as_secs().saturating_mul(mebibytes));
        self.schedules.persist_timer = PersistTimer { due: false, after };
        self.put(out, StoreChange::Schedules(bytes.into()), 0);
    }
}
