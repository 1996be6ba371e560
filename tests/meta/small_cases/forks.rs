//! Nothing of a branch that the group has given up reaches an application or another replica.

use super::*;

/// Three stopped servers. The first has stored that its disk was replaced, but its replica has not responded.
fn with_abandoned_disk(shape: Shape) -> Servers {
    let mut servers = prepare(shape, &[Intact; 3]);
    let snapshot = servers.snapshots().remove(0);
    (0..3).for_each(|at| servers.start(at));
    servers.serve().unwrap();
    let original = servers.snapshots().remove(0);
    servers.exchange(0, snapshot);
    servers.converge().and_then(|()| servers.serve()).unwrap();
    servers.fault =
        Some(|it| if matches!(it, Event::Opened { .. }) { Event::DeadlineReached } else { it });
    servers.exchange(0, original);
    servers.wait(SECOND * 5);
    (0..3).for_each(|at| servers.stop(at));
    servers.fault = None;
    servers
}

#[test]
fn a_replica_responds_to_a_known_rollback_before_it_applies_its_log() {
    let mut servers = with_abandoned_disk(Shape::Plain);
    servers.start(0);
    servers.tick();
    assert!(servers.is_impaired(0));
    assert_eq!(servers.messages(0), Some(BTreeMap::new()));
    (1..3).for_each(|at| servers.start(at));
    servers.converge().and_then(|()| servers.keeps(&servers.acked)).unwrap();
}

#[test]
fn a_forked_replica_repairs_no_other() {
    let mut servers = with_abandoned_disk(Shape::Configured);
    servers.faulty = 1;
    servers.fault = Some(damage::corrupt_first_message);
    (0..2).for_each(|at| servers.start(at));
    servers.wait(SECOND * 60);
    assert!(servers.is_impaired(0) && servers.fault.is_some());
    servers.start(2);
    servers.converge().and_then(|()| servers.keeps(&servers.acked)).unwrap();
    assert!(servers.fault.is_none());
}

/// How restored servers that have run by themselves meet the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Meeting {
    Reconnected,
    Restarted,
    OthersRestarted,
}

/// Five servers with a stream on all, and their disks from when it had three replicas.
fn grown(founders: usize) -> (Servers, Vec<(usize, MemoryDisk)>) {
    let mut servers = Servers::of_shape(Shape::Assigned, 5);
    servers.servers.iter_mut().for_each(|it| it.config.groups[0].members.truncate(founders));
    (0..founders).for_each(|at| servers.start(at));
    servers.wait(SECOND * 15);
    servers.create(3);
    servers.serve().unwrap();
    let hosts = (0..founders).filter(|at| servers.stream(*at).is_some());
    let snapshots = hosts.map(|at| (at, servers.servers[at].disk.clone())).collect();
    for at in founders..5 {
        servers.start(at);
        let leader = (0..founders).find(|at| servers.leads(*at, META)).unwrap();
        servers.ask(leader, META, Request::AddPeer { peer: servers.peer(at) });
        servers.wait(SECOND * 10);
    }
    servers.update(json!({ "num_replicas": 5 }));
    servers.converge().and_then(|()| servers.serve()).unwrap();
    (servers, snapshots)
}

/// Restores two of the former three members, which elect leaders out of the others' reach.
fn former_majority_yields(founders: usize) {
    use Meeting::{OthersRestarted, Reconnected, Restarted};
    for meeting in [Reconnected, Restarted, OthersRestarted] {
        let (mut servers, mut snapshots) = grown(founders);
        snapshots.truncate(2);
        let restored: Vec<_> = snapshots.iter().map(|(at, _)| *at).collect();
        restored.iter().for_each(|at| servers.stop(*at));
        let live = servers.running();
        servers.serve().unwrap();
        servers.island.clone_from(&restored);
        snapshots.into_iter().for_each(|(at, disk)| _ = servers.exchange(at, disk));
        // Their terms overtake those of the live servers.
        for _ in 0..3 {
            restored.iter().for_each(|at| servers.stop(*at));
            restored.iter().for_each(|at| servers.start(*at));
            servers.wait(SECOND * 15);
        }
        assert!(restored.iter().any(|at| servers.leads(*at, servers.stream(*at).unwrap())));

        servers.island.clear();
        if meeting == Reconnected {
            for (&one, &other) in live.iter().flat_map(|it| restored.iter().map(move |at| (it, at)))
            {
                servers.queue(one, Event::Connected(servers.peer(other)));
                servers.queue(other, Event::Connected(servers.peer(one)));
            }
        } else {
            let restarted = if meeting == Restarted { &restored } else { &live };
            restarted.iter().for_each(|at| servers.stop(*at));
            restarted.iter().for_each(|at| servers.start(*at));
        }
        let result = servers.converge().and_then(|()| servers.keeps(&servers.acked));
        assert_eq!(result, Ok(()), "{meeting:?}");
        assert!(!servers.has_rescued, "{meeting:?}");
        assert!(servers.copies.iter().all(|(at, ..)| restored.contains(at)), "{meeting:?}");
    }
}

#[test]
fn snapshots_from_before_a_cluster_grew_yield_to_its_majority() {
    former_majority_yields(3);
}

#[test]
fn snapshots_from_before_a_stream_grew_yield_to_its_majority() {
    former_majority_yields(5);
}

#[test]
fn a_second_witness_of_an_abandoned_disk_stays_intact() {
    let mut servers = prepare(Shape::Configured, &[Intact; 3]);
    let snapshot = servers.snapshots().remove(0);
    (0..3).for_each(|at| servers.start(at));
    servers.serve().unwrap();
    let original = servers.exchange(0, snapshot.clone());
    servers.converge().and_then(|()| servers.serve()).unwrap();
    // The last server knows of one rollback more, so the first witness's news does not satisfy it.
    servers.stop(1);
    servers.exchange(0, snapshot);
    servers.wait(SECOND * 5);
    servers.stop(2);
    servers.exchange(0, original);
    servers.start(1);
    servers.wait(SECOND * 20);
    servers.start(2);
    servers.converge().and_then(|()| servers.keeps(&servers.acked)).unwrap();
    assert!(!servers.has_rescued && servers.copies.iter().all(|(at, ..)| *at == 0));
}

#[test]
fn a_survivor_that_has_forgotten_its_rescue_starts_another_incarnation() {
    let mut servers = prepare(Shape::Configured, &[RolledBack, Intact, Intact]);
    let snapshot = servers.snapshots().remove(0);
    let term = |servers: &Servers| servers.node(0).status(GroupId(0)).unwrap().term;
    servers.start(0);
    servers.serve().unwrap();
    let forgotten = term(&servers);

    // A peer tells it of the rollback, but does not know of the rescue.
    servers.exchange(0, snapshot);
    servers.start(1);
    servers.tick();
    assert!(servers.is_impaired(0));
    servers.stop(1);
    servers.serve().unwrap();
    let [forgotten, newest] = [forgotten, term(&servers)].map(|it| it.get() >> 40);
    assert_eq!([forgotten >> 8, newest >> 8], [1, 1], "each counts one rescue");
    assert!(forgotten < newest);
}
