//! Replicas that halt come back without a restart, and a consumer's damaged log loses no message.

use jetwake::event::{ConsumerAction, Failure, LostMessages};
use jetwake::ids::Sequence;
use jetwake::wire::{AckPolicy, AppendEntry, ConsumerConfig};

use super::*;

fn damage() -> Damage {
    Damage { file: "segment".into(), offset: None, what: "no response".into() }
}

fn fail_loads(event: Event) -> Event {
    let Event::Loaded { load, .. } = event else { return event };
    Event::LoadFailed { load, failure: Failure::Io(damage()) }
}

pub(super) fn fail_reads(event: Event) -> Event {
    let Event::Read { load, .. } = event else { return event };
    Event::LoadFailed { load, failure: Failure::Io(damage()) }
}

/// Record 1 is the leader's first, so this hits the second request.
fn corrupt_third_record(event: Event) -> Event {
    let Event::Loaded { load, mut records } = event else { return event };
    let is_corrupt = |it: &Bytes| AppendEntry::decode(it).unwrap().previous_index.get() == 2;
    records.truncate(records.iter().position(is_corrupt).unwrap_or(usize::MAX));
    match records.is_empty() {
        true => Event::LoadFailed { load, failure: Failure::Damaged(damage()) },
        false => Event::Loaded { load, records },
    }
}

pub(super) fn corrupt_first_message(event: Event) -> Event {
    let first = Sequence::new(1);
    match event {
        Event::Read { load, messages, .. } if messages.iter().any(|it| it.sequence == first) => {
            let lost = LostMessages { first, last: first, count: Some(1), damage: damage() };
            Event::MessagesLost { load, lost }
        }
        event => event,
    }
}

fn reverse_messages(mut event: Event) -> Event {
    if let Event::Read { messages, .. } = &mut event {
        messages.reverse();
    }
    event
}

#[test]
fn a_halted_replica_opens_again_or_copies_its_peers() {
    for shape in [Shape::Configured, Shape::Assigned] {
        for (row, (fault, count, is_rebuilt)) in [
            (fail_loads as fn(_) -> _, 1, false),
            (fail_loads, 3, false),
            (fail_reads, 3, false),
            (reverse_messages, 1, false),
            (reverse_messages, 2, true),
            (reverse_messages, 3, true),
        ]
        .into_iter()
        .enumerate()
        {
            println!("{shape:?}, row {row}");
            let mut servers = prepare(shape, &vec![Intact; count]);
            servers.fault = Some(fault);
            (0..count).for_each(|at| servers.start(at));
            servers.wait(SECOND * 50);
            assert_eq!(servers.list()["halted"][0]["server"] == "n1", !is_rebuilt);
            assert_eq!(servers.copies.len(), usize::from(is_rebuilt));
            servers.fault = None;
            servers.converge().and_then(|()| servers.serve()).unwrap();
            servers.keeps(&servers.acked).unwrap();
        }
    }
}

#[test]
fn an_only_member_asks_its_learners_before_it_gives_up_a_message() {
    for (failing_reads, is_salvaged) in [(0, true), (10, true), (usize::MAX, false)] {
        let (mut servers, host) = with_learners();
        servers.stop(host);
        servers.fault = Some(corrupt_first_message);
        servers.failing_reads = failing_reads;
        servers.loses_catchups = false;
        servers.start(host);
        let leads = |it: &mut Servers| it.stream(host).is_some_and(|id| it.leads(host, id));
        servers.operate("leader", leads).unwrap();
        assert_eq!(servers.fault.is_none(), is_salvaged, "{failing_reads} reads fail");
        if is_salvaged {
            servers.converge().and_then(|()| servers.keeps(&servers.acked)).unwrap();
        }
    }
}

/// The only member of a stream, whose learners have copied its log but cannot prove that, and so are not added.
fn with_learners() -> (Servers, usize) {
    let (mut servers, host) = with_only_replica();
    servers.serve().unwrap();
    servers.loses_catchups = true;
    servers.update(json!({ "num_replicas": 3 }));
    let status = servers.node(host).status(servers.stream(host).unwrap()).unwrap();
    assert_eq!(status.members.len(), 1);
    servers.faulty = host;
    (servers, host)
}

#[test]
fn a_running_only_member_asks_its_learners_before_it_gives_up_a_message() {
    let (mut servers, host) = with_learners();
    servers.fault = Some(corrupt_first_message);
    servers.loses_catchups = false;
    let (first, bytes) = (Sequence::new(1), jetwake::ids::ByteCount::new(1024));
    let stream = servers.stream(host).unwrap();
    servers.ask(host, stream, Request::Read { first, max_messages: 1, bytes });
    servers.wait(SECOND * 10);
    assert!(servers.fault.is_none(), "the message was not repaired");
    servers.converge().and_then(|()| servers.keeps(&servers.acked)).unwrap();
}

#[test]
fn a_learner_that_has_not_supplied_a_message_does_not_keep_it_once_it_is_given_up() {
    for is_silent in [true, false] {
        let (mut servers, host) = with_learners();
        let learners = [1, 2].map(|step| (host + step) % 3);
        servers.stop(host);
        learners.into_iter().filter(|_| is_silent).for_each(|at| servers.stop(at));
        servers.fault = Some(corrupt_first_message);
        servers.syncs_slowly = true;
        servers.start(host);
        servers.wait(SECOND * 120);
        servers.loses_catchups = false;
        learners.into_iter().filter(|_| is_silent).for_each(|at| servers.start(at));
        servers.wait(SECOND * 60);
        assert!(servers.healths().iter().all(Health::is_healthy), "{:?}", servers.healths());
        let has_first = |at| servers.messages(at).unwrap().contains_key(&1);
        assert_eq!(learners.map(has_first), [false; 2], "silent: {is_silent}");
    }
}

#[test]
fn corruption_that_only_the_disk_has_reported_does_not_end_an_addition() {
    let mut servers = Servers::of_shape(Shape::Configured, 2);
    servers.servers.iter_mut().for_each(|it| it.config.groups[0].members.truncate(1));
    (0..2).for_each(|at| servers.start(at));
    servers.serve().unwrap();
    let (group, damaged) = (GroupId(0), jetwake::event::Damaged::Store(damage()));
    servers.queue(0, Event::Corrupt { group, damaged });
    servers.tick();
    servers.ask(0, group, Request::AddPeer { peer: servers.peer(1) });
    servers.wait(SECOND * 10);
    assert_eq!(servers.node(0).status(group).unwrap().members.len(), 2);
}

#[test]
fn a_learner_whose_addition_has_ended_names_the_command_that_adds_it() {
    for is_compacted in [false, true] {
        let (group, mut servers) = (GroupId(0), Servers::of_shape(Shape::Configured, 2));
        servers.servers.iter_mut().for_each(|it| it.config.groups[0].members.truncate(1));
        (0..2).for_each(|at| servers.start(at));
        servers.serve().unwrap();
        if is_compacted {
            servers.ask(0, group, Request::Snapshot);
            servers.wait(SECOND);
        }
        servers.loses_catchups = true;
        servers.ask(0, group, Request::AddPeer { peer: servers.peer(1) });
        servers.wait(SECOND * 5);
        servers.stop(0);
        servers.loses_catchups = false;
        servers.start(0);
        servers.wait(SECOND * 120);
        let health = servers.node(1).health(group, servers.now).unwrap().to_string();
        assert!(health.contains("`jetwake peer add`"), "{is_compacted}: {health}");
        servers.ask(0, group, Request::AddPeer { peer: servers.peer(1) });
        servers.wait(SECOND * 10);
        assert!(servers.node(1).health(group, servers.now).unwrap().is_healthy());
    }
}

#[test]
fn the_only_member_of_a_configured_stream_asks_the_server_that_it_was_adding() {
    let mut servers = Servers::of_shape(Shape::Configured, 2);
    servers.servers.iter_mut().for_each(|it| it.config.groups[0].members.truncate(1));
    (0..2).for_each(|at| servers.start(at));
    servers.serve().unwrap();
    // The learner copies the log, but cannot prove that, and so is not added.
    servers.loses_catchups = true;
    servers.ask(0, GroupId(0), Request::AddPeer { peer: servers.peer(1) });
    servers.wait(SECOND * 5);
    assert_eq!(servers.node(0).status(GroupId(0)).unwrap().members.len(), 1);
    assert_eq!(servers.messages(1), servers.messages(0));
    servers.stop(0);
    servers.fault = Some(corrupt_first_message);
    servers.loses_catchups = false;
    servers.start(0);
    servers.operate("leader", |it| it.leads(0, GroupId(0))).unwrap();
    assert!(servers.fault.is_none(), "the message was not repaired");
}

#[test]
fn a_consumer_delivers_the_messages_of_a_corrupt_record_again() {
    let config = ConsumerConfig { ack_policy: AckPolicy::Explicit, ..ConsumerConfig::default() };
    let mut servers = Servers::stopped(1, [("C".into(), GroupKind::Consumer(config))]);
    servers.start(0);
    servers.tick();
    for sequence in (1..=4).map(Sequence::new) {
        servers.ask(0, GroupId(0), Request::Consumer(ConsumerAction::Deliver { sequence }));
    }
    servers.fault = Some(corrupt_third_record);
    // The second start reads the snapshot that has replaced the record.
    for _ in 0..2 {
        servers.stop(0);
        servers.start(0);
        servers.operate("leader", |it| it.leads(0, GroupId(0))).unwrap();
        let state = servers.node(0).consumer(GroupId(0)).unwrap().state();
        assert_eq!((state.delivered.stream.get(), state.pending.len()), (1, 1));
    }
}

#[test]
fn an_only_replica_skips_sequences_if_no_message_follows_a_corrupt_record() {
    let mut servers = Servers::of_shape(Shape::Configured, 1);
    servers.servers[0].disk = MemoryDisk::buffered();
    let run = |servers: &mut Servers| {
        for _ in 0..10 {
            servers.servers[0].disk.sync();
            while let Some(event) = servers.servers[0].disk.poll() {
                servers.queue(0, event);
            }
            servers.wait(SECOND / 100);
        }
    };
    servers.start(0);
    run(&mut servers);
    while servers.node(0).status(GroupId(0)).unwrap().last.index.get() < 3 {
        servers.ask(0, GroupId(0), published("S", "x"));
        run(&mut servers);
    }
    let used = *servers.messages(0).unwrap().keys().last().unwrap();
    // The store loses its unsynced messages, and the first start appends a record without any.
    for fault in [None, Some(corrupt_third_record as fn(_) -> _)] {
        servers.stop(0);
        servers.servers[0].disk.power_cut(|_| 0);
        servers.fault = fault;
        servers.start(0);
        run(&mut servers);
    }
    servers.ask(0, GroupId(0), published("S", "x"));
    run(&mut servers);
    let messages = servers.messages(0).unwrap();
    assert!(!messages.contains_key(&used) && messages.keys().last() > Some(&used), "{messages:?}");
}

/// A consumer in memory has already sent the deliveries that it has only queued.
#[test]
fn an_only_member_keeps_its_queued_proposals_when_it_steps_down() {
    let config = ConsumerConfig { ack_policy: AckPolicy::Explicit, ..ConsumerConfig::default() };
    let mut servers = Servers::stopped(1, [("C".into(), GroupKind::Consumer(config))]);
    servers.start(0);
    servers.tick();
    let deliver = Request::Consumer(ConsumerAction::Deliver { sequence: Sequence::new(1) });
    for request in [deliver, Request::StepDown { to: None }] {
        let (now, id) = (servers.now, servers.next_request());
        servers.node_mut(0).handle(now, Event::Request { id, group: GroupId(0), request });
    }
    servers.poll(0);
    servers.operate("leader", |it| it.leads(0, GroupId(0))).unwrap();
    assert_eq!(servers.node(0).consumer(GroupId(0)).unwrap().state().delivered.stream.get(), 1);
}

#[test]
fn a_work_queue_removes_a_message_again_if_its_log_has_lost_the_removal() {
    let mut servers = Servers::of_shape(Shape::Assigned, 1);
    servers.start(0);
    servers.wait(SECOND * 15);
    let queue = json!({ "name": "S", "retention": "workqueue" });
    servers.ask(0, META, api("STREAM.CREATE.S", &queue.to_string()));
    let config = json!({ "durable_name": "C", "ack_policy": "explicit" });
    let config = json!({ "stream_name": "S", "config": config });
    servers.ask(0, META, api("CONSUMER.CREATE.S.C", &config.to_string()));
    (0..2).for_each(|_| servers.serve().unwrap());
    let stream = (0, servers.names[&(0, servers.stream(0).unwrap())].clone());
    let before_ack = servers.writes[&stream].len();

    let consumer = servers.node(0).assigned_consumer(&crate::key("S"), "C").unwrap();
    let sequence = Sequence::new(1);
    for request in [
        Request::Consumer(ConsumerAction::Deliver { sequence }),
        Request::Consumer(ConsumerAction::Acknowledge { sequence, delivery: sequence }),
        Request::Snapshot,
    ] {
        servers.ask(0, consumer, request);
        servers.tick();
    }
    let stored = |servers: &Servers| servers.messages(0).unwrap().into_keys().collect::<Vec<_>>();
    assert_eq!(stored(&servers), [2]);

    servers.stop(0);
    let mut writes = servers.writes.remove(&stream).unwrap();
    writes.truncate(before_ack);
    servers.servers[0].disk.perform(Command::EraseGroup(stream.1.clone()));
    servers.rewrite(0, &stream.1, writes);
    servers.damaged.insert(stream);
    servers.start(0);
    servers.operate("leader", |it| it.stream(0).is_some_and(|id| it.leads(0, id))).unwrap();
    servers.tick();
    assert_eq!(stored(&servers), [2]);
}

#[test]
fn a_leader_with_a_corrupt_record_refills_its_only_follower_although_it_cannot_commit() {
    let mut servers = Servers::of_shape(Shape::Plain, 2);
    servers.servers.iter_mut().for_each(|it| it.config.limits.log_cache = ByteCount::new(1));
    (0..2).for_each(|at| servers.start(at));
    (0..3).for_each(|_| servers.serve().unwrap());
    servers.faulty = (0..2).find(|at| servers.leads(*at, GroupId(0))).unwrap();
    let emptied = 1 - servers.faulty;
    servers.stop(emptied);
    assert!(!servers.publish());
    servers.fault = Some(corrupt_third_record);
    servers.exchange(emptied, MemoryDisk::new());
    servers.wait(SECOND * 60);
    assert!(servers.publish() && !servers.has_rescued, "{:?}", servers.healths());
    servers.converge().and_then(|()| servers.keeps(&servers.acked)).unwrap();
}

#[test]
fn a_leader_that_cannot_read_an_uncommitted_record_for_its_only_follower_reports_that_it_is_stuck()
{
    let mut servers = Servers::of_shape(Shape::Plain, 2);
    servers.servers.iter_mut().for_each(|it| it.config.limits.log_cache = ByteCount::new(1));
    (0..2).for_each(|at| servers.start(at));
    servers.serve().unwrap();
    servers.faulty = (0..2).find(|at| servers.leads(*at, GroupId(0))).unwrap();
    let lagging = 1 - servers.faulty;
    servers.stop(lagging);
    assert!(!servers.publish() && !servers.publish());
    servers.fault = Some(corrupt_third_record);
    servers.start(lagging);
    servers.wait(SECOND * 180);
    let health = servers.node(servers.faulty).health(GroupId(0), servers.now).unwrap().to_string();
    assert!(health.contains("`jetwake rescue`"), "{health}");
    servers.serve().unwrap();
    assert_eq!(servers.messages(lagging).unwrap().len(), 2);
}

/// Finds the first twelve messages unreadable.
fn lose_twelve_messages(event: Event) -> Event {
    let Event::MessagesLost { load, lost } = corrupt_first_message(event.clone()) else {
        return event;
    };
    Event::MessagesLost {
        load,
        lost: LostMessages { last: Sequence::new(12), count: Some(12), ..lost },
    }
}

#[test]
fn a_repair_waits_neither_for_a_peer_that_is_down_nor_for_a_full_window() {
    for running in [1, 2] {
        let mut servers = Servers::of_shape(Shape::Configured, 3);
        servers.servers.iter_mut().for_each(|it| it.config.limits.stream_catchup_messages = 4);
        (0..3).for_each(|at| servers.start(at));
        (0..12).for_each(|_| servers.serve().unwrap());
        (0..3).for_each(|at| servers.stop(at));
        servers.fault = Some(lose_twelve_messages);
        [running, 0].into_iter().for_each(|at| servers.start(at));
        servers.wait(SECOND * 2);
        assert!(servers.fault.is_none(), "with {running}: {:?}", servers.healths());
        servers.serve().and_then(|()| servers.keeps(&servers.acked)).unwrap();
    }
}
