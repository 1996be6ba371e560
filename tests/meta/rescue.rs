//! Groups that have lost replicas: those that go on by themselves, and those that need a rescue.

use jetwake::command::{Command, LogChange};
use jetwake::event::{Event, Impairment, Loss, RecoveryStatus, Request, TermAndVote};
use jetwake::ids::{ByteCount, GroupId, GroupName, PeerId, WriteId};
use jetwake::options::Options;
use jetwake::status::Health;
use jetwake::subject::append_entry;
use jetwake::time::Duration;
use jetwake::wire::AppendEntryBuilder;
use serde_json::{Value, json};

use crate::rig::{META, Servers, code, ok, server_name};

const SKIPPED: u64 = 1 << 32;

/// Servers with the program's options, a stream `S` of ten messages, and its consumer `C`.
fn cluster(count: usize, replicas: usize, storage: &str) -> Servers {
    compared_every(Duration::from_secs(2), count, replicas, storage)
}

fn compared_every(
    comparison_rest: Duration,
    count: usize,
    replicas: usize,
    storage: &str,
) -> Servers {
    let mut servers = Servers::serving_with(count, |config, options| {
        config.timers.comparison_rest = comparison_rest;
        let clients = options.clients.take();
        *options = Options::recommended();
        options.clients = clients;
    });
    servers.js_create(json!({ "name": "S", "num_replicas": replicas, "storage": storage }));
    servers.js_consumer("S", "C", json!({}));
    (0..10).for_each(|_| _ = publish(&mut servers));
    servers.wait(Duration::from_secs(3));
    servers
}

#[track_caller]
fn publish(servers: &mut Servers) -> u64 {
    servers.await_stream_leader("S");
    servers.wait(Duration::from_millis(100));
    ok(servers.js_publish("S", "x"))["seq"].as_u64().expect("a sequence")
}

/// Stops these servers for long enough that every leader notices, and starts them with empty disks
/// or, for `memory`, with their meta groups alone.
fn empty(servers: &mut Servers, which: &[usize], storage: &str) {
    servers.stop_each(which.iter().copied());
    for at in which {
        if storage == "memory" { servers.keep_meta_alone(*at) } else { servers.lose_disk(*at) }
    }
    servers.wait(Duration::from_secs(15));
    servers.start_each(which.iter().copied());
}

/// The list of stuck groups, once they have had time to notice.
pub(crate) fn rescue(
    servers: &mut Servers,
    at: usize,
    confirm: bool,
    group: Option<&str>,
) -> Value {
    servers.wait(Duration::from_secs(30));
    servers.call((at, META), Request::Rescue { confirm, group: group.map(String::from) })
}

pub(crate) fn names(list: &Value) -> Vec<&str> {
    let groups = list["groups"].as_array().expect("a list");
    groups.iter().filter_map(|group| group["name"].as_str()).collect()
}

#[track_caller]
fn await_replicas(servers: &mut Servers, replicas: usize, messages: usize) {
    servers.wait_for("all replicas are back", |it| {
        it.is_replicated("S", replicas, messages)
            && it.members_of_consumer("S", "C") == Some(replicas)
            && it.all_healthy()
            && it.node(0).status(META).is_some_and(|meta| meta.members.len() == it.count())
    });
    assert_eq!(servers.complaints, [""; 0]);
    for node in servers.servers.iter().filter_map(|it| it.node.as_ref()) {
        let observes = |group| node.status(group).is_some_and(|it| it.observer);
        assert!(!node.groups().any(observes), "a server that has joined again may lead");
    }
}

#[test]
fn a_group_goes_on_by_itself_where_no_operator_could_do_better() {
    // The replicas, those that are emptied, the messages that remain, and whether sequences are skipped.
    for (storage, replicas, emptied, kept, skips) in [
        ("file", 2, 1, 10, false),
        ("file", 4, 2, 10, false),
        ("file", 1, 1, 0, true),
        ("file", 2, 2, 0, true),
        ("memory", 2, 1, 10, false),
        ("memory", 3, 2, 10, true),
        ("memory", 5, 4, 10, true),
        ("memory", 3, 3, 0, false),
    ] {
        println!("{emptied} of {replicas} in {storage}");
        let mut servers = cluster(5, replicas, storage);
        let hosts = servers.hosts("S");
        empty(&mut servers, &hosts[..emptied], storage);
        servers.wait(Duration::from_secs(20));
        let next = publish(&mut servers);
        assert!(if skips { next > SKIPPED } else { next == kept + 1 }, "{next}");
        await_replicas(&mut servers, replicas, kept as usize + 1);
    }
}

#[test]
fn a_deposed_leader_repeats_no_sequence_although_the_others_have_forgotten_its_successor() {
    let mut servers = cluster(3, 3, "memory");
    let deposed = servers.await_stream_leader("S").0;
    let others = servers.others(deposed);
    servers.cut_off(deposed, true);
    servers.disconnect(deposed);
    servers.wait(Duration::from_secs(3));
    assert_eq!(ok(servers.js_publish("S", "x"))["seq"], 11);
    servers.stop_each(others.clone());
    others.iter().for_each(|at| servers.keep_meta_alone(*at));
    servers.cut_off(deposed, false);
    servers.connect(deposed);
    servers.start_each(others);
    servers.wait(Duration::from_secs(20));
    assert!(publish(&mut servers) > SKIPPED);
}

#[test]
fn a_deposed_leader_repeats_no_sequence_while_it_removes_a_member_that_has_forgotten_its_successor()
{
    // All this happens before the leader misses its quorum.
    let lost_quorum = Duration::from_secs(40);
    let mut servers = Servers::serving_with(3, |config, _| config.timers.lost_quorum = lost_quorum);
    servers.js_create(json!({ "name": "S", "num_replicas": 3, "storage": "memory" }));
    publish(&mut servers);
    servers.wait(Duration::from_secs(3));
    let (deposed, group) = servers.await_stream_leader("S");
    let others = servers.others(deposed);
    servers.cut_off(deposed, true);
    servers.disconnect(deposed);
    servers.wait(Duration::from_secs(3));
    assert_eq!(ok(servers.js_publish("S", "x"))["seq"], 2);
    servers.stop_each(others.clone());
    others.iter().for_each(|at| servers.keep_meta_alone(*at));
    servers.cut_off(deposed, false);
    servers.connect(deposed);
    servers.start(others[0]);
    servers.await_leader();
    servers.wait(Duration::from_secs(2));
    let config = json!({ "name": "S", "num_replicas": 2, "storage": "memory" });
    servers.client_send("$JS.API.STREAM.UPDATE.S", "reply", "", &config.to_string());
    servers.wait_for("the removal", |it| it.node(deposed).status(group).unwrap().change.is_some());
    assert_eq!(servers.stream_leader("S"), Some(deposed));
    servers.start(others[1]);
    servers.wait(lost_quorum * 2);
    assert!(publish(&mut servers) > SKIPPED);
}

#[test]
fn emptied_founders_do_not_found_a_group_again_that_a_later_member_still_has() {
    let mut servers = cluster(3, 3, "file");
    for at in [0, 1] {
        servers.servers[at].config.groups[0].members.remove(2);
    }
    empty(&mut servers, &[0, 1], "file");
    assert!(names(&rescue(&mut servers, 2, true, None)).contains(&".meta"));
    await_replicas(&mut servers, 3, 10);
}

#[test]
fn an_emptied_founder_does_not_lead_by_an_assignment_from_before_its_group_grew() {
    let mut servers = cluster(3, 1, "memory");
    let host = servers.hosts("S")[0];
    let before = servers.disk(host).clone();
    let config = json!({ "name": "S", "num_replicas": 3, "storage": "memory" });
    servers.js_configure("UPDATE", &config);
    await_replicas(&mut servers, 3, 10);
    let meta = servers.node(host).status(META).expect("a replica");
    servers.stop_each(0..3);
    servers.restore_meta(host, before);
    servers.start(host);
    servers.wait(Duration::from_millis(100));
    // This heartbeat commits the whole local log and more, but starts no catchup.
    let leader = PeerId::from_name(&server_name(servers.others(host)[0]));
    let subject = append_entry(&servers.servers[host].config.groups[0].name);
    let own = servers.node(host).status(META).expect("a replica").last;
    let term = meta.term.next();
    let payload =
        AppendEntryBuilder::new().finish(leader, term, meta.commit, own.term, own.index, term);
    servers.queue(host, Event::Received { from: Some(leader), subject, reply: None, payload });
    servers.wait(Duration::from_secs(30));
    assert_eq!(servers.stream_leader("S"), None);
    servers.start_each(servers.others(host));
    await_replicas(&mut servers, 3, 10);
}

#[test]
fn an_emptied_stream_in_memory_goes_on_past_a_consumer_that_has_outlived_it() {
    let mut servers = cluster(3, 3, "memory");
    servers.request("$JS.API.CONSUMER.MSG.NEXT.S.C", "", "1").expect("a delivery");
    servers.wait(Duration::from_secs(3));
    let name = GroupName::new(servers.assigned(0, "S").unwrap().group.name).unwrap();
    servers.stop_each(0..3);
    (0..3).for_each(|at| _ = servers.servers[at].disk.perform(Command::EraseGroup(name.clone())));
    servers.start_each(0..3);
    assert!(publish(&mut servers) > SKIPPED);
}

#[test]
fn an_only_replica_skips_sequences_although_its_emptied_server_has_recovered_the_meta_group() {
    let mut servers = cluster(3, 1, "file");
    let host = servers.hosts("S")[0];
    servers.stop(host);
    servers.keep_meta_alone(host);
    servers.start(host);
    assert!(publish(&mut servers) > SKIPPED);
}

#[test]
fn an_emptied_stream_skips_sequences_although_the_clocks_are_behind_its_creation() {
    for (count, replicas) in [(3, 1), (5, 2)] {
        let mut servers = cluster(count, replicas, "file");
        let hosts = servers.hosts("S");
        servers.stop_each(hosts.iter().copied());
        servers.wait(Duration::from_secs(15));
        for host in hosts {
            servers.lose_disk(host);
            servers.start_without_disk(host);
            servers.queue(host, Event::WallClockBehind { by: Duration::from_secs(60) });
            servers.open_disk(host);
        }
        servers.wait(Duration::from_secs(30));
        assert!(publish(&mut servers) > SKIPPED, "{replicas} replicas");
    }
}

#[test]
fn an_emptied_stream_skips_sequences_although_a_slow_clock_dates_it_to_the_restart() {
    let mut servers = cluster(3, 1, "file");
    let host = servers.hosts("S")[0];
    let created = servers.assigned(host, "S").expect("an assignment").created;
    servers.stop(host);
    servers.wait(Duration::from_secs(15));
    servers.lose_disk(host);
    servers.start_without_disk(host);
    let age = servers.now.as_timestamp() - created.unix_nanos().expect("a time");
    let by = Duration::from_nanos(age as u64) + Duration::from_millis(50);
    servers.queue(host, Event::WallClockBehind { by });
    servers.open_disk(host);
    servers.wait(Duration::from_secs(30));
    assert!(publish(&mut servers) > SKIPPED);
}

#[test]
fn an_only_replica_that_returns_after_a_start_without_its_disk_passes_the_sequences_since() {
    for published in [0, 1] {
        let mut servers = cluster(3, 1, "file");
        servers.js_create(json!({ "name": "M", "num_replicas": 3, "mirror": { "name": "S" } }));
        servers.js_create(json!({ "name": "T", "num_replicas": 3, "sources": [{ "name": "S" }] }));
        servers.wait(Duration::from_secs(3));
        let host = servers.hosts("S")[0];
        let disk = servers.disk(host).clone();
        empty(&mut servers, &[host], "file");
        let meanwhile = (0..published).map(|_| publish(&mut servers)).max().unwrap_or(SKIPPED);
        servers.wait(Duration::from_secs(20));
        servers.stop(host);
        servers.servers[host].disk = disk;
        servers.start(host);
        let next = publish(&mut servers);
        assert!(next > meanwhile, "{next}");
        servers.wait_for("the copies", |it| {
            it.is_replicated("S", 1, 11)
                && ["M", "T"].iter().all(|copy| it.is_replicated(copy, 3, 11 + published))
        });
        empty(&mut servers, &[host], "file");
        assert!(publish(&mut servers) > next);
    }
}

#[test]
fn a_replica_reads_all_its_messages_before_it_becomes_the_only_copy() {
    for is_rescue in [true, false] {
        let mut servers = compared_every(Duration::from_secs(3600), 5, 5, "file");
        let leader = servers.await_stream_leader("S").0;
        let others = servers.others(leader);
        if is_rescue {
            servers.stop(others[0]);
        }
        publish(&mut servers);
        servers.corrupt = Some(leader);
        if is_rescue {
            servers.stop_each(others[1..].iter().copied());
            servers.wait(Duration::from_secs(20));
            servers.start(others[0]);
            rescue(&mut servers, leader, true, None);
        } else {
            servers.js_configure("UPDATE", &json!({ "name": "S", "num_replicas": 1 }));
        }
        servers.wait(Duration::from_secs(30));
        assert_eq!(servers.members_of_stream("S"), Some(1 + usize::from(is_rescue)));
        ok(servers.js("STREAM.MSG.GET.S", r#"{"seq":1}"#));
    }
}

#[test]
fn a_stream_grows_back_onto_a_former_server_although_it_has_a_corrupt_message() {
    let mut servers = compared_every(Duration::from_secs(3600), 2, 2, "file");
    servers.js_configure("UPDATE", &json!({ "name": "S", "num_replicas": 1 }));
    servers.wait(Duration::from_secs(30));
    servers.compact("S");
    servers.corrupt = servers.stream_leader("S");
    servers.js_configure("UPDATE", &json!({ "name": "S", "num_replicas": 2 }));
    servers.wait(Duration::from_secs(60));
    servers.wait_for("two members", |it| it.members_of_stream("S") == Some(2));
    ok(servers.js("STREAM.MSG.GET.S", r#"{"seq":2}"#));
}

#[test]
fn a_list_counts_the_replicas_whose_survivor_has_just_stopped() {
    let mut servers = cluster(3, 3, "file");
    empty(&mut servers, &[1, 2], "file");
    servers.wait(Duration::from_secs(30));
    servers.stop(0);
    let list = servers.call((1, META), Request::Rescue { confirm: false, group: None });
    assert!(names(&list).is_empty() && list["undecided"] == 2, "{list}");
}

#[test]
fn one_of_a_pair_needs_consent_if_the_meta_group_may_have_lost_its_removal() {
    for is_updated in [false, true] {
        let mut servers = cluster(3, 2, "file");
        let stale = servers.hosts("S")[0];
        servers.stop_each(servers.others(stale));
        rescue(&mut servers, stale, true, Some(".meta"));
        if is_updated {
            servers.await_leader();
            ok(servers.api("STREAM.UPDATE.S", r#"{"name":"S","num_replicas":2,"max_msgs":99}"#));
        }
        assert!(names(&rescue(&mut servers, stale, true, None)).contains(&"S"), "{is_updated}");
        assert!(publish(&mut servers) > SKIPPED);
    }
}

/// Restarts a server with a corrupt snapshot of `S`, and with a store that lacks one logged message.
fn corrupt_snapshot(servers: &mut Servers, at: usize) {
    let group = servers.group(at, "S").expect("a replica");
    servers.call((at, group), Request::Snapshot);
    let name = GroupName::new(servers.assigned(at, "S").unwrap().group.name).unwrap();
    let (mut disk, group) = (servers.disk(at).clone(), GroupId(99));
    publish(servers);
    servers.stop(at);
    let log = servers.disk(at).log(&name).unwrap();
    let (last, snapshot) = (log.last(), log.snapshot.clone().unwrap());
    let record = log.load(last, last, ByteCount::MAX).unwrap().remove(0);
    let (index, term, file) = (snapshot.index, snapshot.term, vec![0; 100].into());
    disk.open(group, &name);
    for change in
        [LogChange::Append { index: last, record }, LogChange::Snapshot { index, term, file }]
    {
        disk.perform(Command::Write { id: WriteId::ZERO, group, change });
    }
    servers.servers[at].disk = disk;
    servers.start(at);
}

#[test]
fn the_current_replicas_and_not_the_founders_decide_who_recovers_alone() {
    for (founders, replicas) in [(1, 1), (1, 3), (3, 1), (3, 3)] {
        println!("from {founders} to {replicas}");
        let mut servers = cluster(3, founders, "file");
        let first = servers.await_stream_leader("S").0;
        servers.js_configure("UPDATE", &json!({ "name": "S", "num_replicas": replicas }));
        await_replicas(&mut servers, replicas, 10);
        corrupt_snapshot(&mut servers, first);
        let next = publish(&mut servers);
        assert!(if replicas == 1 { next > SKIPPED } else { next == 12 }, "{next}");
        await_replicas(&mut servers, replicas, 12);
    }
}

#[test]
fn a_member_that_has_lost_its_log_keeps_its_replica_despite_an_outdated_removal() {
    let mut servers = cluster(3, 3, "file");
    let at = (servers.await_stream_leader("S").0 + 1) % 3;
    let [removed, _] = [1, 3].map(|replicas| {
        servers.js_configure("UPDATE", &json!({ "name": "S", "num_replicas": replicas }));
        servers.wait(Duration::from_secs(30));
        servers.call((at, META), Request::Snapshot);
        servers.disk(at).clone()
    });
    let name = GroupName::new(servers.assigned(at, "S").unwrap().group.name).unwrap();
    servers.stop(at);
    let (disk, group) = (&mut servers.servers[at].disk, GroupId(99));
    let meta = GroupName::new("_meta_").unwrap();
    for name in [&name, &meta] {
        disk.perform(Command::EraseGroup(name.clone()));
    }
    let old = removed.log(&meta).unwrap().snapshot.clone().unwrap();
    let vote = TermAndVote { term: old.term, vote: None };
    let lost = Impairment { lost: Loss::Records { promised: old.term }, found: Vec::new() };
    for (name, change) in [
        (&name, LogChange::Standing(RecoveryStatus::Impaired(lost.clone()))),
        (&name, LogChange::TermAndVote(vote)),
        (&meta, LogChange::TermAndVote(vote)),
        (&meta, LogChange::Standing(RecoveryStatus::Impaired(lost))),
        (&meta, LogChange::Snapshot { index: old.index, term: old.term, file: old.file }),
        (&meta, LogChange::Reset { last: old.index }),
    ] {
        disk.open(group, name);
        disk.perform(Command::Write { id: WriteId::ZERO, group, change });
    }
    let erased = servers.erased(at);
    servers.cut_off(at, true);
    servers.start(at);
    servers.wait(Duration::from_secs(30));
    servers.cut_off(at, false);
    await_replicas(&mut servers, 3, 10);
    assert_eq!(servers.erased(at), erased);
}

#[test]
fn an_emptied_server_that_was_added_at_run_time_votes_and_joins_again() {
    for count in [2, 3] {
        let mut servers = cluster(count, count, "file");
        // As with `--joins`, their configuration does not name them.
        for at in 1..count {
            servers.servers[at].config.groups[0].members.remove(at);
        }
        empty(&mut servers, &[1, 2][..count - 1], "file");
        assert_eq!(names(&rescue(&mut servers, 0, true, None)).is_empty(), count == 2);
        await_replicas(&mut servers, count, 10);
    }
}

#[test]
fn a_majority_holds_the_first_election_once_all_founders_have_met() {
    let mut servers = cluster(3, 3, "file");
    empty(&mut servers, &[0, 1, 2], "file");
    servers.wait(Duration::from_secs(2));
    assert_eq!(servers.leader(), None);
    servers.stop(2);
    servers.await_leader();
}

#[test]
fn members_that_have_all_lost_their_votes_repeat_no_term_that_only_they_knew() {
    let mut servers = cluster(4, 4, "file");
    let term = |it: &Servers, at| it.node(at).status(META).expect("a member").term;
    servers.stop_each([0, 1]);
    servers.wait(Duration::from_secs(300));
    let forgotten = term(&servers, 2);
    empty(&mut servers, &[2, 3], "file");
    servers.start_each([0, 1]);
    let leader = servers.await_leader();
    assert!(term(&servers, leader) > forgotten);
}

#[test]
fn a_rescue_from_a_server_that_missed_its_removal_leaves_one_group() {
    let mut servers = cluster(3, 3, "file");
    servers.cut_off(0, true);
    servers.disconnect(0);
    servers.wait(Duration::from_secs(20));
    ok(servers.js("SERVER.REMOVE", &json!({ "peer": server_name(0) }).to_string()));
    assert!(names(&rescue(&mut servers, 0, true, None)).contains(&".meta"));
    servers.wait(Duration::from_secs(30));
    servers.cut_off(0, false);
    servers.connect(0);
    for at in [1, 2] {
        servers.queue(at, Event::Connected(PeerId::from_name(&server_name(0))));
    }
    await_replicas(&mut servers, 3, 10);
}

#[test]
fn a_rolling_restart_loses_nothing_of_a_stream_in_memory() {
    for replicas in [2, 3] {
        let mut servers = cluster(3, replicas, "memory");
        servers.compact("S");
        for at in 0..3 {
            servers.stop(at);
            servers.wait(Duration::from_secs(15));
            servers.js_create(json!({ "name": format!("NEWS{at}"), "num_replicas": 2 }));
            servers.keep_meta_alone(at);
            servers.with_slow_disk(at, |it| {
                it.start(at);
                it.wait(Duration::from_secs(2));
                // A driver lets a short backlog pass, but this one hides the replicas.
                assert_eq!(it.node(at).health(META, it.now), Some(Health::Opening));
            });
            servers.wait_for("the server is healthy", |it| it.healthy(at));
        }
        assert_eq!(publish(&mut servers), 11);
        await_replicas(&mut servers, replicas, 11);
    }
}

#[test]
fn a_server_is_needed_until_a_restarted_peer_has_copied_its_stream_in_memory() {
    for (seed, replicas) in (0..).zip([2, 3, 3, 3, 3, 3, 3]) {
        let mut servers = cluster(3, replicas, "memory");
        // With some seeds, both followers restart within one heartbeat of their leader.
        servers.servers.iter_mut().for_each(|it| it.config.seed += seed * 10);
        servers.compact("S");
        for at in (0..3).cycle().take(6) {
            servers.handle(at, Event::LameDuck);
            assert!(servers.wait_within(Duration::from_secs(8), |it| !it.node(at).is_needed()));
            servers.handle(at, Event::Stopping);
            servers.stop(at);
            servers.keep_meta_alone(at);
            servers.start(at);
            servers.wait(Duration::from_millis(300));
        }
        await_replicas(&mut servers, replicas, 10);
        assert_eq!(publish(&mut servers), 11);
    }
}

#[test]
fn a_lost_majority_waits_for_consent_and_then_continues_from_the_survivor() {
    let mut servers = cluster(3, 3, "file");
    assert_eq!(code(&rescue(&mut servers, 0, true, None)), Some(10224), "nothing is stuck");
    empty(&mut servers, &[1, 2], "file");
    let list = rescue(&mut servers, 2, false, None);
    assert_eq!(names(&list), [".meta", "S", "S.C"]);
    assert_eq!(list["groups"][1]["replicas"][0]["messages"], 10, "{list}");
    let health = servers.node(0).health(META, servers.now).expect("the meta group").to_string();
    assert!(health.contains("jetwake rescue"), "{health}");
    assert_eq!(names(&rescue(&mut servers, 1, true, Some("S.C"))), [".meta", "S.C"]);
    assert_eq!(names(&rescue(&mut servers, 1, true, None)), ["S"]);
    assert!(publish(&mut servers) > SKIPPED);
    await_replicas(&mut servers, 3, 11);
    let gaps = servers.js("STREAM.INFO.S", r#"{"deleted_details":true}"#);
    assert!(gaps["error"].to_string().contains("deleted sequences exceeds"), "{gaps}");
    servers.restart_as_they_are();
    await_replicas(&mut servers, 3, 11);
}

#[test]
fn a_former_majority_that_returns_sets_its_data_aside_and_joins() {
    for partitioned in [false, true] {
        let mut servers = cluster(3, 3, "file");
        servers.cut_off(0, true);
        servers.disconnect(0);
        servers.wait(Duration::from_secs(20));
        assert_eq!(publish(&mut servers), 11);
        let limit = |max| json!({ "name": "S", "num_replicas": 3, "max_msgs": max });
        (100..103).for_each(|max| _ = ok(servers.js_configure("UPDATE", &limit(max))));
        servers.js_create(json!({ "name": "LATER", "num_replicas": 2 }));
        let later = servers.assigned(1, "LATER").expect("an assignment").group.name;
        servers.stop_each([1, 2].into_iter().filter(|_| !partitioned));
        assert_eq!(names(&rescue(&mut servers, 0, true, None)), [".meta", "S", "S.C"]);
        servers.wait(Duration::from_secs(30));
        servers.cut_off(0, false);
        servers.connect(0);
        servers.start_each([1, 2].into_iter().filter(|_| !partitioned));
        await_replicas(&mut servers, 3, 10);
        assert!(publish(&mut servers) > SKIPPED);
        assert_eq!(servers.set_aside.iter().filter(|messages| **messages == 11).count(), 2);
        assert!(servers.on_disk(1).contains(&later), "an unknown replica is never erased");
        ok(servers.js_configure("UPDATE", &limit(5)));
        await_replicas(&mut servers, 3, 5);
    }
}

#[test]
fn a_survivor_that_loses_the_end_of_its_log_does_not_finish_its_rescue_again() {
    let mut servers = cluster(3, 3, "file");
    servers.stop_each([1, 2]);
    servers.write_times.insert(0, Duration::from_millis(400));
    rescue(&mut servers, 0, true, None);
    let last = |it: &Servers| it.node(0).status(META).unwrap().last;
    servers.wait_for("the rescue's record", |it| last(it).term.get() > SKIPPED);
    assert!(last(&servers).index.get() < SKIPPED, "the log is not renumbered yet");
    let mut disk = servers.disk(0).clone();
    servers.write_times.clear();
    servers.start_each([1, 2]);
    let members = |it: &Servers| it.node(0).status(META).unwrap().members.len();
    servers.wait_for("three members", |it| members(it) == 3);
    servers.wait(Duration::from_secs(30));
    servers.stop_each(0..3);
    let lost = Impairment { lost: Loss::Everything, found: Vec::new() };
    let change = LogChange::Standing(RecoveryStatus::Impaired(lost));
    disk.perform(Command::Write { id: WriteId::MAX, group: META, change });
    servers.restore_meta(0, disk);
    servers.start(0);
    servers.wait(Duration::from_secs(60));
    assert_eq!(servers.leader(), None);
    servers.start_each([1, 2]);
    servers.wait(Duration::from_secs(60));
    assert_eq!(members(&servers), 3);
    assert!(servers.healthy(0));
}

#[test]
fn a_former_member_keeps_its_data_in_place_while_the_rescued_group_may_need_it() {
    let mut servers = cluster(3, 3, "file");
    servers.stop_each([1, 2]);
    rescue(&mut servers, 0, true, None);
    assert!(publish(&mut servers) > SKIPPED);
    corrupt_snapshot(&mut servers, 0);
    servers.start_each([1, 2]);
    let list = rescue(&mut servers, 0, true, None);
    assert_eq!(names(&list), ["S"]);
    let kept = list["groups"][0]["replicas"].as_array().unwrap().iter().map(|it| &it["messages"]);
    assert_eq!(kept.collect::<Vec<_>>(), [11, 10, 10], "{list}");
    await_replicas(&mut servers, 3, 12);
}

#[test]
fn an_only_member_that_was_rescued_while_its_group_grew_does_not_lead_again() {
    let mut servers = cluster(3, 1, "file");
    let host = servers.hosts("S")[0];
    // The notice that the stream responds to the update would not reach another meta leader.
    servers.transfer_meta(host);
    servers.loses_catchups = true;
    servers.js_configure("UPDATE", &json!({ "name": "S", "num_replicas": 3 }));
    servers.stop(host);
    servers.loses_catchups = false;
    assert!(names(&rescue(&mut servers, (host + 1) % 3, true, None)).contains(&"S"));
    assert!(publish(&mut servers) > SKIPPED);
    servers.elected.clear();
    servers.start(host);
    servers.wait_for("three members", |it| it.members_of_stream("S") == Some(3));
    assert!(!servers.elected.contains(&host));
}

/// Rescues the meta group from a server that was down during `change` to the only replica of `S`, an
/// interest stream without consumers. That replica then returns with ten messages.
fn outlive_meta(change: impl FnOnce(&mut Servers)) -> Servers {
    let mut servers = cluster(3, 1, "file");
    servers.js_configure("UPDATE", &json!({ "name": "S", "retention": "interest" }));
    ok(servers.js("CONSUMER.DELETE.S.C", ""));
    servers.wait(Duration::from_secs(3));
    let survivor = servers.others(servers.hosts("S")[0])[0];
    servers.stop(survivor);
    servers.wait(Duration::from_secs(20));
    change(&mut servers);
    (0..10).for_each(|_| _ = publish(&mut servers));
    servers.stop_each(servers.others(survivor));
    servers.start(survivor);
    let list = rescue(&mut servers, survivor, true, None);
    assert_eq!((names(&list), &list["offline"][0]), (vec![".meta"], &json!("S")));
    servers.await_leader();
    servers.start_each(servers.others(survivor));
    for _ in 0..2 {
        servers.wait(Duration::from_secs(30));
        assert!(servers.is_replicated("S", 1, 10));
        servers.restart_as_they_are();
    }
    servers
}

#[test]
fn a_damaged_only_replica_starts_an_incarnation_if_the_meta_group_may_have_lost_its_growth() {
    let mut servers = outlive_meta(|it| _ = it.js_configure("UPDATE", &json!({ "name": "S" })));
    let host = servers.await_stream_leader("S").0;
    corrupt_snapshot(&mut servers, host);
    assert!(publish(&mut servers) > SKIPPED);
    let (host, group) = servers.await_stream_leader("S");
    assert!(servers.node(host).status(group).expect("a replica").term.get() > 1 << 40);
    assert!(servers.is_replicated("S", 1, 12));
}

#[test]
fn a_stream_keeps_a_configuration_that_the_rescued_meta_group_has_lost() {
    let limit = |max| json!({ "name": "S", "max_msgs": max });
    let mut servers =
        outlive_meta(|it| (100..103).for_each(|max| _ = it.js_configure("UPDATE", &limit(max))));
    assert_eq!(publish(&mut servers), 21);
    let info = servers.js("STREAM.INFO.S", "");
    assert_eq!([&info["config"]["max_msgs"], &info["state"]["messages"]], [102, 11]);
    servers.js_configure("UPDATE", &limit(5));
    servers.wait_for("the new limit", |it| it.is_replicated("S", 1, 5));
}

#[test]
fn an_interest_stream_keeps_the_messages_of_a_lost_consumer_until_its_next_update() {
    let mut servers = outlive_meta(|it| _ = it.js_consumer("S", "NEW", json!({})));
    servers.await_stream_leader("S");
    servers.js_configure("UPDATE", &json!({ "name": "S", "retention": "interest" }));
    servers.wait_for("the removal", |it| it.is_replicated("S", 1, 0));
}

#[test]
fn the_removal_of_a_dead_server_heals_its_pairs_and_its_only_consumers() {
    for storage in ["file", "memory"] {
        let mut servers = cluster(4, 2, storage);
        servers.js_consumer("S", "ONE", json!({ "num_replicas": 1 }));
        let dead = servers.consumer_hosts("S", "ONE")[0];
        servers.stop(dead);
        servers.wait(Duration::from_secs(20));
        ok(servers.js("SERVER.REMOVE", &json!({ "peer": server_name(dead) }).to_string()));
        assert_eq!(publish(&mut servers), 11);
        servers.wait_for("the replacements", |it| {
            it.is_replicated("S", 2, 11)
                && it.consumer_leader("S", "ONE").is_some()
                && it.others(dead).into_iter().all(|at| it.healthy(at))
        });
    }
}

#[test]
fn an_only_consumer_leaves_a_removed_server_although_its_stream_finds_no_other() {
    let mut servers = cluster(3, 3, "file");
    servers.js_consumer("S", "ONE", json!({ "num_replicas": 1 }));
    let dead = servers.consumer_hosts("S", "ONE")[0];
    servers.stop(dead);
    servers.wait(Duration::from_secs(20));
    ok(servers.js("SERVER.REMOVE", &json!({ "peer": server_name(dead) }).to_string()));
    servers.await_consumer_leader("S", "ONE");
}

#[test]
fn a_stream_in_memory_waits_for_the_servers_that_the_rescue_of_another_group_left_out() {
    let mut servers = cluster(3, 3, "memory");
    servers.cut_off(0, true);
    empty(&mut servers, &[0], "memory");
    rescue(&mut servers, 0, true, Some(".meta"));
    assert!(names(&rescue(&mut servers, 0, false, None)).contains(&"S"));
    servers.cut_off(0, false);
    await_replicas(&mut servers, 3, 10);
}

#[test]
fn scaling_down_removes_a_server_that_has_just_stopped_before_a_running_one() {
    for follower in 0..2 {
        let mut servers = cluster(3, 3, "file");
        let leader = servers.await_stream_leader("S").0;
        servers.transfer_meta(leader);
        let stopped = servers.others(leader)[follower];
        publish(&mut servers);
        servers.stop(stopped);
        servers.handle(leader, Event::Disconnected(servers.peer(stopped)));
        servers.js_configure("UPDATE", &json!({ "name": "S", "num_replicas": 1 }));
        servers.wait_for("one member", |it| it.members_of_stream("S") == Some(1));
    }
}

#[test]
fn an_emptied_replica_in_memory_waits_for_no_heartbeat() {
    for delay in [0, 300, 600] {
        let mut servers = cluster(3, 3, "memory");
        let follower = (0..3)
            .find(|at| ![servers.leader(), servers.stream_leader("S")].contains(&Some(*at)))
            .unwrap();
        publish(&mut servers);
        servers.wait(Duration::from_millis(delay));
        servers.stop(follower);
        servers.keep_meta_alone(follower);
        servers.start(follower);
        servers.wait(Duration::from_millis(100));
        assert_eq!(servers.stored(follower, "S"), Some(11), "after {delay} ms");
    }
}

#[test]
fn a_survivor_adds_the_running_servers_before_it_tries_the_dead_ones() {
    for running in 1..5 {
        let mut servers = cluster(5, 5, "file");
        servers.stop_each((1..5).filter(|at| *at != running));
        rescue(&mut servers, 0, true, None);
        servers.wait(Duration::from_secs(8));
        assert_eq!(servers.members_of_stream("S"), Some(2), "with {running}");
    }
}

#[test]
fn a_pair_in_memory_survives_a_restart_beside_a_server_that_takes_no_census() {
    let mut servers = cluster(3, 2, "memory");
    servers.loses_catchups = true;
    let first = servers.hosts("S")[0];
    empty(&mut servers, &[first], "memory");
    servers.wait_for("both replicas", |it| it.is_replicated("S", 2, 10));
}

#[test]
fn a_crash_at_any_point_of_a_rescue_or_of_a_return_loses_nothing() {
    for commands in 0..160 {
        println!("after {commands} commands");
        let mut servers = cluster(3, 3, "file");
        servers.stop_each([1, 2]);
        rescue(&mut servers, 0, true, None);
        servers.dies = Some((0, commands));
        servers.wait_for("the crash", |it| it.dies.is_none());
        servers.start(0);
        rescue(&mut servers, 0, true, None);
        assert!(publish(&mut servers) > SKIPPED);
        servers.dies = Some((1, commands));
        servers.start_each([1, 2]);
        servers.wait_for("the second crash", |it| it.dies.is_none());
        servers.wait(Duration::from_secs(15));
        servers.start(1);
        await_replicas(&mut servers, 3, 11);
    }
}

#[test]
fn the_api_refuses_a_rescue_that_is_malformed_or_not_needed() {
    let mut servers = cluster(1, 1, "file");
    for (request, error) in [
        ("", Some(10003)),
        (r#"{"quorum_needed":1,"dryrun":true}"#, Some(10025)),
        (r#"{"quorum_needed":0}"#, Some(10224)),
        (r#"{"quorum_needed":1}"#, Some(10224)),
        (r#"{"dry_run":true}"#, None),
    ] {
        let response = servers.js("META.RESCUE", request);
        assert_eq!(code(&response), error, "{request}");
        for key in ["server", "server_id"] {
            assert!(response[key].as_str().is_some_and(|it| !it.is_empty()), "{response}");
        }
    }
}
