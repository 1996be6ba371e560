//! Replicas find out whether they have the same, in the background.
//!
//! The leader goes through the stream, range by range, and asks the other members of our own kind what
//! their messages come to (see [`RangeDigest`](crate::wire::RangeDigest)). What is compared is what each
//! reads from its store, and how many messages its index has there.
//!
//! The rule: a range is judged only if the leader's index had the same messages in it from before the others
//! read until after they answered, and had applied as much as they. As messages only ever go from a range
//! that is whole, every replica must have had just these. Whatever is not so proven is asked again, for
//! fewer messages; a range that differs, too, until it is a single message. Then the majority of all
//! members says who is wrong. Who is, fetches the messages anew (see `renew`); without a majority nothing
//! is changed. All of it is reported.
//!
//! What is asked, and all answers, go to subjects that no nats-server listens to.

mod leader;
mod member;
mod reading;

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use crate::ids::{PeerId, Sequence};
use crate::time::Time;

use leader::LeaderScrub;
use member::DigestRequest;

/// Runs of messages that differ, of which a member keeps note at the same time. What is more is found by
/// the next comparison.
const RUNS: usize = 1024;

/// How a replica compares with the others.
#[derive(Debug, Default)]
pub(super) struct ScrubState {
    /// What a leader does.
    leading: Option<LeaderScrub>,
    /// What the leader wants to know.
    request: Option<DigestRequest>,
    /// Members of our own kind, as they have asked or answered since this process started.
    jetwake_peers: BTreeSet<PeerId>,
    /// Where this replica is wrong, as far as the leader has said.
    wrong: Vec<(Sequence, Sequence)>,
    /// How the last comparison went.
    pub(super) last: Option<Compared>,
}

/// What a replica knows of the comparison with others: a leader all, who follows its own part.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Compared {
    /// When messages were last compared.
    pub at: Time,
    /// Up to which message the stream is compared, since that last began at its first.
    pub through: Sequence,
    /// The last messages that differed, if any did since this process started.
    pub difference: Option<Difference>,
}

/// Messages that were not the same on all replicas.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Difference {
    /// The first of them.
    pub first: Sequence,
    /// The last one.
    pub last: Sequence,
    /// Who had others than the majority, and fetches them anew; nobody if there was no majority.
    pub wrong: Vec<PeerId>,
}
