//! Two histories of one group meet, and an operator chooses between them.

use super::*;

type Acked = Vec<(u64, String)>;

const SHAPES: [Shape; 3] = [Shape::Configured, Shape::Assigned, Shape::Plain];

impl Servers {
    /// Whether a replica on this server reports a conflict in its health.
    pub(super) fn has_conflict(&self, at: usize) -> bool {
        let node = self.node(at);
        let mut healths = node.groups().filter_map(|group| node.health(group, self.now));
        healths.any(|health| !health.is_healthy() && health.to_string().contains("conflict"))
    }

    pub(super) fn is_healthy(&self, at: usize) -> bool {
        let node = self.node(at);
        node.groups()
            .filter_map(|group| node.health(group, self.now))
            .all(|health| health.is_healthy())
    }

    /// Sends `jetwake rescue --keep` for this server until it is healthy, and follows a refusal's advice.
    pub(super) fn keep(&mut self, at: usize) {
        for _ in 0..10 {
            let request = Request::RescueFrom { server: server_name(at), group: None };
            let id = self.ask(at, GroupId(0), request);
            (0..20).for_each(|_| self.tick());
            if self.is_healthy(at) {
                return;
            }
            if format!("{:?}", self.answers.get(&id)).contains("with --confirm") {
                self.ask(at, GroupId(0), Request::Rescue { confirm: true, group: None });
            }
        }
        panic!("the choice of {} has no effect: {:?}", server_name(at), self.healths());
    }
}

/// Two restored servers have acknowledged a message when the third returns. Also returns what was
/// acknowledged before the restore.
fn with_late_server(shape: Shape) -> (Servers, Acked) {
    let mut servers = prepare(shape, &[RolledBack, RolledBack, Intact]);
    let before = std::mem::take(&mut servers.acked);
    (0..2).for_each(|at| servers.start(at));
    servers.serve().unwrap();
    servers.start(2);
    servers.wait(SECOND * 30);
    (servers, before)
}

#[test]
fn a_late_server_keeps_its_messages_and_fails_its_health_check_while_the_others_serve() {
    for shape in [Shape::Configured, Shape::Assigned] {
        let (mut servers, _) = with_late_server(shape);
        for _ in 0..2 {
            assert!(servers.has_conflict(2) && !servers.has_conflict(0), "{shape:?}");
            assert_eq!(servers.messages(2).unwrap().len(), 3, "{shape:?}");
            assert!(servers.publish() && servers.copies.is_empty(), "{shape:?}");
            servers.stop(2);
            servers.start(2);
            servers.wait(SECOND * 120);
        }
    }
}

#[test]
fn a_rescue_lists_what_each_choice_loses() {
    let (mut servers, _) = with_late_server(Shape::Configured);
    let entry = servers.list()["groups"][0].take();
    let survivor = entry["survivor"].as_str().unwrap();
    let loss = |server, last| {
        format!(
            "the messages and deletions that only the history on {server} has, up to sequence {last}"
        )
    };
    assert_eq!(entry["may_lose"], loss("n3", 3));
    assert_eq!(
        entry["conflict"],
        json!({ "server": "n3", "keep_may_lose": loss(survivor, 2), "unassigned": false })
    );
}

#[test]
fn the_group_continues_the_history_that_the_operator_chooses() {
    for (shape, keeps_late) in SHAPES.into_iter().flat_map(|shape| [(shape, false), (shape, true)])
    {
        let (mut servers, before) = with_late_server(shape);
        if keeps_late {
            servers.acked = before;
            servers.keep(2);
        }
        let result = servers.serve().and_then(|()| servers.converge());
        let result = result.and_then(|()| servers.keeps(&servers.acked));
        assert_eq!(result, Ok(()), "{shape:?}, keeps the late server: {keeps_late}");
        let has_lost = |at: usize| (at == 2) != keeps_late;
        assert!(servers.copies.iter().all(|(at, ..)| has_lost(*at)), "{shape:?}");
        assert_eq!(servers.copies.is_empty(), shape == Shape::Plain);
    }
}

#[test]
fn a_crash_at_any_point_of_a_choice_loses_nothing_of_the_chosen_history() {
    for crash_at in 1.. {
        let (mut servers, before) = with_late_server(Shape::Configured);
        (servers.transitions, servers.crash_at) = (0, Some(crash_at));
        servers.keep(2);
        let result = servers.converge().and_then(|()| servers.keeps(&before));
        assert_eq!(result, Ok(()), "crash {crash_at}");
        if servers.transitions <= crash_at {
            break;
        }
    }
}

#[test]
fn the_choice_of_an_unknown_server_is_refused() {
    let (mut servers, _) = with_late_server(Shape::Configured);
    let id = servers.ask(0, META, Request::RescueFrom { server: "nobody".into(), group: None });
    servers.wait(SECOND * 10);
    let answer = format!("{:?}", servers.answers[&id]);
    assert!(answer.contains("has no replica of a listed group"), "{answer}");
    assert!(servers.has_conflict(2) && servers.copies.is_empty());
}

#[test]
fn the_choice_of_an_empty_replica_is_refused_with_the_way_to_go_on() {
    let mut servers = prepare(Shape::Configured, &[Intact, Empty, Absent]);
    (0..2).for_each(|at| servers.start(at));
    servers.wait(SECOND * 30);
    let id = servers.ask(0, GroupId(0), Request::RescueFrom { server: "n2".into(), group: None });
    servers.wait(SECOND * 10);
    let answer = format!("{:?}", servers.answers[&id]);
    assert!(answer.contains("no records of S: continue that from n1 with --confirm"), "{answer}");
    assert!(!servers.has_rescued);
}

#[test]
fn a_stream_must_return_to_a_server_before_it_continues_from_there() {
    let (mut servers, before) = with_late_server(Shape::Assigned);
    servers.update(json!({ "num_replicas": 1 }));
    servers.wait(SECOND * 30);
    let id = servers.ask(0, META, Request::RescueFrom { server: "n3".into(), group: None });
    servers.wait(SECOND * 10);
    let answer = format!("{:?}", servers.answers[&id]);
    assert!(answer.contains("S has left server") && !servers.has_rescued, "{answer}");
    servers.update(json!({ "num_replicas": 3 }));
    servers.keep(2);
    servers.converge().and_then(|()| servers.keeps(&before)).unwrap();
}

#[test]
fn a_late_server_yields_by_itself_if_no_client_has_written_there_since_the_snapshots() {
    let mut servers = prepare(Shape::Configured, &[Intact; 3]);
    let snapshots = servers.snapshots();
    (0..3).for_each(|at| servers.start(at));
    servers.wait(SECOND * 20);
    (0..3).for_each(|at| servers.stop(at));
    (0..2).for_each(|at| _ = servers.exchange(at, snapshots[at].clone()));
    servers.serve().unwrap();
    servers.start(2);
    servers.wait(SECOND * 60);
    assert!(servers.healths().iter().all(Health::is_healthy), "{:?}", servers.healths());
    assert_eq!(servers.messages(2).unwrap().len(), 4);
}

#[test]
fn a_group_waits_if_both_histories_serve() {
    let mut servers = prepare(Shape::Configured, &[Intact; 3]);
    (0..3).for_each(|at| servers.start(at));
    servers.converge().unwrap();
    servers.island = vec![0];
    servers.wait(SECOND * 30);
    servers.ask(0, META, Request::Rescue { confirm: true, group: None });
    servers.wait(SECOND * 30);
    let before = servers.acked.len();
    assert!(servers.publish() && servers.acked.len() == before + 2, "each side acknowledges");
    servers.tick();
    let held: Vec<_> = (0..3).map(|at| servers.messages(at)).collect();

    servers.island.clear();
    (1..3).for_each(|at| servers.queue(at, Event::Connected(servers.peer(0))));
    servers.wait(SECOND * 60);
    assert!(!servers.publish() && servers.copies.is_empty());
    assert_eq!((0..3).map(|at| servers.messages(at)).collect::<Vec<_>>(), held);
    assert!(!servers.healths().iter().any(Health::is_healthy));

    servers.keep(1);
    servers.converge().unwrap();
    assert_eq!(servers.messages(0), held[1]);
}

#[test]
fn a_server_whose_meta_replica_is_in_conflict_keeps_a_stream_that_the_others_have_deleted() {
    let mut servers = prepare(Shape::Assigned, &[Intact; 3]);
    let snapshots = servers.snapshots();
    (0..3).for_each(|at| servers.start(at));
    servers.converge().unwrap();
    servers.update(json!({ "num_replicas": 3, "max_msgs": 9 }));
    (0..3).for_each(|at| servers.stop(at));
    (0..2).for_each(|at| _ = servers.exchange(at, snapshots[at].clone()));
    servers.serve().unwrap();
    servers.start(2);
    servers.wait(SECOND * 30);
    let leader = (0..2).find(|at| servers.leads(*at, META)).unwrap();
    servers.ask(leader, META, api("STREAM.DELETE.S", ""));
    for _ in 0..2 {
        servers.wait(SECOND * 120);
        assert_eq!(servers.stream(leader), None);
        let disk = &servers.servers[2].disk;
        let kept = disk.groups().filter_map(|name| Some(disk.store(name)?.messages.len())).max();
        assert_eq!(kept, Some(3));
        servers.stop(2);
        servers.start(2);
    }
}

#[test]
fn a_starting_server_hears_a_slow_witness_before_it_helps_to_elect_a_leader() {
    let mut servers = prepare(Shape::Configured, &[RolledBack, RolledBack, Intact]);
    (0..2).for_each(|at| servers.start(at));
    for _ in 0..25 {
        servers.wait(SECOND / 10);
        assert!(!servers.publish());
    }
    servers.start(2);
    servers.converge().and_then(|()| servers.keeps(&servers.acked)).unwrap();
    assert!(servers.copies.iter().all(|(at, ..)| *at != 2));
}

#[test]
fn a_starting_server_waits_only_for_members_that_may_run() {
    // The time until the first ack, with a third server that is silent, or refuses connections.
    let time_to_serve = |is_refused: bool| {
        let mut servers = prepare(Shape::Configured, &[Intact; 3]);
        let start = servers.now;
        (0..2).for_each(|at| servers.start(at));
        if is_refused {
            (0..2).for_each(|at| servers.queue(at, Event::ConnectionRefused(servers.peer(2))));
        }
        while !servers.publish() {
            servers.wait(SECOND / 20);
        }
        servers.now.since(start)
    };
    let (silent, refused) = (time_to_serve(false), time_to_serve(true));
    assert!(refused < SECOND * 3 && silent >= SECOND * 3, "{refused:?}, {silent:?}");
    assert!(silent < SECOND * 10, "{silent:?}");
}

#[test]
fn a_server_that_starts_beside_a_live_leader_waits_for_nothing() {
    let mut servers = prepare(Shape::Configured, &[Intact; 3]);
    (0..3).for_each(|at| servers.start(at));
    servers.converge().unwrap();
    let followers: Vec<_> = (0..3).filter(|at| !servers.leads(*at, GroupId(0))).collect();
    followers.iter().for_each(|at| servers.stop(*at));
    servers.start(followers[0]);
    servers.wait(SECOND + SECOND / 10);
    assert!(servers.publish());
}

#[test]
fn a_rescued_replica_meets_its_stream_although_that_has_removed_its_server() {
    let mut servers = prepare(Shape::Assigned, &[Intact; 3]);
    (0..3).for_each(|at| servers.start(at));
    servers.converge().unwrap();
    servers.island = vec![0];
    servers.wait(SECOND * 30);
    servers.update(json!({ "num_replicas": 1 }));
    servers.serve().unwrap();
    servers.ask(0, META, Request::Rescue { confirm: true, group: None });
    servers.wait(SECOND * 30);

    servers.island.clear();
    (1..3).for_each(|at| servers.queue(at, Event::Connected(servers.peer(0))));
    let host = (1..3).find(|at| servers.stream(*at).is_some()).unwrap();
    servers.wait(SECOND * 60);
    servers.keep(host);
    let has_left = |servers: &mut Servers| servers.stream(0).is_none() && servers.publish();
    servers.operate("single history", has_left).unwrap();
    assert_eq!(servers.messages(host).unwrap().len(), 5);
}

#[test]
fn a_history_that_takes_writes_stops_a_rescued_copy_although_it_has_just_paused() {
    let mut servers = prepare(Shape::Configured, &[Intact; 3]);
    let live = servers.acked.clone();
    servers.start(0);
    servers.serve().unwrap();
    servers.stop(0);
    servers.acked = live;
    (1..3).for_each(|at| servers.start(at));
    servers.serve().unwrap();
    assert!(servers.publish());
    let paused = [1, 2].map(|at| servers.servers[at].node.take());
    servers.wait(SECOND * 2 + SECOND / 10);
    (1..).zip(paused).for_each(|(at, node)| servers.servers[at].node = node);
    // They meet the copy before they hear each other again.
    servers.cut = Some([1, 2]);
    servers.start(0);
    servers.wait(SECOND / 2);
    servers.cut = None;
    servers.wait(SECOND * 60);
    assert!(servers.has_conflict(0) && servers.publish(), "{:?}", servers.healths());
}
