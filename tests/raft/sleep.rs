//! The liveness between nodes and the sleep of idle groups, with the default timers.

use std::collections::BTreeSet;

use jetwake::command::{Answer, Command, Role};
use jetwake::config::GroupKind;
use jetwake::event::{Damage, Event, Failure, Request, Routed};
use jetwake::ids::{GroupId, Term};
use jetwake::status::{Health, Status};
use jetwake::time::{Duration, Time};

use crate::cluster::{self, Hooks};
use crate::common::{millis, seconds};

const GROUPS: u32 = 12;
const FIRST: GroupId = GroupId(0);

type Cluster = cluster::Cluster<Links>;

#[derive(Default)]
struct Links {
    /// Whether messages name no sender, as through a NATS server.
    anonymous: bool,
    /// The nodes whose messages are lost, with no connection closing.
    silent: BTreeSet<usize>,
    loses_pulses: bool,
    /// A node that neither sends nor takes pulses, like a nats-server.
    without_pulses: Option<usize>,
    pulses: u64,
    others: u64,
    fsync: Duration,
    /// The time that each message occupies its link, and when each link is free.
    per_message: Duration,
    free: [[Time; 3]; 3],
}

impl Hooks for Links {
    const BATCHES: bool = true;

    fn perform(cluster: &mut Cluster, at: usize, command: Command) {
        if let Command::Apply { group, index, .. } = command {
            cluster.queue(at, Event::Applied { group, through: index });
        }
    }

    fn route(cluster: &mut Cluster, sender: usize, to: usize, mut event: Event) {
        let Event::Received { from, subject, .. } = &mut event else {
            return cluster.queue_after(cluster.fsync, to, event);
        };
        from.take_if(|_| cluster.anonymous);
        let is_pulse = subject.as_bytes().starts_with(b"$JSC.PULSE.");
        *if is_pulse { &mut cluster.pulses } else { &mut cluster.others } += 1;
        let lacks_pulses = cluster.without_pulses.is_some_and(|at| at == sender || at == to);
        let is_lost = is_pulse && (cluster.loses_pulses || lacks_pulses);
        if !is_lost && !cluster.silent.contains(&sender) {
            let arrival = cluster.free[sender][to].max(cluster.now) + cluster.per_message;
            cluster.free[sender][to] = arrival;
            cluster.queue_after(arrival.since(cluster.now) + millis(1), to, event);
        }
    }
}

fn groups() -> impl Iterator<Item = GroupId> {
    (0..GROUPS).map(GroupId)
}

impl Cluster {
    /// Three idle nodes.
    fn idle(anonymous: bool) -> Self {
        Self::started(Links { anonymous, ..Links::default() })
    }

    fn started(links: Links) -> Self {
        let mut cluster =
            Self::stopped(3, (0..GROUPS).map(|n| (format!("G{n}"), GroupKind::Plain)));
        *cluster = links;
        for at in 0..3 {
            cluster.start_empty(at);
        }
        cluster.wait(seconds(30));
        cluster
    }

    fn status(&self, at: usize, group: GroupId) -> Status {
        self.node(at).status(group).expect("the group exists")
    }

    fn leader(&self, group: GroupId) -> Option<usize> {
        let leads = |at: &usize| self.status(*at, group).role == Some(Role::Leader);
        self.running().find(leads)
    }

    fn running(&self) -> impl Iterator<Item = usize> {
        (0..3).filter(|at| self.servers[*at].node.is_some() && !self.silent.contains(at))
    }

    fn sleeps(&self) -> bool {
        groups().all(|group| self.running().all(|at| self.status(at, group).asleep))
    }

    fn terms(&self) -> Vec<Term> {
        groups().flat_map(|group| (0..3).map(move |at| self.status(at, group).term)).collect()
    }

    fn propose(&mut self, group: GroupId) {
        let leader = self.leader(group).expect("a leader");
        self.queue_request(leader, group, Request::Propose { entry: "entry".into() });
    }
}

#[test]
fn idle_groups_send_nothing_and_report_recent_contact() {
    for anonymous in [false, true] {
        let mut cluster = Cluster::idle(anonymous);
        (cluster.pulses, cluster.others) = (0, 0);
        cluster.wait(seconds(60));
        assert!(cluster.sleeps());
        assert_eq!((cluster.pulses, cluster.others), (6 * 4 * 60, 0));
        let leader = cluster.leader(FIRST).expect("a leader");
        let status = cluster.status(leader, FIRST);
        for heard in status.peers.iter().map(|peer| peer.heard).chain([status.quorum_heard]) {
            assert!(cluster.now.since(heard.expect("contact")) <= millis(250));
        }
        for at in 0..3 {
            assert_eq!(cluster.node(at).health(FIRST, cluster.now), Some(Health::Healthy));
            let later = cluster.node(at).health(FIRST, cluster.now + seconds(3));
            assert!(!later.expect("the group exists").is_healthy(), "no pulse for 3 s");
        }
        let id = cluster.ask(leader, FIRST, Request::Info);
        let Answer::Json(json) = &cluster.answers[&id] else { panic!("expected JSON") };
        let info: serde_json::Value = serde_json::from_slice(json).expect("JSON");
        let replica = &info["cluster"]["replicas"][0];
        assert_eq!(replica["current"], true);
        assert!(replica["active"].as_u64().expect("nanoseconds") <= 250_000_000, "{replica}");
        assert!(cluster.sleeps(), "info wakes no group");
    }
}

#[test]
fn a_request_wakes_only_its_group_which_sleeps_again() {
    let mut cluster = Cluster::idle(false);
    let (leader, terms) = (cluster.leader(FIRST).expect("a leader"), cluster.terms());
    for at in [leader, (leader + 1) % 3] {
        for request in [Routed::Barrier, Routed::Propose { entry: "entry".into() }] {
            let id = cluster.ask(at, FIRST, Request::Routed(request));
            cluster.wait(millis(20));
            assert!(format!("{:?}", cluster.answers[&id]).contains("index"));
            assert!((0..3).all(|at| !cluster.status(at, FIRST).asleep));
            assert!(cluster.status(0, GroupId(1)).asleep);
            cluster.wait(seconds(5));
            assert!(cluster.sleeps());
        }
    }
    assert_eq!(cluster.terms(), terms);
}

#[test]
fn a_leader_that_hangs_is_replaced_in_about_two_seconds() {
    for (anonymous, busy) in [(false, false), (false, true), (true, false), (true, true)] {
        let mut cluster = Cluster::idle(anonymous);
        for _ in 0..if busy { 30 } else { 0 } {
            groups().for_each(|group| cluster.propose(group));
            cluster.wait(millis(10));
        }
        let hung = cluster.leader(FIRST).expect("a leader");
        let unaffected = groups().find(|group| cluster.leader(*group) != Some(hung));
        cluster.kill(hung);
        cluster.wait(millis(1200));
        assert_eq!(cluster.leader(FIRST), None);
        cluster.wait(millis(1400));
        let sleeps = |at| cluster.status(at, unaffected.expect("another leader")).asleep;
        assert_eq!(cluster.running().all(sleeps), !busy, "a follower's failure wakes no group");
        assert!(groups().all(|group| cluster.leader(group).is_some()), "{anonymous}, {busy}");
        cluster.wait(seconds(6));
        assert!(cluster.sleeps(), "a member that is down keeps no group awake");
    }
}

#[test]
fn a_member_that_returns_catches_up_with_a_sleeping_group() {
    let mut cluster = Cluster::idle(false);
    let leader = cluster.leader(FIRST).expect("a leader");
    let absent = (leader + 1) % 3;
    cluster.silent.insert(absent);
    cluster.propose(FIRST);
    cluster.kill(absent);
    cluster.wait(seconds(20));
    assert!(cluster.sleeps());
    let peers = cluster.status(leader, FIRST).peers;
    let heard = peers.iter().find(|it| it.peer == cluster.peer(absent)).and_then(|it| it.heard);
    assert!(cluster.now.since(heard.expect("earlier contact")) >= seconds(20));
    cluster.silent.clear();
    cluster.create_node(absent);
    cluster.open_disk(absent);
    cluster.wait(seconds(2));
    assert_eq!(cluster.status(absent, FIRST).commit, cluster.status(leader, FIRST).commit);
}

/// Fails if a restarted member pairs only at the next pulse, and so keeps the lease of the leader.
#[test]
fn a_leader_that_hangs_just_after_a_member_has_restarted_is_replaced_as_quickly() {
    let mut cluster = Cluster::idle(false);
    let leader = cluster.leader(FIRST).expect("a leader");
    let restarted = (leader + 1) % 3;
    cluster.wait(millis(60));
    cluster.kill(restarted);
    cluster.create_node(restarted);
    cluster.open_disk(restarted);
    cluster.wait(millis(10));
    cluster.handle(leader, Event::Connected(cluster.peer(restarted)));
    cluster.wait(millis(10));
    cluster.kill(leader);
    cluster.wait(millis(2600));
    assert!(cluster.leader(FIRST).is_some());
}

#[test]
fn a_sleeping_leader_without_a_quorum_steps_down_and_confirms_no_read() {
    let mut cluster = Cluster::idle(false);
    let leader = cluster.leader(FIRST).expect("a leader");
    let other = groups().skip(1).find(|group| cluster.leader(*group) == Some(leader));
    cluster.silent = (0..3).filter(|at| *at != leader).collect();
    let read = cluster.ask(leader, other.expect("another group"), Request::Routed(Routed::Barrier));
    cluster.wait(seconds(3));
    assert!(matches!(
        cluster.node(leader).health(FIRST, cluster.now),
        Some(Health::NoQuorum { .. })
    ));
    cluster.wait(seconds(8));
    assert_eq!(cluster.leader(FIRST), None);
    assert!(format!("{:?}", cluster.answers[&read]).contains("error"));
}

#[test]
fn followers_wake_when_their_leader_halts_unheard() {
    let mut cluster = Cluster::idle(false);
    let leader = cluster.leader(FIRST).expect("a leader");
    // The first pulses with the news are lost too.
    cluster.silent.insert(leader);
    let failure = Failure::Io(Damage { file: "log".into(), offset: None, what: "failed".into() });
    cluster.handle(leader, Event::StoreFailed { group: FIRST, failure });
    cluster.wait(millis(600));
    cluster.silent.clear();
    cluster.wait(seconds(12));
    assert!(cluster.leader(FIRST).is_some_and(|new| new != leader));
    assert!(cluster.status(leader, GroupId(1)).asleep);
}

#[test]
fn a_flood_or_a_slow_disk_causes_no_election() {
    type Burden = fn(&mut Links);
    let cases: [(&str, bool, Burden); 5] = [
        ("a slow disk", false, |links| links.fsync = seconds(3)),
        ("a slow disk behind NATS", true, |links| links.fsync = seconds(3)),
        ("full links", false, |links| links.per_message = millis(40)),
        ("full links behind NATS", true, |links| links.per_message = millis(40)),
        ("full queues drop the pulses", false, |links| links.loses_pulses = true),
    ];
    for (case, anonymous, burden) in cases {
        let mut cluster = Cluster::idle(anonymous);
        let terms = cluster.terms();
        burden(&mut cluster);
        for _ in 0..600 {
            groups().take(GROUPS as usize / 2).for_each(|group| cluster.propose(group));
            cluster.wait(millis(50));
            assert_eq!(cluster.terms(), terms, "{case}");
        }
    }
}

#[test]
fn a_node_does_not_blame_its_own_stall_on_its_peers() {
    let mut cluster = Cluster::idle(false);
    let terms = cluster.terms();
    cluster.now = cluster.now + seconds(3);
    cluster.handle(0, Event::DeadlineReached);
    assert!(cluster.sleeps());
    cluster.wait(seconds(3));
    assert_eq!(cluster.terms(), terms);
}

#[test]
fn a_group_with_a_member_that_sends_no_pulses_stays_awake() {
    let mut cluster = Cluster::started(Links { without_pulses: Some(2), ..Links::default() });
    let terms = cluster.terms();
    cluster.wait(seconds(30));
    assert!(groups().all(|group| (0..3).all(|at| !cluster.status(at, group).asleep)));
    assert_eq!(cluster.terms(), terms);
}
