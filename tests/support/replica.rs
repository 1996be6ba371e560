//! A [`Stream`] without a node, and the parts of the [`Context`] that a node would lend it.

use std::ops::{Deref, DerefMut};

use bytes::Bytes;
use jetwake::command::Command;
use jetwake::ids::{GroupId, GroupName, Index, PeerId, Term};
use jetwake::internals::stream::{Notice, OpenBatches, Stream};
use jetwake::internals::{Budget, Common, Context, Outbox, Random, Stored};
use jetwake::limits::{Limits, Timers};
use jetwake::subject::{Kind, Subject};
use jetwake::time::{Duration, Time};
use jetwake::wire::{AppendEntry, AppendEntryBuilder, StreamConfig};

/// A log record, as the group passes it to the stream.
pub(crate) type Record = (Index, AppendEntry, Bytes);

/// The subject, reply subject and payload of a message between two replicas.
pub(crate) type Message = (Subject, Option<Subject>, Bytes);

/// Finishes a record of the leader `n1`.
pub(crate) fn record(index: Index, term: Term, builder: AppendEntryBuilder) -> Record {
    let before = index.previous();
    let bytes = builder.finish(PeerId::from_name("n1"), term, before, term, before, term);
    (index, AppendEntry::decode(&bytes).expect("just encoded"), bytes)
}

/// The stream `S`, which captures `s.>`.
pub(crate) fn config() -> StreamConfig {
    StreamConfig::new("S", ["s.>".to_string()])
}

/// Performs the commands of a stream.
pub(crate) trait Driver: Sized {
    fn perform(replica: &mut Replica<Self>, command: Command);
}

/// One replica of a stream. It dereferences to its driver.
pub(crate) struct Replica<D> {
    pub(crate) me: PeerId,
    pub(crate) stream: Stream,
    pub(crate) now: Time,
    pub(crate) limits: Limits,
    pub(crate) timers: Timers,
    pub(crate) random: Random,
    pub(crate) out: Outbox,
    pub(crate) budget: Budget,
    pub(crate) common: Common,
    batches: OpenBatches,

    pub(crate) notices: Vec<Notice>,
    driver: D,
}

impl<D> Deref for Replica<D> {
    type Target = D;

    fn deref(&self) -> &D {
        &self.driver
    }
}

impl<D> DerefMut for Replica<D> {
    fn deref_mut(&mut self) -> &mut D {
        &mut self.driver
    }
}

pub(crate) fn new_stream(me: PeerId, config: StreamConfig, cx: &mut Context<'_>) -> Stream {
    let group = GroupName::new("S-R3F-abcdefgh").expect("a valid name");
    Stream::new(GroupId(7), &group, me, config, cx)
}

impl<D: Driver> Replica<D> {
    /// Creates a replica whose stream is not open yet.
    pub(crate) fn closed(me: PeerId, config: StreamConfig, limits: Limits, driver: D) -> Self {
        let (timers, batches, notices) = Default::default();
        let mut common = Common::new(jetwake::Options::default(), jetwake::DiskFeatures::NONE);
        let (now, mut random, mut out) =
            (Time::from_nanos(1_000_000_000_000), Random::new(5), Outbox::new());
        let mut budget = Budget::new(64 << 20, 64 << 20);
        let mut context = Context {
            now,
            limits: &limits,
            timers: &timers,
            random: &mut random,
            out: &mut out,
            budget: &mut budget,
            common: &mut common,
            batches: &batches,
            stored: Stored::default(),
        };
        let stream = new_stream(me, config, &mut context);
        Self {
            me,
            stream,
            now,
            limits,
            timers,
            random,
            out,
            budget,
            common,
            batches,
            notices,
            driver,
        }
    }

    /// Calls the stream, and leaves its commands in `out`.
    pub(crate) fn step<T>(&mut self, step: impl FnOnce(&mut Stream, &mut Context<'_>) -> T) -> T {
        let bytes = self.stream.stored_bytes();
        let mut context = Context {
            now: self.now,
            limits: &self.limits,
            timers: &self.timers,
            random: &mut self.random,
            out: &mut self.out,
            budget: &mut self.budget,
            common: &mut self.common,
            batches: &self.batches,
            stored: Stored { node: bytes, account: bytes },
        };
        step(&mut self.stream, &mut context)
    }

    /// Calls the stream, performs its commands and collects its notices.
    pub(crate) fn with_stream<T>(
        &mut self,
        step: impl FnOnce(&mut Stream, &mut Context<'_>) -> T,
    ) -> T {
        let result = self.step(step);
        while let Some(command) = self.out.pop() {
            D::perform(self, command);
        }
        self.notices.extend(std::iter::from_fn(|| self.stream.poll()));
        result
    }

    pub(crate) fn apply(&mut self, (index, entry, record): &Record) {
        self.with_stream(|stream, cx| stream.apply(cx, *index, entry, record));
    }

    pub(crate) fn receive_from(&mut self, from: PeerId, (subject, reply, payload): Message) {
        let (from, subject, payload) = (Some(from), &subject, &payload);
        self.with_stream(|stream, cx| match Kind::parse(subject).expect("a known subject") {
            Kind::Sync(_) => stream.handle_sync_request(cx, from, reply, payload, stream.applied()),
            Kind::SyncReply(_) => stream.handle_catchup_message(cx, from, subject, reply, payload),
            Kind::SyncAck { token, bytes: Some(bytes) } => {
                stream.handle_catchup_ack(cx, token, bytes, payload);
            }
            Kind::Comparison(_) => stream.handle_comparison(cx, from, reply, payload),
            other => panic!("unexpected {other:?}"),
        });
    }

    /// Lets time pass until the stream's next deadline, and returns how long that took.
    pub(crate) fn wait(&mut self) -> Duration {
        let (deadline, _) = self.stream.deadline().expect("something is due");
        let waited = deadline.since(self.now);
        self.now = self.now.max(deadline);
        self.with_stream(|stream, cx| stream.handle_deadline(cx));
        waited
    }

    /// Takes a snapshot, which the store must make durable at once.
    pub(crate) fn snapshot(&mut self) -> (Index, Bytes) {
        assert!(self.with_stream(|stream, cx| stream.snapshot(cx)));
        match self.notices.pop() {
            Some(Notice::Snapshot { index, data, .. }) => (index, data),
            other => panic!("{other:?}"),
        }
    }

    /// Installs the snapshot of a leader, which starts a catchup if messages are missing.
    pub(crate) fn install_from(&mut self, leader: PeerId, index: Index, state: &Bytes) {
        self.with_stream(|stream, cx| {
            stream.set_leader(cx, Some(leader));
            stream.install(cx, index, Term::new(3), state).expect("a valid snapshot");
        });
    }
}
