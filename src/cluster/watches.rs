//! Moves watches off a server that is gone.
//!
//! A *watch* is an ephemeral consumer with one replica in memory and no acks, as clients create it to
//! watch a bucket or to read in order. It has nothing to lose but its position, so it need not wait for
//! its server: it begins again on another one, as of its creation. Its client notices that by the consumer
//! sequence, and goes on from the last message that it has. See [`Restart`].
//!
//! Only the client of an *ordered* consumer checks sequences. Any other would get its messages again, so its
//! watch moves only once the position is lost anyway, because the server's process has ended.
//!
//! Invariant: a watch that begins again passes over no message that was stored after its creation.

use alloc::string::String;

use super::consumer_group::{group_name, replicas};
use crate::ids::{PeerId, Sequence};
use crate::internal::random::Random;
use crate::internal::sorted::{SortedMap, sort_by_key};
use crate::wire::control::Unfit;
use crate::wire::{
    AckPolicy, ConsumerAssignment, ConsumerConfig, DeliverPolicy, RaftGroup, StorageType,
    StreamAssignment, StreamConfig,
};

/// The field of a watch's group with a sequence that its stream had reached before its creation.
const CREATED_AFTER: &str = "created_after";

/// The time by which the meta leader's clock may be ahead of the stream leader's, in nanoseconds.
const CLOCK_MARGIN: i64 = 2_000_000_000;
/// A consumer sequence that no client expects. It is exact in JavaScript.
const UNEXPECTED: Sequence = Sequence::new(1 << 48);

/// The characters of the random part of a name that a client library has chosen.
const NUID_LENGTH: usize = 22;

/// The way in which a server has ceased to deliver.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Absence {
    /// It may go on where it was.
    Unresponsive,
    /// Its process ends, or has ended.
    Exited,
}

/// Whether a client library has created a consumer as an ordered one. No field says so, but each library has its mark.
fn is_ordered(config: &ConsumerConfig) -> bool {
    let is_numbered = |(id, serial): (&str, &str)| {
        id.len() == NUID_LENGTH
            && id.bytes().all(|byte| byte.is_ascii_alphanumeric())
            && serial.parse::<u64>().is_ok()
    };
    // Without acks, `max_deliver` has no other meaning.
    config.flow_control
        || config.max_deliver == 1
        || config.name.split_once('_').is_some_and(is_numbered)
}

/// Whether a consumer has no state that a client relies on. A mirror or source replaces its own.
pub(crate) fn is_disposable(config: &ConsumerConfig) -> bool {
    config.ack_policy == AckPolicy::None
        && config.mem_storage
        && config.durable_name.is_empty()
        && !config.serves_origin_link()
}

pub(super) fn is_watch(ConsumerAssignment { config, group, .. }: &ConsumerAssignment) -> bool {
    group.peers.len() == 1 && group.storage == StorageType::Memory && is_disposable(config)
}

/// Whether a new consumer would be a watch whose start depends on the end of its stream.
pub(crate) fn starts_at_end(config: &ConsumerConfig, stream: &StreamConfig) -> bool {
    use DeliverPolicy::{Last, LastPerSubject, New};
    matches!(config.deliver_policy, New | Last | LastPerSubject)
        && replicas(config, stream) == 1
        && is_disposable(config)
}

/// Records a sequence that the stream of a new watch has reached.
pub(crate) fn note_end(watch: &mut ConsumerAssignment, end: Sequence) {
    watch.group.newer.set(CREATED_AFTER, &end.get());
}

/// The second beginning of a watch, or of another consumer that has lost its state.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Restart {
    /// Its client is owed every message after this sequence.
    After(Sequence),
    /// The meta leader could not learn that sequence. The client is owed every message since this time.
    Since(i64),
}

impl Restart {
    /// A watch begins for the first time only if it has not moved, and its group `is_new` to this server.
    /// A move drops the preferred leader.
    pub(crate) fn of(consumer: &ConsumerAssignment, is_new: bool) -> Option<Self> {
        if !is_watch(consumer) || is_new && consumer.group.preferred.is_some() {
            return None;
        }
        let recorded = consumer.group.newer.iter().find(|(name, _)| *name == CREATED_AFTER);
        Some(match recorded.and_then(|(_, number)| number.parse().ok()) {
            Some(end) => Self::After(Sequence::new(end)),
            None => Self::since_creation(consumer),
        })
    }

    /// The beginning of any consumer whose assignment has no sequence.
    pub(crate) fn since_creation(consumer: &ConsumerAssignment) -> Self {
        Self::Since(consumer.created.unix_nanos().unwrap_or(0).saturating_sub(CLOCK_MARGIN))
    }

    /// Whether the consumer may have been created after the `last` message of a replica. If that replica
    /// merely lags, it must catch up first, or the client would get older messages.
    pub(crate) fn may_follow(self, last: Sequence) -> bool {
        match self {
            Self::After(end) => end > last,
            Self::Since(_) => true,
        }
    }

    /// The consumer sequence that follows `last`.
    ///
    /// The first message has the number 1. Only a client that has had none accepts it, and so gains a position
    /// to go on from. No client may accept a later one: nats.go reads on while it replaces its consumer, and
    /// would take whichever message has the number that it expects.
    pub(crate) fn number_after(last: Sequence) -> Sequence {
        if last == Sequence::new(1) { UNEXPECTED } else { last.next() }
    }
}

/// The assignment of a watch on another server of its stream; `None` unless its own server is `gone`
/// and another is not.
pub(super) fn relocate(
    watch: &ConsumerAssignment,
    stream: &StreamAssignment,
    (gone, unfit): (&SortedMap<PeerId, Absence>, &SortedMap<PeerId, Unfit>),
    random: &mut Random,
) -> Option<ConsumerAssignment> {
    let absence = *gone.get(watch.group.peers.first()?)?;
    if !is_watch(watch) || absence == Absence::Unresponsive && !is_ordered(&watch.config) {
        return None;
    }
    let mut candidates = stream.group.staying(stream.config.num_replicas).to_vec();
    candidates.retain(|server| !gone.contains_key(server));
    random.shuffle(&mut candidates);
    sort_by_key(&mut candidates, |server| unfit.get(server));
    let group = RaftGroup {
        peers: [*candidates.first()?].into(),
        name: group_name("C", 1, StorageType::Memory, random),
        storage: StorageType::Memory,
        cluster: watch.group.cluster.clone(),
        newer: watch.group.newer.clone(),
        ..RaftGroup::default()
    };
    Some(ConsumerAssignment { group, reply: String::new(), ..watch.clone() })
}
