//! A member's side of a scrub: responds to the leader's queries, and repairs ranges found wrong.

use alloc::boxed::Box;

use bytes::Bytes;

use super::reading::{Read, Reading};
use super::{Difference, Findings, RUNS, Scrubber};
use crate::command::Report;
use crate::event::StoredMessage;
use crate::ids::{Index, LoadId, PeerId, Sequence};
use crate::internal::context::Context;
use crate::stream::turn::Turn;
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

impl Scrubber {
    /// Handles a scrub message from another member.
    pub(in crate::stream) fn handle_message(
        &mut self,
        turn: &mut Turn<'_, '_>,
        exact: bool,
        from: Option<PeerId>,
        reply: Option<Subject>,
        payload: &Bytes,
    ) -> Option<Findings> {
        let refused = |error| Report::Refused { from, why: alloc::format!("{error}") };
        let Comparison { sender, first, last, body } = Comparison::decode(payload)
            .map_err(|error| turn.context.out.report(turn.contents.group, refused(error)))
            .ok()?;
        // Over NATS the sender is unknown, and a node also receives its own messages.
        if sender == turn.peers.me || from.is_some_and(|from| from != sender) || first > last {
            return None;
        }
        match (body, reply) {
            (ComparisonMessage::Request { applied: min_applied }, Some(inbox)) => {
                // If this member becomes the leader, it will expect responses from the sender.
                if turn.peers.members.contains(&sender) {
                    self.jetwake_peers.insert(sender);
                }
                // A new request replaces the previous one, which the leader has given up.
                let (by, range) = (sender, (first, last));
                let request = DigestRequest { by, inbox, range, min_applied, reading: None };
                self.request = Some(Box::new(request));
                self.serve(turn, exact);
                None
            }
            (ComparisonMessage::Differs { of, more }, _)
                if of == turn.peers.me && turn.peers.leader == Some(sender) =>
            {
                self.note_wrong(first, last);
                let difference = Some(Difference { first, last, wrong: [of].into() });
                let refetch = (!more).then(|| core::mem::take(&mut self.wrong))?;
                Some(Findings { through: last, difference, refetch })
            }
            _ => None,
        }
    }

    /// Starts to read the requested range, once this replica has applied as much as the leader had.
    pub(in crate::stream) fn serve(&mut self, turn: &mut Turn<'_, '_>, exact: bool) {
        let Some(request) = self.request.as_mut().filter(|_| exact) else { return };
        if request.reading.is_none() && request.min_applied <= turn.contents.applied.index {
            request.reading = Some(Reading::new(turn, request.range));
        }
    }

    /// Continues the scrub on either side, if `load` is its read.
    pub(in crate::stream) fn handle_read(
        &mut self,
        turn: &mut Turn<'_, '_>,
        exact: bool,
        load: LoadId,
        messages: &[StoredMessage],
        next: Option<Sequence>,
    ) -> Option<Findings> {
        let reading = self.request.as_mut().and_then(|request| request.reading.as_mut());
        let Some(reading) = reading.filter(|reading| reading.reads(load)) else {
            return self.leading.as_mut()?.handle_read(turn, load, messages, next);
        };
        let digest = match reading.take(turn, messages, next) {
            Read::Part => return None,
            // Messages were removed since the request. The leader will see the same removal.
            Read::Moved => RangeDigest::default(),
            Read::All(digest) => digest,
        };
        let request = self.request.take().filter(|_| exact)?;
        let DigestRequest { by, inbox, range: (first, last), .. } = *request;
        let body = ComparisonMessage::Response { digest, applied: turn.contents.applied.index };
        turn.send(by, inbox, Comparison { sender: turn.peers.me, first, last, body }.to_bytes());
        Some(Findings::through(last))
    }

    /// Handles a failed `load`, if it is a scrub's read.
    pub(in crate::stream) fn handle_read_failed(&mut self, context: &Context<'_>, load: LoadId) {
        if let Some(leading) = &mut self.leading {
            leading.handle_read_failed(context, load);
        }
        self.request.take_if(|request| request.reading.as_ref().is_some_and(|it| it.reads(load)));
    }

    /// Records the leader's report that this replica differs from the majority in a range.
    fn note_wrong(&mut self, first: Sequence, last: Sequence) {
        if self.wrong.last().is_some_and(|(_, end)| *end >= first) {
            // The last report of an earlier round was lost.
            self.wrong.clear();
        }
        if self.wrong.len() < RUNS {
            self.wrong.push((first, last));
        }
    }
}
