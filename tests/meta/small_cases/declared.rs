//! Restores that an operator has declared. None of these tests confirms a rescue unless it says so.

use jetwake::DeclaredRestore;

use super::*;

/// Stopped servers, and their disks after each of three further messages.
fn with_snapshots(shape: Shape, count: usize) -> (Servers, Vec<Vec<MemoryDisk>>) {
    let mut servers = Servers::of_shape(shape, count);
    (0..count).for_each(|at| servers.start(at));
    let mut snapshots = Vec::new();
    for _ in 0..4 {
        servers.serve().unwrap();
        snapshots.push(servers.snapshots());
    }
    (0..count).for_each(|at| servers.kill(at));
    (servers, snapshots)
}

impl Servers {
    fn start_declared(&mut self, at: usize, mut disk: MemoryDisk) {
        disk.declare_restore(DeclaredRestore::at(self.now));
        self.servers[at].disk = disk;
        self.start(at);
    }

    /// Waits without an operator, and requires that all replicas then serve the first acknowledged messages.
    #[track_caller]
    fn recovers(&mut self, kept: usize) {
        self.wait(SECOND * 60);
        assert!(self.healths().iter().all(Health::is_healthy), "{:?}", self.healths());
        assert_eq!(self.keeps(&self.acked[..kept]), Ok(()));
        assert!((0..self.count()).all(|at| self.messages(at).unwrap().len() == kept));
        assert!(self.publish());
    }
}

#[test]
fn each_group_continues_from_its_newest_replica_and_repeats_no_sequence() {
    for shape in [Shape::Configured, Shape::Assigned, Shape::Plain] {
        // The snapshot that each server gets.
        for ages in [&[1][..], &[0, 1], &[0, 0, 0], &[0, 0, 2], &[2, 1, 0]] {
            println!("{shape:?} {ages:?}");
            let (mut servers, snapshots) = with_snapshots(shape, ages.len());
            for (at, age) in ages.iter().enumerate() {
                servers.start_declared(at, snapshots[*age][at].clone());
                servers.wait(SECOND * 20);
            }
            servers.recovers(ages.iter().max().unwrap() + 1);
            assert!(servers.acked[4].0 > servers.acked[3].0, "{:?}", servers.acked);
        }
    }
}

#[test]
fn an_intact_replica_outranks_all_marked_ones() {
    for (shape, marked) in [(Shape::Configured, 1), (Shape::Configured, 2), (Shape::Assigned, 2)] {
        let (mut servers, snapshots) = with_snapshots(shape, 3);
        (0..marked).for_each(|at| servers.start_declared(at, snapshots[0][at].clone()));
        servers.wait(SECOND * 30);
        (marked..3).for_each(|at| servers.start(at));
        servers.recovers(4);
        assert!(marked > 1 || !servers.has_rescued, "a quorum only catches the marked server up");
    }
}

#[test]
fn a_stream_that_is_newer_than_the_snapshots_continues_from_its_intact_replica() {
    let mut servers = Servers::of_shape(Shape::Assigned, 3);
    (0..3).for_each(|at| servers.start(at));
    servers.wait(SECOND * 15);
    let snapshots = servers.snapshots();
    servers.serve().unwrap();
    (0..3).for_each(|at| servers.kill(at));
    servers.wait(SECOND * 15);
    (0..2).for_each(|at| servers.start_declared(at, snapshots[at].clone()));
    servers.start(2);
    servers.recovers(1);
}

#[test]
fn a_restart_does_not_withdraw_the_consent_for_a_stream_that_is_newer_than_the_snapshot() {
    let (_, host) = with_only_replica();
    for crash_at in 1.. {
        println!("crash {crash_at}");
        let mut servers = Servers::of_shape(Shape::Assigned, 3);
        (0..3).for_each(|at| servers.start(at));
        servers.wait(SECOND * 15);
        let snapshots = servers.snapshots();
        servers.create(1);
        servers.serve().unwrap();
        assert!(servers.stream(host).is_some());
        let restored = [host, (host + 1) % 3];
        restored.into_iter().for_each(|at| servers.stop(at));
        (servers.transitions, servers.crash_at) = (0, Some(crash_at));
        restored.into_iter().for_each(|at| servers.start_declared(at, snapshots[at].clone()));
        (0..60).for_each(|_| servers.tick());
        assert!(servers.publish(), "{:?}", servers.healths());
        if servers.transitions <= crash_at {
            break;
        }
    }
}

#[test]
fn a_server_that_stays_away_takes_a_rescue() {
    let (mut servers, snapshots) = with_snapshots(Shape::Assigned, 3);
    (0..2).for_each(|at| servers.start_declared(at, snapshots[at][at].clone()));
    servers.wait(SECOND * 120);
    let health = servers.node(0).health(META, servers.now).unwrap().to_string();
    assert!(health.contains("`jetwake rescue`") && !servers.has_rescued, "{health}");
    servers.serve().unwrap();
    servers.keeps(&servers.acked[..2]).unwrap();
}

#[test]
fn a_stream_whose_servers_all_run_says_that_it_waits_for_the_meta_group() {
    let mut servers = Servers::of_shape(Shape::Assigned, 4);
    (0..4).for_each(|at| servers.start(at));
    servers.wait(SECOND * 15);
    servers.create(3);
    servers.serve().unwrap();
    let hosts: Vec<_> = (0..4).filter(|at| servers.stream(*at).is_some()).collect();
    let snapshots = servers.stop_all();
    hosts.iter().for_each(|at| servers.start_declared(*at, snapshots[*at].clone()));
    servers.wait(SECOND * 120);
    let stream = servers.stream(hosts[0]).unwrap();
    let health = servers.node(hosts[0]).health(stream, servers.now).unwrap().to_string();
    assert!(health.contains("caught up with the meta group"), "{health}");
}

#[test]
fn a_declaration_is_the_consent_for_one_recovery() {
    let (mut servers, snapshots) = with_snapshots(Shape::Configured, 3);
    (0..3).for_each(|at| servers.start_declared(at, snapshots[0][at].clone()));
    servers.recovers(1);
    servers.has_rescued = false;
    (1..3).for_each(|at| servers.stop(at));
    servers.wait(SECOND * 30);
    (1..3).for_each(|at| _ = servers.exchange(at, MemoryDisk::new()));
    servers.wait(SECOND * 120);
    assert!(!servers.has_rescued && !servers.publish());
}

#[test]
fn a_crash_at_any_point_of_a_declared_restore_needs_no_operator() {
    for crash_at in 1.. {
        println!("crash {crash_at}");
        let (mut servers, snapshots) = with_snapshots(Shape::Configured, 3);
        (servers.transitions, servers.crash_at) = (0, Some(crash_at));
        (0..3).for_each(|at| servers.start_declared(at, snapshots[at][at].clone()));
        (0..60).for_each(|_| servers.tick());
        servers.crash_at = None;
        servers.recovers(3);
        if servers.transitions <= crash_at {
            break;
        }
    }
}

#[test]
fn a_group_that_a_marked_disk_lacks_does_not_vote_as_a_new_member() {
    let (mut servers, mut snapshots) = with_snapshots(Shape::Configured, 3);
    let mut disk = snapshots.remove(0).remove(0);
    disk.perform(Command::EraseGroup(GroupName::new("S").unwrap()));
    servers.start_declared(0, disk);
    servers.tick();
    assert!(servers.is_impaired(0));
    (1..3).for_each(|at| servers.start(at));
    servers.recovers(4);
}

impl Servers {
    /// Has each running server compact the logs of all its groups.
    fn compact_all(&mut self) {
        for at in self.running() {
            for group in self.node(at).groups().collect::<Vec<_>>() {
                self.ask(at, group, Request::Snapshot);
            }
        }
        self.wait(SECOND * 3);
    }

    /// Restarts these servers, and has them acknowledge a message in a new term.
    fn elect_again(&mut self, servers: std::ops::Range<usize>) {
        servers.clone().for_each(|at| self.stop(at));
        servers.for_each(|at| self.start(at));
        self.serve().unwrap();
    }

    /// Stops all servers, and returns their disks.
    fn stop_all(&mut self) -> Vec<MemoryDisk> {
        self.running().into_iter().for_each(|at| self.stop(at));
        self.snapshots()
    }
}

#[test]
fn a_server_that_was_down_does_not_outrank_newer_snapshots_of_its_history() {
    for shape in [Shape::Configured, Shape::Assigned, Shape::Plain] {
        for compacts in [false, true] {
            println!("{shape:?}, compacts: {compacts}");
            let mut servers = Servers::of_shape(shape, 3);
            (0..3).for_each(|at| servers.start(at));
            servers.serve().unwrap();
            for _ in 0..3 {
                if compacts {
                    servers.compact_all();
                }
                servers.stop(2);
                servers.elect_again(0..2);
            }
            let snapshots = servers.stop_all();
            (0..2).for_each(|at| servers.start_declared(at, snapshots[at].clone()));
            servers.start(2);
            servers.recovers(4);
        }
    }
}

#[test]
fn a_server_that_was_down_yields_to_a_restored_only_replica_that_continues_its_log() {
    for restarts in [false, true] {
        let mut servers = Servers::of_shape(Shape::Assigned, 3);
        (0..3).for_each(|at| servers.start(at));
        servers.serve().unwrap();
        servers.stop(2);
        servers.serve().unwrap();
        servers.update(json!({ "num_replicas": 1 }));
        servers.wait(SECOND * 30);
        let snapshots = servers.stop_all();
        (0..2).for_each(|at| servers.start_declared(at, snapshots[at].clone()));
        if restarts {
            servers.serve().unwrap();
            servers.elect_again(0..2);
        }
        servers.start(2);
        servers.wait(SECOND * 90);
        assert!(servers.healths().iter().all(Health::is_healthy), "{:?}", servers.healths());
        assert!(servers.publish());
    }
}

#[test]
fn a_replica_that_has_installed_a_snapshot_proves_the_history_before_it() {
    let (mut servers, snapshots) = with_snapshots(Shape::Configured, 3);
    (0..2).for_each(|at| servers.start(at));
    servers.serve().unwrap();
    servers.compact_all();
    servers.start(2);
    servers.converge().unwrap();
    let newest = servers.stop_all().remove(2);
    (0..2).for_each(|at| servers.start_declared(at, snapshots[at][at].clone()));
    servers.start_declared(2, newest);
    servers.recovers(5);
}

/// The leader has no pulses of a learner, which would tell its release.
#[test]
fn a_member_that_was_added_with_a_snapshot_proves_its_history() {
    for shape in [Shape::Configured, Shape::Plain] {
        let mut servers = Servers::of_shape(shape, 2);
        servers.servers.iter_mut().for_each(|it| it.config.groups[0].members.truncate(1));
        (0..2).for_each(|at| servers.start(at));
        servers.serve().unwrap();
        servers.compact_all();
        servers.ask(0, GroupId(0), Request::AddPeer { peer: servers.peer(1) });
        servers.wait(SECOND * 10);
        servers.serve().unwrap();
        let snapshots = servers.stop_all();
        (0..2).for_each(|at| servers.start_declared(at, snapshots[at].clone()));
        servers.recovers(2);
    }
}

/// Runs two histories from the same disks, each with this many elections and one message after each. Returns
/// the stopped servers, and the disks of the abandoned history. No generation shows the difference.
fn with_abandoned_history(abandoned: usize, current: usize) -> (Servers, Vec<MemoryDisk>) {
    let (mut servers, mut snapshots) = with_snapshots(Shape::Configured, 3);
    let first = snapshots.remove(3);
    let mut run = |elections| {
        servers.acked.truncate(4);
        (0..3).for_each(|at| servers.servers[at].disk = first[at].clone());
        (0..elections).for_each(|_| servers.elect_again(0..3));
        servers.compact_all();
        servers.stop_all();
        for server in &mut servers.servers {
            server.disk.perform(Command::StoreGenerations(Bytes::new()));
        }
        servers.snapshots()
    };
    let disks = run(abandoned);
    run(current);
    (servers, disks)
}

#[track_caller]
fn assert_waits(servers: &mut Servers) {
    servers.wait(SECOND * 120);
    let health = servers.node(0).health(GroupId(0), servers.now).unwrap().to_string();
    assert!(
        health.contains("different histories") && health.contains("`jetwake rescue`"),
        "{health}"
    );
    assert!(!servers.has_rescued && servers.copies.is_empty());
    let entry = servers.list()["groups"][0].take();
    assert!(entry["may_lose"].as_str().unwrap().contains("only the history on"), "{entry}");
}

#[test]
fn an_abandoned_history_with_higher_terms_waits_and_then_yields_to_an_intact_replica() {
    let (mut servers, abandoned) = with_abandoned_history(4, 1);
    (0..2).for_each(|at| servers.start_declared(at, abandoned[at].clone()));
    servers.start(2);
    assert_waits(&mut servers);
    servers.converge().and_then(|()| servers.keeps(&servers.acked)).unwrap();
}

#[test]
fn snapshots_of_two_histories_wait_although_their_terms_and_indexes_fit() {
    for elections in [1, 2] {
        let (mut servers, abandoned) = with_abandoned_history(elections, 1);
        let current = servers.snapshots();
        servers.start_declared(0, abandoned[0].clone());
        (1..3).for_each(|at| servers.start_declared(at, current[at].clone()));
        assert_waits(&mut servers);
    }
}

impl Servers {
    /// Requires that the only replica has all acknowledged messages, without an operator.
    #[track_caller]
    fn has_all_on_one(&mut self) {
        self.wait(SECOND * 120);
        assert!(self.healths().iter().all(Health::is_healthy), "{:?}", self.healths());
        let replicas = Vec::from_iter((0..self.count()).filter_map(|at| self.messages(at)));
        let [messages] = &replicas[..] else { panic!("{replicas:?}") };
        assert!(self.acked.iter().all(|(at, _)| messages.contains_key(at)), "{messages:?}");
    }
}

/// Scales the stream down while a server is stopped. Returns the remaining server, the removed one, and the disks
/// from before the last messages.
fn scale_down(servers: &mut Servers, has_replica: bool) -> (usize, usize, Vec<MemoryDisk>) {
    (0..servers.count()).for_each(|at| servers.start(at));
    servers.wait(SECOND * 15);
    if has_replica {
        servers.serve().unwrap();
    }
    let early = servers.snapshots();
    servers.create(3);
    (0..2).for_each(|_| servers.serve().unwrap());
    let host = |leads| {
        let is_meant =
            |at: &usize| servers.stream(*at).is_some_and(|it| servers.leads(*at, it) == leads);
        (0..servers.count()).find(is_meant).unwrap()
    };
    let (kept, removed) = (host(true), host(false));
    servers.stop(removed);
    servers.wait(SECOND * 15);
    servers.update(json!({ "num_replicas": 1 }));
    servers.wait(SECOND * 30);
    (kept, removed, early)
}

/// The remaining server goes back to before the scaling, or to before the stream's creation.
#[test]
fn a_removed_replica_counts_if_the_remaining_one_goes_back() {
    for (has_replica, declared) in
        [true, false].into_iter().flat_map(|it| [1, 2, 3].map(|n| (it, n)))
    {
        for first in 0..3 {
            println!("has a replica: {has_replica}, declared: {declared}, first: {first}");
            let mut servers = Servers::of_shape(Shape::Assigned, 3);
            let (kept, removed, early) = scale_down(&mut servers, has_replica);
            let mut disks = servers.stop_all();
            disks[kept] = early[kept].clone();
            let declared = &[kept, 3 - kept - removed, removed][..declared];
            for at in (first..first + 3).map(|at| at % 3) {
                match declared.contains(&at) {
                    true => servers.start_declared(at, disks[at].clone()),
                    false => servers.start(at),
                }
                servers.wait(SECOND);
            }
            servers.has_all_on_one();
        }
    }
}

#[test]
fn a_removed_replica_that_returns_after_the_restore_is_set_aside() {
    let mut servers = Servers::of_shape(Shape::Assigned, 5);
    let (kept, removed, early) = scale_down(&mut servers, false);
    servers.stop(kept);
    servers.start_declared(kept, early[kept].clone());
    servers.wait(SECOND * 60);
    servers.start(removed);
    servers.wait(SECOND * 60);
    assert!(servers.healths().iter().all(Health::is_healthy), "{:?}", servers.healths());
    assert!(servers.copies.iter().any(|(at, copy, _)| (*at, copy.messages) == (removed, 2)));
}

/// Three stopped servers that were restored to their first snapshots, and all the snapshots.
fn after_first_restore() -> (Servers, Vec<Vec<MemoryDisk>>) {
    let (mut servers, snapshots) = with_snapshots(Shape::Configured, 3);
    (0..3).for_each(|at| servers.start_declared(at, snapshots[0][at].clone()));
    servers.recovers(1);
    servers.acked.drain(1..4);
    servers.stop_all();
    servers.copies.clear();
    (servers, snapshots)
}

#[test]
fn declared_replicas_keep_their_data_beside_a_later_incarnation_without_a_leader() {
    let (mut servers, snapshots) = after_first_restore();
    (0..2).for_each(|at| servers.start_declared(at, snapshots[3][at].clone()));
    servers.start(2);
    servers.has_rescued = false;
    assert_waits(&mut servers);
}

#[test]
fn a_later_incarnation_that_continues_the_declared_replicas_needs_no_operator() {
    let (mut servers, snapshots) = after_first_restore();
    (0..2).for_each(|at| servers.start_declared(at, snapshots[0][at].clone()));
    servers.start(2);
    servers.recovers(2);
}

#[test]
fn a_declared_replica_yields_to_a_later_incarnation_that_needs_its_vote() {
    let (mut servers, snapshots) = with_snapshots(Shape::Assigned, 2);
    (0..2).for_each(|at| servers.start_declared(at, snapshots[3][at].clone()));
    servers.recovers(4);
    servers.stop_all();
    servers.start(0);
    servers.start_declared(1, snapshots[0][1].clone());
    servers.recovers(5);
}

/// The paused follower still takes the restored server for its leader.
#[test]
fn a_replica_does_not_yield_to_a_follower_that_has_yet_to_copy_its_messages() {
    let (mut servers, snapshots) = with_snapshots(Shape::Configured, 2);
    servers.loses_catchups = true;
    servers.start_declared(0, snapshots[3][0].clone());
    servers.start_declared(1, snapshots[0][1].clone());
    servers.wait(SECOND * 15);
    assert!(servers.has_rescued);
    servers.kill(0);
    servers.servers[0].disk = snapshots[3][0].clone();
    servers.start(0);
    servers.wait(SECOND * 60);
    assert_eq!(servers.messages(0).unwrap().len(), 4);
}
