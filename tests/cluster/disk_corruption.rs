//! Disks that go bad under simulated clusters, those of Jepsen's reports on nats-server under their
//! numbers: nothing acknowledged is lost, the replicas end identical, and the damaged node says what
//! it found.

use jetwake::config::{GroupKind, MetaConfig};
use jetwake::event::RecoveryStatus;
use jetwake::ids::{ByteCount, GroupId, Index};
use jetwake::status::Status;
use jetwake_sim::internals::administration::AdministrationPlan;
use jetwake_sim::internals::disk::Rot;
use jetwake_sim::internals::process::{ChangeDoom, RareChange};
use jetwake_sim::{ClientPlan, Cluster, Machine, Setup};

use crate::common::{
    GROUP, acknowledged, acknowledged_in, busy_client, milliseconds, quick, seconds, snapshot_all,
    status, with_client,
};

fn busy(seed: u64, setup: Setup) -> Cluster {
    let mut cluster = with_client(seed, quick(setup), busy_client());
    cluster.run_for(seconds(2));
    cluster
}

/// Corrupts a follower, and checks that it is repaired while the others continue.
fn follower_is_repaired(cluster: &mut Cluster, rot: Rot) {
    let follower = cluster.followers(GROUP)[0];
    cluster.crash(follower);
    assert!(cluster.spoil(follower, GROUP, rot), "{rot:?} had something to spoil");
    cluster.run_for(seconds(1));
    let before = acknowledged(cluster);
    // While isolated, it has no source for a repair: it waits, and reports that.
    cluster.isolate(follower);
    cluster.restart(follower);
    cluster.run_for(seconds(2));
    assert_ne!(status(cluster, follower).standing, RecoveryStatus::Whole, "{rot:?}");
    assert!(acknowledged(cluster) > before, "the others go on");
    cluster.mend();
    cluster.wait("the follower is whole again", seconds(5), |cluster| {
        cluster.is_whole(follower, GROUP)
    });
    // Now it counts again: without the third nothing could be acknowledged otherwise.
    let leader = cluster.wait_for_leader(GROUP);
    let third = cluster.followers(GROUP).into_iter().find(|other| *other != follower).unwrap();
    cluster.crash(third);
    assert!(acknowledged_in(cluster, seconds(2)) > 0, "{leader} and {follower} are a quorum");
    cluster.settle_soundly();
}

#[test]
fn plain_groups_repair_what_goes_bad_on_a_follower() {
    let spoilt = [Rot::Record, Rot::Misdirected, Rot::LogMissing, Rot::Votes, Rot::Wiped];
    for (seed, rot) in (0..).zip(spoilt) {
        let mut cluster = busy(100 + seed, Setup::plain(3));
        follower_is_repaired(&mut cluster, rot);
        // A second report would mean that it has given up the records after a corrupt one.
        assert_eq!(cluster.coverage().get("members impaired"), 1, "{rot:?}");
        assert_eq!(cluster.coverage().get("members repaired"), 1, "{rot:?}");
    }
}

/// A group whose followers have compacted logs, so that their snapshots are needed.
fn compacted(seed: u64, setup: Setup) -> Cluster {
    let mut cluster = busy(seed, setup);
    snapshot_all(&mut cluster, seconds(2));
    cluster
}

/// Bits flip in snapshot files of a minority, and nodes crash: streams were deleted as orphans, and
/// the cluster never recovered.
#[test]
fn report_7556_bits_flip_in_a_snapshot() {
    for (seed, setup) in (200..).zip([Setup::stream(3), Setup::plain(3)]) {
        follower_is_repaired(&mut compacted(seed, setup), Rot::Snapshot);
    }
}

/// A snapshot file is too short, or gone: streams were removed as orphans.
#[test]
fn report_4410_a_snapshot_is_too_short() {
    for (seed, rot) in (300..).zip([Rot::SnapshotShort, Rot::SnapshotMissing]) {
        follower_is_repaired(&mut compacted(seed, Setup::stream(3)), rot);
        follower_is_repaired(&mut compacted(seed, Setup::plain(3)), rot);
    }
}

/// A cluster whose meta group has assigned three streams, which are written to.
fn assigned(seed: u64) -> Cluster {
    let meta = MetaConfig { cluster: "C".into(), ..MetaConfig::default() };
    let setup = Setup::of(3, vec![GroupKind::Meta(meta)]);
    let mut cluster = Cluster::new(seed, quick(setup));
    cluster.wait_for_leader(GROUP);
    // No group or member is removed, so any erasure is a mistake.
    let plan = AdministrationPlan { machines: 3, removes: 0, consumers: 0, resizes: false };
    let interval = milliseconds(100);
    cluster.add_client(ClientPlan { interval, administers: Some(plan), ..ClientPlan::default() });
    cluster.run_for(seconds(5));
    cluster.wait("every stream has a message", seconds(20), |cluster| {
        (1..=3).all(|group| cluster.history(GroupId(group)).acknowledged_count() > 0)
    });
    cluster
}

/// The streams that a machine has on its disk, and the last record of each.
fn streams_held(cluster: &Cluster, machine: Machine) -> Vec<(GroupId, Index)> {
    let disk = cluster.disk(machine);
    let streams = disk.groups().filter(|group| *group != GROUP);
    streams.map(|group| (group, disk.log(group).map_or(Index::ZERO, |log| log.last()))).collect()
}

/// Corrupts the meta log of its leader or a follower, and checks the repair.
fn assigned_streams_stay(cluster: &mut Cluster, rot: Rot, leads: bool) {
    let leader = cluster.wait_for_leader(GROUP);
    let machine = if leads { leader } else { cluster.followers(GROUP)[0] };
    cluster.crash(machine);
    assert!(cluster.spoil(machine, GROUP, rot), "{rot:?} had something to spoil");
    let before = streams_held(cluster, machine);
    let stored = |group: GroupId| cluster.history(group).acknowledged_count();
    assert_eq!(before.iter().filter(|(group, _)| stored(*group) > 0).count(), 3, "{before:?}");
    cluster.isolate(machine);
    cluster.restart(machine);
    cluster.run_for(seconds(5));
    assert_ne!(status(cluster, machine).standing, RecoveryStatus::Whole, "{rot:?}");
    assert_eq!(streams_held(cluster, machine), before, "{rot:?}: alone it erases nothing");
    cluster.mend();
    cluster.settle_soundly();
    for erased in ["copies let go", "copies of what was removed"] {
        assert_eq!(cluster.coverage().get(erased), 0, "{rot:?}");
    }
}

/// Servers that could not read what is assigned took their streams for orphans, and deleted them.
#[test]
fn reports_7556_and_4410_streams_outlast_a_bad_snapshot_of_the_meta_group() {
    for (seed, rot) in (350..).zip([Rot::Snapshot, Rot::SnapshotShort, Rot::SnapshotMissing]) {
        let mut cluster = assigned(seed);
        snapshot_all(&mut cluster, seconds(1));
        assigned_streams_stay(&mut cluster, rot, seed % 2 == 0);
    }
}

#[test]
fn reports_7556_and_4410_streams_outlast_a_bad_log_of_the_meta_group() {
    for (seed, rot) in (360..).zip([Rot::Record, Rot::LogMissing, Rot::Wiped]) {
        assigned_streams_stay(&mut assigned(seed), rot, seed % 2 == 0);
    }
}

/// Bits flip in files of a minority, the leader's among them: damaged nodes led, and spread the loss.
#[test]
fn report_7549_bits_flip_on_the_leader_again_and_again() {
    for (seed, rot) in (400..).zip([Rot::Record, Rot::Votes, Rot::LogMissing, Rot::Wiped]) {
        let mut cluster = busy(seed, Setup::stream(3));
        for _ in 0..3 {
            let leader = cluster.wait_for_leader(GROUP);
            cluster.crash(leader);
            assert!(cluster.spoil(leader, GROUP, rot));
            cluster.run_for(seconds(2));
            cluster.restart(leader);
            cluster
                .wait("it is whole again", seconds(5), |cluster| cluster.is_whole(leader, GROUP));
            cluster.run_for(seconds(1));
        }
        cluster.settle_soundly();
        assert_eq!(cluster.coverage().get("members repaired"), 3, "{rot:?}");
    }
}

/// Makes a follower's store lose messages while clients publish, delete and purge.
fn messages_are_mended(cluster: &mut Cluster, rot: Rot) {
    let follower = cluster.followers(GROUP)[0];
    cluster.crash(follower);
    assert!(cluster.spoil(follower, GROUP, rot), "{rot:?} had something to spoil");
    cluster.run_for(seconds(1));
    cluster.isolate(follower);
    cluster.restart(follower);
    cluster.run_for(seconds(2));
    let status = status(cluster, follower);
    assert_eq!(status.standing, RecoveryStatus::Whole, "no promise rests on a store");
    assert!(!status.found.is_empty(), "{rot:?}: it says what it found");
    assert!(!cluster.is_healthy(GROUP));
    cluster.mend();
    cluster.settle_soundly();
}

/// Bits flip in message files: damaged replicas served what they had, and spread the loss.
#[test]
fn report_7549_bits_flip_in_messages() {
    for (seed, rot) in (605..).zip([Rot::Messages, Rot::MessageTable]) {
        // Without a snapshot, no message is synced. They must outlast the crash to go bad.
        let mut setup = Setup::stream(5);
        setup.disk.crash_keeps = Some(usize::MAX);
        messages_are_mended(&mut busy(seed, setup), rot);
    }
    for (seed, rot) in (650..).zip([Rot::Messages, Rot::MessageTable, Rot::StoreMissing]) {
        messages_are_mended(&mut compacted(seed, Setup::stream(3)), rot);
    }
}

/// A server waits for acknowledgements after a few messages; what is lost is asked for bit by bit.
#[test]
fn lost_messages_come_through_small_windows() {
    for (seed, messages) in (750..).zip([1, 3]) {
        let mut setup = Setup::stream(3);
        setup.limits.stream_catchup_messages = messages;
        setup.limits.load = ByteCount::new(500);
        messages_are_mended(&mut compacted(seed, setup), Rot::MessageTable);
    }
}

/// The leader's messages go bad again and again, each time that of another.
#[test]
fn report_7549_messages_go_bad_on_the_leader_again_and_again() {
    for (seed, rot) in (700..).zip([Rot::Messages, Rot::MessageTable, Rot::StoreMissing]) {
        let mut cluster = compacted(seed, Setup::stream(3));
        for _ in 0..3 {
            let leader = cluster.wait_for_leader(GROUP);
            cluster.crash(leader);
            assert!(cluster.spoil(leader, GROUP, rot));
            cluster.run_for(seconds(2));
            cluster.restart(leader);
            cluster.wait("all are healthy again", seconds(20), |cluster| cluster.is_healthy(GROUP));
        }
        cluster.settle_soundly();
    }
}

/// A restored old copy of a disk is undetectable. Nothing is lost as long as the leader has the
/// rest.
#[test]
fn an_old_copy_of_a_disk_costs_nothing_while_the_leader_lives() {
    for (seed, setup) in (800..).zip([Setup::plain(3), Setup::stream(3)]) {
        let mut cluster = busy(seed, setup);
        let follower = cluster.followers(GROUP)[0];
        let copy = cluster.disk(follower).copy(GROUP);
        let then = cluster.disk(follower).log(GROUP).expect("it has a log").last();
        cluster.run_for(seconds(1));
        cluster.crash(follower);
        cluster.put_back(follower, GROUP, copy);
        let now = cluster.disk(follower).log(GROUP).expect("it has a log").last();
        assert!(now <= then, "it is as it was");
        cluster.restart(follower);
        cluster.run_for(seconds(1));
        cluster.settle_soundly();
    }
}

/// The power goes while a member has messages in its log alone, and the leader has a snapshot in place of what
/// follows. Until the messages come from elsewhere, that member may be the only one whose disk is sound.
#[test]
fn a_log_goes_when_its_messages_are_on_disk() {
    for (seed, new_leader) in [(900, false), (901, true)] {
        let mut setup = Setup::stream(3);
        setup.disk.crash_keeps = Some(0);
        let mut cluster = busy(seed, setup);
        let follower = cluster.followers(GROUP)[0];
        let messages = |cluster: &Cluster| {
            cluster.disk(follower).store(GROUP).map_or(0, |store| store.messages().len())
        };
        cluster.isolate(follower);
        if new_leader {
            cluster.step_down(GROUP, None);
        }
        cluster.run_for(seconds(1));
        cluster.machines().into_iter().for_each(|machine| cluster.snapshot(machine, GROUP));
        let before = messages(&cluster);
        cluster.crash(follower);
        assert_eq!(messages(&cluster), 0, "nothing was synced");
        cluster.mend();
        cluster.restart(follower);
        let (change, downtime) = (RareChange::Reset, seconds(1));
        cluster.crash_at_change(follower, ChangeDoom { change, before: false, downtime });
        cluster.wait("its log goes", seconds(2), |cluster| !cluster.is_up(follower));
        // Nothing in the log shows that its last record is committed, unless the leader is the
        // same.
        let after = messages(&cluster);
        assert!(after + usize::from(new_leader) >= before, "{after} of {before} are on disk");
        cluster.settle_soundly();
    }
}

/// It has acknowledged what follows the first snapshot, and may be the last that has it.
#[test]
fn a_log_outlasts_a_newer_snapshot_while_its_member_catches_up() {
    let mut setup = Setup::stream(3);
    setup.limits.stream_catchup_messages = 1;
    setup.limits.read_messages = 1;
    setup.disk.sync = milliseconds(10)..milliseconds(12);
    let mut cluster = busy(902, setup);
    let follower = cluster.followers(GROUP)[0];
    let snapshots = |cluster: &mut Cluster| {
        cluster.run_for(seconds(2));
        snapshot_all(cluster, milliseconds(100));
    };
    cluster.crash(follower);
    snapshots(&mut cluster);
    cluster.restart(follower);
    cluster.wait("its log goes on behind the snapshot", seconds(3), |cluster| {
        let Status { first, commit, machine_applied, .. } = status(cluster, follower);
        machine_applied < first && commit.since(first) > 20
    });
    cluster.isolate(follower);
    let committed = status(&cluster, follower).commit;
    snapshots(&mut cluster);
    let (change, downtime) = (RareChange::Reset, seconds(1));
    cluster.crash_at_change(follower, ChangeDoom { change, before: false, downtime });
    cluster.mend();
    cluster.wait("its log goes", seconds(20), |cluster| !cluster.is_up(follower));
    let store = cluster.disk(follower).durable_store(GROUP).and_then(|store| store.mark());
    assert!(store.is_some_and(|mark| mark.applied >= committed), "{committed}: {store:?}");
    cluster.settle_soundly();
}

/// Two of three lost their logs: they elect no leader, and report that, until the third is back.
#[test]
fn a_quorum_of_impaired_members_waits_for_one_that_is_complete() {
    let mut cluster = busy(500, Setup::plain(3));
    let followers = cluster.followers(GROUP);
    let leader = cluster.wait_for_leader(GROUP);
    cluster.machines().into_iter().for_each(|machine| cluster.crash(machine));
    for follower in &followers {
        assert!(cluster.spoil(*follower, GROUP, Rot::LogMissing));
        cluster.restart(*follower);
    }
    cluster.run_for(seconds(5));
    assert_eq!(cluster.leader(GROUP), None);
    for follower in &followers {
        let node = cluster.process(*follower).node.as_ref().expect("its process runs");
        let status = node.status(GROUP).expect("it has the group");
        assert!(status.repair.is_some_and(|waits| waits.contains("waiting for a leader")));
    }
    // One vote is no quorum either: forgetting is not a way out.
    cluster.restart(leader);
    cluster.run_for(seconds(5));
    assert_eq!(cluster.leader(GROUP), None);
}
