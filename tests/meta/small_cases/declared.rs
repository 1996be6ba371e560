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
