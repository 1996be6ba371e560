//! Replicas without a node. The harness of their fuzz target checks Raft's safety throughout.

use jetwake::command::Report;
use jetwake::ids::{ByteCount, GroupName, PeerId};
use jetwake::internals::Random;
use jetwake::replica::{Config, Input, MemoryStorage, Refusal, Replica};
use jetwake::status::Health;
use jetwake::time::{Duration, Time};

use crate::fuzzed;
use crate::fuzzed::group::Group;

const SECOND: Duration = Duration::from_secs(1);

/// A group with a few entries, and its leader.
fn serving(founders: usize, count: usize, configure: impl Fn(&mut Config)) -> (Group, usize) {
    let mut group = Group::new(founders, count, 1, configure);
    group.converge();
    let leader = group.leader().unwrap();
    (group, leader)
}

fn health(group: &Group, at: usize) -> Health {
    group.machines[at].replica.as_ref().unwrap().health(group.now)
}

#[test]
fn random_faults_break_no_rule() {
    for seed in 0..300 {
        let mut random = Random::new(seed);
        let input: Vec<_> = (0..1000).map(|_| random.bits() as u8).collect();
        println!("seed {seed}");
        fuzzed::replicas(&input);
    }
}

#[test]
fn a_request_that_cannot_succeed_says_why() {
    let (mut group, leader) = serving(3, 3, |config| config.limits.publishes_in_flight = 2);
    let (follower, peer) = ((leader + 1) % 3, PeerId::from_name(&format!("r{leader}")));
    let requests = [
        (group.propose(follower, 1), Refusal::NotLeader(Some(peer))),
        (group.read(follower), Refusal::NotLeader(Some(peer))),
        (group.change(follower, follower, false), Refusal::NotLeader(Some(peer))),
        (group.propose(leader, 0), Refusal::Empty),
        (group.propose(leader, 65_536), Refusal::TooLarge),
        (group.propose(leader, 1), Refusal::Unknown),
        (group.propose(leader, 2), Refusal::Unknown),
        (group.propose(leader, 1), Refusal::Busy),
        (group.read(leader), Refusal::NotLeader(None)),
    ];
    (0..100).for_each(|_| group.lose(0));
    group.cut_off(leader, true);
    group.run_for(SECOND * 30);
    for (id, refusal) in requests {
        assert_eq!(group.outcomes[&id], Err(refusal), "{id}");
    }
}

#[test]
fn a_new_member_gets_a_large_snapshot_and_can_replace_the_leader() {
    let (mut group, leader) = serving(3, 4, |config| {
        config.limits.snapshot_part = ByteCount::new(1000);
        config.limits.log_before_snapshot = ByteCount::new(10_000);
    });
    for _ in 0..20 {
        group.propose(leader, 100);
        group.run_for(SECOND);
    }
    assert!(group.statuses()[leader].as_ref().unwrap().first.get() > 10, "the log is compacted");
    for (member, adds) in [(3, true), (leader, false)] {
        let id = group.change(leader, member, adds);
        group.run_for(SECOND * 20);
        assert!(group.outcomes[&id].is_ok(), "{:?}", group.outcomes[&id]);
    }
    group.crash(3);
    group.start(3);
    group.converge();
    assert_ne!(group.leader(), Some(leader));
    assert!(group.machines[3].state.len() > 2000);
}

#[test]
fn a_group_that_has_lost_its_majority_waits_for_a_rescue() {
    let (mut group, survivor) = serving(3, 3, |_| {});
    let kept = group.machines[survivor].state.clone();
    (0..3).filter(|at| *at != survivor).for_each(|at| group.wipe(at));
    group.crash(survivor);
    group.heal();
    group.run_for(SECOND * 120);
    assert_eq!(group.leader(), None);
    assert!(matches!(health(&group, survivor), Health::Stuck(_)));

    group.has_consent = true;
    (0..3).for_each(|at| group.handle(at, Input::Rescue));
    group.converge();
    group.run_for(SECOND * 30);
    for machine in &group.machines {
        assert!(machine.state.starts_with(&kept) && machine.state.len() > kept.len());
    }
    assert!((0..3).all(|at| health(&group, at) == Health::Healthy));
}

#[test]
fn an_operator_chooses_between_two_histories() {
    for keeps_old in [false, true] {
        let (mut group, leader) = serving(3, 3, |_| {});
        let (rescued, other) = ((leader + 1) % 3, (leader + 2) % 3);
        group.crash(rescued);
        group.propose(leader, 1);
        group.run_for(SECOND);
        let old = group.machines[leader].state.clone();
        group.crash(leader);
        group.crash(other);
        group.start(rescued);
        group.run_for(SECOND * 30);
        group.has_consent = true;
        group.handle(rescued, Input::Rescue);
        group.converge();
        let new = group.machines[rescued].state.clone();

        group.heal();
        group.run_for(SECOND * 60);
        let reports = &group.machines[leader].reports;
        assert!(reports.iter().any(|report| matches!(report, Report::Conflict(_))));
        assert!(!reports.iter().any(|report| matches!(report, Report::SetAside(_))));
        if keeps_old {
            group.handle(leader, Input::Keep);
        } else {
            (0..3).for_each(|at| group.handle(at, Input::Rescue));
        }
        group.run_for(SECOND * 60);
        group.converge();
        let kept = if keeps_old { old } else { new };
        assert!(
            group.machines.iter().all(|machine| machine.state.starts_with(&kept)),
            "{keeps_old}"
        );
    }
}

#[test]
fn invalid_settings_are_named() {
    let me = PeerId::from_name("a");
    let valid = Config::new(GroupName::new("G").unwrap(), me, &[me], 1);
    type Change = fn(&mut Config);
    let changes: [(&str, Change); 4] = [
        ("members", |config| config.members.clear()),
        ("timers.heartbeat", |config| config.timers.heartbeat = Duration::ZERO),
        ("timers.heartbeat", |config| config.timers.heartbeat = Duration::MAX),
        ("limits.append_entry_entries", |config| config.limits.append_entry_entries = 0),
    ];
    for (field, change) in changes {
        let mut config = valid.clone();
        change(&mut config);
        let error =
            Replica::start(Time::ZERO, config, MemoryStorage::default().open()).unwrap_err();
        assert_eq!(error.field, field);
    }
}

#[test]
fn the_end_of_time_stops_the_clock() {
    let (peers, now) = (["a", "b", "c"].map(PeerId::from_name), Time::from_nanos(u64::MAX - 5));
    let config = Config::new(GroupName::new("G").unwrap(), peers[0], &peers, 1);
    let mut replica = Replica::start(now, config, MemoryStorage::default().open()).unwrap();
    replica.handle(now, Input::DeadlineReached);
    assert!(std::iter::from_fn(|| replica.poll()).take(100).count() < 100);
}
