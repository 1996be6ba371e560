//! Rescues to which an operator consents, and the return of the servers that they have left out.

use super::*;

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
    assert_eq!(gaps["state"]["messages"], 11, "{gaps}");
    assert!(gaps["state"]["num_deleted"].is_null() && gaps["state"]["deleted"].is_null(), "{gaps}");
    servers.restart_as_they_are();
    await_replicas(&mut servers, 3, 11);
}

#[test]
fn a_former_majority_that_returns_sets_its_data_aside_only_with_consent() {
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
        let list = rescue(&mut servers, 0, false, None);
        assert!(names(&list).contains(&"S") && servers.set_aside.iter().all(|held| *held == 0));
        if partitioned {
            // Both sides have served, so neither does now.
            assert_eq!(servers.stream_leader("S"), None);
            servers.call((0, META), Request::RescueFrom { server: server_name(0), group: None });
        }
        confirm_all(&mut servers, 0);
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
    // The survivor's meta log proves that it has all records, although it has restarted.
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
    confirm_all(&mut servers, host);
    servers.wait_for("three members", |it| it.members_of_stream("S") == Some(3));
    assert!(!servers.elected.contains(&host));
}

#[test]
fn a_consumer_that_a_lost_move_may_have_erased_does_not_use_its_terms_again() {
    let mut servers = cluster(3, 3, "file");
    servers.js_consumer("S", "ONE", json!({ "num_replicas": 1 }));
    let host = servers.consumer_hosts("S", "ONE")[0];
    servers.wait(Duration::from_secs(3));
    servers.stop_each(0..3);
    servers.keep_meta_alone(host);
    let survivor = servers.others(host)[0];
    servers.start(survivor);
    assert_eq!(names(&rescue(&mut servers, survivor, true, Some("NONE"))), [".meta"]);
    servers.start_each(servers.others(survivor));
    let (leader, group) = servers.await_consumer_leader("S", "ONE");
    assert_eq!(leader, host);
    assert!(servers.node(host).status(group).unwrap().term.get() > SKIPPED);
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
    confirm_all(&mut servers, survivor);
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
        // The restart has cost the survivor its proof that it has all the others' records.
        confirm_all(&mut servers, 0);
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

#[test]
fn a_rescue_counts_a_replica_that_the_rescued_meta_group_does_not_assign() {
    for confirms_meta_first in [false, true] {
        let mut servers = cluster(3, 1, "file");
        let first = servers.hosts("S")[0];
        let [added, survivor] = servers.others(first)[..] else { panic!("three servers") };
        servers.stop(survivor);
        servers.wait(Duration::from_secs(20));
        servers.js_configure("UPDATE", &json!({ "name": "S", "num_replicas": 2 }));
        servers.wait_for("the second replica", |it| it.members_of_stream("S") == Some(2));
        assert_eq!(publish(&mut servers), 11);
        servers.wait(Duration::from_secs(3));
        servers.stop_each([first, added]);
        servers.lose_disk(first);
        servers.start(survivor);
        rescue(&mut servers, survivor, true, None);
        servers.start(added);
        if confirms_meta_first {
            confirm_all(&mut servers, survivor);
        }
        servers.start(first);
        for _ in 0..3 {
            let list = rescue(&mut servers, survivor, true, None);
            let mut entries = list["groups"].as_array().into_iter().flatten();
            let entry = entries.find(|entry| entry["name"] == "S");
            assert!(entry.is_none_or(|entry| entry["survivor"] == server_name(added)), "{list}");
        }
        await_replicas(&mut servers, 1, 11);
        assert_eq!(servers.hosts("S"), [first]);
    }
}

#[test]
fn a_replica_without_its_snapshot_stores_its_logged_messages_before_it_drops_the_log() {
    let mut servers = cluster(3, 3, "file");
    let leader = servers.await_stream_leader("S").0;
    let [damaged, lagging] = servers.others(leader)[..] else { panic!("three servers") };
    servers.stop(lagging);
    // The leader's response to a request for a catchup.
    servers.loses_subject = Some("$NRG.CR.");
    corrupt_snapshot(&mut servers, damaged);
    servers.wait(Duration::from_secs(5));
    servers.stop(leader);
    servers.loses_subject = None;
    servers.start(lagging);
    rescue(&mut servers, damaged, true, None);
    publish(&mut servers);
    ok(servers.js("STREAM.MSG.GET.S", r#"{"seq":11}"#));
}

#[test]
fn an_interest_stream_keeps_nothing_for_a_forked_meta_replica_that_has_lost_no_write() {
    let mut servers = cluster(3, 3, "file");
    servers.js_configure(
        "UPDATE",
        &json!({ "name": "S", "num_replicas": 3, "retention": "interest" }),
    );
    let snapshots = [(); 2].map(|()| {
        publish(&mut servers);
        servers.wait(Duration::from_secs(3));
        servers.disk(2).clone()
    });
    publish(&mut servers);
    for snapshot in snapshots {
        servers.stop(2);
        servers.servers[2].disk = snapshot;
        servers.start(2);
        servers.wait(Duration::from_secs(30));
    }
    let leader = servers.await_stream_leader("S");
    if leader.0 != 2 {
        servers.call(leader, Request::StepDown { to: Some(servers.peer(2)) });
    }
    servers.wait_for("the restored server leads", |it| it.stream_leader("S") == Some(2));
    for _ in 0..13 {
        let delivery =
            servers.request("$JS.API.CONSUMER.MSG.NEXT.S.C", "", "").expect("a delivery");
        servers.request(str::from_utf8(&delivery.reply).unwrap(), "", "");
    }
    await_replicas(&mut servers, 3, 0);
}
