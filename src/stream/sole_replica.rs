//! Damage that no member can repair: to a stream's only replica, or to the survivor of a rescue.
//!
//! Messages that cannot be read leave the index, so that reads pass over them. The store keeps
//! their bytes. If the log may have lost its end, the stream skips the sequences that it may have
//! assigned there.

use alloc::format;

use bytes::Bytes;

use super::catchup::follower::Follower;
use super::repair::fetch::{Donor, Salvage};
use super::repair::skip::Remains;
use super::turn::Turn;
use crate::event::{Damage, LostMessages};
use crate::ids::{Index, LoadId, Sequence};
use crate::internal::context::Context;
use crate::raft::Position;
use crate::stream::index::{Deleted, Filters, Ranges};
use crate::stream::{Notice, Phase, Stream};
use crate::wire::DeleteRange;
use crate::wire::control::recovery::Messages;

/// The notices that lost messages are passed over.
fn not_served(lost: &LostMessages) -> [Notice; 2] {
    let LostMessages { first, last, damage, .. } = lost;
    let what = format!(
        "{}; messages {first} to {last} are not served, because no other replica has them; \
         `jetwake check --export` prints them if the disk recovers",
        damage.what
    );
    [Notice::StoreDamaged(Damage { what, ..damage.clone() }), Notice::GaveUp]
}

impl Stream {
    /// Whether the stream gives up what it cannot read.
    pub(crate) fn is_sole(&self) -> bool {
        self.sole.unwrap_or(self.peers.others.is_empty())
    }

    /// Whether the next record may follow one that was given up. That stays so if the replica
    /// stops counting as the only one before it has applied the rest.
    pub(in crate::stream) fn may_follow_gap(&self) -> bool {
        self.is_sole() || self.contents.applied.index < self.gaps_through
    }

    /// Completes a read as if the lost messages were deleted, and reports them, if this is the only
    /// copy and it has read its store. Returns whether it did.
    pub(in crate::stream) fn pass_over_lost(
        &mut self,
        context: &mut Context<'_>,
        load: LoadId,
        lost: &LostMessages,
    ) -> bool {
        // No rescan would reach what this replica gave up at the front while it was the only one.
        let is_given_up = lost.last < self.contents.index.first();
        // A learner that asks for these messages does not have them, but another may.
        let may_be_copied = self.learners > u8::from(self.server.owns(load))
            && self.contents.index.at_or_after(lost.first).is_some_and(|at| at <= lost.last);
        if !(is_given_up || self.is_sole() && !may_be_copied) || !self.is_current() {
            return false;
        }
        self.finish_applying(context);
        let LostMessages { first, last, .. } = *lost;
        let index = &self.contents.index;
        let stored =
            core::iter::successors(index.at_or_after(first), |at| index.at_or_after(at.next()));
        if index.require_each(stored.take_while(|at| *at <= last)).is_err() || self.is_applying() {
            // A later read finds the same loss, and the pages in memory.
            if self.reads.is_of_client(load) {
                self.handle_read(context, load, &[], index.at_or_after(last.next()));
            }
            self.handle_read_failed(context, load, &lost.damage.what);
            return true;
        }
        let index = &mut self.contents.index;
        if index.count(first, last) > 0 {
            index.remove_deleted([Deleted::Run(first, last)], &mut Ranges::default());
            self.lost_in_rescue = self.lost_in_rescue.and(Some(true));
            self.notices.extend(not_served(lost).into_iter().chain([Notice::Renewing]));
        }
        let next = index.at_or_after(last.next());
        self.handle_read(context, load, &[], next);
        true
    }

    /// Ends a wait for messages or records that no member will send. Returns whether there was one.
    /// `has_records` is whether the log goes on after the last applied record.
    pub(crate) fn do_without_peers(
        &mut self,
        context: &mut Context<'_>,
        donors: &[Donor],
        has_records: bool,
    ) -> bool {
        let is_between_records = self.is_between_records();
        let turn = &mut Turn { context, contents: &mut self.contents, peers: &self.peers };
        match &mut self.phase {
            Phase::Restoring(restore) => match restore.salvage(turn, donors) {
                Salvage::Waiting => false,
                Salvage::Continued => true,
                Salvage::Lost(lost) => {
                    self.lost_in_rescue = self.lost_in_rescue.and(Some(true));
                    self.notices.extend(not_served(&lost).into_iter().chain([Notice::Renewing]));
                    self.with_restore(context, |it, turn| it.read_on(turn, Some(lost.last.next())));
                    true
                }
            },
            Phase::CatchingUp(follower) => {
                let Some(lost) = follower.give_up(turn, has_records) else { return false };
                self.lost_in_rescue = self.lost_in_rescue.and(Some(true));
                if lost.first <= lost.last {
                    self.notices.extend(not_served(&lost));
                }
                self.notices.push_back(Notice::Renewing);
                self.with_follower(context, Follower::advance);
                true
            }
            Phase::Current if is_between_records && self.contents.until.take().is_some() => {
                self.contents.put(context.out, self.contents.marking(), 0);
                true
            }
            Phase::Current | Phase::Opening | Phase::Stopped(_) => false,
        }
    }

    /// The messages that this replica has; `None` while it is counting them.
    pub(crate) fn holdings(&self) -> Option<Messages> {
        let last = match &self.phase {
            Phase::Opening => return None,
            Phase::Restoring(restore) => restore.is_repairing().then(|| restore.mark().last)?,
            _ => self.contents.index.last(),
        };
        let waiting = self.contents.awaited.as_ref().is_some_and(|it| it.index > self.applied());
        let catches_up = waiting || matches!(self.phase, Phase::CatchingUp(_));
        // A repair has counted only up to the first lost message, which may be the first of all.
        let is_repairing = matches!(self.phase, Phase::Restoring(_));
        let count = self.contents.index.messages().max(is_repairing.into());
        Some(Messages { count, last: last.get(), catches_up })
    }

    /// The last record that is fully applied.
    pub(crate) const fn position(&self) -> Position {
        Position { index: self.contents.applied.index, term: self.contents.applied.term }
    }

    /// Tells the readers whether the group's last rescue has chosen one of several histories.
    pub(crate) const fn set_replaced_history(&mut self, has_replaced: bool) {
        self.contents.index.set_replaced_history(has_replaced);
    }

    /// The last record that is at least partly applied.
    pub(crate) fn begun(&self) -> Index {
        self.contents.applied.index.plus(u64::from(self.contents.applied.entries > 0))
    }

    /// Returns the entry that skips all sequences which the stream can have assigned since its last
    /// stored message, or since it was `created`, and reports them. A mirror needs none: it copies
    /// those messages again.
    pub(crate) fn skip_lost_sequences(
        &mut self,
        context: &Context<'_>,
        created: Option<i64>,
    ) -> Option<Bytes> {
        if self.config.mirror.is_some() {
            return None;
        }
        let index = &self.contents.index;
        let remains = Remains {
            created,
            start: Sequence::new(self.config.first_seq),
            newest: index.last_matching(&Filters::default()).unwrap_or_default(),
            last_time: Some(self.contents.last_time).filter(|time| *time > 0),
            last: index.last(),
        };
        let (first, next) = (index.last().next(), remains.next(context.wall_time().as_timestamp()));
        let what = format!(
            "any messages from {first} on are lost, unless the log still has them; \
             the stream continues at {next}"
        );
        let damage = Damage { file: "log".into(), offset: None, what };
        self.notices.push_back(Notice::StoreDamaged(damage));
        Some(DeleteRange::new(first, next.since(first)).to_bytes())
    }
}
