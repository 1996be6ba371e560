//! Restored disks, copies and replicas that were set aside, in orders that the enumeration lacks.

use super::*;

#[test]
fn a_restored_server_follows_the_stream_that_has_grown_beyond_it() {
    for (leads_alone, has_history) in [(false, true), (true, true), (false, false)] {
        let (mut servers, host) = with_only_replica();
        let snapshot = servers.snapshots().remove(host);
        let leader = (0..3).find(|at| servers.leads(*at, META)).unwrap();
        servers.ask(leader, META, api("STREAM.UPDATE.S", r#"{"name":"S","num_replicas":3}"#));
        servers.converge().unwrap();
        servers.serve().unwrap();
        (0..3).filter(|at| *at == host || leads_alone).for_each(|at| servers.stop(at));
        servers.servers[host].disk = snapshot;
        if !has_history {
            servers.servers[host].disk.perform(Command::StoreGenerations(Bytes::new()));
        }
        servers.start(host);
        servers.wait(SECOND * 20);
        (0..3).filter(|at| *at != host && leads_alone).for_each(|at| servers.start(at));
        servers.serve().unwrap();
        servers.converge().unwrap();
        servers.keeps(&servers.acked).unwrap();
        assert!(!servers.has_rescued);
    }
}

#[test]
fn a_rescued_copy_overrules_a_live_group_only_if_the_operator_chooses_it() {
    for shape in [Shape::Configured, Shape::Assigned] {
        let mut servers = prepare(shape, &[Intact, Intact, RolledBack]);
        let live = std::mem::take(&mut servers.acked);
        servers.start(2);
        servers.serve().unwrap();
        servers.stop(2);
        let of_copy = std::mem::replace(&mut servers.acked, live);
        (0..2).for_each(|at| servers.start(at));
        servers.serve().unwrap();
        servers.start(2);
        servers.wait(SECOND * 60);
        assert!(servers.publish());
        servers.tick();
        servers.keeps(&servers.acked).unwrap();
        assert!(servers.has_conflict(2), "{:?}", servers.healths());

        servers.keep(2);
        servers.converge().unwrap();
        servers.keeps(&of_copy).unwrap();
    }
}

/// All disks are from an earlier release, so no generation shows the rollback.
#[test]
fn a_replica_whose_committed_record_is_contradicted_rebuilds_itself() {
    let mut servers = prepare(Shape::Configured, &[RolledBack, RolledBack, Intact]);
    for server in &mut servers.servers {
        server.disk.perform(Command::StoreGenerations(Bytes::new()));
    }
    servers.acked.truncate(1);
    (0..2).for_each(|at| servers.start(at));
    servers.serve().unwrap();
    servers.start(2);
    servers.converge().unwrap();
    servers.keeps(&servers.acked).unwrap();
    assert!(!servers.has_rescued);
}

#[test]
fn an_emptied_founder_that_hears_nobody_founds_a_plain_group_only_with_consent() {
    let mut servers = Servers::of_shape(Shape::Configured, 3);
    servers.servers[0].config.groups[0].kind = GroupKind::Plain;
    servers.servers[0].config.groups[0].members.truncate(1);
    servers.start(0);
    servers.wait(SECOND * 60);
    assert!(!servers.leads(0, GroupId(0)));
    servers.operate("leader", |it| it.leads(0, GroupId(0))).unwrap();
}

#[test]
fn a_second_rescue_continues_from_a_copy_that_the_first_has_set_aside() {
    for crash_at in 0.. {
        let mut servers = prepare(Shape::Assigned, &[Intact, Absent, Absent]);
        servers.start(0);
        servers.serve().unwrap();
        let (lost, _) = servers.acked.pop().unwrap();
        servers.loses_catchups = true;
        (1..3).for_each(|at| servers.start(at));
        servers.wait(SECOND * 20);
        assert_eq!(servers.list()["copies"][1]["messages"], 3);

        servers.stop(0);
        servers.servers[0].disk = MemoryDisk::new();
        servers.loses_catchups = false;
        servers.transitions = 0;
        servers.crash_at = Some(crash_at);
        servers.start(0);
        let ends_well = servers.serve().and_then(|()| servers.converge());
        assert_eq!(
            ends_well.and_then(|()| servers.keeps(&servers.acked)),
            Ok(()),
            "crash {crash_at}"
        );
        assert!(servers.acked[3].0 > lost, "crash {crash_at}");
        if servers.transitions <= crash_at {
            break;
        }
    }
}

#[test]
fn a_late_server_yields_although_its_stream_has_shrunk_or_it_still_knows_a_leader() {
    for (replicas, is_paused) in [(1, false), (2, false), (1, true), (3, true)] {
        let mut servers = prepare(Shape::Assigned, &[Intact; 3]);
        let snapshots = servers.snapshots();
        (0..3).for_each(|at| servers.start(at));
        servers.converge().unwrap();
        let leader = (0..3).find(|at| servers.leads(*at, META)).unwrap();
        let update = json!({ "name": "S", "num_replicas": replicas });
        servers.ask(leader, META, api("STREAM.UPDATE.S", &update.to_string()));
        servers.wait(SECOND * 20);
        servers.serve().unwrap();
        servers.acked.pop();

        let late = (0..3).find(|at| servers.stream(*at).is_some()).unwrap();
        let others = || (0..3).filter(|at| *at != late);
        let paused = servers.servers[late].node.take().filter(|_| is_paused);
        others().for_each(|at| servers.stop(at));
        for at in others() {
            servers.servers[at].disk = snapshots[at].clone();
            servers.start(at);
        }
        servers.serve().unwrap();
        if is_paused {
            servers.servers[late].node = paused;
            others().for_each(|at| servers.queue(late, Event::Connected(servers.peer(at))));
        } else {
            servers.kill(late);
            servers.start(late);
        }
        let result = servers.converge().and_then(|()| servers.keeps(&servers.acked));
        assert_eq!(result, Ok(()), "{replicas} replicas, paused: {is_paused}");
    }
}

#[test]
fn a_late_servers_unassigned_replica_does_not_return_with_its_stream() {
    let (mut servers, host) = with_only_replica();
    let snapshots = servers.snapshots();
    servers.update(json!({ "num_replicas": 3 }));
    let late = (host + 1) % 3;
    servers.ask(
        host,
        servers.stream(host).unwrap(),
        Request::StepDown { to: Some(servers.peer(late)) },
    );
    servers.tick();
    servers.update(json!({ "num_replicas": 1 }));
    assert!(servers.stream(late).is_some());
    servers.restore_all_but(late, &snapshots);
    servers.serve().unwrap();
    servers.update(json!({ "num_replicas": 3 }));
    servers.serve().and_then(|()| servers.converge()).unwrap();
    servers.keeps(&servers.acked).unwrap();
}

#[test]
fn a_stream_keeps_the_updates_that_a_restored_meta_group_has_lost_until_the_next() {
    let (mut servers, host) = with_only_replica();
    let snapshots = servers.snapshots();
    (7..=9).for_each(|max| servers.update(json!({ "max_msgs": max })));
    servers.restore_all_but(host, &snapshots);
    assert_eq!(servers.config(host)["max_msgs"], 9);
    servers.update(json!({ "max_msgs": 1 }));
    servers.serve().unwrap();
    assert_eq!(servers.messages(host).unwrap().len(), 1);
}

#[test]
fn a_restored_meta_group_takes_a_lost_update_back_from_the_stream() {
    for is_subject_taken in [false, true] {
        let (mut servers, host) = with_only_replica();
        let (snapshots, earlier) = (servers.snapshots(), servers.now);
        // The clocks are an hour ahead for the lost update.
        servers.wait(SECOND * 3600);
        servers.update(json!({ "max_msgs": 9, "subjects": ["S", "more"] }));
        (0..3).for_each(|at| servers.stop(at));
        servers.now = earlier + SECOND;
        let others = || (0..3).filter(|at| *at != host);
        others().for_each(|at| _ = servers.exchange(at, snapshots[at].clone()));
        servers.wait(SECOND * 20);
        let create = |servers: &mut Servers| {
            let leader = servers.running().into_iter().find(|at| servers.leads(*at, META)).unwrap();
            let request = api("STREAM.CREATE.T", r#"{"name":"T","subjects":["more"]}"#);
            servers.ask(leader, META, request);
            servers.wait(SECOND * 10);
            servers.node(leader).assignments().unwrap().streams().count() == 2
        };
        assert!(!is_subject_taken || create(&mut servers));
        servers.start(host);
        servers.confirm();
        let subjects = if is_subject_taken { json!(["S"]) } else { json!(["S", "more"]) };
        let config = servers.config(host);
        assert_eq!((&config["max_msgs"], &config["subjects"]), (&json!(9), &subjects));
        assert!(is_subject_taken || !create(&mut servers));
        servers.update(json!({ "max_msgs": 1000 }));
        assert_eq!(servers.config(host)["max_msgs"], 1000);
    }
}

#[test]
fn an_interest_stream_keeps_the_messages_of_a_consumer_that_a_restored_meta_group_has_lost() {
    let (mut servers, host) = with_only_replica();
    let leader = (0..3).find(|at| servers.leads(*at, META)).unwrap();
    servers.ask(leader, META, api("CONSUMER.DELETE.S.C", ""));
    servers.update(json!({ "retention": "interest" }));
    let snapshots = servers.snapshots();
    let consumer =
        json!({ "stream_name": "S", "config": { "durable_name": "D", "ack_policy": "explicit" } });
    servers.ask(leader, META, api("CONSUMER.CREATE.S.D", &consumer.to_string()));
    servers.wait(SECOND * 5);
    servers.acked.clear();
    servers.serve().unwrap();
    servers.restore_all_but(host, &snapshots);
    for _ in 0..2 {
        assert_eq!(servers.messages(host).unwrap().len(), 1);
        servers.stop(host);
        servers.start(host);
        servers.wait(SECOND * 20);
    }
    servers.update(json!({ "retention": "interest", "description": "no consumer is missing" }));
    assert_eq!(servers.messages(host).unwrap().len(), 0);
}

#[test]
fn a_late_server_sets_its_messages_aside_although_the_restored_ones_have_removed_it() {
    let mut servers = prepare(Shape::Assigned, &[RolledBack, RolledBack, Intact]);
    (0..2).for_each(|at| servers.start(at));
    (0..5).for_each(|_| servers.serve().unwrap());
    servers.update(json!({ "num_replicas": 2 }));
    servers.start(2);
    servers.wait(SECOND * 30);
    assert!(servers.has_conflict(2) && servers.copies.is_empty());
    servers.confirm();
    assert_eq!(servers.stream(2), None);
    assert!(servers.copies.iter().any(|(at, copy, _)| *at == 2 && copy.messages == 3));
}

#[test]
fn an_impaired_member_learns_of_a_removal_that_it_has_missed() {
    let cases =
        [[RolledBack, RolledBack, Intact], [Intact, Intact, RolledBack], [Intact, Intact, Corrupt]];
    for shape in [Shape::Configured, Shape::Assigned, Shape::Plain] {
        // The leader sends to a removed member for three more heartbeats.
        for (case, away) in cases.into_iter().flat_map(|case| [(case, 0), (case, 1), (case, 20)]) {
            let mut servers = prepare(shape, &case);
            (0..2).for_each(|at| servers.start(at));
            servers.serve().unwrap();
            let leader = (0..2).find(|at| servers.leads(*at, GroupId(0))).unwrap();
            let peer = servers.peer(2);
            servers.ask(leader, GroupId(0), Request::RemovePeer { peer });
            servers.wait(SECOND * away);
            servers.start(2);

            let learns = servers.operate("news of the removal", |it| {
                let members = |at| it.node(at).status(GroupId(0)).unwrap().members;
                members(2) == members(leader) && !members(2).contains(&peer)
            });
            assert_eq!(learns, Ok(()), "{shape:?} {case:?}");
            servers.wait(SECOND * 30);
            assert_eq!(servers.list()["undecided"], 0, "{shape:?} {case:?}");
            let health = servers.node(2).health(GroupId(0), servers.now);
            assert!(!matches!(health, Some(Health::Impaired(_))), "{shape:?} {case:?}: {health:?}");
        }
    }
}

#[test]
fn a_stream_with_the_sequences_of_an_older_one_skips_beyond_them() {
    let (mut servers, host) = with_only_replica();
    servers.wait(SECOND * 600);
    let mut sequences = Vec::new();
    for _ in 0..2 {
        let host = (0..3).find(|at| servers.stream(*at).is_some()).unwrap_or(host);
        servers.exchange(host, MemoryDisk::new());
        servers.serve().unwrap();
        sequences.extend(servers.acked.last().map(|(sequence, _)| *sequence));
        // A restored backup is a new stream too.
        let leader = (0..3).find(|at| servers.leads(*at, META)).unwrap();
        servers.ask(leader, META, api("STREAM.DELETE.S", ""));
        servers.wait(SECOND * 5);
        servers.create(1);
        servers.wait(SECOND * 15);
    }
    assert!(sequences[0] < sequences[1], "{sequences:?}");
}

#[test]
fn a_restored_stream_takes_the_newer_configuration_of_a_rescued_meta_group() {
    let (mut servers, host) = with_only_replica();
    let snapshots = servers.snapshots();
    servers.update(json!({ "max_msgs": 9 }));
    let restored = [host, (host + 1) % 3];
    restored.into_iter().for_each(|at| servers.stop(at));
    for at in restored {
        servers.exchange(at, snapshots[at].clone());
        servers.wait(SECOND * 20);
    }
    servers.serve().unwrap();
    assert!(servers.has_rescued);
    assert_eq!(servers.config(host)["max_msgs"], 9);
}

#[test]
fn a_snapshot_from_an_abandoned_history_yields_to_the_majority() {
    let mut servers = prepare(Shape::Configured, &[Intact; 3]);
    let first = servers.snapshots();
    let mut run = |disks: Vec<MemoryDisk>, messages: usize| {
        for (at, disk) in disks.into_iter().enumerate() {
            servers.servers[at].disk = disk;
            servers.start(at);
        }
        (0..messages).for_each(|_| servers.serve().unwrap());
        servers.converge().unwrap();
        let held = servers.messages(0);
        (0..3).for_each(|at| servers.kill(at));
        (servers.snapshots(), held)
    };
    let (abandoned, _) = run(first.clone(), 5);
    let (mut disks, live) = run(first, 2);
    disks[0] = abandoned[0].clone();
    assert_eq!(run(disks.clone(), 0).1, live);

    // It forms no quorum with a single live server either.
    for (at, disk) in disks.into_iter().enumerate() {
        servers.servers[at].disk = disk;
    }
    (0..2).for_each(|at| servers.start(at));
    servers.wait(SECOND * 30);
    assert!(!servers.publish());
    servers.start(2);
    servers.converge().unwrap();
    assert_eq!(servers.messages(0), live);

    // The history that the others now know continues that snapshot.
    [0, 2].into_iter().for_each(|at| servers.stop(at));
    servers.wait(SECOND * 30);
    servers.exchange(0, abandoned[0].clone());
    servers.tick();
    let standing = servers.node(0).status(GroupId(0)).unwrap().standing;
    assert!(
        matches!(&standing, jetwake::event::RecoveryStatus::Impaired(it) if it.found.iter().any(|mark| mark.file == "fork")),
        "{standing:?}"
    );
    servers.start(2);
    servers.converge().unwrap();
    assert_eq!(servers.messages(0), live);
}

impl Servers {
    /// Restarts a server from another disk, and returns the one that it had.
    pub(super) fn exchange(&mut self, at: usize, disk: MemoryDisk) -> MemoryDisk {
        self.stop(at);
        let old = std::mem::replace(&mut self.servers[at].disk, disk);
        self.start(at);
        old
    }

    /// Restores two of three servers, which elect a leader before the third returns. The operator chooses
    /// their history.
    fn restore_all_but(&mut self, late: usize, snapshots: &[MemoryDisk]) {
        (0..3).for_each(|at| self.stop(at));
        (0..3).filter(|at| *at != late).for_each(|at| _ = self.exchange(at, snapshots[at].clone()));
        self.wait(SECOND * 20);
        self.start(late);
        self.confirm();
    }

    /// Ends the conflicts for the serving histories. The meta group's may hide others.
    fn confirm(&mut self) {
        for _ in 0..2 {
            self.wait(SECOND * 15);
            self.ask(0, GroupId(0), Request::Rescue { confirm: true, group: None });
        }
        self.wait(SECOND * 15);
    }

    /// The configuration that the stream's leader reports.
    fn config(&mut self, at: usize) -> Value {
        let id = self.ask(at, self.stream(at).unwrap(), Request::Info);
        let Answer::Json(info) = &self.answers[&id] else { panic!("no info") };
        serde_json::from_slice::<Value>(info).unwrap()["config"].take()
    }

    pub(super) fn is_impaired(&self, at: usize) -> bool {
        self.node(at).status(GroupId(0)).unwrap().standing != jetwake::event::RecoveryStatus::Whole
    }
}

#[test]
fn a_snapshot_from_before_the_first_election_counts_as_a_rollback() {
    let mut servers = Servers::of_shape(Shape::Configured, 3);
    (0..3).for_each(|at| servers.start(at));
    servers.run();
    servers.wait(Duration::ZERO);
    let snapshot = servers.snapshots().remove(0);
    assert!(!servers.is_impaired(0) && servers.node(0).status(GroupId(0)).unwrap().term.get() == 0);
    servers.serve().unwrap();
    servers.stop(2);
    servers.exchange(0, snapshot);
    servers.wait(SECOND * 30);
    assert!(servers.is_impaired(0));
}

#[test]
fn every_disk_that_a_server_has_left_behind_counts_as_a_rollback() {
    let mut servers = prepare(Shape::Configured, &[Intact; 3]);
    let snapshot = servers.snapshots().remove(0);
    (0..3).for_each(|at| servers.start(at));
    servers.serve().unwrap();
    // The server changes between the copy and its original.
    let mut other = snapshot;
    for round in 0..3 {
        servers.stop(2);
        other = servers.exchange(0, other);
        servers.wait(SECOND * 5);
        assert!(servers.is_impaired(0) && !servers.is_impaired(1), "round {round}");
        servers.start(2);
        servers.converge().and_then(|()| servers.serve()).unwrap();
    }
    servers.keeps(&servers.acked).unwrap();
    assert!(!servers.has_rescued);
}

#[test]
fn an_original_disk_displaces_nobody_although_its_copy_ran_with_an_earlier_clock() {
    let mut servers = prepare(Shape::Configured, &[Intact; 3]);
    let (snapshot, earlier) = (servers.snapshots().remove(0), servers.now);
    servers.wait(SECOND * 3600);
    (0..3).for_each(|at| servers.start(at));
    servers.serve().unwrap();
    (0..3).for_each(|at| servers.kill(at));
    servers.now = earlier;
    (1..3).for_each(|at| servers.start(at));
    let original = servers.exchange(0, snapshot);
    servers.converge().and_then(|()| servers.serve()).unwrap();
    [0, 2].into_iter().for_each(|at| servers.stop(at));
    servers.wait(SECOND * 30);
    servers.exchange(0, original);
    servers.wait(SECOND * 5);
    assert!(servers.is_impaired(0) && !servers.is_impaired(1));
}

/// Records without a history would look like a snapshot from an earlier release.
#[test]
fn an_emptied_server_takes_no_records_before_its_history_is_durable() {
    let mut servers = prepare(Shape::Configured, &[Empty, Intact, Intact]);
    (1..3).for_each(|at| servers.start(at));
    servers.serve().unwrap();
    servers.fault =
        Some(|it| if matches!(it, Event::GenerationsStored) { Event::DeadlineReached } else { it });
    servers.start(0);
    servers.wait(SECOND * 5);
    assert_eq!(servers.node(0).status(GroupId(0)).unwrap().last.index, Index::ZERO);
    servers.fault = None;
    servers.handle(0, Event::GenerationsStored);
    servers.converge().and_then(|()| servers.keeps(&servers.acked)).unwrap();
}

#[test]
fn a_deposed_leader_cannot_refill_a_member_by_removing_its_successor() {
    let mut servers = prepare(Shape::Configured, &[Intact; 3]);
    servers.servers.iter_mut().for_each(|it| it.config.timers.lost_quorum = SECOND * 60);
    (0..3).for_each(|at| servers.start(at));
    servers.serve().unwrap();
    let deposed = (0..3).find(|at| servers.leads(*at, GroupId(0))).unwrap();
    let [emptied, intact] = [1, 2].map(|it| (deposed + it) % 3);
    let paused = servers.servers[deposed].node.take();
    servers.serve().unwrap();
    servers.stop(intact);
    servers.stop(emptied);
    servers.servers[deposed].node = paused;
    servers.exchange(emptied, MemoryDisk::new());
    servers.tick();
    servers.ask(deposed, GroupId(0), Request::RemovePeer { peer: servers.peer(intact) });
    servers.wait(SECOND * 5);
    assert_eq!(servers.node(emptied).status(GroupId(0)).unwrap().members.len(), 2);
    assert!(!servers.publish());
    servers.start(intact);
    servers.converge().and_then(|()| servers.keeps(&servers.acked)).unwrap();
}

#[test]
fn two_restored_servers_of_five_that_start_first_cause_no_rescue() {
    let mut servers = prepare(Shape::Assigned, &[RolledBack, RolledBack, Intact, Intact, Intact]);
    (0..2).for_each(|at| servers.start(at));
    servers.wait(SECOND * 20);
    (2..5).for_each(|at| servers.start(at));
    servers.converge().and_then(|()| servers.keeps(&servers.acked)).unwrap();
    assert!(!servers.has_rescued && servers.copies.is_empty());
}

#[test]
fn two_rescued_copies_do_not_overrule_three_live_servers() {
    let mut servers = prepare(Shape::Configured, &[Intact, Intact, Intact, RolledBack, RolledBack]);
    let live = servers.acked.clone();
    (3..5).for_each(|at| servers.start(at));
    servers.serve().unwrap();
    servers.wait(SECOND * 20);
    (3..5).for_each(|at| servers.stop(at));
    servers.acked = live;
    (0..3).for_each(|at| servers.start(at));
    servers.serve().unwrap();
    (3..5).for_each(|at| servers.start(at));
    servers.wait(SECOND * 60);
    assert!(servers.publish());
    servers.tick();
    servers.keeps(&servers.acked).unwrap();
}

#[test]
fn a_server_learns_of_a_fork_from_the_partner_of_the_restored_one() {
    let mut servers = prepare(Shape::Configured, &[Intact; 3]);
    let snapshot = servers.snapshots().remove(0);
    (0..2).for_each(|at| servers.start(at));
    servers.serve().unwrap();
    servers.acked.pop();
    servers.stop(1);
    // The third server does not know better, so the two use the same term and sequence again.
    servers.exchange(0, snapshot);
    servers.start(2);
    servers.serve().unwrap();
    servers.stop(0);
    servers.start(1);
    servers.tick();
    assert!(servers.is_impaired(1));
    servers.start(0);
    servers.converge().and_then(|()| servers.keeps(&servers.acked)).unwrap();
}

#[test]
fn what_a_deleted_stream_acknowledged_while_it_was_cut_off_outlasts_a_restart() {
    for publishes in [true, false] {
        let mut servers = Servers::of_shape(Shape::Assigned, 3);
        (0..3).for_each(|at| servers.start(at));
        servers.wait(SECOND * 15);
        servers.create(1);
        servers.serve().unwrap();
        servers.wait(SECOND * 5);
        let host = (0..3).find(|at| servers.stream(*at).is_some()).unwrap();
        let others = || (0..3).filter(|at| *at != host);
        others().for_each(|at| servers.stop(at));
        servers.wait(SECOND * 5);
        assert!(!publishes || servers.publish());
        servers.stop(host);
        others().for_each(|at| servers.start(at));
        servers.wait(SECOND * 15);
        let leader = others().find(|at| servers.leads(*at, META)).unwrap();
        servers.ask(leader, META, api("STREAM.DELETE.S", ""));
        servers.start(host);
        servers.wait(SECOND * 15);
        assert_eq!((servers.stream(host), servers.late.len()), (None, usize::from(publishes)));
    }
}

#[test]
fn a_rescue_lists_a_stream_without_an_assignment() {
    let mut servers = prepare(Shape::Assigned, &[Intact]);
    let orphan =
        AsideCopy::new(GroupName::new("S-1").unwrap(), "S-1".into(), 3, Default::default());
    servers.copies.push((0, orphan, Vec::new()));
    servers.start(0);
    servers.serve().unwrap();
    assert_eq!(servers.list()["copies"][0]["unassigned"], true);
}

#[test]
fn a_witness_whose_message_overtakes_its_comparison_is_no_partner() {
    let mut servers = prepare(Shape::Configured, &[RolledBack, Intact, Intact]);
    servers.servers[0].disk.perform(Command::StoreGenerations(Bytes::new()));
    (1..3).for_each(|at| servers.start(at));
    servers.serve().unwrap();
    servers.fault = Some(|event| match event {
        Event::Received { subject, .. } if subject.as_bytes().starts_with(b"$JSC.GENERATION.") => {
            Event::DeadlineReached
        }
        other => other,
    });
    servers.start(0);
    servers.wait(SECOND * 15);
    servers.fault = None;
    servers.converge().and_then(|()| servers.keeps(&servers.acked)).unwrap();
    assert!(!servers.has_rescued && servers.copies.is_empty());
}

#[test]
fn a_restored_majority_that_has_served_prevails_just_after_its_restart() {
    let mut servers = prepare(Shape::Configured, &[RolledBack, RolledBack, Intact]);
    servers.acked.truncate(1);
    (0..2).for_each(|at| servers.start(at));
    servers.serve().unwrap();
    (0..2).for_each(|at| servers.stop(at));
    (0..2).for_each(|at| servers.start(at));
    // The two hear each other, but have not written yet.
    servers.run();
    servers.ask(0, GroupId(0), Request::Rescue { confirm: false, group: None });
    servers.start(2);
    servers.converge().and_then(|()| servers.keeps(&servers.acked)).unwrap();
    assert!(!servers.has_rescued);
}

#[test]
fn a_server_that_has_told_a_restored_one_is_not_its_partner_for_a_second_witness() {
    let mut servers = prepare(Shape::Configured, &[Intact; 3]);
    let oldest = servers.snapshots().remove(0);
    (0..3).for_each(|at| servers.start(at));
    servers.serve().unwrap();
    let newer = servers.snapshots().remove(2);
    servers.exchange(0, oldest.clone());
    servers.converge().and_then(|()| servers.serve()).unwrap();
    servers.stop(0);
    servers.exchange(2, newer);
    servers.tick();
    // The two witnesses now know different branches of the first server's history.
    servers.stop(1);
    servers.exchange(0, oldest);
    servers.tick();
    assert!(servers.is_impaired(0));
    servers.start(1);
    for _ in 0..100 {
        servers.wait(SECOND / 20);
        assert!(!servers.is_impaired(1));
    }
    servers.converge().and_then(|()| servers.keeps(&servers.acked)).unwrap();
}

#[test]
fn a_rescue_is_refused_while_two_survivors_do_not_reach_each_other() {
    let mut servers = prepare(Shape::Configured, &[Empty, Corrupt, Corrupt]);
    servers.cut = Some([1, 2]);
    (0..3).for_each(|at| servers.start(at));
    servers.wait(SECOND * 30);
    let id = servers.ask(0, GroupId(0), Request::Rescue { confirm: true, group: None });
    servers.wait(SECOND * 10);
    assert!(!servers.has_rescued);
    assert!(format!("{:?}", servers.answers[&id]).contains("n2 and n3 would each continue S"));
    servers.cut = None;
    servers.converge().and_then(|()| servers.keeps(&servers.acked[..2])).unwrap();
}

#[test]
fn a_former_member_keeps_its_messages_while_no_rescued_replica_has_them() {
    let mut servers = prepare(Shape::Configured, &[Intact, Absent, Absent]);
    servers.start(0);
    servers.serve().unwrap();
    servers.acked.pop();
    servers.loses_catchups = true;
    servers.start(1);
    servers.wait(SECOND * 20);
    servers.stop(0);
    servers.wait(SECOND * 20);
    servers.loses_catchups = false;
    servers.servers[0].disk = MemoryDisk::new();
    [2, 0].into_iter().for_each(|at| servers.start(at));
    servers.serve().and_then(|()| servers.converge()).unwrap();
    servers.keeps(&servers.acked).unwrap();
}

#[test]
fn a_founder_that_has_begun_its_stream_again_yields_to_the_member_that_it_had_added() {
    let mut servers = Servers::of_shape(Shape::Configured, 2);
    servers.servers.iter_mut().for_each(|it| it.config.groups[0].members.truncate(1));
    (0..2).for_each(|at| servers.start(at));
    servers.serve().unwrap();
    servers.ask(0, GroupId(0), Request::AddPeer { peer: servers.peer(1) });
    servers.converge().and_then(|()| servers.serve()).unwrap();
    servers.stop(1);
    servers.exchange(0, MemoryDisk::new());
    (0..5).for_each(|_| servers.serve().unwrap());
    servers.start(1);
    servers.converge().and_then(|()| servers.keeps(&servers.acked[..2])).unwrap();
    assert!(servers.copies.iter().any(|(at, copy, _)| *at == 0 && copy.messages == 5));
}

#[test]
fn a_learner_drops_the_records_that_its_restored_only_member_has_replaced() {
    let mut servers = prepare(Shape::Configured, &[Intact, Absent]);
    servers.start(0);
    servers.serve().unwrap();
    servers.stop(0);
    let (snapshot, common) = (servers.snapshots().remove(0), servers.acked.len());
    // The learner has the log, but not yet the earlier messages.
    servers.loses_catchups = true;
    (0..2).for_each(|at| servers.start(at));
    servers.serve().unwrap();
    (0..2).for_each(|at| servers.stop(at));

    servers.servers[0].disk = snapshot;
    servers.acked.truncate(common);
    servers.start(0);
    servers.serve().unwrap();
    // Both branches get a record without a message, so that their sequences line up.
    let sequence = jetwake::ids::Sequence::new(servers.acked.remove(0).0);
    servers.ask(0, GroupId(0), Request::Delete { sequence, no_erase: true });
    servers.serve().unwrap();
    servers.loses_catchups = false;
    servers.start(1);
    servers.converge().and_then(|()| servers.keeps(&servers.acked)).unwrap();
}
