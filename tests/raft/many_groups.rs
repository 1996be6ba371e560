//! The messages and records that many groups cost, when they are idle and when they are busy.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroUsize;

use jetwake::Setup;
use jetwake::command::Command;
use jetwake::config::GroupKind;
use jetwake::event::{Event, Request};
use jetwake::ids::GroupId;
use jetwake::limits::Timers;
use jetwake::time::Duration;

use crate::cluster::{self, Hooks};

const GROUPS: u32 = 300;
const DELAY: Duration = Duration::from_millis(1);

/// Three nodes that handle all ready events in one turn, as the driver does.
type Cluster = cluster::Cluster<Costs>;

#[derive(Default)]
struct Costs {
    /// The time that a write takes on each node.
    fsync: [Duration; 3],
    turn: u64,
    /// The turns in which one node has sent messages to another.
    sending_turns: BTreeMap<(usize, usize), BTreeSet<u64>>,
    /// The messages of the groups.
    messages: u64,
    /// Whether the nodes get no pulses from each other, as from nats-servers.
    loses_pulses: bool,
    records_written: usize,
    /// The number of entries that each node has applied in each group.
    applied: BTreeMap<(usize, GroupId), usize>,
}

impl Hooks for Costs {
    const BATCHES: bool = true;

    fn before_poll(cluster: &mut Cluster, _: usize) {
        cluster.turn += 1;
    }

    fn perform(cluster: &mut Cluster, at: usize, command: Command) {
        if let Command::Apply { group, entries, .. } = command {
            *cluster.applied.entry((at, group)).or_default() += entries.len();
        }
    }

    fn route(cluster: &mut Cluster, from: usize, to: usize, event: Event) {
        if matches!(event, Event::Written { .. }) {
            cluster.records_written += 1;
            return cluster.queue_after(cluster.fsync[to], to, event);
        }
        let is_of_group =
            |subject: &jetwake::subject::Subject| subject.as_bytes().starts_with(b"$NRG.");
        if !matches!(&event, Event::Received { subject, .. } if is_of_group(subject)) {
            let is_pulse = matches!(&event, Event::Received { subject, .. } if subject.as_bytes().starts_with(b"$JSC.PULSE."));
            if !(is_pulse && cluster.loses_pulses) {
                cluster.queue_after(DELAY, to, event);
            }
            return;
        }
        let turn = cluster.turn;
        cluster.sending_turns.entry((from, to)).or_default().insert(turn);
        cluster.messages += 1;
        cluster.queue_after(DELAY, to, event);
    }
}

impl Cluster {
    /// Starts the nodes, and lets every group elect a leader.
    fn new(setup: &Setup) -> Self {
        let groups = (0..GROUPS).map(|number| (format!("G{number}"), GroupKind::Plain));
        let mut cluster = Self::stopped(3, groups);
        cluster.loses_pulses = !setup.shared.is_empty();
        for at in 0..3 {
            cluster.servers[at].setup = setup.clone();
            cluster.start_empty(at);
        }
        cluster.wait(Duration::from_millis(30_100));
        *cluster = Costs { loses_pulses: cluster.loses_pulses, ..Costs::default() };
        cluster
    }

    /// Queues an entry for the leader of each group.
    fn propose_everywhere(&mut self) {
        for group in (0..GROUPS).map(GroupId) {
            let leader =
                self.node(0).status(group).and_then(|status| self.index_of(status.leader?));
            let request = Request::Propose { entry: "entry".into() };
            self.queue_request(leader.expect("a leader"), group, request);
        }
    }

    /// The fewest entries that a node has applied in any group.
    fn least_applied(&self, at: usize) -> usize {
        let applied = |group| self.applied.get(&(at, GroupId(group))).copied().unwrap_or(0);
        (0..GROUPS).map(applied).min().expect("there are groups")
    }
}

/// A setup in which nats-servers may be members of every group.
fn shared() -> Setup {
    let mut setup = Setup::default();
    let shared = |group| jetwake::node::SharedGroup { group: GroupId(group), sync: None };
    setup.shared.extend((0..GROUPS).map(shared));
    setup
}

/// The heartbeats between two nodes leave in one turn, which a driver sends as one frame, and so do
/// the responses.
#[test]
fn idle_groups_share_their_heartbeats() {
    // Other idle groups sleep.
    let mut cluster = Cluster::new(&shared());
    let beats = 20;
    cluster.wait(Timers::default().heartbeat * u32::try_from(beats).expect("twenty is small"));
    let (messages, heartbeats) = (cluster.messages, u64::from(GROUPS) * 2 * beats);
    assert!(messages >= heartbeats, "{messages} messages, of {heartbeats} heartbeats or more");
    for (pair, turns) in &cluster.sending_turns {
        assert!(
            turns.len() as u64 <= 2 * beats,
            "{pair:?}: messages left in {} turns",
            turns.len()
        );
    }
}

fn with_flushes_in_flight(max: usize) -> Cluster {
    let mut setup = Setup::default();
    setup.options.flushes_in_flight = NonZeroUsize::new(max);
    Cluster::new(&setup)
}

#[test]
fn busy_groups_take_turns_with_larger_records() {
    const ROUNDS: usize = 60;
    let [unlimited, limited] = [0, 10].map(|max| {
        let mut cluster = with_flushes_in_flight(max);
        cluster.fsync = [DELAY * 9 / 10; 3];
        for _ in 0..ROUNDS {
            cluster.propose_everywhere();
            cluster.wait(DELAY);
        }
        assert!(cluster.least_applied(0) >= ROUNDS / 2, "a group starves with the limit {max}");
        cluster.wait(DELAY * 40);
        assert_eq!([0, 1, 2].map(|at| cluster.least_applied(at)), [ROUNDS; 3]);
        cluster.records_written
    });
    assert!(limited * 5 < unlimited, "{limited} records, and {unlimited} without a limit");
}

#[test]
fn on_a_slow_disk_all_groups_share_the_next_fsync() {
    let (mut cluster, fsync) = (with_flushes_in_flight(32), DELAY * 10);
    cluster.fsync = [fsync; 3];
    let fsyncs: Vec<_> = (1..=3)
        .map(|round| {
            cluster.propose_everywhere();
            let is_applied = |cluster: &mut Cluster| {
                cluster.wait(fsync + DELAY * 3);
                cluster.least_applied(0) == round
            };
            (1..).find(|_| is_applied(&mut cluster)).unwrap()
        })
        .collect();
    // The first fsync shows that the disk is slow.
    assert_eq!(fsyncs, [2, 1, 1]);
}

#[test]
fn a_stalled_disk_only_slows_the_turns() {
    let mut cluster = with_flushes_in_flight(10);
    cluster.fsync[0] = Duration::from_hours(1);
    cluster.propose_everywhere();
    cluster.wait(Duration::from_millis(20));
    assert_eq!(cluster.least_applied(1), 0);
    cluster.wait(Duration::from_millis(780));
    assert_eq!(cluster.least_applied(1), 1);
}

#[test]
fn a_one_way_commit_reaches_the_followers_and_gets_no_response() {
    for (setup, expected) in [(shared(), 8), (Setup::default(), 6)] {
        let mut cluster = Cluster::new(&setup);
        cluster.propose_everywhere();
        cluster.wait(DELAY * 10);
        assert_eq!([0, 1, 2].map(|at| cluster.least_applied(at)), [1; 3]);
        assert_eq!(cluster.messages, expected * u64::from(GROUPS));
    }
}
