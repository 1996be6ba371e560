//! Messages that a running replica has, and that are others elsewhere, or that its store lost: fetched anew.
//!
//! The replica reads its store again as at a start, and what it is not to believe is mended on the way
//! (see `mend`): so that its index, too, is that of what it has then. Until then it neither applies nor
//! serves nor leads. Each run is put in its place in one piece; after a crash in between the rest is as
//! it was, and is found again by the next comparison.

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

/// A run of messages that is not believed.
#[derive(Clone, Copy, Debug)]
pub(in crate::stream) struct SuspectRange {
    pub(in crate::stream) first: Sequence,
    pub(in crate::stream) last: Sequence,
    /// The first message that the store has behind it; one behind its last if there is none.
    next_stored: Sequence,
    /// Bytes of the messages that the store has in it.
    pub(in crate::stream) bytes: u64,
}

/// What is left to be fetched anew, in order and apart.
#[derive(Debug, Default)]
pub(in crate::stream) struct SuspectRanges(VecDeque<SuspectRange>);

impl SuspectRanges {
    /// Of these runs, each cut into what is mended in one piece, and what a server reads at once: behind that it may
    /// wait for an acknowledgement that does not come before all of the piece is here.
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

    /// The next run, if there is one.
    pub(in crate::stream) fn next(&self) -> Option<SuspectRange> {
        self.0.front().copied()
    }

    /// Everything in front of a sequence is taken in.
    pub(in crate::stream) fn reached(&mut self, next: Sequence) {
        while self.0.pop_front_if(|run| run.last < next).is_some() {}
        if let Some(run) = self.0.front_mut() {
            run.first = run.first.max(next);
        }
    }
}

/// Bytes of the messages from `first` to `last`.
fn bytes_between(index: &StreamIndex, first: Sequence, last: Sequence) -> u64 {
    let all = core::iter::successors(index.at_or_after(first), |at| index.at_or_after(at.next()));
    let messages = all.take_while(|at| *at <= last).filter_map(|at| index.get(at));
    messages.map(|message| u64::from(message.size)).sum()
}

impl SuspectRange {
    /// The stream's first sequence once the run is mended: the index has all that is in front of its
    /// end.
    pub(in crate::stream) fn first_with(&self, index: &StreamIndex) -> Sequence {
        if index.messages() > 0 { index.first() } else { self.next_stored }
    }

    /// The same in the words of a store that lost it.
    pub(in crate::stream) const fn as_lost(&self) -> LostMessages {
        let damage = Damage { file: String::new(), offset: None, what: String::new() };
        LostMessages { first: self.first, last: self.last, count: None, damage }
    }
}

impl Stream {
    /// Fetches runs of messages from other members, in order and apart, in the place of those that are
    /// here; whether it was begun: not before it has all that it ever had, in the middle of a record or of a
    /// batch, or without others.
    pub(in crate::stream) fn rescan(
        &mut self,
        context: &mut Context<'_>,
        runs: &[(Sequence, Sequence)],
        why: &str,
    ) -> bool {
        let suspect = SuspectRanges::new(&self.contents.index, runs, context.limits);
        let runs: Vec<_> = runs.iter().map(|(first, last)| format!("{first} to {last}")).collect();
        let why = format!("fetches messages {} anew: {why}", runs.join(", "));
        suspect.next().is_some() && self.read_again(context, suspect, why)
    }

    /// The store lost messages: it is read again, and they are mended as at a start; whether it was
    /// begun.
    pub(in crate::stream) fn rescan_lost(&mut self, context: &mut Context<'_>) -> bool {
        let why = "reads its store again, as it lost messages".into();
        self.read_again(context, SuspectRanges::default(), why)
    }

    fn read_again(
        &mut self,
        context: &mut Context<'_>,
        suspect: SuspectRanges,
        why: String,
    ) -> bool {
        // What a store is asked for, or a catchup brings, is not in the index yet: the mark would lack it.
        let current = self.is_current();
        let contents = &mut self.contents;
        let at_boundary = contents.staged.is_none() && contents.applied.entries == 0;
        // Members of before may be gone for ever.
        if !current || !at_boundary || self.members.is_empty() {
            return false;
        }
        let mark = contents.mark();
        let first = suspect.next().map_or(mark.first, |run| run.first.min(mark.first));
        let mut restore = Restore::new(mark, contents.until.take(), suspect);
        restore.held = Some(contents.index.bytes());
        contents.forget_messages(self.key);
        contents.skip_to(first.previous());
        if self.leadership.is_some() {
            self.leadership_lost(context);
            self.notices.push_back(Notice::StepDown(why.clone()));
        }
        self.server.stop(context);
        self.close_reads(context);
        self.snapshot = None;
        self.report(context, why);
        self.notices.push_back(Notice::Renewing);
        self.phase = Phase::Restoring(restore);
        self.restore_from(context, first);
        true
    }
}
