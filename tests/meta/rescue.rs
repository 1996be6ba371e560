//! Groups that have lost replicas: those that go on by themselves, and those that need a rescue.

mod consent;
mod corrupt_records;
mod readers;

use jetwake::command::{Command, LogChange};
use jetwake::event::{Event, Impairment, Loss, RecoveryStatus, Request, TermAndVote};
use jetwake::ids::{ByteCount, GroupId, GroupName, Index, PeerId, Sequence, WriteId};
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
    let mut servers = Servers::serving_with(count, |config, _| {
        config.timers.comparison_rest = comparison_rest;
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

/// Confirms every conflict for the serving history. The meta group's may hide others.
fn confirm_all(servers: &mut Servers, at: usize) {
    for _ in 0..4 {
        if names(&rescue(servers, at, true, None)).is_empty() {
            return;
        }
    }
    panic!("the conflicts do not end");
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
fn an_emptied_founder_does_not_found_a_group_again_whose_later_member_has_only_its_term() {
    let mut servers = cluster(2, 2, "file");
    let term = servers.node(1).status(META).expect("a member").term;
    servers.stop_each([0, 1]);
    for at in [0, 1] {
        servers.servers[at].config.groups[0].members.remove(1);
        servers.lose_disk(at);
    }
    let name = servers.servers[1].config.groups[0].name.clone();
    let (disk, group) = (&mut servers.servers[1].disk, GroupId(99));
    let lost = Impairment { lost: Loss::Records { promised: term }, found: Vec::new() };
    disk.open(group, &name);
    for change in [
        LogChange::TermAndVote(TermAndVote { term, vote: None }),
        LogChange::Standing(RecoveryStatus::Impaired(lost)),
    ] {
        disk.perform(Command::Write { id: WriteId::ZERO, group, change });
    }
    servers.start_each([0, 1]);
    rescue(&mut servers, 0, true, None);
    let leader = servers.await_leader();
    assert!(servers.node(leader).status(META).expect("a member").last.index.get() > SKIPPED);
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
fn a_late_server_keeps_its_copy_of_a_message_that_the_survivor_has_given_up() {
    for (is_corrupt, restarts) in [(false, false), (true, false), (false, true), (true, true)] {
        let mut servers = compared_every(Duration::from_secs(3600), 3, 3, "file");
        servers.stop(2);
        publish(&mut servers);
        servers.compact("S");
        servers.stop(1);
        servers.restart_each([0]);
        confirm_all(&mut servers, 0);
        publish(&mut servers);
        servers.corrupt = is_corrupt.then_some(0);
        let first = servers.js("STREAM.MSG.GET.S", r#"{"seq":1}"#);
        assert_eq!(first["error"].is_object(), is_corrupt, "{first}");
        // The survivor first asks the servers that it is to add.
        servers.wait(Duration::from_secs(10));
        servers.corrupt = None;
        if restarts {
            servers.restart_each([0]);
        }
        servers.start(2);
        servers.wait(Duration::from_secs(30));
        let conflicts = rescue(&mut servers, 0, false, None);
        assert_eq!(names(&conflicts).contains(&"S"), is_corrupt, "{restarts}: {conflicts}");
    }
}

#[test]
fn a_replica_whose_first_message_is_corrupt_outranks_one_that_lags() {
    let mut servers = compared_every(Duration::from_secs(3600), 5, 5, "file");
    servers.stop(1);
    (0..10).for_each(|_| _ = publish(&mut servers));
    servers.compact("S");
    servers.loses_sync_replies = [0, 1].into();
    servers.start(1);
    servers.wait(Duration::from_secs(10));
    servers.stop_each([2, 3, 4]);
    servers.corrupt = Some(0);
    let read =
        Request::Read { first: Sequence::new(1), max_messages: 1, bytes: ByteCount::new(1024) };
    servers.ask(0, servers.group(0, "S").unwrap(), read);
    let list = rescue(&mut servers, 0, false, Some("S"));
    let at = names(&list).iter().position(|name| *name == "S").expect("the stream is stuck");
    assert_eq!(list["groups"][at]["survivor"], server_name(0), "{list}");
}

#[test]
fn the_catchup_of_one_learner_gives_up_no_message_that_another_has() {
    let mut servers = compared_every(Duration::from_secs(3600), 3, 1, "file");
    let host = servers.hosts("S")[0];
    let [ahead, behind] = servers.others(host)[..] else { panic!("three servers") };
    servers.transfer_meta(host);
    servers.loses_catchups = true;
    servers.js_configure("UPDATE", &json!({ "name": "S", "num_replicas": 3 }));
    servers.wait(Duration::from_secs(5));
    let has_copied = |at| {
        servers.node(at).status(servers.group(at, "S").unwrap()).unwrap().applied > Index::ZERO
    };
    let (ahead, behind) = if has_copied(ahead) { (ahead, behind) } else { (behind, ahead) };
    servers.compact("S");
    // The member goes on with the other learner, which needs the messages from its store.
    servers.loses_sync_replies = [ahead].into();
    servers.stop(ahead);
    servers.wait_for("a catchup", |it| {
        it.node(behind).status(it.group(behind, "S").unwrap()).unwrap().applied > Index::ZERO
            || it.node(behind).status(it.group(behind, "S").unwrap()).unwrap().commit > Index::ZERO
    });
    servers.start(ahead);
    (servers.corrupt, servers.loses_catchups) = (Some(host), false);
    servers.loses_sync_replies.clear();
    servers.wait(Duration::from_secs(60));
    assert_eq!(servers.corrupt, None, "the message was not repaired");
}

#[test]
fn a_stuck_group_whose_servers_all_respond_names_no_missing_server() {
    let mut servers = cluster(3, 3, "file");
    servers.stop_each([1, 2]);
    let health = |it: &mut Servers| {
        it.wait(Duration::from_secs(60));
        let groups = [META, it.group(0, "S").unwrap()];
        groups.map(|group| it.node(0).health(group, it.now).unwrap().to_string())
    };
    assert!(health(&mut servers).iter().all(|it| it.contains("start its missing servers")));
    [1, 2].into_iter().for_each(|at| servers.servers[at].disk = Default::default());
    servers.start_each([1, 2]);
    for health in health(&mut servers) {
        assert!(health.contains("`jetwake rescue`") && !health.contains("missing"), "{health}");
        let (_, cause) = health.split_once("; ").unwrap();
        assert!(servers.stuck.iter().any(|logged| logged == cause), "{:?}", servers.stuck);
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
    disk.perform(Command::StoreGenerations(servers.disk(at).generations()));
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
        for (at, server) in servers.servers.iter_mut().enumerate().take(count).skip(1) {
            server.config.groups[0].members.remove(at);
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
