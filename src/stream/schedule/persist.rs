//! Persists a stream's schedules and their next firing times. The messages that determined them,
//! such as produced messages and replacements, may have been deleted.
//!
//! Upstream: `encode` and `decode` of `MsgScheduling` in `server/scheduler.go`, whose file is also
//! written only periodically. Later changes are recovered from the remaining messages.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::command::StoreChange;
use crate::ids::Sequence;
use crate::internal::outbox::Outbox;
use crate::stream::Stream;
use crate::stream::contents::Contents;
use crate::time::{Duration, Time};

/// The minimum interval between two writes of the schedules, per MiB of their encoding.
const PERSIST_INTERVAL: Duration = Duration::from_secs(60);
const MEBIBYTE: u64 = 1 << 20;

/// The schedules as of one message.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(in crate::stream) struct PersistedSchedules {
    /// The stream's last sequence at that point.
    pub(in crate::stream) last: Sequence,
    /// Each schedule's next firing time, by the sequence of its message.
    pub(in crate::stream) next: BTreeMap<Sequence, i64>,
}

/// Determines when the schedules are next persisted.
#[derive(Debug, Default)]
pub(in crate::stream) struct PersistTimer {
    /// Whether the schedules have changed since they were last persisted.
    pub(in crate::stream) due: bool,
    after: Time,
}

impl Stream {
    /// Restores the persisted schedules. Call it before [`open`](Self::open). If they cannot be
    /// decoded, they are recovered from the messages as far as possible.
    pub fn remember_schedules(&mut self, persisted: Option<&Bytes>) {
        let read = |bytes: &Bytes| postcard::from_bytes(bytes).ok();
        self.contents.schedules.restore(persisted.and_then(read));
    }
}

impl Contents {
    /// Persists changed schedules immediately. This is needed before a snapshot is dropped, because
    /// the messages alone do not show which schedules have ended.
    pub(in crate::stream) fn persist_schedules_now(&mut self, out: &mut Outbox, now: Time) {
        self.schedules.persist_timer.after = now;
        self.persist_schedules(out, now);
    }

    /// Persists the schedules if they have changed and the interval has passed.
    pub(in crate::stream) fn persist_schedules(&mut self, out: &mut Outbox, now: Time) {
        let persist_timer = &mut self.schedules.persist_timer;
        if !persist_timer.due || now < persist_timer.after {
            return;
        }
        let persisted =
            PersistedSchedules { last: self.index.last(), next: self.schedules.times() };
        let bytes: Vec<u8> = postcard::to_vec(&persisted).unwrap_or_default();
        let mebibytes = bytes.len() as u64 / MEBIBYTE + 1;
        let after = now + Duration::from_secs(PERSIST_INTERVAL.as_secs().saturating_mul(mebibytes));
        self.schedules.persist_timer = PersistTimer { due: false, after };
        self.put(out, StoreChange::Schedules(bytes.into()), 0);
    }
}
