//! Replicas of one stream with a store each, one log for all, and messages that the test delivers.

mod pair;
#[path = "../support/replica.rs"]
mod support;

use std::collections::{BTreeMap, VecDeque};
use std::ops::{Deref, DerefMut};

use bytes::Bytes;
use jetwake::command::{Answer, Command, Destination, Report, StoreChange};
use jetwake::event::{Damage, LostMessages, StoreMark, StoredMessage};
use jetwake::ids::{ByteCount, Index, PeerId, RequestId, Sequence, StoreId, Term};
use jetwake::internals::Context;
use jetwake::internals::stream::{Notice, Proposal, Stream};
use jetwake::internals::wire::resend::{Delivery, Resend};
use jetwake::limits::Limits;
use jetwake::memory;
use jetwake::subject::{Kind, Subject, sync_ack_with};
use jetwake::time::Duration;
use jetwake::wire::{ApiError, AppendEntryBuilder, EntryKind, StreamConfig, StreamMessage};

pub(crate) use pair::{Pair, Request};
pub(crate) use support::{config, new_stream};

/// The in-memory store, with a range of messages that cannot be read.
#[derive(Clone, Debug, Default)]
pub(crate) struct Store {
    data: memory::Store,
    /// The first and last of the messages that cannot be read.
    pub(crate) lost: Option<(u64, u64)>,
    /// The range that is found lost once that one is repaired.
    pub(crate) lost_next: Option<(u64, u64)>,
    /// Their number, if known.
    pub(crate) lost_count: Option<u64>,
}

impl Deref for Store {
    type Target = memory::Store;

    fn deref(&self) -> &memory::Store {
        &self.data
    }
}

impl DerefMut for Store {
    fn deref_mut(&mut self) -> &mut memory::Store {
        &mut self.data
    }
}

impl Store {
    fn change(&mut self, change: StoreChange, mark: StoreMark) {
        assert_eq!(self.check(&change, &mark), Ok(()));
        self.apply(&change, &mark);
        if matches!(change, StoreChange::Mend(_)) {
            self.lost = self.lost_next.take();
        }
    }

    fn is_lost(&self, sequence: Sequence) -> bool {
        self.lost.is_some_and(|(first, last)| (first..=last).contains(&sequence.get()))
    }

    /// The result of a read from `first`, if the message there is lost.
    fn loses(&self, first: Sequence, last: Sequence) -> Option<LostMessages> {
        let (found, _) = self.messages.range(first..=last).next()?;
        let (first, last) = self.lost.filter(|_| self.is_lost(*found))?;
        Some(LostMessages {
            first: Sequence::new(first),
            last: Sequence::new(last),
            count: self.lost_count,
            damage: Damage { file: "store".into(), offset: None, what: "bits flipped".into() },
        })
    }

    pub(crate) fn read(
        &self,
        first: Sequence,
        last: Sequence,
        most: usize,
        bytes: u64,
    ) -> (Vec<StoredMessage>, Option<Sequence>) {
        let (mut found, mut next) = self.data.read(first, last, most, ByteCount::new(bytes));
        if let Some(lost) = (1..found.len()).find(|at| self.is_lost(found[*at].sequence)) {
            next = Some(found[lost].sequence);
            found.truncate(lost);
        }
        (found, next)
    }
}

/// A message between two replicas.
#[derive(Clone, Debug)]
pub(crate) struct Sent {
    pub(crate) from: PeerId,
    pub(crate) to: PeerId,
    pub(crate) subject: Subject,
    pub(crate) reply: Option<Subject>,
    pub(crate) payload: Bytes,
}

pub(crate) type Replica = support::Replica<Recorder>;

/// A replica's store, and what the replica has answered and reported.
#[derive(Default)]
pub(crate) struct Recorder {
    pub(crate) config: StreamConfig,
    pub(crate) store: Store,
    /// Whether syncs wait for [`Replica::release_syncs`].
    pub(crate) hold_syncs: bool,
    pub(crate) held_syncs: Vec<StoreId>,
    /// The number of store changes that take effect before a power cut, if there is to be one.
    pub(crate) changes_left: Option<usize>,
    pub(crate) sent: VecDeque<Sent>,
    pub(crate) answers: BTreeMap<RequestId, String>,
    pub(crate) reports: Vec<String>,
    pub(crate) traces: Vec<(u64, Option<u64>)>,
    /// The ranges of messages that were found to differ, with the replicas that are wrong.
    pub(crate) differences: Vec<(u64, u64, Vec<PeerId>)>,
    leads: bool,
}

impl support::Driver for Recorder {
    fn perform(replica: &mut Replica, command: Command) {
        match command {
            Command::Store { id, change, mark, .. } => {
                if replica.changes_left != Some(0) {
                    replica.changes_left = replica.changes_left.map(|left| left - 1);
                    replica.store.change(change, mark);
                }
                replica.stream.handle_stored(id);
            }
            Command::SyncStore { through, .. } if replica.hold_syncs => {
                replica.held_syncs.push(through)
            }
            Command::SyncStore { through, .. } => {
                replica.step(|stream, cx| stream.handle_synced(cx, through));
            }
            Command::Read { id, first, last, messages, bytes, .. } => {
                if let Some(lost) = replica.store.loses(first, last) {
                    return replica.step(|stream, cx| stream.handle_messages_lost(cx, id, lost));
                }
                let (found, next) = replica.store.read(first, last, messages, bytes.get());
                replica.step(|stream, cx| stream.handle_read(cx, id, &found, next));
            }
            Command::Answer { id, answer } => {
                let text = match answer {
                    Answer::Json(json) => text(&json),
                    other => format!("{other:?}"),
                };
                assert!(replica.answers.insert(id, text).is_none(), "{id} is answered twice");
            }
            Command::Send { to: Destination::Peers(peers), subject, reply, payload } => {
                let sent = Sent { from: replica.me, to: replica.me, subject, reply, payload };
                replica.sent.extend(peers.iter().map(|to| Sent { to: *to, ..sent.clone() }));
            }
            Command::Report { report, .. } => match report {
                Report::Catchup(what) | Report::Refused { why: what, .. } => {
                    replica.reports.push(what)
                }
                Report::Traced { request, sequence } => {
                    replica.traces.push((request.get(), sequence.map(Sequence::get)));
                }
                Report::Differs { first, last, wrong } => {
                    replica.differences.push((first.get(), last.get(), wrong));
                }
                _ => {}
            },
            Command::Subscribe(_) | Command::Unsubscribe(_) => {}
            other => panic!("unexpected {other:?}"),
        }
    }
}

impl Replica {
    pub(crate) fn new(name: &str, store: Store) -> Self {
        Self::with(name, store, config(), Limits::default())
    }

    /// Creates a replica with an empty store and the default limits.
    pub(crate) fn empty(name: &str, config: &StreamConfig) -> Self {
        Self::with(name, Store::default(), config.clone(), Limits::default())
    }

    pub(crate) fn with(name: &str, store: Store, config: StreamConfig, limits: Limits) -> Self {
        let recorder = Recorder { config: config.clone(), store, ..Recorder::default() };
        Self::closed(PeerId::from_name(name), config, limits, recorder).opened()
    }

    /// Returns the replica as it would start after a power cut.
    pub(crate) fn restart(&self) -> Self {
        let (config, store) = (self.config.clone(), self.store.clone());
        let recorder = Recorder { config: config.clone(), store, ..Recorder::default() };
        let mut replica = Self::closed(self.me, config, self.limits.clone(), recorder);
        replica.now = self.now;
        replica.opened()
    }

    fn opened(mut self) -> Self {
        // Each start has another seed, and so other inboxes.
        thread_local!(static STARTS: std::cell::Cell<u64> = const { std::cell::Cell::new(0) });
        self.random = jetwake::internals::Random::new(STARTS.replace(STARTS.get() + 1));
        let memory::Store { mark, only_adds, configured, schedules, .. } = self.store.data.clone();
        self.stream.remember_schedules(schedules.as_ref());
        self.step(|stream, cx| stream.remember_configuration(cx.limits, configured.as_ref()));
        let (damaged, others) = (self.store.lost.is_some(), self.others());
        if damaged {
            self.stream.set_others(&others);
        }
        self.with_stream(|stream, cx| stream.open(cx, mark, only_adds.as_ref(), false));
        if !damaged {
            // A replica that had all messages of a snapshot, but had not reported it, needs no peer.
            let notices = std::mem::take(&mut self.notices);
            let ready = matches!(notices[..], [Notice::Ready] | [Notice::Ready, Notice::CaughtUp]);
            assert!(ready, "{notices:?} {:?}", self.stream.stopped());
        }
        self
    }

    /// The other two of `n1`, `n2` and `n3`.
    pub(crate) fn others(&self) -> std::sync::Arc<[PeerId]> {
        ["n1", "n2", "n3"]
            .map(PeerId::from_name)
            .into_iter()
            .filter(|peer| *peer != self.me)
            .collect()
    }

    pub(crate) fn receive(&mut self, sent: &Sent) {
        let Sent { from, subject, reply, payload, .. } = sent.clone();
        self.receive_from(from, (subject, reply, payload));
        self.confirm_polls();
    }

    /// Responds to this replica's polls, as the follower on a link without limits would.
    fn confirm_polls(&mut self) {
        let poll_of = |(at, sent): (usize, &Sent)| match Resend::decode(&sent.payload) {
            Ok(Resend::Poll(poll)) => Some((at, poll)),
            _ => None,
        };
        while let Some((at, poll)) = self.sent.iter().enumerate().find_map(poll_of) {
            let Sent { to: sender, subject, .. } = self.sent.remove(at).unwrap();
            let Some(Kind::SyncReply(token)) = Kind::borrowed(&subject) else {
                panic!("{subject}")
            };
            let at = self.now.as_nanos();
            let delivery = Delivery { poll, received: poll.sent, at, polled_at: at };
            let payload = Resend::Delivered { sender, delivery }.to_bytes();
            self.receive_from(sender, (sync_ack_with(token, 0), None, payload));
        }
    }

    pub(crate) fn lead(&mut self) {
        self.leads = true;
        self.with_stream(|stream, cx| stream.leadership_gained(cx));
    }

    pub(crate) fn step_down(&mut self) {
        self.leads = false;
        self.with_stream(|stream, cx| stream.leadership_lost(cx));
    }

    /// Installs a snapshot of the leader `n1`.
    pub(crate) fn install(&mut self, index: Index, state: &Bytes) {
        self.install_from(PeerId::from_name("n1"), index, state);
    }

    /// Answers the syncs that were held.
    pub(crate) fn release_syncs(&mut self) {
        for through in std::mem::take(&mut self.held_syncs) {
            self.with_stream(|stream, cx| stream.handle_synced(cx, through));
        }
    }

    /// The answer to a request. It is empty if there is none.
    pub(crate) fn answer(&self, id: u64) -> String {
        self.answers.get(&RequestId::new(id)).cloned().unwrap_or_default()
    }

    pub(crate) fn answered(&self, id: u64) -> bool {
        self.answers.contains_key(&RequestId::new(id))
    }

    /// Whether nothing is due before the expiry of its message ids.
    pub(crate) fn is_idle(&self) -> bool {
        self.stream.deadline().is_none_or(|(_, wake)| wake == jetwake::node::Wake::Expiry)
    }

    /// Restarts as the only member.
    pub(crate) fn restart_alone(mut self) -> Self {
        let (me, config, mark) = (self.me, self.config.clone(), self.store.mark);
        self.with_stream(|stream, cx| {
            *stream = new_stream(me, config, cx);
            stream.open(cx, mark, None, false);
        });
        self
    }

    /// The numbers of the messages that the store has.
    pub(crate) fn kept(&self) -> Vec<u64> {
        self.store.messages.keys().map(|sequence| sequence.get()).collect()
    }

    /// The number of messages, and the first and last sequence.
    pub(crate) fn span(&self) -> (u64, u64, u64) {
        let state = self.stream.state();
        (state.messages, state.first.get(), state.last.get())
    }

    pub(crate) fn stored(&self, sequence: u64) -> StreamMessage {
        let record = &self.store.messages[&Sequence::new(sequence)];
        StreamMessage::decode(record, &Limits::default()).expect("a stored message")
    }

    /// The subject, header and payload of a stored message.
    pub(crate) fn message(&self, sequence: u64) -> (String, String, String) {
        let message = self.stored(sequence);
        (text(message.subject()), text(message.header()), text(message.payload()))
    }

    pub(crate) fn header(&self, sequence: u64) -> String {
        self.message(sequence).1
    }

    pub(crate) fn payload(&self, sequence: u64) -> String {
        self.message(sequence).2
    }

    /// The subject of each stored message.
    pub(crate) fn subjects(&self) -> Vec<String> {
        self.kept().into_iter().map(|sequence| self.message(sequence).0).collect()
    }

    /// Whether the next deadline is less than 100 ms away.
    pub(crate) fn is_due_soon(&self) -> bool {
        self.stream.deadline().is_some_and(|(at, _)| at.since(self.now).as_millis() < 100)
    }

    /// Lets time pass, and proposes the entries that the stream makes at its deadlines.
    pub(crate) fn pass(&mut self, log: &mut Log, time: Duration) {
        let end = self.now + time;
        while self.stream.deadline().is_some_and(|(at, _)| at <= end) {
            self.wait();
            log.propose_own(self);
        }
        self.now = end;
    }
}

/// The log of the group, with what is proposed for its next record.
pub(crate) struct Log {
    pub(crate) records: Vec<support::Record>,
    next: AppendEntryBuilder,
    pub(crate) full: bool,
    /// Records have so many entries at most.
    pub(crate) split_after: Option<usize>,
    last_request: u64,
}

impl Log {
    pub(crate) fn new() -> Self {
        let next = AppendEntryBuilder::new();
        Self { records: Vec::new(), next, full: false, split_after: None, last_request: 0 }
    }

    fn propose(&mut self, leader: &mut Replica, proposal: Option<Proposal>) {
        let Some(proposal) = proposal else { return };
        if self.full {
            let error = ApiError::INSUFFICIENT_RESOURCES;
            return leader.with_stream(|stream, cx| stream.not_proposed(cx, &proposal, error));
        }
        for entry in 0..proposal.entries() {
            if self.split_after.is_some_and(|most| self.next.len() >= most) {
                self.commit();
            }
            let length = proposal.encoded_len(entry);
            let encode = |buffer: &mut Vec<u8>| proposal.encode(entry, buffer);
            assert!(self.next.push_with(EntryKind::Normal, length, encode));
        }
        leader.stream.proposed(proposal);
    }

    /// Proposes what the stream wants of its own accord.
    pub(crate) fn propose_own(&mut self, leader: &mut Replica) {
        while let Some(proposal) = leader.with_stream(|stream, cx| stream.next_proposal(cx)) {
            self.propose(leader, Some(proposal));
        }
    }

    /// Assigns a configuration to a replica, as the meta group does. A leader proposes it.
    pub(crate) fn reconfigure(&mut self, replica: &mut Replica, config: &StreamConfig) {
        self.reconfigure_to(replica, config, 0);
    }

    /// The same, which the meta group has done so often.
    pub(crate) fn reconfigure_to(
        &mut self,
        replica: &mut Replica,
        config: &StreamConfig,
        updates: u64,
    ) {
        replica.config = config.clone();
        replica.with_stream(|stream, _| stream.reconfigure(config.clone(), updates));
        self.propose_own(replica);
    }

    pub(crate) fn next_request(&mut self) -> RequestId {
        self.last_request += 1;
        RequestId::new(self.last_request)
    }

    /// Publishes; the request's number.
    pub(crate) fn publish(&mut self, leader: &mut Replica, subject: &str, payload: &str) -> u64 {
        self.publish_with(leader, subject, "", payload)
    }

    /// Brings a message of another stream; the request's number.
    pub(crate) fn source(
        &mut self,
        leader: &mut Replica,
        subject: &str,
        fields: &str,
        payload: &str,
    ) -> u64 {
        let message = parts(subject, fields, payload);
        let id = self.decide(leader, |stream, cx, id| stream.publish_sourced(cx, id, message));
        self.propose_own(leader);
        id
    }

    pub(crate) fn publish_with(
        &mut self,
        leader: &mut Replica,
        subject: &str,
        fields: &str,
        payload: &str,
    ) -> u64 {
        let message = parts(subject, fields, payload);
        self.decide(leader, |stream, cx, id| stream.publish(cx, id, message))
    }

    /// Has a leader decide on a request, and proposes what comes of it; the request's number.
    fn decide(
        &mut self,
        leader: &mut Replica,
        decide: impl FnOnce(&mut Stream, &mut Context<'_>, RequestId) -> Option<Proposal>,
    ) -> u64 {
        let id = self.next_request();
        let proposal = leader.with_stream(|stream, cx| decide(stream, cx, id));
        self.propose(leader, proposal);
        id.get()
    }

    pub(crate) fn delete(&mut self, leader: &mut Replica, sequence: u64) -> u64 {
        self.delete_with(leader, sequence, false)
    }

    pub(crate) fn delete_with(
        &mut self,
        leader: &mut Replica,
        sequence: u64,
        no_erase: bool,
    ) -> u64 {
        let delete = (Sequence::new(sequence), no_erase);
        self.decide(leader, |stream, cx, id| stream.delete(cx, id, delete))
    }

    pub(crate) fn purge(
        &mut self,
        leader: &mut Replica,
        filter: &str,
        before: u64,
        keep: u64,
    ) -> u64 {
        let (filter, before) = (filter.as_bytes(), Sequence::new(before));
        self.decide(leader, |stream, cx, id| stream.purge(cx, id, filter, before, keep))
    }

    /// Adds an entry that jetwake would not propose.
    pub(crate) fn push_raw(&mut self, kind: EntryKind, data: &[u8]) {
        assert!(self.next.push(kind, data));
    }

    /// Closes the record that is being gathered, which a quorum then has.
    pub(crate) fn commit(&mut self) {
        let index = Index::new(self.records.len() as u64 + 1);
        self.records.push(support::record(index, Term::new(3), std::mem::take(&mut self.next)));
    }

    /// Hands a replica all that it has not applied, as far as it takes it.
    pub(crate) fn feed(&self, replica: &mut Replica) {
        self.feed_through(replica, Index::MAX);
    }

    pub(crate) fn feed_through(&self, replica: &mut Replica, last: Index) {
        for record in &self.records {
            if record.0 <= replica.stream.applied() || record.0 > last {
                continue;
            }
            if replica.step(|stream, cx| stream.paused(cx)) {
                break;
            }
            replica.apply(record);
        }
    }

    pub(crate) fn commit_to(&mut self, replicas: &mut [&mut Replica]) {
        self.commit();
        for replica in replicas {
            self.feed(replica);
        }
    }
}

fn parts(subject: &str, fields: &str, payload: &str) -> (Bytes, Bytes, Bytes) {
    let header = match fields {
        "" => String::new(),
        fields => format!("NATS/1.0\r\n{fields}\r\n\r\n"),
    };
    let [subject, payload] = [subject, payload].map(str::to_string);
    (Bytes::from(subject), Bytes::from(header), Bytes::from(payload))
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8(bytes.to_vec()).expect("text")
}

/// Delivers messages between two replicas until none is left, and the second waits for no near deadline.
pub(crate) fn carry(one: &mut Replica, two: &mut Replica) {
    loop {
        if let Some(sent) = one.sent.pop_front() {
            assert_eq!(sent.to, two.me);
            two.receive(&sent);
        } else if let Some(sent) = two.sent.pop_front() {
            assert_eq!(sent.to, one.me);
            one.receive(&sent);
        } else if two.is_due_soon() {
            two.wait();
        } else {
            break;
        }
    }
}

#[track_caller]
pub(crate) fn assert_contains(answer: String, part: &str) {
    assert!(answer.contains(part), "{answer} does not contain {part}");
}

/// The acknowledgement of a message whose id was stored before.
pub(crate) fn duplicate(sequence: u64) -> String {
    format!(r#"{{"stream":"S","seq":{sequence},"duplicate": true}}"#)
}

/// The answer to a refused message.
pub(crate) fn error(code: i32, err_code: i32, text: &str) -> String {
    format!(
        r#"{{"error":{{"code":{code},"err_code":{err_code},"description":"{text}"}},"stream":"S","seq":0}}"#
    )
}

/// The answer to a stored message.
pub(crate) fn ack(sequence: u64) -> String {
    format!(r#"{{"stream":"S","seq":{sequence}}}"#)
}

/// Checks that two replicas are the same in every respect that clients can see.
#[track_caller]
pub(crate) fn assert_same(left: &Replica, right: &Replica) {
    assert_eq!(left.stream.state(), right.stream.state());
    assert_eq!(left.stream.digest(), right.stream.digest());
    let all = |replica: &Replica| {
        let message = |(sequence, record): (&Sequence, &Bytes)| {
            let message = StreamMessage::decode(record, &Limits::default());
            let message = message.expect("a stored message");
            let view = message.view();
            let [subject, header, payload] = [view.subject, view.header, view.payload];
            (sequence.get(), [subject, header, payload].map(<[u8]>::to_vec), view.timestamp)
        };
        replica.store.messages.iter().map(message).collect::<Vec<_>>()
    };
    assert_eq!(all(left), all(right));
    assert_eq!(left.store.messages.len() as u64, left.stream.state().messages);
    // A log that changed nothing of the store may leave no mark, or an older one.
    let ends = |mark: StoreMark| (mark.first, mark.last, mark.failed);
    let same_place = |(left, right): &(StoreMark, StoreMark)| left.applied == right.applied;
    let marks = left.store.mark.zip(right.store.mark).filter(same_place);
    let marks = marks.map(|(left, right)| (ends(left), ends(right)));
    assert!(marks.is_none_or(|(left, right)| left == right), "{marks:?}");
}
