//! A member answers what its leader asks, and hears where it is wrong.

use alloc::sync::Arc;

use bytes::Bytes;

use super::reading::{Read, Reading};
use super::{Compared, Difference, RUNS};
use crate::command::{Command, Destination, Report};
use crate::context::Context;
use crate::event::StoredMessage;
use crate::ids::{Index, LoadId, PeerId, Sequence};
use crate::stream::Stream;
use crate::subject::Subject;
use crate::wire::{Comparison, ComparisonMessage, RangeDigest};

/// What a leader wants to know.
#[derive(Debug)]
pub(super) struct DigestRequest {
    by: PeerId,
    inbox: Subject,
    range: (Sequence, Sequence),
    /// What must be applied before.
    min_applied: Index,
    reading: Option<Reading>,
}

impl Stream {
    /// Another member says something of the comparison of replicas.
    pub fn handle_comparison(
        &mut self,
        context: &mut Context<'_>,
        from: Option<PeerId>,
        reply: Option<Subject>,
        payload: &Bytes,
    ) {
        let Comparison { sender, first, last, says } = match Comparison::decode(payload) {
            Ok(comparison) => comparison,
            Err(error) => {
                let report = Report::Refused { from, why: alloc::format!("{error}") };
                return context.out.report(self.group, report);
            }
        };
        // A NATS server tells nobody's name, and hands a message to its sender too.
        if sender == self.me || from.is_some_and(|from| from != sender) || first > last {
            return;
        }
        match (says, reply) {
            (ComparisonMessage::Asks { applied: min_applied }, Some(inbox)) => {
                // It is waited for, should this member come to lead.
                if self.members.contains(&sender) {
                    self.scrub.jetwake_peers.insert(sender);
                }
                // One at a time: who asks again has given the question before up.
                let (by, range) = (sender, (first, last));
                let request = DigestRequest { by, inbox, range, min_applied, reading: None };
                self.scrub.request = Some(request);
                self.serve_digest_request(context);
            }
            (ComparisonMessage::Differs { of, more }, _)
                if of == self.me && self.leader == Some(sender) =>
            {
                self.handle_difference(context, (first, last), more);
            }
            _ => {}
        }
    }

    /// Begins to answer, once this replica has applied as much as the leader had.
    pub(in crate::stream) fn serve_digest_request(&mut self, context: &mut Context<'_>) {
        let exact = self.is_comparable();
        let Some(request) = &mut self.scrub.request else { return };
        if request.reading.is_none() && exact && request.min_applied <= self.contents.applied.index
        {
            request.reading = Some(Reading::new(context, &self.contents, request.range));
        }
    }

    /// Whether what this replica has is just what its log says.
    pub(super) const fn is_comparable(&self) -> bool {
        self.is_current() && self.contents.is_settled() && self.contents.applied.entries == 0
    }

    /// Messages for the answer, if `load` is its read.
    pub(in crate::stream) fn scrub_read(
        &mut self,
        context: &mut Context<'_>,
        load: LoadId,
        messages: &[StoredMessage],
        next: Option<Sequence>,
    ) {
        self.leader_scrub_read(context, load, messages, next);
        let request = self.scrub.request.as_mut().and_then(|request| request.reading.as_mut());
        let Some(reading) = request.filter(|reading| reading.reads(load)) else { return };
        match reading.take(context, &self.contents, messages, next) {
            Read::Part => {}
            // Some went since the leader asked: there, too, and it will see that.
            Read::Moved => self.send_digest(context, RangeDigest::default()),
            Read::All(digest) => self.send_digest(context, digest),
        }
    }

    /// A read failed, perhaps one for a comparison.
    pub(in crate::stream) fn scrub_read_failed(&mut self, context: &Context<'_>, load: LoadId) {
        self.leader_scrub_read_failed(context, load);
        let reads = |request: &mut DigestRequest| {
            request.reading.as_ref().is_some_and(|reading| reading.reads(load))
        };
        self.scrub.request.take_if(reads);
    }

    fn send_digest(&mut self, context: &mut Context<'_>, digest: RangeDigest) {
        let Some(DigestRequest { by, inbox, range, .. }) = self.scrub.request.take() else {
            return;
        };
        if !self.is_comparable() {
            return;
        }
        let says = ComparisonMessage::Has { digest, applied: self.contents.applied.index };
        let (first, last) = range;
        context.out.push(Command::Send {
            to: Destination::Peers(Arc::from([by])),
            subject: inbox,
            reply: None,
            payload: Comparison { sender: self.me, first, last, says }.to_bytes(),
        });
        self.note_compared(context, last, None);
    }

    /// The leader says that most members have the same in a range, and this one has not.
    fn handle_difference(
        &mut self,
        context: &mut Context<'_>,
        range: (Sequence, Sequence),
        more: bool,
    ) {
        let wrong = &mut self.scrub.wrong;
        let behind = wrong.last().is_none_or(|(_, last)| *last < range.0);
        if !behind {
            // The end of an earlier comparison was lost.
            wrong.clear();
        }
        if wrong.len() < RUNS {
            wrong.push(range);
        }
        if !more {
            let runs = core::mem::take(wrong);
            let (first, last) = range;
            let difference = Difference { first, last, wrong: [self.me].into() };
            self.note_compared(context, last, Some(difference));
            self.rescan(context, &runs, "most members have others");
        }
    }

    /// Remembers how far the comparison is, and what differed.
    pub(super) fn note_compared(
        &mut self,
        context: &Context<'_>,
        through: Sequence,
        difference: Option<Difference>,
    ) {
        let before = self.scrub.last.take().and_then(|last| last.difference);
        let difference = difference.or(before);
        self.scrub.last = Some(Compared { at: context.now, through, difference });
    }
}
