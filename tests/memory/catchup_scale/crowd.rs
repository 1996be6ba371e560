//! A thousand streams catch up at once. One server has lost its disk, and the other serves all of
//! them within its budget. The link needs longer for that than a follower waits for its first message.

use bytes::Bytes;
use jetwake::command::{Command, Report};
use jetwake::config::GroupKind;
use jetwake::event::{Event, Request};
use jetwake::ids::{GroupId, Index};
use jetwake::internals::Random;
use jetwake::limits::Limits;
use jetwake::memory::Store;
use jetwake::time::{Duration, Time};
use jetwake::wire::{StreamConfig, StreamMessage, StreamMessageView};

use crate::cluster::{Cluster, Hooks};

const STREAMS: u32 = 1000;
/// Messages of each stream, and bytes of each.
const MESSAGES: usize = 8;
const PAYLOAD: usize = 8000;
/// The latency of the link, and its bytes per second.
const DELAY: Duration = Duration::from_millis(1);
const BANDWIDTH: u64 = 128 << 20;
/// The duration of a read or a sync.
const DISK: Duration = Duration::from_millis(1);

type Pair = Cluster<Link>;

#[derive(Default)]
struct Link {
    /// The time at which each server's direction of the link is free again.
    free: [Time; 2],
    /// The followers' reports of requests that were not served in time.
    retries: Vec<String>,
    /// The most bytes that the catchups of a node had in flight.
    peak: u64,
}

impl Hooks for Link {
    fn before_poll(pair: &mut Pair, at: usize) {
        pair.peak = pair.peak.max(pair.node(at).catchup_bytes());
    }

    fn perform(pair: &mut Pair, _: usize, command: Command) {
        if let Command::Report { report: Report::Catchup(what), .. } = command
            && what.contains("retrying in")
        {
            pair.retries.push(what);
        }
    }

    fn route(pair: &mut Pair, from: usize, to: usize, event: Event) {
        match &event {
            Event::Received { payload, .. } => {
                let nanos = payload.len() as u64 * 1_000_000_000 / BANDWIDTH;
                pair.free[from] = pair.free[from].max(pair.now) + Duration::from_nanos(nanos);
                pair.queue_after(pair.free[from].since(pair.now) + DELAY, to, event);
            }
            Event::Written { .. } | Event::Stored { .. } => pair.queue(to, event),
            _ => pair.queue_after(DISK, to, event),
        }
    }
}

fn groups() -> impl Iterator<Item = GroupId> {
    (0..STREAMS).map(GroupId)
}

impl Pair {
    #[track_caller]
    fn until(&mut self, seconds: u64, holds: impl Fn(&Self) -> bool) {
        assert!(self.wait_within(Duration::from_secs(seconds), holds), "{seconds} s have passed");
    }

    fn store(&self, at: usize, group: GroupId) -> &Store {
        let server = &self.servers[at];
        server.disk.store(&server.config.groups[group.0 as usize].name).expect("it is open")
    }

    /// Sends a request to the leader of each stream, and waits until all have succeeded.
    fn ask_all(&mut self, request: &Request) {
        groups().for_each(|group| _ = self.queue_request(0, group, request.clone()));
        self.until(60, |pair| pair.answers.len() == STREAMS as usize);
        for answer in std::mem::take(&mut self.answers).values() {
            assert!(!format!("{answer:?}").contains("error"), "{answer:?}");
        }
    }
}

#[test]
fn a_thousand_streams_that_catch_up_at_once_share_the_budget_of_their_node() {
    let config = |number| StreamConfig::new(format!("S{number}"), ["s.>".into()]);
    let stream = |number| (format!("S-R2F-{number:08}"), GroupKind::Stream(config(number)));
    let mut pair = Pair::stopped(2, (0..STREAMS).map(stream));
    // The second server never leads.
    let timers = &mut pair.servers[1].config.timers;
    (timers.election_min, timers.election_max) =
        (timers.election_min * 100, timers.election_max * 100);
    pair.servers.iter_mut().for_each(|server| server.setup.disk = jetwake::DiskFeatures::NONE);
    (0..2).for_each(|at| pair.start_empty(at));
    pair.until(60, |pair| {
        let mut statuses = groups().map(|group| pair.node(0).status(group).expect("a group"));
        statuses.all(|status| status.leader_since.is_some() && status.commit > Index::ZERO)
    });
    let mut random = Random::new(1);
    let payload = (0..PAYLOAD).map(|_| random.bits() as u8).collect();
    let publish = Request::Publish { subject: "s.a".into(), header: Bytes::new(), payload };
    (0..MESSAGES).for_each(|_| pair.ask_all(&publish));
    pair.ask_all(&Request::Snapshot);
    assert_eq!(pair.peak, 0);

    pair.start_empty(1);
    let begun = pair.now;
    pair.until(5, |pair| groups().all(|group| pair.store(1, group).messages.len() == MESSAGES));
    println!("{:?} for all, at most {} bytes", pair.now.since(begun), pair.peak);
    pair.until(5, |pair| pair.node(0).catchup_bytes() == 0);
    assert_eq!(pair.retries, [""; 0], "no follower starves");
    let limit = pair.node(0).config().limits.stream_catchups_in_flight.get();
    assert!((limit / 2 + 1..=limit).contains(&pair.peak), "{} bytes in flight", pair.peak);
    for group in groups() {
        let [one, two] = [0, 1].map(|at| pair.store(at, group));
        // The leader has each message as it was proposed, and the follower as it was served.
        let views = |store: &Store| store.messages.values().map(stored).collect::<Vec<_>>();
        assert_eq!(views(one), views(two), "group {group}");
        let ends = |store: &Store| store.mark.map(|mark| (mark.first, mark.last, mark.failed));
        assert_eq!(ends(one), ends(two), "group {group}");
    }
}

/// All of a stored message but the sequence that it was proposed with.
fn stored(record: &Bytes) -> ([Vec<u8>; 3], i64) {
    let message = StreamMessage::decode(record, &Limits::default()).expect("a stored message");
    let StreamMessageView { subject, header, payload, timestamp, .. } = message.view();
    ([subject, header, payload].map(<[u8]>::to_vec), timestamp)
}
