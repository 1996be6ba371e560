//! A simulated client: publishes with message ids, records the responses, and retries after a
//! timeout.

use std::collections::BTreeMap;

use core::ops::Range;

use bytes::Bytes;
use jetwake::command::{Answer, Message};
use jetwake::config::GroupKind;
use jetwake::event::Request;
use jetwake::ids::{ByteCount, GroupId, Index, RequestId, Sequence};
use jetwake::limits::Limits;
use jetwake::time::Duration;
use serde::Deserialize;

use crate::administration::AdministrationPlan;
use crate::batches::{self, BatchPlan, Gathering};
use crate::bounds::Demands;
use crate::deliveries::{Delivery, DeliveryPlan, Step};
use crate::dice::{Dice, PerMillion};
use crate::history::{History, Publication};

/// The behaviour of a simulated client. Chances are in parts per million.
#[derive(Clone, Debug)]
pub struct ClientPlan {
    /// The group that receives its requests.
    pub group: GroupId,
    /// The pause between two requests.
    pub interval: Duration,
    /// The maximum number of outstanding requests.
    pub window: usize,
    /// The maximum number of messages that it publishes.
    pub messages: u64,
    /// The range of payload sizes, in bytes.
    pub payload: Range<usize>,
    /// The number of subjects: `s.0`, `s.1` and so on.
    pub subjects: u64,
    /// The chance that a request starts a run of deletes.
    pub deletes: PerMillion,
    /// The maximum length of such a run.
    pub delete_run: u64,
    /// The chance that a delete targets one of the newest messages instead of any.
    pub takes_back: PerMillion,
    /// The chance that a request is a purge.
    pub purges: PerMillion,
    /// The chance that a request is a read.
    pub reads: PerMillion,
    /// The chance that it publishes an earlier message again.
    pub repeats: PerMillion,
    /// Its use of TTLs, rollups and partial purges.
    pub demands: Demands,
    /// Its use of atomic batches.
    pub batches: BatchPlan,
    /// If set, it only delivers and acknowledges the messages of a consumer.
    pub deliveries: Option<DeliveryPlan>,
    /// If set, it only sends requests to the meta group.
    pub administers: Option<AdministrationPlan>,
    /// The first token of its subjects.
    pub root: &'static str,
    /// The chance that it proposes through any member of a plain group, which forwards the entry.
    pub forwards: PerMillion,
    /// The time after which it stops waiting for a response.
    pub timeout: Duration,
    /// The minimum pause before a retry.
    pub backoff: Duration,
    /// The chance that a request or a response is lost.
    pub losses: PerMillion,
}

impl Default for ClientPlan {
    fn default() -> Self {
        Self {
            group: GroupId(0),
            interval: Duration::from_millis(20),
            window: 64,
            messages: u64::MAX,
            payload: 8..200,
            subjects: 10,
            deletes: 0,
            delete_run: 1,
            takes_back: 0,
            purges: 0,
            reads: 0,
            repeats: 0,
            demands: Demands::default(),
            batches: BatchPlan::default(),
            deliveries: None,
            administers: None,
            root: "s",
            forwards: 0,
            timeout: Duration::from_secs(3),
            backoff: Duration::from_millis(200),
            losses: 0,
        }
    }
}

impl ClientPlan {
    /// Ends the client's own faults. One that sends only batches also stops leaving them open, which it does
    /// after a message that is too large: each would block its next ones until a timeout.
    pub(crate) fn heal(&mut self, group: &GroupKind) {
        self.losses = 0;
        if let (true, GroupKind::Stream(config)) = (self.batches.only, group) {
            self.batches.leaves = 0;
            if let Ok(max @ 1..) = usize::try_from(config.max_msg_size) {
                let max = max.saturating_sub(MESSAGE_OVERHEAD);
                self.payload = self.payload.start.min(max)..self.payload.end.min(max);
            }
        }
    }

    /// Whether every batch is within a leader's limits.
    pub fn batches_fit(&self, limits: &Limits) -> bool {
        let most = self.batches.most;
        let bytes = (self.payload.end + MESSAGE_OVERHEAD) as u64 * most;
        most <= limits.batch_messages as u64 && bytes <= limits.batch_bytes.get()
    }
}

/// An operation of a client. Messages, purges, requests and batches have their numbers in the
/// [`History`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Task {
    Publish(usize),
    Delete(Sequence),
    /// Has any member of a plain group forward a message to the leader.
    Forward(usize),
    Purge(usize),
    /// Reads from this sequence on.
    Read(Sequence),
    /// An operation on a consumer.
    Step(Step),
    /// A request to the meta group.
    Wish(usize),
    /// Sends the message at one position of a batch.
    Member {
        batch: usize,
        place: usize,
        commits: bool,
    },
}

impl Task {
    /// The number of the batch that it commits.
    pub const fn commits(self) -> Option<usize> {
        match self {
            Self::Member { batch, commits: true, .. } => Some(batch),
            _ => None,
        }
    }
}

/// The maximum size of a message of a batch without its payload, in bytes.
const MESSAGE_OVERHEAD: usize = 300;
/// The maximum number of retries of a rejected batch.
const REFUSALS: u32 = 10;
/// The number of newest messages that [`ClientPlan::takes_back`] chooses from.
const NEWEST: usize = 8;

#[derive(Debug)]
pub struct Client {
    pub plan: ClientPlan,
    /// Whether it starts no more requests.
    pub stopped: bool,
    /// The number of batch messages that it has sent without the usual pause.
    pub hurried: u32,
    number: usize,
    dice: Dice,
    subjects: Vec<Bytes>,
    published: u64,
    /// The unanswered requests, and whether it still waits for each. Those that timed out stay for
    /// late responses.
    asked: BTreeMap<RequestId, (Task, bool)>,
    waiting: usize,
    resting: usize,
    /// The remaining deletes of the current run.
    deletes_left: u64,
    /// The remaining forced deletes of new messages.
    taking_back: u64,
    /// The batch that it is sending.
    gathering: Option<Gathering>,
    /// A batch to send again, because its outcome is unknown.
    again: Option<usize>,
    /// The last rejected batch, and its number of rejections.
    refused: (usize, u32),
    batches: u64,
}

/// A parsed response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Told {
    /// A stream has stored a message.
    Acknowledged {
        /// The message's sequence.
        sequence: Sequence,
        /// Whether the stream already had it.
        duplicate: bool,
    },
    /// A plain group has committed an entry.
    Committed(Index),
    /// The request succeeded.
    Done,
    /// A message of a batch is staged.
    Kept,
    /// A consumer has committed a delivery.
    Delivered(Delivery),
    /// An error, with nats-server's `err_code` and description.
    Refused {
        /// The `err_code`.
        code: u64,
        /// The description.
        text: String,
    },
    /// The result of a read, and the sequence at which it continues.
    Messages {
        /// The messages, in sequence order.
        messages: Vec<Message>,
        /// `None` at the end of the stream.
        next: Option<Sequence>,
    },
    /// An unrecognized response.
    Gibberish(String),
}

/// Parses a response.
pub fn told(answer: &Answer) -> Told {
    let json = match answer {
        Answer::Json(json) if json.is_empty() => return Told::Kept,
        Answer::Messages { messages, next } => {
            return Told::Messages { messages: messages.clone(), next: *next };
        }
        Answer::Json(json) => json,
        other => return Told::Gibberish(format!("{other:?}")),
    };
    let gibberish = || Told::Gibberish(json.escape_ascii().to_string());
    let Ok(fields) = serde_json::from_slice::<Fields>(json) else {
        return gibberish();
    };
    match fields {
        Fields { error: Some(Error { err_code: code, description: text }), .. } => {
            Told::Refused { code, text }
        }
        Fields { consumer_seq: Some(number), stream_seq, deliveries, exceeded, .. } => {
            let (number, message) = (Sequence::new(number), Sequence::new(stream_seq));
            Told::Delivered(Delivery { number, message, count: deliveries, exceeded })
        }
        Fields { success: true, .. } | Fields { config: Some(_), .. } => Told::Done,
        Fields { index: Some(index), .. } => Told::Committed(Index::new(index)),
        Fields { seq: Some(sequence), duplicate, .. } => {
            Told::Acknowledged { sequence: Sequence::new(sequence), duplicate }
        }
        _ => gibberish(),
    }
}

/// The fields of a JSON response that a client reads.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Fields {
    error: Option<Error>,
    success: bool,
    config: Option<serde::de::IgnoredAny>,
    index: Option<u64>,
    seq: Option<u64>,
    duplicate: bool,
    consumer_seq: Option<u64>,
    stream_seq: u64,
    deliveries: u64,
    exceeded: bool,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Error {
    err_code: u64,
    description: String,
}

impl Client {
    pub fn new(number: usize, plan: ClientPlan, dice: Dice) -> Self {
        let subjects =
            (0..plan.subjects.max(1)).map(|number| Bytes::from(format!("{}.{number}", plan.root)));
        Self {
            subjects: subjects.collect(),
            plan,
            stopped: false,
            hurried: 0,
            number,
            dice,
            published: 0,
            asked: BTreeMap::new(),
            waiting: 0,
            resting: 0,
            deletes_left: 0,
            taking_back: 0,
            gathering: None,
            again: None,
            refused: (0, 0),
            batches: 0,
        }
    }

    /// Draws the next operation, unless the client is stopped or must wait.
    pub fn next_task(&mut self, history: &mut History) -> Option<Task> {
        if self.stopped || self.unfinished() >= self.plan.window {
            return None;
        }
        if let Some(plan) = &self.plan.deliveries {
            return Some(Task::Step(history.deliveries.next_step(plan, &mut self.dice)));
        }
        if let Some(plan) = &self.plan.administers {
            return history.administration.next_wish(plan, &mut self.dice).map(Task::Wish);
        }
        if self.taking_back > 0 && self.gathering.is_none() {
            self.taking_back -= 1;
            if let Some(sequence) = history.newest_sequence(self.dice.place(NEWEST)) {
                history.ask_delete(sequence);
                return Some(Task::Delete(sequence));
            }
            self.taking_back = 0;
        }
        let next = self.next_of_batch(history);
        if next.is_some() || self.plan.batches.only {
            return next;
        }
        self.other_task(history).or_else(|| self.publish(history))
    }

    fn next_of_batch(&mut self, history: &mut History) -> Option<Task> {
        let BatchPlan { begins: chance, only, .. } = self.plan.batches;
        if self.gathering.is_none() {
            let begun = self.again.take();
            let begun =
                begun.or_else(|| (only || self.dice.chance(chance)).then(|| self.batch(history)));
            let begun = begun?;
            let waits = history.batches()[begun].waits;
            self.gathering = Some(Gathering::from_the_first(begun, waits));
        }
        let gathering = self.gathering.as_mut()?;
        let batch = gathering.batch;
        if gathering.waits() {
            return None;
        }
        let next = gathering.next(&history.batches()[batch]);
        if next.is_none_or(|(_, commits)| commits) {
            self.gathering = None;
        }
        next.map(|(place, commits)| Task::Member { batch, place, commits })
    }

    /// Draws a batch, and returns its number.
    fn batch(&mut self, history: &mut History) -> usize {
        let plan = self.plan.batches;
        let again = self.batches > 0 && self.dice.chance(plan.same_id);
        self.batches += u64::from(!again);
        let name = format!("c{}-b{}", self.number, history.batches().len());
        let id = Bytes::from(format!("c{}-{}", self.number, self.batches));
        let (range, subjects) = (&self.plan.payload, &self.subjects);
        let make = |dice: &mut Dice| (subject(dice, subjects), body(dice, &name, range));
        batches::draw(&plan, history, &mut self.dice, (&name, id, again), make)
    }

    /// Counts a rejection of a batch, and returns whether to retry. A batch may be too large ever
    /// to succeed.
    pub const fn bears_refusal(&mut self, batch: usize) -> bool {
        let before = if self.refused.0 == batch { self.refused.1 } else { 0 };
        self.refused = (batch, before + 1);
        before < REFUSALS
    }

    /// Makes the next requests delete the newest messages.
    pub const fn takes_back_next(&mut self, requests: u64) {
        self.taking_back = requests;
    }

    /// Schedules a batch to be sent again, unless another one already is.
    pub fn sends_again(&mut self, batch: usize) {
        self.again = self.again.or(Some(batch));
    }

    /// Abandons a batch, if it is the current one.
    pub fn leaves(&mut self, batch: usize) {
        self.gathering.take_if(|gathering| gathering.batch == batch);
    }

    /// Notes a response to a message of a batch.
    pub fn goes_on(&mut self, batch: usize) {
        if let Some(gathering) = self.gathering.as_mut().filter(|own| own.batch == batch) {
            gathering.goes_on();
        }
    }

    /// Whether it is in the middle of a batch.
    pub const fn is_gathering(&self) -> bool {
        self.gathering.is_some()
    }

    fn other_task(&mut self, history: &mut History) -> Option<Task> {
        if history.of_plain_group() && self.dice.chance(self.plan.forwards) {
            let number = self.dice.place(history.publications().len());
            return history.publications().get(number).map(|_| Task::Forward(number));
        }
        let place = self.dice.bits();
        history.newest_sequence(0)?;
        if self.deletes_left == 0 && self.dice.chance(self.plan.deletes) {
            self.deletes_left = 1 + self.dice.below(self.plan.delete_run);
        }
        if self.deletes_left > 0 {
            self.deletes_left -= 1;
            let newest = if self.dice.chance(self.plan.takes_back) {
                history.newest_sequence(self.dice.place(NEWEST))
            } else {
                None
            };
            let sequence = newest.or_else(|| history.some_sequence(place))?;
            history.ask_delete(sequence);
            return Some(Task::Delete(sequence));
        }
        if self.dice.chance(self.plan.purges) {
            let filter = match self.dice.below(4) {
                0 => Bytes::new(),
                _ => self.subject(),
            };
            let spares = self.dice.chance(self.plan.demands.spares);
            let keep = if spares { 1 + self.dice.below(8) } else { 0 };
            let before = history.some_sequence(place)?;
            return Some(Task::Purge(history.ask_purge(filter, before, keep)));
        }
        if self.dice.chance(self.plan.reads) {
            return history.some_sequence(place).map(Task::Read);
        }
        if self.dice.chance(self.plan.repeats) {
            let number = self.dice.place(history.publications().len());
            let message = history.publications().get(number);
            let alone = message.is_some_and(|message| !message.is_of_batch());
            return alone.then_some(Task::Publish(number));
        }
        None
    }

    fn subject(&mut self) -> Bytes {
        subject(&mut self.dice, &self.subjects)
    }

    fn publish(&mut self, history: &mut History) -> Option<Task> {
        if self.published >= self.plan.messages {
            return None;
        }
        self.published += 1;
        let name = format!("c{}-{}", self.number, self.published);
        let demands = self.plan.demands.lines(&mut self.dice);
        let header = Bytes::from(format!("NATS/1.0\r\nNats-Msg-Id: {name}\r\n{demands}\r\n"));
        let payload = body(&mut self.dice, &name, &self.plan.payload);
        let subject = self.subject();
        // The payload starts with the id.
        let id = payload.slice(..name.len());
        Some(Task::Publish(history.publish(Publication { id, subject, header, payload })))
    }

    pub fn request(&self, task: Task, history: &History) -> Request {
        match task {
            Task::Publish(number) => {
                let publication = &history.publications()[number];
                Request::Publish {
                    subject: publication.subject.clone(),
                    header: publication.header.clone(),
                    payload: publication.payload.clone(),
                }
            }
            Task::Forward(number) => {
                Request::Forward { payload: history.publications()[number].payload.clone() }
            }
            Task::Delete(sequence) => Request::Delete { sequence, no_erase: false },
            Task::Purge(number) => {
                let purge = history.purge(number).expect("a purge is recorded before it is asked");
                let before = if purge.keep > 0 { Sequence::ZERO } else { purge.before };
                Request::Purge { filter: purge.filter.clone(), before, keep: purge.keep }
            }
            Task::Member { batch, place, .. } => {
                let batch = &history.batches()[batch];
                batch.request(place, history).expect("a batch has a message at each of its places")
            }
            Task::Step(step) => step.request(),
            Task::Wish(wish) => history.administration.request(wish),
            Task::Read(first) => {
                Request::Read { first, max_messages: 50, bytes: ByteCount::new(50_000) }
            }
        }
    }

    /// Notes a request that was sent.
    pub fn asked(&mut self, id: RequestId, task: Task) {
        self.asked.insert(id, (task, true));
        self.waiting += 1;
    }

    /// Notes a response. Returns the operation, and whether the client was still waiting.
    pub fn hear(&mut self, id: RequestId) -> Option<(Task, bool)> {
        let heard = self.asked.remove(&id);
        self.waiting -= usize::from(heard.is_some_and(|(_, waited)| waited));
        heard
    }

    /// Notes a timeout. Returns the operation if the client was still waiting.
    pub fn give_up(&mut self, id: RequestId) -> Option<Task> {
        let (task, waits) = self.asked.get_mut(&id).filter(|(_, waits)| *waits)?;
        *waits = false;
        self.waiting -= 1;
        Some(*task)
    }

    /// Whether this is an unanswered request of this client.
    pub fn has_asked(&self, id: RequestId) -> bool {
        self.asked.contains_key(&id)
    }

    /// The numbers of the messages that a request stores if it succeeds.
    pub fn publications_asked(&self, id: RequestId, history: &History) -> Vec<usize> {
        match self.asked.get(&id) {
            Some((Task::Publish(number), _)) => vec![*number],
            Some((task, _)) => {
                match task.commits().and_then(|batch| history.batches().get(batch)) {
                    Some(batch) => batch.members.clone(),
                    None => Vec::new(),
                }
            }
            None => Vec::new(),
        }
    }

    /// Notes the start of a backoff.
    pub fn rests(&mut self) {
        self.resting += 1;
    }

    /// Notes the end of a backoff.
    pub fn rested(&mut self) {
        self.resting = self.resting.saturating_sub(1);
    }

    /// Stops the client and forgets its requests, because its group was removed.
    pub fn ends(&mut self) {
        (self.stopped, self.waiting, self.resting) = (true, 0, 0);
        self.asked.clear();
    }

    /// The number of requests that await a response or a retry.
    pub const fn unfinished(&self) -> usize {
        self.waiting + self.resting
    }

    /// Whether it will publish more messages.
    pub const fn is_active(&self) -> bool {
        !self.stopped && self.published < self.plan.messages
    }

    /// The random numbers for its choice of node, and for its delays and losses.
    pub fn dice(&mut self) -> &mut Dice {
        &mut self.dice
    }
}

fn subject(dice: &mut Dice, subjects: &[Bytes]) -> Bytes {
    dice.pick(subjects).cloned().unwrap_or_default()
}

/// Draws a payload that starts with the message id, because a plain group sees no header.
fn body(dice: &mut Dice, name: &str, lengths: &Range<usize>) -> Bytes {
    let length = lengths.start + dice.place(lengths.end.saturating_sub(lengths.start));
    let mut random = dice.fork();
    let whole = name.len() + 1 + length;
    // The last eight random bytes may exceed the length.
    let mut payload = Vec::with_capacity(whole + size_of::<u64>());
    payload.extend_from_slice(name.as_bytes());
    payload.push(b'\n');
    while payload.len() < whole {
        payload.extend_from_slice(&random.bits().to_le_bytes());
    }
    payload.truncate(whole);
    payload.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_the_responses_of_nats_server() {
        let json = |text: &'static str| told(&Answer::Json(Bytes::from_static(text.as_bytes())));
        let acknowledged = |sequence, duplicate| Told::Acknowledged {
            sequence: Sequence::new(sequence),
            duplicate,
        };
        assert_eq!(json(r#"{"stream":"S","seq":7}"#), acknowledged(7, false));
        assert_eq!(json(r#"{"stream":"S","seq":7,"duplicate":true}"#), acknowledged(7, true));
        assert_eq!(json(r#"{"type":"x","success":true}"#), Told::Done);
        assert_eq!(json(r#"{"index":4}"#), Told::Committed(Index::new(4)));
        assert_eq!(json(""), Told::Kept);
        let refused = json(
            r#"{"error":{"code":503,"err_code":10077,"description":"no"},"stream":"S","seq":0}"#,
        );
        assert_eq!(refused, Told::Refused { code: 10077, text: "no".into() });
        assert!(matches!(json("nonsense"), Told::Gibberish(_)));
    }

    #[test]
    fn a_client_with_only_batches_retries_one_before_the_next() {
        let batches = BatchPlan { most: 3, only: true, ..BatchPlan::default() };
        let plan = ClientPlan { window: 1, batches, ..ClientPlan::default() };
        assert!(plan.batches_fit(&Limits::default()));
        assert!(!plan.batches_fit(&Limits { batch_messages: 2, ..Limits::default() }));
        assert!(
            !plan.batches_fit(&Limits { batch_bytes: ByteCount::new(1_000), ..Limits::default() })
        );
        let mut client = Client::new(0, plan, Dice::new(1));
        let mut history = History::default();
        let mut committed = 0;
        for id in (1..100).map(RequestId::new) {
            let task = client.next_task(&mut history);
            let Some(Task::Member { batch, commits, .. }) = task else { panic!("{task:?}") };
            // The first batches time out, and are sent again in full.
            assert_eq!(batch, committed);
            client.asked(id, Task::Member { batch, place: 1, commits });
            assert_eq!(client.next_task(&mut history), None);
            match (commits, id.get() < 10) {
                (true, true) => {
                    client.give_up(id);
                    client.sends_again(batch);
                }
                (commits, _) => {
                    client.hear(id);
                    committed += usize::from(commits);
                }
            }
        }
        assert!(committed > 10, "{committed}");
    }

    #[test]
    fn respects_its_window_and_accepts_late_responses() {
        let plan = ClientPlan { window: 2, ..ClientPlan::default() };
        let mut client = Client::new(0, plan, Dice::new(1));
        let mut history = History::default();
        for id in 1..=2 {
            let task = client.next_task(&mut history).unwrap();
            client.asked(RequestId::new(id), task);
        }
        assert_eq!(client.next_task(&mut history), None);
        assert_eq!(client.give_up(RequestId::new(1)), Some(Task::Publish(0)));
        assert_eq!(client.give_up(RequestId::new(1)), None);
        assert!(client.next_task(&mut history).is_some());
        assert_eq!(client.hear(RequestId::new(1)), Some((Task::Publish(0), false)));
        assert_eq!(client.hear(RequestId::new(2)), Some((Task::Publish(1), true)));
        assert_eq!((client.hear(RequestId::new(2)), client.unfinished()), (None, 0));
    }
}
