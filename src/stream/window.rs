//! Keeps a stream's duplicate window whole across restarts and catchups, and reports if it is not.
//!
//! The store has only the ids of the messages that are left. A snapshot therefore carries all ids
//! within the window, and a start takes the later ones [from the log](logged).

mod logged;

use alloc::boxed::Box;
use alloc::format;
use core::mem::take;

use bytes::{Bytes, BytesMut};

use self::logged::LoggedIds;
use super::contents::Contents;
use super::dedupe::Dedupe;
use crate::command::Report;
use crate::event::StoreMark;
use crate::ids::Sequence;
use crate::internal::context::Context;
use crate::ledger::Part;
use crate::time::{Time, WallClock};
use crate::wire::{ConfigureStream, ID_BYTES, MessageIds, Omitted};

/// The time for which an expired id may stay in an idle stream, so that one step frees many. In nanoseconds.
const GRACE: i64 = 1_000_000_000;

const NO_ROOM: &str = "they exceed the memory budget or `dedupe_ids`";
const NOT_IN_SNAPSHOT: &str = "they did not fit into the snapshot from which it was restored";

#[derive(Debug, Default)]
pub(crate) struct Window {
    /// The reader of the log, during a start.
    logged: Option<Box<LoggedIds>>,
    /// Whether the snapshot from the disk is still to be read, and whether the last one may have ids.
    awaits_snapshot: bool,
    is_in_snapshot: bool,
    /// The ids that the last installed snapshot lacked, until it is known whether the store has them.
    omitted: Option<Box<Omitted>>,
    /// The wall-clock time until which a repeated message may be stored again.
    short_until: Option<i64>,
}

impl Window {
    /// Whether ids are missing that are still within the window.
    pub(crate) const fn is_short(&self) -> bool {
        self.short_until.is_some()
    }

    /// The time at which [`Contents::review_window`] is due.
    pub(super) fn deadline(&self, dedupe: &Dedupe, wall: WallClock) -> Option<Time> {
        // A busy stream need not move its timer for each message.
        let expiry =
            dedupe.next_expiry().map(|end| (end / GRACE).saturating_add(1).saturating_mul(GRACE));
        let due = expiry.into_iter().chain(self.short_until).min();
        due.map(|time| wall.reaches(time))
    }

    /// Announces that [`Contents::recall_ids`] will get the log of a store with this mark.
    pub(super) fn expect_log(&mut self, mark: Option<StoreMark>) {
        self.awaits_snapshot = mark.is_some();
        self.logged = mark.map(|mark| Box::new(LoggedIds::new(mark)));
    }
}

impl Contents {
    /// Frees the expired ids, follows the ledger, and reports if the window has become too short.
    pub(super) fn review_window(&mut self, context: &mut Context<'_>) {
        let now = context.wall_time().as_timestamp();
        self.dedupe.expire(now);
        self.dedupe.may_grow = context.common.allowed.admits(Part::Ids);
        self.window.short_until.take_if(|until| *until <= now);
        if let Some(timestamp) = self.dedupe.dropped.take() {
            self.shorten_window(context, timestamp, NO_ROOM);
        }
    }

    /// Like [`review_window`](Self::review_window), once the replica has all its messages.
    pub(super) fn review_whole_window(&mut self, context: &mut Context<'_>) {
        (self.window.logged, self.window.awaits_snapshot) = (None, false);
        if let Some(Omitted { first, timestamp }) = self.window.omitted.take().map(|boxed| *boxed)
            && (self.index.first() > first || self.index.deleted() > 0)
        {
            self.shorten_window(context, timestamp, NOT_IN_SNAPSHOT);
        }
        self.review_window(context);
    }

    /// Notes that ids up to a timestamp are missing.
    fn shorten_window(&mut self, context: &mut Context<'_>, timestamp: i64, why: &str) {
        let until = self.dedupe.end_of(timestamp);
        if until <= context.wall_time().as_timestamp() {
            return;
        }
        if !self.window.is_short() {
            let what = format!(
                "this replica cannot keep its message ids for the whole duplicate_window, because {why}: \
                 a repeated publish may be stored again"
            );
            context.out.report(self.group, Report::ShortWindow(what));
        }
        // A stream at its limit drops ids that were about to expire, and must not report each time.
        let until = until.max(context.wall_time().as_timestamp().saturating_add(60 * GRACE));
        self.window.short_until = self.window.short_until.max(Some(until));
    }

    /// Appends the newest ids that fit to a snapshot. Raft leaves them out for a member that cannot read
    /// them, and a node that does not watch its peers knows of none that can.
    pub(super) fn encode_ids(&self, context: &Context<'_>, buffer: &mut BytesMut) {
        let (now, limits) = (context.wall_time().as_timestamp(), context.limits);
        let count = self.dedupe.current(now).count();
        if count == 0 {
            return;
        }
        let max_bytes = limits.snapshot.min(limits.peer_message).get() / 2;
        let max_bytes = max_bytes.min(context.common.allowed.snapshot_ids.unwrap_or(u64::MAX));
        let skipped = count.saturating_sub((max_bytes / ID_BYTES) as usize);
        let omitted = self.dedupe.current(now).take(skipped).fold(
            self.window.omitted.as_deref().copied(),
            |all, id| {
                let all = all.unwrap_or(Omitted { first: id.sequence, timestamp: id.timestamp });
                Some(Omitted {
                    first: all.first.min(id.sequence),
                    timestamp: all.timestamp.max(id.timestamp),
                })
            },
        );
        // The replica that installs this snapshot lacks what this one lacks.
        let inherited = self.window.short_until.map(|until| Omitted {
            first: Sequence::ZERO,
            timestamp: until.saturating_sub(self.dedupe.end_of(0)),
        });
        buffer.reserve((count - skipped) * ID_BYTES as usize);
        MessageIds::encode(inherited.or(omitted), self.dedupe.current(now).skip(skipped), buffer);
    }

    /// Takes the ids of a snapshot that is being installed.
    pub(super) fn install_ids(&mut self, context: &Context<'_>, snapshot: &Bytes) {
        let Some(ids) = ConfigureStream::message_ids(snapshot) else { return };
        (self.window.omitted, self.window.is_in_snapshot) = (ids.omitted.map(Box::new), true);
        let now = context.wall_time().as_timestamp();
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
        let Some(logged) = &mut self.window.logged else { return };
        let since = context.wall_time().as_timestamp().saturating_sub(self.dedupe.end_of(0));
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
