//! A replicated stream under failures of machines, links and disks: every acknowledged message is
//! checked against the client's own record, and the replicas against each other.

use jetwake::command::Answer;
use jetwake::config::GroupKind;
use jetwake::event::Request;
use jetwake::ids::{ByteCount, GroupId, Sequence};
use jetwake::status::{Health, Lacking};
use jetwake::wire::StreamConfig;
use jetwake_sim::internals::client::{Told, told};
use jetwake_sim::internals::process::Doom;
use jetwake_sim::internals::workload::quick_timers;
use jetwake_sim::{Change, ClientPlan, Cluster, Machine, Setup};

use crate::common::{
    GROUP, N1, N2, N3, acknowledged, busy_client, call, crash_all_for, crash_for, led,
    milliseconds, mute_stream_catchups, node, peer, publish, quick, seconds, snapshot_all,
    with_client,
};

fn setup() -> Setup {
    quick(Setup::stream(3))
}

/// A setup in which a catchup sends so many messages before it waits for an acknowledgement.
fn with_window(messages: usize) -> Setup {
    let mut setup = setup();
    (setup.limits.stream_catchup_messages, setup.limits.read_messages) = (messages as _, messages);
    setup
}

/// Checks that all replicas have the same messages and state, and returns their sequences.
fn identical_sequences(cluster: &mut Cluster) -> Vec<Sequence> {
    let [one, two, three] = [N1, N2, N3].map(|machine| {
        (cluster.read_all(machine, GROUP).unwrap(), cluster.read_state(machine, GROUP).unwrap())
    });
    assert_eq!([&one, &one], [&two, &three]);
    one.0.into_keys().collect()
}

fn busy_cluster(seed: u64, setup: Setup) -> Cluster {
    let mut cluster =
        with_client(seed, setup, ClientPlan { deletes: 10_000, reads: 20_000, ..busy_client() });
    cluster.run_for(seconds(1));
    cluster
}

/// Retries until a leader accepts the request.
fn have_done(cluster: &mut Cluster, request: &Request) {
    for _ in 0..10 {
        let leader = cluster.wait_for_leader(GROUP);
        let answer = cluster.call(leader, GROUP, request.clone(), seconds(5));
        match answer.as_ref().map(told) {
            Some(Told::Done) => return,
            _ => cluster.run_for(milliseconds(500)),
        }
    }
    panic!("{request:?} was never done");
}

/// Kills a follower, lets the others go on without it until their logs can no longer help it, and
/// starts it again.
fn leave_behind(cluster: &mut Cluster) -> Machine {
    let follower = cluster.followers(GROUP)[0];
    cluster.crash(follower);
    cluster.run_for(seconds(3));
    snapshot_all(cluster, seconds(1));
    assert!(cluster.coverage().get("compactions") >= 2, "{}", cluster.coverage());
    cluster.restart(follower);
    follower
}

#[test]
fn a_follower_behind_a_compacted_log_catches_up_by_snapshot_and_catchup() {
    let mut cluster = busy_cluster(1, setup());
    let follower = leave_behind(&mut cluster);
    // Publishing goes on meanwhile.
    cluster.run_for(seconds(2));
    assert_eq!(cluster.coverage().get("snapshots installed"), 1);
    assert!(cluster.coverage().get("syncs asked for") >= 1, "{}", cluster.coverage());
    assert!(cluster.is_up(follower));
    cluster.settle_soundly();
}

#[test]
fn defect_53_a_stream_is_healthy_when_group_and_messages_are_there() {
    let mut cluster = busy_cluster(11, with_window(1));
    let follower = leave_behind(&mut cluster);
    let mut lacked = 0;
    for _ in 0..60_000 {
        cluster.run_for(milliseconds(1));
        let node = cluster.process(follower).node.as_ref();
        match node.and_then(|node| node.health(GROUP, cluster.now())) {
            Some(Health::CatchingUp { what: Lacking::Messages, .. }) => lacked += 1,
            Some(Health::Healthy) => break,
            _ => {}
        }
    }
    assert!(lacked > 100, "the messages of three seconds come one by one, not {lacked} times");
    cluster.settle_soundly();
}

/// Whether a machine's stream has missing messages.
fn lacks_messages(cluster: &Cluster, machine: Machine) -> bool {
    let node = cluster.process(machine).node.as_ref();
    let health = node.and_then(|node| node.health(GROUP, cluster.now()));
    matches!(health, Some(Health::CatchingUp { what: Lacking::Messages, .. }))
}

#[test]
fn a_disk_that_is_full_in_a_catchup_frees_what_its_server_holds_at_once() {
    let mut cluster = busy_cluster(12, with_window(4));
    let follower = leave_behind(&mut cluster);
    let step = milliseconds(1);
    let held = |cluster: &Cluster| {
        let leader = cluster.leader(GROUP).expect("one leads");
        node(cluster, leader).catchup_bytes()
    };
    cluster.wait("the leader serves the catchup", seconds(5), |cluster| {
        lacks_messages(cluster, follower) && held(cluster) > 0
    });
    cluster.disk_mut(follower).full = true;
    let full = cluster.now();
    while !cluster.stands_aside(follower) {
        cluster.run_for(step);
    }
    cluster.run_for(step * 10);
    assert_eq!(held(&cluster), 0);
    let took = cluster.now().since(full);
    assert!(took < quick_timers().catchup_silence / 2, "that took {} ms", took.as_millis());
    cluster.disk_mut(follower).full = false;
    cluster.crash(follower);
    cluster.restart(follower);
    cluster.settle_soundly();
}

/// Its server's window is far wider than what the follower lets wait for its disk.
#[test]
fn a_follower_that_stops_its_server_for_too_many_acks_catches_up_all_the_same() {
    let mut setup = setup();
    setup.limits.read_messages = 1;
    setup.limits.stream_catchup_acks = 64;
    setup.disk.sync = milliseconds(30)..milliseconds(40);
    for seed in 900..905 {
        let mut cluster = busy_cluster(seed, setup.clone());
        leave_behind(&mut cluster);
        cluster.wait("all are healthy", seconds(20), |cluster| cluster.is_healthy(GROUP));
        let asked = cluster.coverage().get("syncs asked for");
        assert!(asked > 2, "seed {seed}: it asked {asked} times");
        cluster.settle_soundly();
    }
}

#[test]
fn deletes_and_a_purge_that_a_follower_missed_reach_it_by_the_catchup() {
    let mut cluster = busy_cluster(2, setup());
    let follower = cluster.followers(GROUP)[0];
    cluster.crash(follower);
    cluster.run_for(seconds(1));
    let before = Sequence::new(50);
    have_done(
        &mut cluster,
        &Request::Purge { filter: "s.3".into(), before: Sequence::ZERO, keep: 0 },
    );
    have_done(&mut cluster, &Request::Purge { filter: "".into(), before, keep: 0 });
    snapshot_all(&mut cluster, seconds(1));
    // The history knows nothing of these two purges: only the replicas are compared.
    cluster.restart(follower);
    cluster.run_for(seconds(2));
    cluster.stop_clients();
    cluster.run_for(seconds(5));
    assert!(identical_sequences(&mut cluster).iter().all(|sequence| *sequence >= before));
    assert_eq!(cluster.coverage().get("snapshots installed"), 1);
}

#[test]
fn a_follower_that_dies_in_the_middle_of_a_catchup_begins_again() {
    // Small steps, so that a crash falls into the middle.
    let setup = with_window(4);
    for commands in (0..200).step_by(20) {
        let mut cluster = busy_cluster(300 + u64::from(commands), setup.clone());
        let follower = leave_behind(&mut cluster);
        let doom = Doom { commands, downtime: Some(milliseconds(300)) };
        cluster.crash_after(follower, doom);
        cluster.run_for(seconds(2));
        cluster.settle_soundly();
        assert!(cluster.coverage().get("crashes") >= 2);
    }
}

/// It takes room of its server's budget for as long, and a run is not over before that is free.
#[test]
fn a_member_that_is_removed_in_the_middle_of_a_long_catchup_ends_it() {
    let mut setup = with_window(1);
    setup.disk.sync = milliseconds(30)..milliseconds(40);
    let mut cluster = busy_cluster(12, setup);
    let removed = cluster.followers(GROUP)[0];
    cluster.crash(removed);
    cluster.run_for(seconds(10));
    snapshot_all(&mut cluster, seconds(1));
    cluster.restart(removed);
    cluster.wait("it lacks messages", seconds(10), |cluster| lacks_messages(cluster, removed));
    cluster.change_members(GROUP, Change::Remove(removed));
    assert!(lacks_messages(&cluster, removed));
    cluster.settle_soundly();
    assert!(!cluster.members_of(GROUP).contains(&removed));
}

#[test]
fn a_leader_that_dies_in_the_middle_of_serving_a_catchup_is_replaced() {
    let setup = with_window(4);
    for commands in (0..200).step_by(20) {
        let mut cluster = busy_cluster(600 + u64::from(commands), setup.clone());
        leave_behind(&mut cluster);
        let leader = cluster.wait_for_leader(GROUP);
        cluster.crash_after(leader, Doom { commands, downtime: Some(seconds(3)) });
        cluster.run_for(seconds(4));
        cluster.settle_soundly();
    }
}

#[test]
fn a_leader_killed_while_publishing_keeps_each_message_once() {
    for seed in 0..5 {
        let mut cluster = busy_cluster(20 + seed, setup());
        // A second client repeats acknowledged messages.
        cluster.add_client(ClientPlan {
            interval: milliseconds(7),
            repeats: 500_000,
            losses: 50_000,
            ..ClientPlan::default()
        });
        for _ in 0..4 {
            let leader = cluster.wait_for_leader(GROUP);
            crash_for(&mut cluster, leader, seconds(3));
            cluster.run_for(seconds(1));
        }
        assert!(cluster.coverage().get("publishes acknowledged as duplicates") > 50);
        cluster.settle_soundly();
    }
}

#[test]
fn all_lose_power_at_once_and_every_acknowledged_message_is_there() {
    for seed in 0..5 {
        let mut cluster = busy_cluster(40 + seed, setup());
        for _ in 0..3 {
            cluster.run_for(seconds(2));
            crash_all_for(&mut cluster, milliseconds(500));
        }
        cluster.settle_soundly();
        assert!(acknowledged(&cluster) > 100);
        assert!(cluster.coverage().get("store writes lost") > 0);
    }
}

#[test]
fn a_republished_message_is_acknowledged_with_its_first_sequence_by_the_next_leader() {
    let (mut cluster, leader) = led(60, setup());
    let publish = publish("s.1", "NATS/1.0\r\nNats-Msg-Id: once\r\n\r\n", "body");
    let answer = cluster.call(leader, GROUP, publish.clone(), seconds(5)).expect("an answer");
    let sequence = Sequence::new(1);
    assert_eq!(told(&answer), Told::Acknowledged { sequence, duplicate: false });
    cluster.crash(leader);
    let next = cluster.wait_for_leader(GROUP);
    cluster.run_for(seconds(1));
    let answer = cluster.call(next, GROUP, publish, seconds(5)).expect("an answer");
    assert_eq!(told(&answer), Told::Acknowledged { sequence, duplicate: true });
}

#[test]
fn a_new_member_with_an_empty_disk_gets_everything() {
    let mut cluster = Cluster::new(61, setup());
    cluster.wait_for_leader(GROUP);
    let late = cluster.followers(GROUP)[0];
    cluster.isolate(late);
    cluster.add_client(ClientPlan { interval: milliseconds(2), ..ClientPlan::default() });
    cluster.run_for(seconds(4));
    for machine in cluster.machines().into_iter().filter(|machine| *machine != late) {
        cluster.snapshot(machine, GROUP);
    }
    cluster.run_for(seconds(1));
    cluster.mend();
    cluster.run_for(seconds(3));
    assert_eq!(cluster.coverage().get("snapshots installed"), 1);
    cluster.settle_soundly();
}

#[test]
fn a_catchup_with_a_tiny_budget_ends() {
    let mut setup = setup();
    setup.limits.stream_catchups_in_flight = ByteCount::new(1);
    setup.limits.store_in_flight = ByteCount::new(1);
    setup.limits.load = ByteCount::new(1);
    let mut cluster = busy_cluster(62, setup);
    leave_behind(&mut cluster);
    cluster.run_for(seconds(4));
    cluster.settle_soundly();
    assert_eq!(cluster.coverage().get("snapshots installed"), 1);
}

#[test]
fn a_server_that_sends_a_message_at_a_time_is_not_kept_waiting_for_each_ack() {
    let mut cluster = busy_cluster(74, with_window(1));
    let follower = leave_behind(&mut cluster);
    cluster.stop_clients();
    let lacking = |cluster: &Cluster| {
        let messages = |at| cluster.disk(at).store(GROUP).map_or(0, |store| store.messages().len());
        messages(cluster.leader(GROUP).expect("the others are there")) - messages(follower)
    };
    let messages = lacking(&cluster);
    assert!(messages > 500, "{messages}");
    // To gather acks takes 20 ms.
    cluster.run_for(milliseconds(10) * messages as u32);
    assert_eq!(lacking(&cluster), 0);
}

#[test]
fn a_failed_write_of_the_leader_costs_no_acknowledged_message() {
    let mut cluster = busy_cluster(63, setup());
    for _ in 0..3 {
        let leader = cluster.wait_for_leader(GROUP);
        cluster.disk_mut(leader).fail_next_write = true;
        cluster.run_for(seconds(3));
        assert!(cluster.stands_aside(leader));
        cluster.crash(leader);
        cluster.restart(leader);
        cluster.run_for(seconds(1));
    }
    cluster.settle_soundly();
}

#[test]
fn a_transfer_under_load_costs_no_acknowledged_message() {
    let mut cluster = busy_cluster(64, setup());
    for _ in 0..10 {
        let heir = cluster.followers(GROUP)[0];
        cluster.step_down(GROUP, Some(heir));
        cluster.run_for(seconds(1));
    }
    assert!(cluster.coverage().get("elections won") > 5);
    cluster.settle_soundly();
}

/// The two with missing messages have the longer logs, so only they can be elected; and only the
/// third has the messages.
#[test]
fn missing_messages_are_fetched_from_a_member_that_cannot_be_elected() {
    let mut setup = setup();
    // The third's unsynced records would make its log the longest.
    setup.disk.crash_keeps = Some(0);
    let mut cluster = busy_cluster(65, setup);
    let leader = cluster.wait_for_leader(GROUP);
    // No catchup of a stream gets anywhere for now.
    mute_stream_catchups(&mut cluster);
    for follower in cluster.followers(GROUP) {
        cluster.crash(follower);
        cluster.run_for(seconds(1));
        cluster.snapshot(leader, GROUP);
        cluster.run_for(milliseconds(100));
        cluster.restart(follower);
        cluster.run_for(seconds(1));
    }
    assert_eq!(cluster.coverage().get("snapshots installed"), 2);
    assert_eq!(cluster.leader(GROUP), Some(leader));
    // The others commit what the leader has not yet on its own disk, and then it dies.
    cluster.disk_mut(leader).slowness = 10_000;
    cluster.run_for(milliseconds(500));
    cluster.crash(leader);
    cluster.disk_mut(leader).slowness = 1;
    cluster.run_for(seconds(1));
    cluster.network_mut().muted.clear();
    cluster.restart(leader);
    cluster.wait("one of the others leads", seconds(10), |cluster| {
        cluster.leader(GROUP).is_some_and(|next| next != leader)
    });
    cluster.settle_soundly();
}

/// The one with missing messages has the longer log, and the other does not know, since it was
/// started, how much of its own is committed. The leader is gone.
#[test]
fn a_member_that_was_restarted_serves_what_the_asker_knows_to_be_committed() {
    let mut setup = setup();
    setup.disk.crash_keeps = Some(0);
    let mut cluster = busy_cluster(66, setup);
    let leader = cluster.wait_for_leader(GROUP);
    let [behind, other] = cluster.followers(GROUP)[..] else { panic!("three members") };
    cluster.crash(behind);
    cluster.run_for(seconds(1));
    cluster.snapshot(leader, GROUP);
    cluster.run_for(milliseconds(100));
    mute_stream_catchups(&mut cluster);
    cluster.restart(behind);
    cluster.run_for(seconds(1));
    assert_eq!(cluster.coverage().get("snapshots installed"), 1);
    cluster.crash(other);
    cluster.run_for(seconds(1));
    cluster.crash(leader);
    cluster.network_mut().muted.clear();
    cluster.restart(other);
    cluster.wait("one of the two leads", seconds(20), |cluster| cluster.leader(GROUP).is_some());
    cluster.restart(leader);
    cluster.settle_soundly();
}

/// Limits would remove different messages on a replica that misses some.
#[test]
fn replicas_of_a_stream_with_limits_converge_whichever_was_behind() {
    for seed in 0..6 {
        let config = StreamConfig {
            max_msgs: 60,
            max_msgs_per_subject: 8 + seed as i64,
            max_age: if seed % 2 == 0 { 0 } else { 2_000_000_000 },
            duplicate_window: 3_600_000_000_000,
            ..StreamConfig::new("S", ["s.*".to_string()])
        };
        let setup = quick(Setup::of(3, vec![GroupKind::Stream(config)]));
        let mut cluster = busy_cluster(80 + seed, setup);
        leave_behind(&mut cluster);
        cluster.run_for(seconds(2));
        let leader = cluster.wait_for_leader(GROUP);
        crash_for(&mut cluster, leader, seconds(2));
        cluster.run_for(seconds(1));
        cluster.stop_clients();
        cluster.run_for(seconds(5));
        assert!(cluster.violations().is_empty(), "{:?}", cluster.violations());
        assert!(identical_sequences(&mut cluster).len() <= if seed % 2 == 0 { 60 } else { 0 });
    }
}

/// A message that is larger than all that its stream may have goes with the record that brought it.
/// The store need not be involved; the sequence is taken all the same, also when the log is applied
/// again.
#[test]
fn a_message_that_a_stream_has_no_room_for_takes_a_sequence_on_every_replica() {
    let config = StreamConfig { max_bytes: 100, ..StreamConfig::new("S", ["s.*".to_string()]) };
    let setup = quick(Setup::of(3, vec![GroupKind::Stream(config)]));
    let (mut cluster, leader) = led(62, setup);
    for _ in 0..2 {
        call(&mut cluster, leader, GROUP, publish("s.1", "", &"x".repeat(200)));
    }
    cluster.run_for(seconds(1));
    for machine in cluster.machines() {
        cluster.crash(machine);
        cluster.restart(machine);
    }
    cluster.settle_soundly();
    for machine in cluster.machines() {
        let (state, _) = cluster.read_state(machine, GROUP).unwrap();
        assert_eq!((&state["last_seq"], &state["messages"]), (&2.into(), &0.into()));
    }
}

#[test]
fn the_newest_message_of_some_subjects_is_found_on_every_replica() {
    let (mut cluster, leader) = led(61, setup());
    for subject in ["s.1", "s.2", "s.1", "s.3"] {
        call(&mut cluster, leader, GROUP, publish(subject, "", "body"));
    }
    let delete = Request::Delete { sequence: Sequence::new(4), no_erase: false };
    cluster.call(leader, GROUP, delete, seconds(5)).expect("an answer");
    cluster.run_for(seconds(1));
    for machine in cluster.machines() {
        for (filter, newest) in [
            ("s.1", Some(3)),
            ("s.2", Some(2)),
            ("s.*", Some(3)),
            ("", Some(3)),
            ("s.3", None),
            ("..", None),
        ] {
            let read = Request::ReadLast { filter: filter.into() };
            let answer = cluster.call(machine, GROUP, read, seconds(5)).expect("an answer");
            let Answer::Messages { messages, next: None } = answer else { panic!("{answer:?}") };
            let found: Vec<_> = messages.iter().map(|found| found.sequence.get()).collect();
            assert_eq!(found, newest.into_iter().collect::<Vec<_>>(), "{filter:?}");
        }
    }
}

/// A batch is cut by a record of the group's own that comes into the middle of it: no client would
/// be answered, and nothing of it be stored.
#[test]
fn a_batch_that_is_on_its_way_when_members_change_is_stored_whole() {
    let mut setup = setup();
    setup.limits.append_entry_entries = 2;
    setup.limits.append_entries_in_flight = 1;
    setup.groups = vec![GroupKind::Stream(StreamConfig {
        allow_atomic: true,
        ..StreamConfig::new("S", ["s.>".to_string()])
    })];
    let (mut cluster, leader) = led(73, setup);
    let part = |place: u64| {
        let commit = if place == 9 { "Nats-Batch-Commit: 1\r\n" } else { "" };
        let place = format!("Nats-Batch-Id: b\r\nNats-Batch-Sequence: {place}\r\n");
        publish("s.1", &format!("NATS/1.0\r\n{place}{commit}\r\n"), "x")
    };
    let last = (1..=9).map(|place| cluster.ask(leader, GROUP, part(place))).last();
    let follower = peer(cluster.followers(GROUP)[0]);
    let change = cluster.ask(leader, GROUP, Request::RemovePeer { peer: follower });
    cluster.run_for(seconds(1));
    assert_eq!(cluster.told(change), Some(Told::Done));
    let stored = Told::Acknowledged { sequence: Sequence::new(9), duplicate: false };
    assert_eq!(cluster.told(last.expect("it was sent")), Some(stored));
}

/// Fails if each stream has as many batches open as the whole server may.
#[test]
fn a_server_has_so_many_batches_open_whichever_streams_they_are_for() {
    let stream = |name: &str| {
        let config = StreamConfig::new(name, [format!("{name}.*")]);
        GroupKind::Stream(StreamConfig { allow_atomic: true, ..config })
    };
    let mut setup = Setup::of(1, vec![stream("A"), stream("B")]);
    setup.limits.node_batches = 1;
    let mut cluster = Cluster::new(67, setup);
    let [first, second] = [GroupId(0), GroupId(1)];
    let leader = cluster.wait_for_leader(first);
    assert_eq!(cluster.wait_for_leader(second), leader);
    cluster.run_for(seconds(1));
    let mut send = |group, subject: &str, header: &str| {
        let header = format!("NATS/1.0\r\nNats-Batch-Id: b\r\n{header}\r\n\r\n");
        call(&mut cluster, leader, group, publish(subject, &header, ""))
    };
    let (begins, ends) =
        ("Nats-Batch-Sequence: 1", "Nats-Batch-Sequence: 2\r\nNats-Batch-Commit: 1");
    assert_eq!(send(first, "A.1", begins), "");
    assert!(send(second, "B.1", begins).contains("10210"), "the server has one already");
    assert!(send(first, "A.1", ends).contains(r#""count":2"#));
    assert_eq!(send(second, "B.1", begins), "");
}

/// Fails if a stream counts for itself alone.
#[test]
fn account_and_server_limits_count_all_their_streams() {
    for (account, node, refusal) in [(1_000, u64::MAX, "10002"), (u64::MAX, 1_000, "10023")] {
        let stream = |name: &str| GroupKind::Stream(StreamConfig::new(name, [format!("{name}.*")]));
        let mut setup = Setup::of(1, vec![stream("A"), stream("B")]);
        setup.limits.account_bytes = ByteCount::new(account);
        setup.limits.stored_bytes = ByteCount::new(node);
        let mut cluster = Cluster::new(68, setup);
        let [first, second] = [GroupId(0), GroupId(1)];
        let leader = cluster.wait_for_leader(first);
        cluster.wait_for_leader(second);
        cluster.run_for(seconds(1));
        let mut send = |group, subject: &str| {
            call(&mut cluster, leader, group, publish(subject, "", &"x".repeat(600)))
        };
        assert!(send(first, "A.1").contains(r#""seq":1"#));
        send(second, "B.1");
        let refused = send(second, "B.1");
        assert!(refused.contains(refusal), "{refused}");
    }
}
