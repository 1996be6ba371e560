//! A member's side of a scrub: responds to the leader's queries, and repairs ranges found wrong.

use alloc::boxed::Box;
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

/// A leader's request for the digest of a range.
#[derive(Debug)]
pub(super) struct DigestRequest {
    by: PeerId,
    inbox: Subject,
    range: (Sequence, Sequence),
    /// The index to apply before responding.
    min_applied: Index,
    reading: Option<Reading>,
}

impl Stream {
    /// Handles a scrub message from another member.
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
        // Over NATS the sender is unknown, and a node also receives its own messages.
        if sender == self.me || from.is_some_and(|from| from != sender) || first > last {
            return;
        }
        match (says, reply) {
            (ComparisonMessage::Asks { applied: min_applied }, Some(inbox)) => {
                // If this member becomes the leader, it will expect responses from the sender.
                if self.members.contains(&sender) {
                    self.scrub.jetwake_peers.insert(sender);
                }
                // A new request replaces the previous one, which the leader has given up.
                let (by, range) = (sender, (first, last));
                let request = DigestRequest { by, inbox, range, min_applied, reading: None };
                self.scrub.request = Some(Box::new(request));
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

    /// Starts to read the requested range, once this replica has applied as much as the leader had.
    pub(in crate::stream) fn serve_digest_request(&mut self, context: &mut Context<'_>) {
        let exact = self.is_comparable();
        let Some(request) = &mut self.scrub.request else { return };
        if request.reading.is_none() && exact && request.min_applied <= self.contents.applied.index
        {
            request.reading = Some(Reading::new(context, &mut self.contents, request.range));
        }
    }

    /// Whether this replica's messages are exactly those that its applied log implies.
    pub(super) const fn is_comparable(&self) -> bool {
        self.is_current() && self.contents.is_settled() && self.is_between_records()
    }

    /// Continues the scrub on either side, if `load` is its read.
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
        match reading.take(context, &mut self.contents, messages, next) {
            Read::Part => {}
            // Messages were removed since the request. The leader will see the same removal.
            Read::Moved => self.send_digest(context, RangeDigest::default()),
            Read::All(digest) => self.send_digest(context, digest),
        }
    }

    /// Handles a failed `load`, if it is a scrub's read.
    pub(in crate::stream) fn scrub_read_failed(&mut self, context: &Context<'_>, load: LoadId) {
        self.leader_scrub_read_failed(context, load);
        let reads = |request: &mut Box<DigestRequest>| {
            request.reading.as_ref().is_some_and(|reading| reading.reads(load))
        };
        self.scrub.request.take_if(reads);
    }

    fn send_digest(&mut self, context: &mut Context<'_>, digest: RangeDigest) {
        let Some(DigestRequest { by, inbox, range, .. }) = self.scrub.request.take().map(|it| *it)
        else {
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

    /// Handles the leader's report that this replica differs from the majority in a range.
    fn handle_difference(
        &mut self,
        context: &mut Context<'_>,
        range: (Sequence, Sequence),
        more: bool,
    ) {
        let wrong = &mut self.scrub.wrong;
        let behind = wrong.last().is_none_or(|(_, last)| *last < range.0);
        if !behind {
            // The last report of an earlier round was lost.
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
            self.rescan(context, &runs, "they differ from the majority");
        }
    }

    /// Records the scrub's progress and any difference.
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
