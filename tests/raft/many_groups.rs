//! The messages and records that many groups cost, when they are idle and when they are busy.

use std::collections::BTreeMap;
use std::num::NonZeroUsize;

use bytes::Bytes;
use jetwake::command::{Command, Destination};
use jetwake::config::{Config, GroupConfig, GroupKind};
use jetwake::event::{Event, Opened, Request};
use jetwake::ids::{GroupId, GroupName, PeerId, RequestId};
use jetwake::limits::{Limits, Timers};
use jetwake::node::Node;
use jetwake::options::Options;
use jetwake::time::{Duration, Time};

const NAMES: [&str; 3] = ["n1", "n2", "n3"];
const GROUPS: u32 = 300;
const DELAY: Duration = Duration::from_millis(1);

/// Nodes that take all that is ready in one turn, as the driver does.
struct Cluster {
    nodes: Vec<Node>,
    now: Time,
    /// By the time of arrival and the node.
    ready: BTreeMap<(Time, usize), Vec<Event>>,
    /// From whom to whom: turns with a message, and messages.
    sent: BTreeMap<(usize, usize), (u64, u64)>,
    /// The time that a write takes on each node.
    fsync: [Duration; 3],
    /// The entries that each node has applied in each group.
    applied: BTreeMap<(usize, GroupId), usize>,
    records_written: usize,
}

impl Cluster {
    /// Starts the nodes, and lets every group elect a leader.
    fn new(options: &Options) -> Self {
        let group = |number: u32| GroupConfig {
            name: GroupName::new(format!("G{number}")).expect("letters and digits are a name"),
            members: NAMES.map(String::from).to_vec(),
            kind: GroupKind::Plain,
        };
        let groups: Vec<_> = (0..GROUPS).map(group).collect();
        let node = |(seed, name): (u64, &&str)| {
            let config = Config {
                name: (*name).into(),
                domain: String::new(),
                seed,
                limits: Limits::default(),
                timers: Timers::default(),
                groups: groups.clone(),
            };
            let mut node = Node::new(config).expect("the configuration is sound");
            node.handle(Time::ZERO, Event::Options(Box::new(options.clone())));
            node
        };
        let nodes = (1..).zip(&NAMES).map(node).collect();
        let opened = |group| Event::Opened { group: GroupId(group), disk: Opened::default() };
        let ready = (0..NAMES.len())
            .map(|place| ((Time::ZERO, place), (0..GROUPS).map(opened).collect()))
            .collect();
        let (sent, applied, fsync) = Default::default();
        let mut cluster =
            Self { nodes, now: Time::ZERO, ready, sent, fsync, applied, records_written: 0 };
        cluster.run_for(Duration::from_millis(30_100));
        (cluster.sent, cluster.records_written) = Default::default();
        cluster
    }

    fn leader(&self, group: GroupId) -> usize {
        let leader = self.nodes[0].status(group).and_then(|status| status.leader);
        NAMES.iter().position(|name| Some(PeerId::from_name(name)) == leader).expect("a leader")
    }

    fn propose(&mut self, group: GroupId) {
        let request = Request::Propose { entry: Bytes::from_static(b"entry") };
        let event = Event::Request { id: RequestId::new(1), group, request };
        self.ready.entry((self.now, self.leader(group))).or_default().push(event);
    }

    /// The fewest entries that a node has applied in any group.
    fn least_applied(&self, place: usize) -> usize {
        let applied = |group| self.applied.get(&(place, GroupId(group))).copied().unwrap_or(0);
        (0..GROUPS).map(applied).min().expect("there are groups")
    }

    fn run_for(&mut self, duration: Duration) {
        let end = self.now + duration;
        loop {
            let deadlines = self.nodes.iter().enumerate();
            let due = deadlines.filter_map(|(place, node)| Some((node.deadline()?.0, place))).min();
            let arrival = self.ready.keys().next().copied();
            let Some((when, place)) = due.into_iter().chain(arrival).min() else { return };
            if when > end {
                self.now = end;
                return;
            }
            self.now = self.now.max(when);
            let mut events = self.ready.remove(&(when, place)).unwrap_or_default();
            events.push(Event::DeadlineReached);
            self.turn(place, events);
        }
    }

    fn turn(&mut self, place: usize, events: Vec<Event>) {
        let mut messages = [0; NAMES.len()];
        for event in events {
            self.nodes[place].handle(self.now, event);
        }
        while let Some(command) = self.nodes[place].poll() {
            match command {
                Command::Send { to: Destination::Peers(peers), subject, reply, payload } => {
                    for peer in peers.iter() {
                        let to = NAMES.iter().position(|name| PeerId::from_name(name) == *peer);
                        let to = to.expect("peers are the three");
                        messages[to] += 1;
                        let event = Event::Received {
                            from: Some(PeerId::from_name(NAMES[place])),
                            subject: subject.clone(),
                            reply: reply.clone(),
                            payload: payload.clone(),
                        };
                        self.ready.entry((self.now + DELAY, to)).or_default().push(event);
                    }
                }
                Command::Write { id, .. } => {
                    self.records_written += 1;
                    let done = self.ready.entry((self.now + self.fsync[place], place));
                    done.or_default().push(Event::Written { through: id });
                }
                Command::Apply { group, entries, .. } => {
                    *self.applied.entry((place, group)).or_default() += entries.len();
                }
                _ => {}
            }
        }
        for (to, count) in messages.into_iter().enumerate().filter(|(_, count)| *count > 0) {
            let (turns, sent) = self.sent.entry((place, to)).or_default();
            *turns += 1;
            *sent += count;
        }
    }
}

/// The heartbeats between two nodes leave in one turn, which a driver sends as one frame, and so do
/// the responses.
#[test]
fn idle_groups_share_their_heartbeats() {
    let mut cluster = Cluster::new(&Options::default());
    let beats = 20;
    cluster.run_for(Timers::default().heartbeat * u32::try_from(beats).expect("twenty is small"));
    let messages: u64 = cluster.sent.values().map(|(_, messages)| messages).sum();
    let heartbeats = u64::from(GROUPS) * 2 * beats;
    assert!(messages >= heartbeats, "{messages} messages, of {heartbeats} heartbeats or more");
    for (pair, (turns, messages)) in &cluster.sent {
        assert!(*turns <= 2 * beats, "{pair:?}: {messages} messages left in {turns} turns");
    }
}

fn with_flushes_in_flight(max: usize) -> Cluster {
    let mut options = Options::default();
    options.flushes_in_flight = NonZeroUsize::new(max);
    Cluster::new(&options)
}

#[test]
fn busy_groups_take_turns_with_larger_records() {
    const ROUNDS: usize = 60;
    let [unlimited, limited] = [0, 10].map(|max| {
        let mut cluster = with_flushes_in_flight(max);
        cluster.fsync = [DELAY; 3];
        for _ in 0..ROUNDS {
            (0..GROUPS).for_each(|group| cluster.propose(GroupId(group)));
            cluster.run_for(DELAY);
        }
        assert!(cluster.least_applied(0) >= ROUNDS / 2, "a group starves with the limit {max}");
        cluster.run_for(DELAY * 40);
        assert_eq!([0, 1, 2].map(|place| cluster.least_applied(place)), [ROUNDS; 3]);
        cluster.records_written
    });
    assert!(limited * 5 < unlimited, "{limited} records, and {unlimited} without a limit");
}

#[test]
fn a_stalled_disk_only_slows_the_turns() {
    let mut cluster = with_flushes_in_flight(10);
    cluster.fsync[0] = Duration::from_hours(1);
    (0..GROUPS).for_each(|group| cluster.propose(GroupId(group)));
    cluster.run_for(Duration::from_millis(20));
    assert_eq!(cluster.least_applied(1), 0);
    cluster.run_for(Duration::from_millis(780));
    assert_eq!(cluster.least_applied(1), 1);
}

#[test]
fn a_one_way_commit_reaches_the_followers_and_gets_no_response() {
    for (one_way, expected) in [(false, 8), (true, 6)] {
        let mut options = Options::default();
        options.one_way_commits = one_way;
        let mut cluster = Cluster::new(&options);
        (0..GROUPS).for_each(|group| cluster.propose(GroupId(group)));
        cluster.run_for(DELAY * 10);
        assert_eq!([0, 1, 2].map(|place| cluster.least_applied(place)), [1; 3]);
        let messages: u64 = cluster.sent.values().map(|(_, messages)| messages).sum();
        assert_eq!(messages, expected * u64::from(GROUPS));
    }
}
