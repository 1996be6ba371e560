//! The pair with default limits, on a link that is slow and keeps its order. It usually has a round trip of 30 ms.

use std::collections::BTreeMap;

use jetwake::time::Duration;

use super::*;

const LATENCY: Duration = Duration::from_millis(15);
const SECOND: Duration = Duration::from_secs(1);
const PAYLOAD: usize = 10_000;

struct Link {
    now: Time,
    snapshot: Snapshot,
    leader: Leader,
    follower: Follower,
    original: Store,
    replica: Store,
    nanos_per_byte: u64,
    latency: Duration,
    /// The bytes that may wait for the link. It drops the leader's messages beyond them.
    queue: u64,
    /// The time at which the leader's queue is empty.
    free_at: Time,
    /// The messages by their arrival and number, each with whether the leader gets it.
    flying: BTreeMap<(Time, u64), (bool, Event)>,
    count: u64,
    /// The leader's messages and bytes so far, and the numbers of those messages that are lost.
    sent: u64,
    bytes: usize,
    lost: Vec<u64>,
    /// The additional delay of the follower's next message.
    delay: Duration,
}

fn defaults(me: &str, now: Time) -> Config {
    Config::new(&GroupName::new("S").unwrap(), PeerId::from_name(me), &[], now.as_nanos())
}

fn start_follower(now: Time, store: &Store, snapshot: &Snapshot) -> Follower {
    let disk =
        Opened { store: store.mark, only_adds: store.only_adds.clone(), ..Opened::default() };
    let mut follower = Follower::new(now, defaults("n2", now), &disk, snapshot).unwrap();
    follower.set_leader(now, Some(PeerId::from_name("n1")));
    follower
}

impl Link {
    fn new(messages: u64, megabits: u64) -> Self {
        Self::of(messages, PAYLOAD, megabits * 125_000)
    }

    fn of(messages: u64, payload: usize, bytes_per_second: u64) -> Self {
        let (first, last) = (Sequence::new(1), Sequence::new(messages));
        let state = StreamState { messages, first, last, ..StreamState::default() };
        let snapshot = Snapshot::new(Index::new(5), Term::new(1), state);
        let (now, mut original, replica) = (Time::ZERO, Store::default(), Store::default());
        let record = message(1, &vec![7; payload]);
        let stored = |sequence| (Sequence::new(sequence), record.clone());
        original.messages = (1..=messages).map(stored).collect();
        Self {
            now,
            leader: Leader::new(defaults("n1", now), snapshot.clone()).unwrap(),
            follower: start_follower(now, &replica, &snapshot),
            snapshot,
            original,
            replica,
            nanos_per_byte: 1_000_000_000 / bytes_per_second,
            latency: LATENCY,
            queue: u64::MAX,
            free_at: now,
            flying: BTreeMap::new(),
            count: 0,
            sent: 0,
            bytes: 0,
            lost: Vec::new(),
            delay: Duration::ZERO,
        }
    }

    fn send(&mut self, to_leader: bool, command: Command) {
        let Command::Send { subject, reply, payload, .. } = command else { return };
        let departure = if to_leader {
            self.now + std::mem::take(&mut self.delay)
        } else {
            self.sent += 1;
            self.bytes += payload.len();
            if self.free_at.since(self.now).as_nanos() as u64 / self.nanos_per_byte > self.queue {
                return;
            }
            let transmission = Duration::from_nanos(self.nanos_per_byte * payload.len() as u64);
            self.free_at = self.free_at.max(self.now) + transmission;
            self.free_at
        };
        if to_leader || !self.lost.contains(&self.sent) {
            self.count += 1;
            let event = Event::Received { from: None, subject, reply, payload };
            self.flying.insert((departure + self.latency, self.count), (to_leader, event));
        }
    }

    fn drain(&mut self) {
        while let Some(command) = self.follower.poll() {
            match perform(&mut self.replica, command.clone()) {
                Some(event) => self.follower.handle(self.now, event),
                None => self.send(true, command),
            }
        }
        while let Some(command) = self.leader.poll() {
            match perform(&mut self.original, command.clone()) {
                Some(event) => self.leader.handle(self.now, event),
                None => self.send(false, command),
            }
        }
    }

    /// Runs until the catchup has ended, or for this long.
    fn run(&mut self, limit: Duration) -> Status<'_> {
        let end = self.now + limit;
        self.drain();
        while self.follower.status() == Status::CatchingUp && self.now < end {
            let arrival = self.flying.keys().next().map(|(time, _)| *time);
            let times = [arrival, self.follower.deadline(), self.leader.deadline(), Some(end)];
            self.now = self.now.max(times.into_iter().flatten().min().unwrap());
            match self
                .flying
                .first_entry()
                .filter(|it| it.key().0 <= self.now)
                .map(|it| it.remove())
            {
                Some((true, event)) => self.leader.handle(self.now, event),
                Some((false, event)) => self.follower.handle(self.now, event),
                None => {
                    self.leader.handle(self.now, Event::DeadlineReached);
                    self.follower.handle(self.now, Event::DeadlineReached);
                }
            }
            self.drain();
        }
        self.follower.status()
    }

    fn assert_done_within(&mut self, limit: Duration) {
        assert_eq!(self.run(limit), Status::Done);
        // The sequence follows the first byte, and a stored record has the proposed one.
        let bodies = |store: &Store| -> Vec<_> {
            store.messages.iter().map(|(at, record)| (*at, record.slice(9..))).collect()
        };
        assert!(bodies(&self.replica) == bodies(&self.original));
    }
}

#[test]
fn a_leader_keeps_its_messages_while_they_wait_in_a_slow_link() {
    let mut link = Link::new(1500, 10);
    link.lost = vec![300, 700];
    link.assert_done_within(SECOND * 13);
    assert!(link.bytes < 1520 * PAYLOAD, "{}", link.bytes);
}

#[test]
fn a_delayed_request_costs_the_catchup_that_it_ends_no_timeout() {
    let mut link = Link::new(6000, 1000);
    link.delay = Duration::from_millis(2100);
    link.assert_done_within(SECOND * 4);
}

#[test]
fn a_follower_notices_that_its_leader_has_restarted() {
    let mut link = Link::new(6000, 1000);
    assert_eq!(link.run(SECOND / 8), Status::CatchingUp);
    link.leader = Leader::new(defaults("n1", link.now), link.snapshot.clone()).unwrap();
    link.assert_done_within(SECOND * 2);
}

#[test]
fn repeated_requests_do_not_fill_a_slow_link_for_good() {
    // Without the restart, the catchups take 40 s and 160 s.
    for (megabits, limit) in [(8, 120), (2, 480)] {
        let mut link = Link::new(4000, megabits);
        link.run(SECOND);
        link.follower = start_follower(link.now, &link.replica, &link.snapshot);
        link.assert_done_within(SECOND * limit);
    }
}

#[test]
fn a_follower_gets_the_lost_messages_before_one_that_the_leader_refuses() {
    let mut link = Link::new(1000, 1000);
    link.original.messages.insert(Sequence::new(900), "junk".into());
    link.lost = vec![100, 500, 900];
    assert!(matches!(link.run(SECOND * 60), Status::Failed(why) if why.contains("message 900")));
    assert_eq!(link.replica.messages.len(), 899);
    assert!(link.bytes < 920 * PAYLOAD, "{}", link.bytes);
}

#[test]
fn a_copy_fits_a_link_that_drops_what_overflows_its_queue() {
    let copies = [(1000, 1000), (1000, 20_000), (20_000, 100), (1000, 200_000)];
    let mut misses = Vec::new();
    for (messages, payload) in copies {
        for rate in [40_000, 1_000_000, 10_000_000, 100_000_000] {
            for (queue, millis) in [(16 << 10, 1), (128 << 10, 1), (128 << 10, 50), (4 << 20, 15)] {
                let latency = Duration::from_millis(millis);
                let mut link = Link { queue, latency, ..Link::of(messages, payload, rate) };
                link.assert_done_within(SECOND * 36_000);
                let bytes: usize = link.original.messages.values().map(Bytes::len).sum();
                let ideal = bytes as f64 / rate as f64 + 2.0 * latency.as_secs_f64();
                let time = link.now.since(Time::ZERO).as_secs_f64() / ideal;
                let offered = link.bytes as f64 / bytes as f64;
                let case = format!("{messages} of {payload} B, {rate} B/s, {queue} B, {millis} ms");
                println!("{case}: {offered:.2} times the bytes, {time:.2} times the time");
                misses.extend((offered > 1.5 || time > 2.0).then_some((case, offered, time)));
            }
        }
    }
    assert_eq!(misses, []);
}

#[test]
fn a_copy_ends_on_a_link_that_carries_one_message_within_the_longest_timeout() {
    for (messages, payload, rate) in [(8, 1_000_000, 40_000), (30, 100_000, 40_000), (3, 2500, 100)]
    {
        for restarts in [false, true] {
            println!("{messages} of {payload} B, {rate} B/s, restart: {restarts}");
            let mut link = Link::of(messages, payload, rate);
            if restarts {
                link.run(SECOND * 27);
                link.follower = start_follower(link.now, &link.replica, &link.snapshot);
            }
            link.assert_done_within(SECOND * 1200);
        }
    }
}
