//! Refetches messages of a running replica that differ from other replicas, or that its store lost.
//!
//! The replica reads its store again as at startup, and repairs the suspect ranges on the way (see
//! `fetch`), so that the rebuilt index matches the store. Meanwhile it does not apply, serve or
//! lead. Each range is replaced atomically. After a crash the remaining ranges are unchanged, and
//! the next scrub finds them again.

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use crate::context::Context;
use crate::event::{Damage, LostMessages};
use crate::ids::Sequence;
use crate::limits::Limits;
use crate::stream::index::StreamIndex;
use crate::stream::restore::Restore;
use crate::stream::{Notice, Phase, Stream};

/// A range of stored messages that must be replaced.
#[derive(Clone, Copy, Debug)]
pub(in crate::stream) struct SuspectRange {
    pub(in crate::stream) first: Sequence,
    pub(in crate::stream) last: Sequence,
    /// The first stored message after the range, or the last sequence plus one if there is none.
    next_stored: Sequence,
    /// Bytes of the stored messages in the range.
    pub(in crate::stream) bytes: u64,
}

/// The ranges still to be replaced, ascending and disjoint.
#[derive(Debug, Default)]
pub(in crate::stream) struct SuspectRanges(VecDeque<SuspectRange>);

impl SuspectRanges {
    /// Splits `runs` into ranges that a server covers in one read. After one read it may wait for
    /// an ack, which a repair cannot send before the range is complete.
    fn new(index: &StreamIndex, runs: &[(Sequence, Sequence)], limits: &Limits) -> Self {
        let (messages, bytes) = (limits.read_messages.max(1), limits.load.get());
        let mut suspect = VecDeque::new();
        for (first, last) in runs {
            let mut first = *first;
            let end = (*last).min(index.last());
            while first <= end {
                let last = index.reach(first, messages, bytes).min(end);
                let next_stored = index.at_or_after(last.next()).unwrap_or(index.last().next());
                let bytes = bytes_between(index, first, last);
                suspect.push_back(SuspectRange { first, last, next_stored, bytes });
                first = last.next();
            }
        }
        Self(suspect)
    }

    /// The next range, if any.
    pub(in crate::stream) fn next(&self) -> Option<SuspectRange> {
        self.0.front().copied()
    }

    /// Drops everything before `next`, which is now indexed.
    pub(in crate::stream) fn reached(&mut self, next: Sequence) {
        while self.0.pop_front_if(|run| run.last < next).is_some() {}
        if let Some(run) = self.0.front_mut() {
            run.first = run.first.max(next);
        }
    }
}

/// Bytes of the messages from `first` to `last`, at most.
fn bytes_between(index: &StreamIndex, first: Sequence, last: Sequence) -> u64 {
    let all = core::iter::successors(index.at_or_after(first), |at| index.at_or_after(at.next()));
    all.take_while(|at| *at <= last).filter_map(|at| index.max_size_of(at)).map(u64::from).sum()
}

impl SuspectRange {
    /// The stream's first sequence once this range is repaired. `index` must hold everything up to
    /// the range's end.
    pub(in crate::stream) fn first_with(&self, index: &StreamIndex) -> Sequence {
        if index.messages() > 0 { index.first() } else { self.next_stored }
    }

    /// Describes the range as if the store had lost it.
    pub(in crate::stream) const fn as_lost(&self) -> LostMessages {
        let damage = Damage { file: String::new(), offset: None, what: String::new() };
        LostMessages { first: self.first, last: self.last, count: None, damage }
    }
}

impl Stream {
    /// Starts to replace the ascending, disjoint `runs` with messages from other members. Returns
    /// false if the replica is not current, is in the middle of a record or batch, or has no peers.
    pub(in crate::stream) fn rescan(
        &mut self,
        context: &mut Context<'_>,
        runs: &[(Sequence, Sequence)],
        why: &str,
    ) -> bool {
        let suspect = SuspectRanges::new(&self.contents.index, runs, context.limits);
        let runs: Vec<_> = runs.iter().map(|(first, last)| format!("{first} to {last}")).collect();
        let why = format!("refetching messages {}: {why}", runs.join(", "));
        suspect.next().is_some() && self.read_again(context, suspect, why)
    }

    /// Starts to read the store again, which repairs lost messages as at startup. Returns whether
    /// it started.
    pub(in crate::stream) fn rescan_lost(&mut self, context: &mut Context<'_>) -> bool {
        let why = "rescanning the store, which lost messages".into();
        self.read_again(context, SuspectRanges::default(), why)
    }

    /// Notes that the store has corrupt messages. A rescan that is in progress finds them itself.
    pub(crate) fn request_rescan(&mut self) {
        let rescans = matches!(&self.phase, Phase::Restoring(restore) if restore.held.is_some());
        self.contents.rescan_requested |= !rescans;
    }

    /// Starts the requested rescan, if the replica is ready for it. Returns whether it started.
    pub(crate) fn rescan_if_requested(&mut self, context: &mut Context<'_>) -> bool {
        self.contents.rescan_requested && self.may_rescan(context) && self.rescan_lost(context)
    }

    fn may_rescan(&self, context: &Context<'_>) -> bool {
        let at_boundary = self.contents.staged.is_none() && self.is_between_records();
        // During a restore or catchup the index is incomplete, so the mark would omit messages.
        // Former members may never return, and count only if a census can end the wait for them.
        self.is_current()
            && at_boundary
            && (!self.members.is_empty()
                || self.sole == Some(false) && context.pace.cluster.recovers)
    }

    fn read_again(
        &mut self,
        context: &mut Context<'_>,
        suspect: SuspectRanges,
        why: String,
    ) -> bool {
        if !self.may_rescan(context) {
            return false;
        }
        let contents = &mut self.contents;
        contents.rescan_requested = false;
        let mark = contents.mark();
        let first = suspect.next().map_or(mark.first, |run| run.first.min(mark.first));
        let mut restore = Restore::new(mark, contents.until.take(), suspect);
        restore.held = Some(contents.index.bytes());
        restore.state = Some(contents.state());
        contents.discard_messages(context);
        contents.forget_messages();
        contents.skip_to(first.previous());
        if self.leadership.is_some() || self.leader == Some(self.me) {
            self.leadership_lost(context);
            self.notices.push_back(Notice::StepDown(why.clone()));
        }
        self.server.stop(context);
        self.close_reads(context);
        self.snapshot = None;
        self.report(context, why);
        self.notices.push_back(Notice::Renewing);
        self.phase = Phase::Restoring(Box::new(restore));
        self.restore_from(context, first);
        true
    }
}
