//! Scrubbing: a background check that all replicas hold the same messages.
//!
//! The leader walks the stream range by range, and requests a
//! [`RangeDigest`](crate::wire::RangeDigest) from the other jetwake members. The digest covers the
//! messages that each reads from its store, and the count in its index.
//!
//! Invariant: a range is judged only if the leader's index held the same messages in it from before
//! the others read until after they responded, and the leader has applied as much as they have.
//! Messages are only ever removed from a past range, so every replica must have had exactly these.
//! Otherwise the leader retries with a smaller range. It also halves a range that differs, down to
//! a single message. A majority of all members then determines which replicas are wrong, and those
//! refetch the messages (see `repair::rescan`). Without a majority nothing is changed. Every
//! difference is reported.
//!
//! Requests and responses use subjects to which no nats-server subscribes.

mod leader;
mod member;
mod reading;

use alloc::boxed::Box;
use alloc::vec::Vec;

use bytes::Bytes;

use super::contents::Contents;
use super::turn::{Peers, Turn};
use crate::ids::{PeerId, Sequence};
use crate::internal::context::Context;
use crate::internal::sorted::SortedSet;
use crate::subject::Subject;
use crate::time::Time;

use leader::LeaderScrub;
use member::DigestRequest;

/// Maximum differing ranges that a member tracks at once. The next scrub finds any others.
const RUNS: usize = 1024;

/// Both sides of a replica's scrubs. Where an input takes `exact`, that is whether the replica's
/// messages are exactly those that its applied log implies.
#[derive(Debug, Default)]
pub(super) struct Scrubber {
    /// The scrub that this replica runs as the leader.
    leading: Option<Box<LeaderScrub>>,
    /// The leader's pending request to this replica.
    request: Option<Box<DigestRequest>>,
    /// Members known to be jetwake nodes, from their requests or responses since this process
    /// started.
    jetwake_peers: SortedSet<PeerId>,
    /// The ranges that the leader has so far reported as wrong on this replica.
    wrong: Vec<(Sequence, Sequence)>,
}

/// The progress that a scrub has made with one input.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Findings {
    pub(super) through: Sequence,
    pub(super) difference: Option<Difference>,
    /// The ranges in which this replica differs from the majority.
    pub(super) refetch: Vec<(Sequence, Sequence)>,
}

impl Findings {
    const fn through(through: Sequence) -> Self {
        Self { through, difference: None, refetch: Vec::new() }
    }
}

impl Scrubber {
    /// Schedules the first round of a new leadership.
    pub(super) fn begin(&mut self, context: &Context<'_>) {
        let new = || Box::new(LeaderScrub::new(context, self.jetwake_peers.clone()));
        self.leading = (!context.timers.comparison_rest.is_zero()).then(new);
    }

    /// Stops the scrub when the leadership ends.
    pub(super) fn stop(&mut self, context: &mut Context<'_>) {
        if let Some(leading) = self.leading.take() {
            self.jetwake_peers = leading.stop(context.out);
        }
    }

    /// Restarts the scrub after a membership change: the old majority is no longer valid, and new
    /// members were never queried.
    pub(super) fn restart(&mut self, context: &mut Context<'_>) {
        let Some(known) = self.leading.take().map(|it| it.stop(context.out)) else { return };
        self.leading = Some(Box::new(LeaderScrub::new(context, known)));
    }

    pub(super) fn unresolved(&self) -> Option<(Sequence, Sequence)> {
        self.leading.as_ref()?.unresolved()
    }

    pub(super) fn deadline(&self, contents: &Contents, peers: &Peers) -> Option<Time> {
        self.leading.as_ref()?.deadline(contents, peers)
    }

    /// Handles the [`deadline`](Self::deadline), if it has expired.
    pub(super) fn advance(&mut self, turn: &mut Turn<'_, '_>, exact: bool) -> Option<Findings> {
        self.leading.as_mut()?.advance(turn, exact)
    }

    /// Handles a message, if it responds to this leader's query.
    pub(super) fn handle_response(
        &mut self,
        turn: &mut Turn<'_, '_>,
        from: Option<PeerId>,
        at: &Subject,
        payload: &Bytes,
    ) -> Option<Findings> {
        self.leading.as_mut()?.handle_response(turn, from, at, payload)
    }
}

/// The scrub status of a replica. The leader knows about all replicas, and a follower about itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Compared {
    /// The time of the last comparison.
    pub at: Time,
    /// The last sequence compared in the current or most recent round.
    pub through: Sequence,
    /// The most recent difference since this process started, if any.
    pub difference: Option<Difference>,
}

/// A range of messages that differed between replicas.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Difference {
    /// The first sequence of the range.
    pub first: Sequence,
    /// The last sequence of the range.
    pub last: Sequence,
    /// The replicas that differed from the majority and refetch the range. Empty without a
    /// majority.
    pub wrong: Vec<PeerId>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::Index;
    use crate::stream::tests::{next_read, next_request, stored, with_replica};
    use crate::wire::{Comparison, ComparisonMessage, RangeDigest};

    const ONE: Sequence = Sequence::new(1);

    fn message(sender: &str, body: ComparisonMessage) -> Bytes {
        Comparison { sender: PeerId::from_name(sender), first: ONE, last: ONE, body }.to_bytes()
    }

    #[test]
    fn an_outvoted_leader_refetches_its_own_messages() {
        with_replica(1, |turn| {
            let mut scrubber = Scrubber::default();
            scrubber.begin(turn.context);
            turn.context.now = scrubber.deadline(turn.contents, turn.peers).unwrap();
            scrubber.advance(turn, true);
            let load = next_read(turn);
            scrubber.handle_read(turn, true, load, &[stored(1)], None);
            let ((inbox, _), digest) = (next_request(turn), RangeDigest::default());
            let [first, second] = ["n2", "n3"].map(|peer| {
                let has =
                    message(peer, ComparisonMessage::Response { digest, applied: Index::ZERO });
                scrubber.handle_response(turn, None, &inbox, &has)
            });
            assert_eq!(first, None);
            assert_eq!(second.unwrap().refetch, [(ONE, ONE)]);
        });
    }

    #[test]
    fn only_the_leader_makes_a_member_refetch() {
        with_replica(1, |turn| {
            let [other, leader] = ["n3", "n2"].map(|peer| {
                let body = ComparisonMessage::Differs { of: turn.peers.me, more: false };
                Scrubber::default().handle_message(turn, true, None, None, &message(peer, body))
            });
            assert_eq!(other, None);
            assert_eq!(leader.unwrap().refetch, [(ONE, ONE)]);
        });
    }
}
