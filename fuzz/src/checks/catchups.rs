//! Both sides of a stream's catchup, each against a peer that sends whatever it likes: nothing stops
//! them, nothing is taken that was not asked for, what is in flight stays bounded, and when the peer
//! is honest again the catchup comes to its end.
//!
//! Each input runs against `jetwake::catchup`, and then against a node, which adds Raft and the stream.

#[cfg(feature = "simulator")]
mod cluster;
mod network;
#[cfg(feature = "simulator")]
mod node;

use std::collections::BTreeMap;

use bytes::Bytes;
use jetwake::catchup::{self, Snapshot, Status};
use jetwake::command::{Command, Destination};
use jetwake::config::{Config, GroupKind};
use jetwake::event::{Event, Opened, StoreMark};
use jetwake::ids::{ByteCount, Index, PeerId, Sequence, Term};
use jetwake::internals::stream::sync_subject;
use jetwake::memory::Store;
use jetwake::subject::{Kind, Subject};
use jetwake::time::{Duration, Time};
use jetwake::wire::{
    CatchupState, DeleteBlocksBuilder, DeleteRange, Op, StreamConfig, StreamMessageView,
    StreamState, SyncRequest,
};

#[cfg(feature = "simulator")]
pub use self::cluster::catchup_cluster;
pub use self::network::catchup_network;
use super::draws::Draws;
use super::formats::limits;
use super::one_group::config;

const MEMBERS: [&str; 3] = ["n1", "n2", "n3"];
/// How many steps of an input are taken; a longer one costs time and shows nothing new.
const STEPS: usize = 150;
/// The last message of the stream, and what the follower's snapshot covers.
const LAST: u64 = 24;
const COVERED: u64 = 4;
/// The begin of a state as members of our own kind end a catchup with it.
const STATE: u8 = 0xff;

fn peer(pick: u8) -> Option<PeerId> {
    match pick % 8 {
        0 => None,
        1 => Some(PeerId::from_name("n3")),
        2 => Some(PeerId::from_name("stranger")),
        _ => Some(PeerId::from_name("n2")),
    }
}

fn message(sequence: u64, payload: &[u8]) -> Bytes {
    let message = StreamMessageView {
        subject: b"s.1",
        payload,
        sequence: Sequence::new(sequence),
        timestamp: 7,
        ..StreamMessageView::default()
    };
    message.to_bytes().expect("a short message")
}

fn stream() -> GroupKind {
    GroupKind::Stream(StreamConfig::new("S", ["s.*".to_string()]))
}

/// What a message of a few bytes may claim to unpack to is less than the fuzzer takes for too much.
fn settings() -> Config {
    let mut settings = config(&MEMBERS, stream());
    settings.limits.decompressed = limits().decompressed;
    // It has to fit, with its subject.
    settings.limits.message = ByteCount::new(1 << 16);
    settings
}

/// Takes one step after the other, each of which draws what it needs.
fn play(input: &[u8], mut take: impl FnMut(u8, &mut Draws<'_>)) {
    let mut draws = Draws::of(input);
    for _ in 0..STEPS {
        let Some(step) = draws.byte() else { break };
        take(step, &mut draws);
    }
}

// ---- the replica under test

/// A message that the replica sent, other than Raft's.
#[derive(Clone)]
struct Sent {
    to: Destination,
    subject: Subject,
    reply: Option<Subject>,
    payload: Bytes,
}

trait Replica {
    fn config(&self) -> &Config;
    fn receive(&mut self, from: Option<PeerId>, at: Subject, reply: Option<Subject>, data: Bytes);
    fn wait(&mut self, duration: Duration);
    fn sent(&mut self) -> Vec<Sent>;
    fn messages(&self) -> &BTreeMap<Sequence, Bytes>;
    fn mark(&self) -> Option<StoreMark>;
    fn describe(&mut self) -> String;
}

/// A replica that must catch up to [`snapshot`], with n2 as its leader.
trait Receiving: Replica {
    fn follow(settings: Config) -> Self;
    fn heartbeat(&mut self);
    fn restart(&mut self);
}

trait Serving: Replica {
    fn lead(settings: Config) -> Self;
    fn publish(&mut self, payload: &[u8]);
    fn delete(&mut self, sequence: Sequence);
    fn commit(&mut self) {}
    fn in_flight(&self) -> u64;
}

fn snapshot() -> Snapshot {
    let [first, last] = [1, LAST].map(Sequence::new);
    let state = StreamState { first, last, messages: LAST, ..StreamState::default() };
    Snapshot::new(Index::new(COVERED), Term::new(1), state)
}

/// The contract that both sides of `jetwake::catchup` have.
trait Side: std::fmt::Debug {
    fn handle(&mut self, now: Time, event: Event);
    fn poll(&mut self) -> Option<Command>;
    fn deadline(&self) -> Option<Time>;
}

impl Side for catchup::Leader {
    fn handle(&mut self, now: Time, event: Event) {
        self.handle(now, event);
    }
    fn poll(&mut self) -> Option<Command> {
        self.poll()
    }
    fn deadline(&self) -> Option<Time> {
        self.deadline()
    }
}

impl Side for catchup::Follower {
    fn handle(&mut self, now: Time, event: Event) {
        self.handle(now, event);
    }
    fn poll(&mut self) -> Option<Command> {
        self.poll()
    }
    fn deadline(&self) -> Option<Time> {
        self.deadline()
    }
}

/// One side with its store, and what a crash leaves of that.
struct Alone<S> {
    side: S,
    settings: Config,
    now: Time,
    store: Store,
    durable: Store,
    sent: Vec<Sent>,
    starts: u64,
}

fn side_config(settings: &Config, seed: u64) -> catchup::Config {
    let [me, peers @ ..] = MEMBERS.map(PeerId::from_name);
    let mut config = catchup::Config::new(&settings.groups[0].name, me, &peers, seed);
    config.limits = settings.limits.clone();
    config
}

impl<S: Side> Alone<S> {
    fn new(side: S, settings: Config) -> Self {
        let (store, durable, sent) = Default::default();
        Self { side, settings, now: Time::ZERO, store, durable, sent, starts: 0 }
    }

    fn drain(&mut self) {
        while let Some(command) = self.side.poll() {
            let event = match command {
                Command::Send { to, subject, reply, payload } => {
                    self.sent.push(Sent { to, subject, reply, payload });
                    continue;
                }
                Command::Read { id, first, last, messages, bytes, .. } => {
                    let (messages, next) = self.store.read(first, last, messages, bytes);
                    Event::Read { load: id, messages, next }
                }
                Command::Store { id, change, mark, .. } => {
                    self.store.check(&change, &mark).expect("a valid change");
                    self.store.apply(&change, &mark);
                    Event::Stored { through: id }
                }
                Command::SyncStore { group, through } => {
                    self.durable = self.store.clone();
                    Event::StoreSynced { group, through }
                }
                Command::Subscribe(_) | Command::Unsubscribe(_) | Command::Report { .. } => {
                    continue;
                }
                other => panic!("{other:?} is not in the contract"),
            };
            self.side.handle(self.now, event);
        }
    }
}

impl<S: Side> Replica for Alone<S> {
    fn config(&self) -> &Config {
        &self.settings
    }
    fn receive(&mut self, from: Option<PeerId>, at: Subject, reply: Option<Subject>, data: Bytes) {
        self.side.handle(self.now, Event::Received { from, subject: at, reply, payload: data });
        self.drain();
    }
    fn wait(&mut self, duration: Duration) {
        let (end, mut spins) = (self.now + duration, 0);
        while let Some(at) = self.side.deadline().filter(|at| *at <= end) {
            spins = if at > self.now { 0 } else { spins + 1 };
            assert!(spins < 100, "it is in a busy loop");
            self.now = self.now.max(at);
            self.side.handle(self.now, Event::DeadlineReached);
            self.drain();
        }
        self.now = end;
    }
    fn sent(&mut self) -> Vec<Sent> {
        std::mem::take(&mut self.sent)
    }
    fn messages(&self) -> &BTreeMap<Sequence, Bytes> {
        &self.store.messages
    }
    fn mark(&self) -> Option<StoreMark> {
        self.store.mark
    }
    fn describe(&mut self) -> String {
        format!("{:?}", self.side)
    }
}

fn open(now: Time, config: catchup::Config, store: &Store) -> catchup::Follower {
    let disk =
        Opened { store: store.mark, only_adds: store.only_adds.clone(), ..Opened::default() };
    catchup::Follower::new(now, config, &disk, &snapshot()).expect("a valid snapshot")
}

impl Receiving for Alone<catchup::Follower> {
    fn follow(settings: Config) -> Self {
        let side = open(Time::ZERO, side_config(&settings, 0), &Store::default());
        let mut alone = Self::new(side, settings);
        alone.heartbeat();
        alone
    }
    fn heartbeat(&mut self) {
        if matches!(self.side.status(), Status::Failed(_)) {
            self.restart();
        }
        self.side.set_leader(self.now, Some(PeerId::from_name("n2")));
        self.drain();
    }
    fn restart(&mut self) {
        if let Status::Failed(why) = self.side.status() {
            assert!(why.starts_with("bad "), "only the peer's messages can fail here: {why}");
        }
        (self.store, self.starts) = (self.durable.clone(), self.starts + 1);
        self.side = open(self.now, side_config(&self.settings, self.starts), &self.store);
        self.drain();
    }
}

impl Alone<catchup::Leader> {
    /// Tells the leader of a record that has changed the store.
    fn advance(&mut self) -> Snapshot {
        let (mark, stored) = (self.store.mark.get_or_insert_default(), &self.store.messages);
        mark.applied = mark.applied.next();
        let (first, last) = (stored.keys().next().copied().unwrap_or(mark.last.next()), mark.last);
        let (mut blocks, mut deleted_count) = (DeleteBlocksBuilder::new(), 0);
        let all = (first.get()..=last.get()).map(Sequence::new);
        for sequence in all.filter(|it| !stored.contains_key(it)) {
            blocks.push_run(sequence, 1).expect("a low sequence");
            deleted_count += 1;
        }
        let (messages, deleted) = (stored.len() as u64, blocks.finish());
        let state =
            StreamState { first, last, messages, deleted, deleted_count, ..Default::default() };
        let snapshot = Snapshot::new(mark.applied, Term::new(1), state);
        self.side.advance(self.now, snapshot.clone());
        self.drain();
        snapshot
    }
}

impl Serving for Alone<catchup::Leader> {
    fn lead(settings: Config) -> Self {
        let empty = Snapshot::new(Index::ZERO, Term::ZERO, StreamState::default());
        let leader = catchup::Leader::new(side_config(&settings, 0), empty);
        Self::new(leader.expect("valid limits"), settings)
    }
    fn publish(&mut self, payload: &[u8]) {
        let mark = self.store.mark.get_or_insert_default();
        mark.last = mark.last.next();
        self.store.messages.insert(mark.last, message(mark.last.get(), payload));
        self.advance();
    }
    fn delete(&mut self, sequence: Sequence) {
        self.store.messages.remove(&sequence);
        self.advance();
    }
    fn in_flight(&self) -> u64 {
        self.side.bytes_in_flight()
    }
}

// ---- the follower

/// A follower that has to catch up with a snapshot, and a peer that serves it: each step is a message
/// or some time.
pub fn catchup_follower(input: &[u8]) {
    Follower::<Alone<catchup::Follower>>::run(input);
    #[cfg(feature = "simulator")]
    Follower::<jetwake_sim::internals::lone::Lone>::run(input);
}

struct Follower<R> {
    node: R,
    /// Where it listened at last, and whom it had asked.
    inbox: Option<(Subject, PeerId)>,
    asked: Option<SyncRequest>,
    /// Replies that were not acknowledged.
    replies: BTreeMap<Bytes, u64>,
    count: u64,
}

impl<R: Receiving> Follower<R> {
    fn run(input: &[u8]) {
        let mut settings = settings();
        settings.limits.stream_catchups_in_flight = ByteCount::new(20_000);
        let node = R::follow(settings);
        let mut follower =
            Self { node, inbox: None, asked: None, replies: BTreeMap::new(), count: 0 };
        follower.look();
        play(input, |step, draws| follower.take(step, draws));
        follower.end();
    }

    /// Looks at what it sent, and at its store.
    fn look(&mut self) {
        for Sent { to, subject, reply, payload } in self.node.sent() {
            match (Kind::borrowed(&subject), payload) {
                (Some(Kind::Sync(_)), payload) => {
                    let limits = self.node.config().limits.clone();
                    let asked = SyncRequest::decode(&payload, &limits).expect("a request");
                    // A complete store is compared in pieces.
                    let is_piece = self.caught_up() && asked.last.get() < LAST;
                    assert!(
                        asked.first <= asked.last && (asked.last.get() == LAST || is_piece),
                        "{asked:?}"
                    );
                    let Destination::Peers(peers) = &to else { panic!("it asks {to:?}") };
                    self.inbox = reply.map(|inbox| (inbox, peers[0]));
                    self.asked = Some(asked);
                }
                // One that says why gives the catchup up.
                (Some(Kind::SyncAck { .. }), why) if why.is_empty() => {
                    let waits = self.replies.get_mut(subject.as_bytes());
                    let waits = waits.expect("it acknowledges what asked for it");
                    *waits = waits.checked_sub(1).expect("it acknowledges once");
                }
                _ => {}
            }
        }
        let last = self.node.messages().last_key_value().map_or(0, |(last, _)| last.get());
        assert!(last <= LAST, "it has message {last}");
    }

    fn reply(&mut self, draws: &mut Draws<'_>) -> Option<Subject> {
        if draws.byte().unwrap_or(0) > 80 {
            return None;
        }
        self.count += 1;
        let reply = Subject::from(format!("$JSC.ACK.abcdefgh.{}", self.count));
        *self.replies.entry(reply.as_bytes().clone()).or_default() += 1;
        Some(reply)
    }

    fn send(&mut self, from: Option<PeerId>, reply: Option<Subject>, payload: Bytes) {
        let Some((inbox, _)) = self.inbox.clone() else { return };
        self.node.receive(from, inbox, reply, payload);
        self.look();
    }

    fn take(&mut self, step: u8, draws: &mut Draws<'_>) {
        let next = self.asked.as_ref().map_or(1, |asked| asked.first.get());
        let have = self.node.messages().last_key_value();
        let next = have.map_or(next, |(last, _)| next.max(last.get() + 1));
        let (server, any) = (self.inbox.as_ref().map(|(_, server)| *server), draws.byte());
        let any = u64::from(any.unwrap_or(0));
        let payload = match step % 16 {
            0..=4 => message(next, draws.rest(any as usize)),
            5 => message(any, b"any"),
            6 => {
                StreamMessageView::skip(Sequence::new(next)).to_bytes().expect("a skipped message")
            }
            7 => DeleteRange::new(Sequence::new(next), any % 8).to_bytes(),
            8 => Bytes::copy_from_slice(draws.rest(any as usize)),
            9 => Bytes::new(),
            10 => {
                let mut state = vec![STATE];
                state.extend_from_slice(&any.to_le_bytes());
                state.extend_from_slice(draws.rest(64));
                state.into()
            }
            11 => {
                self.node.heartbeat();
                return self.look();
            }
            12 | 13 => {
                self.node.wait(Duration::from_millis(any * any));
                return self.look();
            }
            14 => {
                self.node.restart();
                return self.look();
            }
            _ => {
                let from = peer(draws.byte().unwrap_or(0));
                return self.send(from, None, message(next, b"from anybody"));
            }
        };
        let reply = self.reply(draws);
        self.send(server, reply, payload);
    }

    /// The peer is honest from now on: the follower gets all, and stops asking.
    fn end(mut self) {
        for _ in 0..400 {
            if self.caught_up() {
                return;
            }
            self.node.heartbeat();
            self.look();
            if let Some(asked) = self.asked.take() {
                self.serve(&asked);
            }
            self.node.wait(Duration::from_millis(500));
            self.look();
        }
        panic!("it does not catch up: {}", self.node.describe());
    }

    fn caught_up(&self) -> bool {
        let mark = self.node.mark();
        mark.is_some_and(|mark| mark.applied == Index::new(COVERED) && mark.last.get() == LAST)
    }

    fn serve(&mut self, asked: &SyncRequest) {
        let server = self.inbox.as_ref().map(|(_, server)| *server);
        for sequence in asked.first.get()..=asked.last.get() {
            self.send(server, None, message(sequence, b"honest"));
        }
        self.send(server, None, Bytes::new());
    }
}

// ---- the leader

/// A leader with a stream, and peers that ask for catchups of it, acknowledge and abort as they like.
pub fn catchup_leader(input: &[u8]) {
    Leader::<Alone<catchup::Leader>>::run(input);
    #[cfg(feature = "simulator")]
    Leader::<jetwake_sim::internals::lone::Lone>::run(input);
}

struct Leader<R> {
    node: R,
    /// What may be sent to each inbox, and what came.
    asked: BTreeMap<Bytes, Asked>,
    /// Where acks are awaited.
    replies: Vec<Subject>,
    count: u64,
}

#[derive(Default)]
struct Asked {
    range: (u64, u64),
    messages: Vec<u64>,
    ended: bool,
}

impl<R: Serving> Leader<R> {
    fn run(input: &[u8]) {
        let mut settings = settings();
        settings.limits.load = ByteCount::new(200);
        settings.limits.message = ByteCount::new(2_000);
        settings.limits.stream_catchup_bytes = ByteCount::new(500);
        settings.limits.stream_catchups_in_flight = ByteCount::new(900);
        let node = R::lead(settings);
        let mut leader = Self { node, asked: BTreeMap::new(), replies: Vec::new(), count: 0 };
        leader.agree();
        for _ in 0..LAST {
            leader.node.publish(b"some payload");
        }
        leader.agree();
        for sequence in [5, 9, 10, 11] {
            leader.node.delete(Sequence::new(sequence));
        }
        leader.agree();
        assert_eq!(leader.node.messages().len() as u64, LAST - 4);
        play(input, |step, draws| leader.take(step, draws));
        leader.end();
    }

    /// The others have all that it has, as long as it leads.
    fn agree(&mut self) {
        self.node.commit();
        self.look();
    }

    fn look(&mut self) {
        for Sent { subject, reply, payload, .. } in self.node.sent() {
            let Some(asked) = self.asked.get_mut(subject.as_bytes()) else { continue };
            assert!(!asked.ended, "something comes behind the end");
            self.replies.extend(reply);
            if payload.is_empty() || CatchupState::is_one(&payload) {
                let limits = &self.node.config().limits;
                let state = CatchupState::decode(&payload, limits);
                assert!(payload.is_empty() || state.is_ok(), "{state:?}");
                asked.ended = true;
                continue;
            }
            let (first, last) = match Op::of(&payload).expect("it is not empty") {
                Op::DeleteRange => {
                    let limits = self.node.config().limits.clone();
                    let range = DeleteRange::decode(&payload, &limits).expect("a range");
                    (range.first.get(), range.last().expect("not empty").get())
                }
                _ => {
                    let sequence = payload[1..9].try_into().expect("eight bytes");
                    let sequence = u64::from_le_bytes(sequence);
                    asked.messages.push(sequence);
                    (sequence, sequence)
                }
            };
            assert!(first >= asked.range.0 && last <= asked.range.1, "{first}..={last}");
        }
        let in_flight = self.node.in_flight();
        // One read, and what it becomes, goes beyond what there is room for.
        assert!(in_flight <= 900 + 4 * 2_200, "{in_flight} bytes are in flight");
    }

    fn ask(&mut self, from: Option<PeerId>, range: (u64, u64), request: Bytes) -> Bytes {
        self.count += 1;
        let inbox = Subject::from(format!("$JSC.R.{:08}", self.count));
        let asked = Asked { range, ..Asked::default() };
        self.asked.insert(inbox.as_bytes().clone(), asked);
        let to = sync_subject(&self.node.config().groups[0].name);
        let at = inbox.as_bytes().clone();
        self.node.receive(from, to, Some(inbox), request);
        self.look();
        at
    }

    fn take(&mut self, step: u8, draws: &mut Draws<'_>) {
        let any = u64::from(draws.byte().unwrap_or(0));
        match step % 12 {
            0..=3 => {
                let (first, last) = (any % (LAST + 4), u64::from(draws.byte().unwrap_or(0)) % 40);
                let (asker, wants) = (draws.byte().unwrap_or(0), draws.byte().unwrap_or(0));
                let request = SyncRequest {
                    peer: peer(asker),
                    first: Sequence::new(first),
                    last: Sequence::new(last),
                    delete_ranges: wants > 0,
                    min_applied: Index::new(u64::from(draws.byte().unwrap_or(0)) % 40),
                    state: wants & 2 > 0,
                    term: Term::new(u64::from(wants >> 2)),
                    ..SyncRequest::default()
                };
                self.ask(peer(draws.byte().unwrap_or(3)), (first, last), request.to_bytes());
            }
            4 => {
                let request = Bytes::copy_from_slice(draws.rest(any as usize));
                self.ask(peer(draws.byte().unwrap_or(3)), (0, u64::MAX), request);
            }
            5..=7 => {
                let Some(reply) = self.replies.get(any as usize).cloned() else { return };
                let payload = match step % 12 {
                    7 => Bytes::copy_from_slice(draws.rest(any as usize % 8)),
                    _ => Bytes::new(),
                };
                self.node.receive(peer(draws.byte().unwrap_or(3)), reply, None, payload);
            }
            8 => {
                let Some(reply) = self.replies.last() else { return };
                let text = String::from_utf8_lossy(reply.as_bytes()).into_owned();
                let (token, _) = text.rsplit_once('.').expect("bytes stand at its end");
                let lie = Subject::from(format!("{token}.{}", any * 7));
                self.node.receive(peer(draws.byte().unwrap_or(3)), lie, None, Bytes::new());
            }
            9 => self.node.wait(Duration::from_millis(any * any)),
            10 => self.node.publish(draws.rest(any as usize)),
            _ => self.node.delete(Sequence::new(any % (LAST + 4))),
        }
        self.look();
        self.agree();
    }

    /// Nobody asks any more; then an honest follower gets all that there is.
    fn end(mut self) {
        let silence = self.node.config().timers.catchup_silence;
        for _ in 0..4 {
            self.node.wait(silence);
            self.look();
        }
        assert_eq!(self.node.in_flight(), 0, "nobody is served");
        let last = self.node.mark().map_or(0, |mark| mark.last.get());
        let me = PeerId::from_name(MEMBERS[0]);
        let request = format!(
            "{{\"peer\":\"{}\",\"first_seq\":1,\"last_seq\":{last},\"delete_ranges\":true,\
             \"min_applied\":0,\"jetwake_of\":\"{me}\"}}",
            PeerId::from_name("n3"),
        );
        self.replies.clear();
        let n3 = Some(PeerId::from_name("n3"));
        let inbox = self.ask(n3, (1, last), request.into());
        while !self.replies.is_empty() {
            let reply = self.replies.remove(0);
            self.node.receive(n3, reply, None, Bytes::new());
            self.look();
        }
        let Asked { messages, ended, .. } = &self.asked[&inbox];
        assert!(ended, "{}", self.node.describe());
        let mut kept: Vec<_> = self.node.messages().keys().map(|s| s.get()).collect();
        kept.retain(|sequence| *sequence <= last);
        let live = |sequence: &u64| kept.contains(sequence);
        assert!(messages.iter().copied().filter(live).eq(kept.iter().copied()));
    }
}
