//! The second stream, which has limits and receives atomic batches: its workload and its expected
//! contents.
//!
//! One client sends batches one at a time, throughout the faults. It commits some of them, and
//! resends a batch whose outcome is unknown. The sequence in the next acknowledgement shows how
//! many copies were stored, each of which must be complete. Other batches are never committed, or
//! are sent with a gap and must be refused; none of their messages may be stored. The client
//! applies the stream's limits to its own model, message by message.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use indicatif::HumanCount;
use jetwake::command::{Answer, Message};
use jetwake::event::Request;
use jetwake::ids::Sequence;
use jetwake::wire::ApiError;
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

use super::DemoError;
use super::nodes::{Nodes, SERVERS};
use super::progress::ProgressGate;
use super::replica::View;
use super::reporter::Reporter;
use super::requests::{RETRY_DELAY, STEP_TIMEOUT, hung, is_transient, leader, request_leader};
use crate::client::{Client, refusal};

/// The stream's name.
pub(super) const STREAM: &str = "BOUNDED";
/// The stream's `max_msgs`.
const MAX_MESSAGES: u64 = 64;
/// The stream's `max_msgs_per_subject`.
const MAX_PER_SUBJECT: u64 = 10;

/// Number of batches: one for each percent of the main workload.
const ROUNDS: u64 = 100;
/// Messages per batch.
const PARTS: u64 = 5;
/// Number of subjects for the messages after the first of each batch.
const SUBJECTS: u64 = 8;
/// The leader takes a snapshot before this batch, while a follower is down.
const SNAPSHOT_ROUND: u64 = 55;
/// A subject is purged before this batch.
const PURGE_ROUND: u64 = 70;
/// Number of attempts after which a refusal for an incomplete batch is an error.
const MAX_ATTEMPTS: u64 = 10;

/// Returns the stream's configuration.
pub(super) fn stream_config() -> Value {
    json!({
        "subjects": ["bounded.>"],
        "max_msgs": MAX_MESSAGES,
        "max_msgs_per_subject": MAX_PER_SUBJECT,
        "allow_atomic": true,
    })
}

/// The client's plan for a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Plan {
    Commit,
    Abandon,
    /// One message is omitted, so the next must be refused.
    Gap,
}

/// The outcome of sending a batch once.
#[derive(Debug)]
enum Sent {
    /// The batch is stored, and ends at this sequence.
    Stored(u64),
    /// The batch may or may not be stored.
    Unknown,
    /// The batch was refused, so none of it is stored.
    Refused(ApiError),
}

/// The client that publishes to the stream.
#[derive(Clone, Copy)]
pub(super) struct Bounded<'a> {
    pub(super) reporter: &'a Reporter,
    pub(super) nodes: &'a Nodes,
    pub(super) gate: &'a ProgressGate,
}

/// The outcomes of the batches, and the contents that the stream must have as a result.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct ExpectedState {
    /// Batches that were acknowledged.
    pub(super) committed: u64,
    /// Batches that were not committed.
    pub(super) abandoned: u64,
    /// Batches that were refused.
    pub(super) refused: u64,
    /// Messages evicted by the limits.
    pub(super) evicted: u64,
    /// Messages that were purged.
    pub(super) purged: u64,
    last: u64,
    /// The subject and payload of each message, by sequence.
    messages: BTreeMap<u64, (String, String)>,
    by_subject: BTreeMap<String, VecDeque<u64>>,
    /// Acknowledgements that contradict the model.
    failures: Vec<String>,
}

impl Bounded<'_> {
    /// Sends all batches.
    pub(super) async fn run(self) -> Result<ExpectedState, DemoError> {
        let mut expected = ExpectedState::default();
        let mut client = None;
        for round in 0..ROUNDS {
            self.gate.wait_for_percent(round).await;
            if round == SNAPSHOT_ROUND {
                // The leader compacts its log, so the stopped follower needs a stream catchup.
                let step = "taking a snapshot of the second stream";
                request_leader(self.nodes, STREAM, step, &Request::Snapshot).await?;
            } else if round == PURGE_ROUND {
                self.purge(&mut expected).await?;
            }
            match plan(round) {
                Plan::Commit => self.commit(&mut client, round, &mut expected).await?,
                Plan::Abandon => {
                    self.send(&mut client, round, 0).await?;
                    expected.abandoned += 1;
                }
                Plan::Gap => match self.send(&mut client, round, 0).await? {
                    Sent::Stored(at) => {
                        expected
                            .failures
                            .push(format!("batch {round} has a gap but was stored at {at}"));
                    }
                    Sent::Refused(_) => expected.refused += 1,
                    // The new leader has no part of the batch.
                    Sent::Unknown => expected.abandoned += 1,
                },
            }
        }
        Ok(expected)
    }

    /// Sends a batch until it is acknowledged.
    async fn commit(
        &self,
        client: &mut Option<Client>,
        round: u64,
        expected: &mut ExpectedState,
    ) -> Result<(), DemoError> {
        let mut unknown = 0;
        for attempt in 0.. {
            match self.send(client, round, attempt).await? {
                Sent::Stored(last) => {
                    expected.stored(round, last, unknown);
                    break;
                }
                Sent::Unknown => unknown += 1,
                // The first messages of the batch went to the leader of an earlier term.
                Sent::Refused(why)
                    if why.is(&ApiError::ATOMIC_PUBLISH_INCOMPLETE_BATCH)
                        && attempt < MAX_ATTEMPTS => {}
                Sent::Refused(why) => {
                    let what = format!("batch {round} of stream {STREAM}");
                    return Err(DemoError::Refused { what, why });
                }
            }
        }
        Ok(())
    }

    /// Sends a batch once.
    async fn send(
        &self,
        client: &mut Option<Client>,
        round: u64,
        attempt: u64,
    ) -> Result<Sent, DemoError> {
        const STEP: &str = "publishing batches";
        let mut connected = match client.take() {
            Some(connected) => connected,
            None => leader(self.nodes, STREAM, STEP).await?,
        };
        let response = timeout(STEP_TIMEOUT, send_batch(&mut connected, round, attempt)).await;
        let sent =
            response.map_err(|_| hung(STEP, format!("{} did not respond", connected.server())))?;
        match sent {
            Some(sent) => {
                *client = Some(connected);
                Ok(sent)
            }
            None => {
                sleep(RETRY_DELAY).await;
                Ok(Sent::Unknown)
            }
        }
    }

    /// Purges one subject up to the last acknowledged message.
    async fn purge(&self, expected: &mut ExpectedState) -> Result<(), DemoError> {
        let (filter, before) = (subject(PURGE_ROUND, 1), expected.last + 1);
        let request = Request::Purge {
            filter: Bytes::from(filter.clone()),
            before: Sequence::new(before),
            keep: 0,
        };
        request_leader(self.nodes, STREAM, "purging a subject of the second stream", &request)
            .await?;
        expected.purge(&filter, before);
        Ok(())
    }

    /// Prints the outcomes of the batches.
    pub(super) fn report(&self, expected: &ExpectedState) {
        let ExpectedState { committed, abandoned, refused, .. } = expected;
        let kept = HumanCount(expected.count());
        self.reporter.line(&format!(
            "atomic batches on {STREAM}: {committed} committed, {abandoned} abandoned, {refused} \
             refused; {kept} messages remain within the stream's limits"
        ));
    }
}

fn plan(round: u64) -> Plan {
    match round % 5 {
        3 => Plan::Abandon,
        4 => Plan::Gap,
        _ => Plan::Commit,
    }
}

/// The first messages of all batches share one subject. The others rotate over `SUBJECTS`.
fn subject(round: u64, part: u64) -> String {
    let index = if part == 0 { 0 } else { 1 + (round * PARTS + part) % SUBJECTS };
    format!("bounded.{index}")
}

fn payload(round: u64, part: u64) -> String {
    format!("message {part} of batch {round}")
}

/// Builds the publish requests of a batch.
fn messages(round: u64, attempt: u64) -> Vec<Request> {
    let plan = plan(round);
    let left_out = |part: &u64| plan == Plan::Gap && *part == 2;
    let message = |part: u64| {
        let number = part + 1;
        let commit = match plan {
            Plan::Commit | Plan::Gap if number == PARTS => "Nats-Batch-Commit: 1\r\n",
            _ => "",
        };
        let header = format!(
            "NATS/1.0\r\nNats-Batch-Id: {round}-{attempt}\r\nNats-Batch-Sequence: {number}\r\n\
             {commit}\r\n"
        );
        let (subject, payload) = (subject(round, part), payload(round, part));
        let [subject, header, payload] = [subject, header, payload].map(Bytes::from);
        Request::Publish { subject, header, payload }
    };
    (0..PARTS).filter(|part| !left_out(part)).map(message).collect()
}

/// Sends a batch. Returns `None` if the connection failed or the node reported a transient error.
async fn send_batch(client: &mut Client, round: u64, attempt: u64) -> Option<Sent> {
    let messages = messages(round, attempt);
    // Use distinct request ids, because responses to an earlier batch may still arrive.
    let first = (attempt * ROUNDS + round) * PARTS;
    for (id, request) in (first..).zip(&messages) {
        client.submit(id, STREAM, request).ok()?;
    }
    let ids = first..first + messages.len() as u64;
    let (mut answers, mut open, mut outcome) = (Vec::new(), messages.len(), Sent::Unknown);
    while open > 0 {
        client.answers(&mut answers).await.ok()?;
        for answered in answers.drain(..).filter(|answered| ids.contains(&answered.id)) {
            open -= 1;
            let Answer::Json(json) = &answered.answer else { continue };
            match refusal(json) {
                Some(error) if is_transient(&error) => return None,
                Some(error) => outcome = Sent::Refused(error),
                None => {
                    let ack: Option<Value> = serde_json::from_slice(json).ok();
                    if let Some(last) = ack.and_then(|ack| ack.get("seq")?.as_u64()) {
                        outcome = Sent::Stored(last);
                    }
                }
            }
        }
    }
    Some(outcome)
}

impl ExpectedState {
    /// Returns the number of messages that the stream must have.
    pub(super) fn count(&self) -> u64 {
        self.messages.len() as u64
    }

    /// Records a batch that was acknowledged with `last` as its final sequence. Each of the
    /// `unknown` earlier attempts may have stored another copy before it.
    fn stored(&mut self, round: u64, last: u64, unknown: u64) {
        self.committed += 1;
        let since = last.saturating_sub(self.last);
        let (copies, rest) = (since / PARTS, since % PARTS);
        if rest != 0 || copies == 0 || copies > unknown + 1 {
            let before = self.last;
            self.failures.push(format!(
                "batch {round} of {PARTS} messages, sent {} times, ends at {last} after {before}",
                unknown + 1
            ));
        }
        for _ in 0..copies.min(unknown + 1) {
            (0..PARTS).for_each(|part| self.add(round, part));
        }
        self.last = last;
    }

    fn add(&mut self, round: u64, part: u64) {
        self.last += 1;
        let (sequence, subject) = (self.last, subject(round, part));
        let by_subject = self.by_subject.entry(subject.clone()).or_default();
        by_subject.push_back(sequence);
        let over_limit = by_subject.len() as u64 > MAX_PER_SUBJECT;
        let oldest = if over_limit { by_subject.pop_front() } else { None };
        self.messages.insert(sequence, (subject, payload(round, part)));
        if let Some(oldest) = oldest {
            self.messages.remove(&oldest);
            self.evicted += 1;
        }
        while self.count() > MAX_MESSAGES
            && let Some((oldest, (subject, _))) = self.messages.pop_first()
        {
            if let Some(by_subject) = self.by_subject.get_mut(&subject) {
                by_subject.retain(|sequence| *sequence != oldest);
            }
            self.evicted += 1;
        }
    }

    fn purge(&mut self, subject: &str, before: u64) {
        let Some(by_subject) = self.by_subject.get_mut(subject) else { return };
        let count_before = by_subject.len();
        by_subject.retain(|sequence| *sequence >= before);
        self.purged += (count_before - by_subject.len()) as u64;
        self.messages.retain(|sequence, (of, _)| of != subject || *sequence >= before);
    }

    /// The last sequence that the stream must have.
    pub(super) const fn last(&self) -> u64 {
        self.last
    }

    /// Compares each replica's messages and reported state with the model, and describes every
    /// mismatch.
    pub(super) fn compare(&self, replicas: &[(View, Vec<Message>)]) -> Vec<String> {
        let mut failures = self.failures.clone();
        for (server, (view, found)) in SERVERS.iter().zip(replicas) {
            let mut fail = |what: String| failures.push(format!("{server}: {STREAM}: {what}"));
            let mut expected = self.messages.clone();
            for message in found {
                let sequence = message.sequence.get();
                let text = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
                let actual = (text(&message.subject), text(&message.payload));
                match expected.remove(&sequence) {
                    Some(wanted) if wanted == actual => {}
                    Some(wanted) => fail(format!("{sequence} is {actual:?}, expected {wanted:?}")),
                    None => fail(format!("{sequence} is {actual:?}, expected no message")),
                }
            }
            for (sequence, wanted) in expected {
                fail(format!("{sequence} is missing: {wanted:?}"));
            }
            let reported = (view.messages, view.last);
            if reported != (self.count(), self.last) {
                let wanted = (self.count(), self.last);
                fail(format!(
                    "reports (messages, last sequence) {reported:?}, expected {wanted:?}"
                ));
            }
            if !replicas.iter().all(|(other, _)| view.agrees_with(other)) {
                fail("reports a different state than the other replicas".into());
            }
        }
        failures
    }
}

#[cfg(test)]
mod tests {
    use jetwake::time::Time;

    use super::*;

    /// All batches stored at once, and the messages that a replica then has.
    fn all() -> (ExpectedState, Vec<Message>) {
        let mut expected = ExpectedState::default();
        for round in (0..ROUNDS).filter(|round| plan(*round) == Plan::Commit) {
            if round == PURGE_ROUND {
                expected.purge(&subject(PURGE_ROUND, 1), expected.last + 1);
            }
            expected.stored(round, expected.last + PARTS, 0);
        }
        let message = |(sequence, (subject, payload)): (&u64, &(String, String))| Message {
            sequence: Sequence::new(*sequence),
            time: Time::ZERO,
            subject: Bytes::from(subject.clone()),
            header: Bytes::new(),
            payload: Bytes::from(payload.clone()),
        };
        let messages = expected.messages.iter().map(message).collect();
        (expected, messages)
    }

    fn failures(change: impl FnOnce(&mut Vec<Message>)) -> Vec<String> {
        let (expected, messages) = all();
        let mut changed = messages.clone();
        change(&mut changed);
        let view = View {
            messages: expected.count(),
            last: expected.last(),
            digest: "same".into(),
            ..View::default()
        };
        let replicas = [messages.clone(), changed, messages].map(|m| (view.clone(), m));
        expected.compare(&replicas)
    }

    #[test]
    fn both_limits_and_the_purge_take_something_out() {
        let (expected, _) = all();
        assert_eq!((expected.committed, expected.last), (60, 300));
        assert_eq!(expected.count(), MAX_MESSAGES);
        assert!(expected.purged > 0, "{expected:?}");
        assert_eq!(expected.evicted + expected.purged + expected.count(), expected.last);
        let first = expected.by_subject.get("bounded.0").expect("each batch has one");
        assert_eq!(first.len() as u64, MAX_PER_SUBJECT);
        assert_eq!(failures(|_| {}), [""; 0]);
    }

    #[test]
    fn a_difference_on_one_replica_is_found() {
        type Change = fn(&mut Vec<Message>);
        let changes: [(Change, &str); 4] = [
            (|all| drop(all.remove(3)), "is missing"),
            (|all| all[3].payload = Bytes::from_static(b"x"), "expected (\"bounded."),
            (|all| all[3].subject = Bytes::from_static(b"x"), "expected (\"bounded."),
            (|all| all[3].sequence = Sequence::new(1), "expected no message"),
        ];
        for (change, expected) in changes {
            let failures = failures(change);
            assert!(failures.iter().any(|line| line.contains(expected)), "{failures:?}");
            assert!(failures.iter().all(|line| line.starts_with("n2")), "{failures:?}");
        }
    }

    #[test]
    fn a_batch_that_is_stored_in_part_is_noticed() {
        let mut expected = ExpectedState::default();
        expected.stored(0, PARTS, 0);
        expected.stored(1, 3 * PARTS, 1);
        assert_eq!((expected.failures.len(), expected.messages.len() as u64), (0, 3 * PARTS));
        expected.stored(2, 4 * PARTS + 2, 1);
        expected.stored(3, 6 * PARTS + 2, 0);
        assert_eq!(expected.failures.len(), 2, "{:?}", expected.failures);
    }

    #[test]
    fn batches_end_as_they_are_planned_to() {
        let commits = |round| {
            let header = |request: Request| match request {
                Request::Publish { header, .. } => header,
                other => panic!("{other:?}"),
            };
            let headers = messages(round, 0).into_iter().map(header);
            headers.filter(|header| header.ends_with(b"Commit: 1\r\n\r\n")).count()
        };
        assert_eq!([0, 3, 4].map(commits), [1, 0, 1]);
        assert_eq!([0, 3, 4].map(|round| messages(round, 0).len()), [5, 5, 4]);
    }
}
