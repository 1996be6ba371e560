//! Compares the replicas with the client's ledger, and with each other.
//!
//! Each message is looked up in the ledger by its message id, in the order in which the replica
//! returns them. An expected message that has not been seen by the end counts as lost.

use highway::{HighwayHash, HighwayHasher, Key};
use jetwake::command::Message;

use super::ledger::Ledger;
use super::replica::View;
use super::workload::{hash, number_of};

/// Maximum findings of one kind that are reported individually. The rest are only counted.
const MAX_EXAMPLES: u64 = 3;
/// An arbitrary key: digests never leave the process.
const DIGEST_KEY: [u64; 4] = [5, 6, 7, 8];

/// The check of one replica, in progress.
pub(super) struct ReplicaCheck<'a> {
    ledger: &'a Ledger,
    /// One bit per message number, set if the replica has the message.
    seen: Vec<u64>,
    last: u64,
    digest: HighwayHasher,
    counts: Counts,
    examples: Vec<String>,
}

/// Counts of a replica's messages, and of each kind of finding.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Counts {
    messages: u64,
    duplicated: u64,
    different: u64,
    undeleted: u64,
    unknown: u64,
    out_of_order: u64,
}

/// The result of checking one replica.
#[derive(Debug)]
pub(super) struct ReplicaFindings {
    /// The server's name.
    pub(super) server: String,
    /// The state that the replica reports.
    pub(super) view: View,
    seen: Vec<u64>,
    digest: u64,
    counts: Counts,
    examples: Vec<String>,
}

impl<'a> ReplicaCheck<'a> {
    pub(super) fn new(ledger: &'a Ledger) -> Self {
        let words = ledger.sent_count().div_ceil(64);
        Self {
            ledger,
            // This is 1/128 of the size of the ledger, so it fits in memory.
            seen: vec![0; usize::try_from(words).unwrap_or(usize::MAX)],
            last: 0,
            digest: HighwayHasher::new(Key(DIGEST_KEY)),
            counts: Counts::default(),
            examples: Vec::new(),
        }
    }

    /// Checks the replica's next message.
    pub(super) fn take(&mut self, message: &Message) {
        let Message { sequence, time, subject, header, payload } = message;
        let (sequence, hash) = (sequence.get(), hash(subject, header, payload));
        for part in [sequence, time.as_nanos(), hash] {
            self.digest.append(&part.to_le_bytes());
        }
        self.counts.messages += 1;
        if sequence <= self.last {
            self.counts.out_of_order += 1;
            let last = self.last;
            self.add_example(self.counts.out_of_order, || format!("{sequence} comes after {last}"));
        }
        self.last = sequence;
        let number = number_of(header);
        let Some((number, entry)) = number.and_then(|n| Some((n, self.ledger.get(n)?))) else {
            self.counts.unknown += 1;
            return self
                .add_example(self.counts.unknown, || format!("{sequence} was never published"));
        };
        if entry.sequence != sequence {
            self.counts.duplicated += 1;
            let acked = entry.sequence;
            return self.add_example(self.counts.duplicated, || {
                format!("message {number} is at {sequence}, but was acknowledged at {acked}")
            });
        }
        if self.mark(number) {
            self.counts.duplicated += 1;
            self.add_example(self.counts.duplicated, || format!("message {number} appears twice"));
        }
        if entry.hash != hash {
            self.counts.different += 1;
            self.add_example(self.counts.different, || {
                format!("message {number} at {sequence} differs from what was published")
            });
        }
        if self.ledger.is_removed(number, sequence) {
            self.counts.undeleted += 1;
            self.add_example(self.counts.undeleted, || {
                format!("message {number} at {sequence} was deleted but is still present")
            });
        }
    }

    /// Marks a message as seen, and returns whether it was seen before.
    fn mark(&mut self, number: u64) -> bool {
        // The number is in the ledger, and `seen` has a bit for every entry.
        let word = &mut self.seen[(number / 64) as usize];
        let bit = 1 << (number % 64);
        let before = *word & bit != 0;
        *word |= bit;
        before
    }

    fn add_example(&mut self, count: u64, what: impl FnOnce() -> String) {
        if count <= MAX_EXAMPLES {
            self.examples.push(what());
        }
    }

    /// Completes the check after the last message.
    pub(super) fn finish(self, server: &str, view: View) -> ReplicaFindings {
        let Self { seen, digest, counts, examples, .. } = self;
        let server = server.to_owned();
        ReplicaFindings { server, view, seen, digest: digest.finalize64(), counts, examples }
    }
}

/// The result of comparing all replicas.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Verdict {
    /// Acknowledged messages that were not removed, but are missing from at least one replica.
    pub(super) lost: u64,
    /// Messages that a replica stores twice, or at a sequence other than the acknowledged one.
    pub(super) duplicates: u64,
    /// Whether the replicas store the same messages and report the same state.
    pub(super) identical: bool,
    /// A description of each failed check.
    pub(super) failures: Vec<String>,
}

impl Verdict {
    /// Whether all checks passed.
    pub(super) fn is_verified(&self) -> bool {
        self.failures.is_empty() && self.identical && self.lost == 0 && self.duplicates == 0
    }
}

/// Compares the replicas with the ledger and with each other.
pub(super) fn compare(ledger: &Ledger, replicas: &[ReplicaFindings]) -> Verdict {
    let mut verdict = Verdict { identical: true, ..Verdict::default() };
    let unacked = ledger.sent_count() - ledger.acked();
    if unacked > 0 {
        verdict.failures.push(format!("{unacked} messages were published and not acknowledged"));
    }
    let kept = ledger.all().filter(|(number, entry)| ledger.is_kept(*number, *entry)).count();
    for replica in replicas {
        replica.check(kept as u64, ledger, &mut verdict);
    }
    for (number, entry) in ledger.all() {
        if ledger.is_kept(number, entry) && !replicas.iter().all(|replica| replica.has(number)) {
            verdict.lost += 1;
            if verdict.lost <= MAX_EXAMPLES {
                let sequence = entry.sequence;
                let without = replicas.iter().filter(|replica| !replica.has(number));
                let servers: Vec<_> = without.map(|replica| &*replica.server).collect();
                let servers = servers.join(" and ");
                verdict.failures.push(format!(
                    "message {number}, acknowledged at {sequence}, is missing on {servers}"
                ));
            }
        }
    }
    if let Some((first, others)) = replicas.split_first() {
        for other in others {
            first.compare(other, &mut verdict);
        }
    }
    verdict
}

impl ReplicaFindings {
    fn has(&self, number: u64) -> bool {
        self.seen[(number / 64) as usize] >> (number % 64) & 1 == 1
    }

    /// Adds this replica's own failures to the verdict.
    fn check(&self, kept: u64, ledger: &Ledger, verdict: &mut Verdict) {
        let Self { server, view, counts, examples, .. } = self;
        let mut fail = |what: String| verdict.failures.push(format!("{server}: {what}"));
        let Counts { messages, duplicated, different, undeleted, unknown, out_of_order } = *counts;
        for (count, what) in [
            (duplicated, "duplicated or at the wrong sequence"),
            (different, "different from what was published"),
            (undeleted, "deleted but still present"),
            (unknown, "never published"),
            (out_of_order, "out of order"),
        ] {
            if count > 0 {
                fail(format!("{count} messages {what}"));
            }
        }
        for line in examples {
            fail(line.clone());
        }
        let last = ledger.highest_sequence();
        for (name, reported, expected) in [
            ("messages", view.messages, messages),
            ("messages", view.messages, kept),
            ("as its last sequence", view.last, last),
        ] {
            if reported != expected {
                fail(format!("reports {reported} {name}, expected {expected}"));
            }
        }
        // Every missing sequence between the first and the last must be reported as deleted.
        let span = if view.messages == 0 { 0 } else { view.last + 1 - view.first.min(view.last) };
        let deleted = span.saturating_sub(messages);
        if view.messages > 0 && view.deleted != deleted {
            fail(format!("reports {} deleted messages, expected {deleted}", view.deleted));
        }
        verdict.duplicates = verdict.duplicates.max(duplicated);
    }

    /// Adds the differences between this replica and another to the verdict.
    fn compare(&self, other: &Self, verdict: &mut Verdict) {
        let mut differ = |what: &str, left: String, right: String| {
            if left != right {
                verdict.identical = false;
                let (one, two) = (&self.server, &other.server);
                let text = format!("{what}: {left} on {one}, {right} on {two}");
                verdict.failures.push(text);
            }
        };
        let (one, two) = (&self.view, &other.view);
        differ("first sequence", one.first.to_string(), two.first.to_string());
        differ("last sequence", one.last.to_string(), two.last.to_string());
        differ("messages", one.messages.to_string(), two.messages.to_string());
        differ("bytes", one.bytes.to_string(), two.bytes.to_string());
        differ("deleted messages", one.deleted.to_string(), two.deleted.to_string());
        differ("state digest", one.digest.clone(), two.digest.clone());
        let digest = |digest: u64| format!("{digest:016x}");
        differ("message digest", digest(self.digest), digest(other.digest));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::demo::workload::{Source, Workload};
    use jetwake::event::Request;
    use jetwake::ids::Sequence;
    use jetwake::time::Time;

    const COUNT: u64 = 300;

    /// All messages as they were published and acknowledged, and the record of it, in which some
    /// are removed.
    fn published() -> (Ledger, Vec<Message>) {
        let workload =
            Workload::new(Source::Made { messages: COUNT, size: 40 }).expect("enough messages");
        let mut outgoing = workload.begin().expect("made messages");
        let mut ledger = Ledger::new(COUNT);
        let mut messages = Vec::new();
        for number in 0..COUNT {
            let message = outgoing.next().expect("made messages").expect("one more");
            let Request::Publish { subject, header, payload } = message.request else {
                panic!("expected a publish")
            };
            ledger.sent(message.hash);
            ledger.acknowledged(number, number + 1, false);
            let (sequence, time) = (Sequence::new(number + 1), Time::from_nanos(number));
            messages.push(Message { sequence, time, subject, header, payload });
        }
        ledger.deleted(200);
        ledger.purged(13, 250);
        (ledger, messages)
    }

    /// What a sound replica holds of them.
    fn stored(ledger: &Ledger, messages: &[Message]) -> Vec<Message> {
        let removed = |sequence: u64| ledger.is_removed(sequence - 1, sequence);
        let kept = |message: &&Message| !removed(message.sequence.get());
        messages.iter().filter(kept).cloned().collect()
    }

    fn findings(ledger: &Ledger, server: &str, messages: &[Message]) -> ReplicaFindings {
        let mut check = ReplicaCheck::new(ledger);
        for message in messages {
            check.take(message);
        }
        let (first, last) = (1, messages.last().map_or(0, |message| message.sequence.get()));
        let count = messages.len() as u64;
        let view = View {
            messages: count,
            bytes: count * 100,
            first,
            last,
            deleted: last - count,
            digest: "same".into(),
            ..View::default()
        };
        check.finish(server, view)
    }

    /// Three replicas, of which the second is changed.
    fn verdict(change: impl FnOnce(&mut Vec<Message>, &mut Ledger)) -> Verdict {
        let (mut ledger, all) = published();
        let messages = stored(&ledger, &all);
        let mut changed = messages.clone();
        change(&mut changed, &mut ledger);
        let replicas = [("n1", &messages), ("n2", &changed), ("n3", &messages)]
            .map(|(server, messages)| findings(&ledger, server, messages));
        compare(&ledger, &replicas)
    }

    fn has(verdict: &Verdict, text: &str) -> bool {
        verdict.failures.iter().any(|failure| failure.contains(text))
    }

    #[test]
    fn all_is_well() {
        let verdict = verdict(|_, _| {});
        assert_eq!(verdict, Verdict { identical: true, ..Verdict::default() });
        assert!(verdict.is_verified());
    }

    #[test]
    fn a_lost_message_is_noticed() {
        let verdict = verdict(|messages, _| drop(messages.remove(100)));
        assert_eq!((verdict.lost, verdict.duplicates, verdict.identical), (1, 0, false));
        assert!(has(&verdict, "is missing on n2"), "{verdict:?}");
        assert!(!verdict.is_verified());
    }

    #[test]
    fn a_message_lost_everywhere_is_noticed() {
        let (ledger, all) = published();
        let mut messages = stored(&ledger, &all);
        messages.pop();
        let replicas = ["n1", "n2", "n3"].map(|server| findings(&ledger, server, &messages));
        let verdict = compare(&ledger, &replicas);
        assert_eq!((verdict.lost, verdict.identical), (1, true));
        assert!(has(&verdict, "as its last sequence, expected 300"), "{verdict:?}");
    }

    #[test]
    fn a_doubled_message_is_noticed() {
        let verdict = verdict(|messages, _| {
            let mut again = messages[100].clone();
            again.sequence = Sequence::new(COUNT + 1);
            messages.push(again);
        });
        assert_eq!((verdict.lost, verdict.duplicates, verdict.identical), (0, 1, false));
        assert!(has(&verdict, "n2: 1 messages duplicated"), "{verdict:?}");
    }

    #[test]
    fn a_message_that_is_given_twice_is_noticed() {
        let verdict = verdict(|messages, _| messages.insert(101, messages[100].clone()));
        assert_eq!(verdict.duplicates, 1);
        assert!(has(&verdict, "appears twice") && has(&verdict, "out of order"), "{verdict:?}");
    }

    #[test]
    fn a_changed_byte_is_noticed_wherever_it_is() {
        type Change = fn(&mut Message);
        let changes: [Change; 3] = [
            |message| message.payload = [&message.payload[..39], b"!"].concat().into(),
            |message| message.subject = "demo.99x".into(),
            |message| message.payload = message.payload.slice(..39),
        ];
        for change in changes {
            let verdict = verdict(|messages, _| change(&mut messages[100]));
            assert!(has(&verdict, "n2: 1 messages different"), "{verdict:?}");
            assert!(!verdict.identical && !verdict.is_verified());
        }
    }

    #[test]
    fn a_changed_time_makes_replicas_differ() {
        let verdict = verdict(|messages, _| messages[100].time = Time::from_nanos(1));
        assert!(has(&verdict, "message digest"), "{verdict:?}");
        assert!(!verdict.is_verified());
    }

    #[test]
    fn a_message_that_was_deleted_or_purged_must_be_gone() {
        let (ledger, all) = published();
        for sequence in [97, 194, 14, 214] {
            let mut messages = stored(&ledger, &all);
            let place = messages.partition_point(|message| message.sequence.get() < sequence);
            assert_ne!(messages[place].sequence.get(), sequence);
            messages.insert(place, all[sequence as usize - 1].clone());
            let replicas = ["n1", "n2", "n3"].map(|server| findings(&ledger, server, &messages));
            let verdict = compare(&ledger, &replicas);
            assert!(has(&verdict, "n1: 1 messages deleted but still present"), "{verdict:?}");
            assert!(!verdict.is_verified());
        }
    }

    #[test]
    fn a_stranger_is_noticed() {
        let verdict = verdict(|messages, _| {
            let mut stranger = messages[0].clone();
            stranger.header = "NATS/1.0\r\n\r\n".into();
            stranger.sequence = Sequence::new(COUNT + 1);
            messages.push(stranger);
        });
        assert!(has(&verdict, "n2: 1 messages never published"), "{verdict:?}");
        assert!(!verdict.is_verified());
    }

    #[test]
    fn a_message_without_acknowledgement_is_no_success() {
        let verdict = verdict(|_, ledger| ledger.sent(0));
        assert!(has(&verdict, "1 messages were published and not acknowledged"));
        assert!(!verdict.is_verified());
    }

    #[test]
    fn replicas_that_describe_themselves_differently_are_not_identical() {
        type Change = fn(&mut View);
        let changes: [Change; 6] = [
            |view| view.first = 2,
            |view| view.last += 1,
            |view| view.messages -= 1,
            |view| view.bytes += 1,
            |view| view.deleted += 1,
            |view| view.digest = "other".into(),
        ];
        for change in changes {
            let (ledger, all) = published();
            let messages = stored(&ledger, &all);
            let mut replicas =
                ["n1", "n2", "n3"].map(|server| findings(&ledger, server, &messages));
            change(&mut replicas[2].view);
            let verdict = compare(&ledger, &replicas);
            assert!(!verdict.identical && !verdict.is_verified(), "{verdict:?}");
            assert!(verdict.failures.iter().all(|failure| failure.contains("n3")), "{verdict:?}");
        }
    }
}
