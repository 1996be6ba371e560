//! A leader, a follower and their log, which is all that most tests need.

use bytes::Bytes;
use jetwake::ids::{Index, PeerId};
use jetwake::internals::stream::Notice;
use jetwake::limits::Limits;
use jetwake::time::Duration;
use jetwake::wire::{EntryKind, StreamConfig, StreamMessageView};

use super::{Log, Replica, Store, assert_same, carry, config};

/// The replicas `n1` and `n2`. Requests go to `two` while it leads, and otherwise to `one`.
pub(crate) struct Pair {
    pub(crate) one: Replica,
    pub(crate) two: Replica,
    pub(crate) log: Log,
}

/// A request that the leader has just received.
pub(crate) struct Request<'a> {
    pub(crate) pair: &'a mut Pair,
    pub(crate) id: u64,
}

impl Request<'_> {
    /// The leader's answer so far. It is empty if there is none yet.
    pub(crate) fn answer(self) -> String {
        self.pair.leader().1.answer(self.id)
    }

    /// Commits the request on both replicas, and returns the answer.
    pub(crate) fn commit(self) -> String {
        self.pair.commit();
        self.answer()
    }

    /// Commits the writes against which the request races, and returns the answer.
    pub(crate) fn after_race(self) -> String {
        self.pair.commit();
        self.pair.propose_own();
        self.answer()
    }

    /// Commits the request while the follower receives nothing, and returns the answer.
    pub(crate) fn commit_alone(self) -> String {
        self.pair.commit_alone();
        self.answer()
    }
}

impl Pair {
    /// Creates empty replicas of a stream with the default [`config`].
    pub(crate) fn plain() -> Self {
        Self::new(&config())
    }

    pub(crate) fn new(config: &StreamConfig) -> Self {
        Self::with(config, &Limits::default())
    }

    pub(crate) fn with(config: &StreamConfig, limits: &Limits) -> Self {
        let replica = |name| Replica::with(name, Store::default(), config.clone(), limits.clone());
        let mut pair = Self { one: replica("n1"), two: replica("n2"), log: Log::new() };
        pair.one.lead();
        pair
    }

    /// The log, the leader and the follower.
    fn leader(&mut self) -> (&mut Log, &mut Replica, &mut Replica) {
        let Self { one, two, log } = self;
        if two.leads { (log, two, one) } else { (log, one, two) }
    }

    pub(crate) fn request(
        &mut self,
        send: impl FnOnce(&mut Log, &mut Replica) -> u64,
    ) -> Request<'_> {
        let (log, leader, _) = self.leader();
        Request { id: send(log, leader), pair: self }
    }

    pub(crate) fn publish(&mut self, subject: &str, payload: &str) -> Request<'_> {
        self.publish_with(subject, "", payload)
    }

    /// Publishes a message with header fields, which are separated by `\r\n`.
    pub(crate) fn publish_with(
        &mut self,
        subject: &str,
        fields: &str,
        payload: &str,
    ) -> Request<'_> {
        self.request(|log, leader| log.publish_with(leader, subject, fields, payload))
    }

    /// Publishes a message with a TTL.
    pub(crate) fn publish_ttl(&mut self, ttl: &str) -> Request<'_> {
        self.publish_with("s.a", &format!("Nats-TTL: {ttl}"), "")
    }

    /// Passes on a message of another stream, as a source does.
    pub(crate) fn source(&mut self, subject: &str, fields: &str, payload: &str) -> Request<'_> {
        self.request(|log, leader| log.source(leader, subject, fields, payload))
    }

    pub(crate) fn delete(&mut self, sequence: u64) -> Request<'_> {
        self.request(|log, leader| log.delete(leader, sequence))
    }

    pub(crate) fn purge(&mut self, filter: &str, before: u64, keep: u64) -> Request<'_> {
        self.request(|log, leader| log.purge(leader, filter, before, keep))
    }

    /// Publishes equal messages, and returns the last request.
    pub(crate) fn publish_many(&mut self, subject: &str, payload: &str, count: u64) -> Request<'_> {
        self.request(|log, leader| (0..count).fold(0, |_, _| log.publish(leader, subject, payload)))
    }

    /// Publishes a message to each subject, and returns the last request.
    pub(crate) fn publish_all(&mut self, subjects: &[&str]) -> Request<'_> {
        self.request(|log, leader| subjects.iter().fold(0, |_, to| log.publish(leader, to, "x")))
    }

    /// Publishes messages, and commits each one.
    pub(crate) fn publish_each(&mut self, subject: &str, count: u64) {
        (0..count).for_each(|_| _ = self.publish(subject, "x").commit());
    }

    /// Requests deletes, and returns the last request.
    pub(crate) fn delete_all(&mut self, all: impl IntoIterator<Item = u64>) -> Request<'_> {
        self.request(|log, leader| all.into_iter().fold(0, |_, at| log.delete(leader, at)))
    }

    /// Adds a message to the log without the leader's checks, as another server would.
    pub(crate) fn push_message(&mut self, message: StreamMessageView<'_>) {
        self.log.push_raw(EntryKind::Normal, &message.to_bytes().expect("a short message"));
    }

    /// Proposes the entries that the leader makes without a request.
    pub(crate) fn propose_own(&mut self) {
        let (log, leader, _) = self.leader();
        log.propose_own(leader);
    }

    /// Closes the next record, and applies the log on both replicas.
    pub(crate) fn commit(&mut self) {
        self.log.commit_to(&mut [&mut self.one, &mut self.two]);
    }

    /// Closes the next record, and applies the log only on the leader.
    pub(crate) fn commit_alone(&mut self) {
        let (log, leader, _) = self.leader();
        log.commit_to(&mut [leader]);
    }

    /// Lets the leader's time pass. It proposes, but nothing is committed.
    pub(crate) fn pass(&mut self, time: Duration) {
        let (log, leader, _) = self.leader();
        leader.pass(log, time);
    }

    /// Lets the time of both replicas pass, and commits every 250 ms.
    pub(crate) fn run_for_ms(&mut self, milliseconds: u64) {
        for _ in 0..milliseconds / 250 {
            self.pass(Duration::from_millis(250));
            self.commit();
            let (_, leader, follower) = self.leader();
            follower.now = leader.now;
        }
    }

    /// Moves the leadership to the follower.
    pub(crate) fn hand_over(&mut self) {
        let (_, leader, follower) = self.leader();
        leader.step_down();
        follower.lead();
    }

    /// Restarts both replicas. Neither leads afterwards.
    pub(crate) fn restart(&mut self) {
        (self.one, self.two) = (self.one.restart(), self.two.restart());
    }

    /// Restarts `one`, and makes it the leader again.
    pub(crate) fn restart_leader(&mut self) {
        self.one = self.one.restart();
        self.one.lead();
    }

    /// Makes `one` take a snapshot and `two` install it, and returns it.
    pub(crate) fn install_snapshot(&mut self) -> (Index, Bytes) {
        let (index, state) = self.one.snapshot();
        self.two.install(index, &state);
        (index, state)
    }

    /// Reports to `two` that a server leads.
    pub(crate) fn follow(&mut self, leader: &str) {
        self.two.with_stream(|stream, cx| stream.set_leader(cx, Some(PeerId::from_name(leader))));
    }

    /// See [`carry`].
    pub(crate) fn carry(&mut self) {
        carry(&mut self.one, &mut self.two);
    }

    /// Delivers all messages, and checks that `two` has caught up with `one`.
    #[track_caller]
    pub(crate) fn finish_catchup(&mut self) {
        self.carry();
        assert_eq!(self.two.notices, [Notice::CaughtUp], "{:?}", self.two.reports);
        self.assert_same();
    }

    #[track_caller]
    pub(crate) fn assert_same(&self) {
        assert_same(&self.one, &self.two);
    }

    /// Checks that the replicas are identical, and would be after a restart of either.
    #[track_caller]
    pub(crate) fn assert_same_across_restarts(&self) {
        self.assert_same();
        assert_same(&self.one.restart(), &self.two);
        assert_same(&self.one, &self.two.restart());
    }
}
