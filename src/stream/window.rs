//! Keeps a stream's duplicate window whole across restarts and catchups.
//!
//! The store has only the ids of the messages that are left. A snapshot therefore carries all ids
//! within the window, and a start takes the later ones [from the log](logged).

mod logged;

use alloc::boxed::Box;
use core::mem::take;

use bytes::{Bytes, BytesMut};

use self::logged::LoggedIds;
use super::contents::Contents;
use super::dedupe::Dedupe;
use crate::event::StoreMark;
use crate::ids::Sequence;
use crate::internal::context::Context;
use crate::time::{Time, WallClock};
use crate::wire::{ConfigureStream, ID_BYTES, MessageIds};

/// The time for which an expired id may stay in an idle stream, so that one step frees many. In nanoseconds.
const GRACE: i64 = 1_000_000_000;

#[derive(Debug, Default)]
pub(crate) struct Window {
    /// The reader of the log, during a start.
    logged: Option<Box<LoggedIds>>,
    /// Whether the snapshot from the disk is still to be read, and whether the last one may have ids.
    awaits_snapshot: bool,
    is_in_snapshot: bool,
}

impl Window {
    /// The time at which [`Contents::review_window`] is due.
    pub(super) fn deadline(&self, dedupe: &Dedupe, wall: WallClock) -> Option<Time> {
        // A busy stream need not move its timer for each message.
        let expiry =
            dedupe.next_expiry().map(|end| (end / GRACE).saturating_add(1).saturating_mul(GRACE));
        expiry.map(|time| wall.reaches(time))
    }

    /// Announces that [`Contents::recall_ids`] will get the log of a store with this mark.
    pub(super) fn expect_log(&mut self, mark: Option<StoreMark>) {
        self.awaits_snapshot = mark.is_some();
        self.logged = mark.map(|mark| Box::new(LoggedIds::new(mark)));
    }
}

impl Contents {
    /// The message ids that count against the stream's limit.
    pub(crate) fn ids(&self) -> u64 {
        self.dedupe.count()
    }

    /// The time at which ids are compared with their window. A clock that may be ahead ends none.
    pub(super) fn window_time(&self, context: &Context<'_>) -> i64 {
        let now = context.wall_time().as_timestamp();
        if context.common.wall.is_doubtful(context.now) { now.min(self.last_time) } else { now }
    }

    /// Frees the expired ids.
    pub(super) fn review_window(&mut self, context: &Context<'_>) {
        self.dedupe.expire(self.window_time(context));
    }

    /// Like [`review_window`](Self::review_window), once the replica has all its messages.
    pub(super) fn review_whole_window(&mut self, context: &Context<'_>) {
        (self.window.logged, self.window.awaits_snapshot) = (None, false);
        self.review_window(context);
    }

    /// Appends the ids to a snapshot. Raft leaves them out for a member that cannot read them.
    pub(super) fn encode_ids(&self, context: &Context<'_>, buffer: &mut BytesMut) {
        let now = self.window_time(context);
        let count = self.dedupe.current(now).count();
        if count > 0 {
            buffer.reserve(count * ID_BYTES as usize);
            MessageIds::encode(self.dedupe.current(now), buffer);
        }
    }

    /// Takes the ids of a snapshot that is being installed.
    pub(super) fn install_ids(&mut self, context: &Context<'_>, snapshot: &Bytes) {
        let Some(ids) = ConfigureStream::message_ids(snapshot) else { return };
        self.window.is_in_snapshot = true;
        let now = self.window_time(context);
        for id in ids.filter(|id| id.sequence != Sequence::ZERO) {
            if self.dedupe.end_of(id.timestamp) > now {
                self.dedupe.recall(id);
            }
        }
    }

    /// Follows the member's last snapshot. A start takes its ids, although the store is newer. Once they
    /// have expired, the copy in memory loses them.
    pub(crate) fn follow_snapshot(&mut self, context: &Context<'_>, snapshot: Option<&mut Bytes>) {
        let Some(snapshot) = snapshot else { return };
        if take(&mut self.window.awaits_snapshot) {
            self.install_ids(context, snapshot);
        }
        self.window.is_in_snapshot |= !self.dedupe.is_empty();
        if self.dedupe.is_empty() && take(&mut self.window.is_in_snapshot) {
            *snapshot = ConfigureStream::without_message_ids(snapshot);
        }
    }

    /// Takes the ids from records that a start has read.
    pub(crate) fn recall_ids(&mut self, context: &mut Context<'_>, records: &[Bytes]) {
        let since = self.window_time(context).saturating_sub(self.dedupe.end_of(0));
        let Some(logged) = &mut self.window.logged else { return };
        for record in records {
            let is_last = logged.read(record, since, context.limits);
            logged.take_stored(is_last).for_each(|id| self.dedupe.recall(id));
            if is_last {
                self.window.logged = None;
                break;
            }
        }
        self.review_window(context);
    }
}
