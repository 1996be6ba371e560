//! Streams and consumers from their creation to their removal, by JetStream's API.

use bytes::Bytes;
use jetwake::event::{ConsumerAction, Request};
use jetwake::ids::Sequence;
use jetwake::time::Duration;
use jetwake::wire::ApiError;
use serde_json::json;

use crate::rig::{META, Servers, api, ok, stream_config};

fn stream(name: &str, more: &str) -> String {
    stream_config(name, 3, more)
}

fn create(servers: &mut Servers, name: &str) {
    servers.create_stream(name, &stream(name, ""));
}

/// Fails if `Node::follow_assignments` opens nothing, or a removal erases nothing.
#[test]
fn a_stream_lives_from_its_creation_to_its_removal() {
    let mut servers = Servers::led(3);
    let answer = servers.api("STREAM.CREATE.S", &stream("S", ""));
    assert_eq!(answer["type"], "io.nats.jetstream.api.v1.stream_create_response");
    assert_eq!(answer["did_create"], true);
    assert_eq!(answer["config"]["max_msgs"], -1, "what was left out is filled in");
    assert_eq!(answer["config"]["metadata"]["_nats.req.level"], "0");
    assert_eq!(answer["cluster"]["name"], "C");
    assert_eq!(servers.publish("S", "S.a", "one")["seq"], 1);
    servers.wait(Duration::from_secs(2));
    assert!((0..3).all(|at| servers.stored(at, "S") == Some(1)));

    // The same again is no error, and changes nothing.
    let again = servers.api("STREAM.CREATE.S", &stream("S", ""));
    assert_eq!((&again["did_create"], &again["error"]), (&json!(null), &json!(null)), "{again}");
    assert_eq!(again["cluster"]["raft_group"], answer["cluster"]["raft_group"]);

    servers.restart_as_they_are();
    assert_eq!(servers.publish("S", "S.a", "two")["seq"], 2, "it goes on after a restart");
    servers.wait(Duration::from_secs(2));
    assert!((0..3).all(|at| servers.stored(at, "S") == Some(2)));
    servers.restart();
    assert_eq!(servers.publish("S", "S.a", "three")["seq"], 3, "and from a snapshot");
    let info = servers.api("STREAM.INFO.S", "");
    assert_eq!(info["state"]["messages"], 3);
    assert_eq!(info["created"], answer["created"]);

    let answer = servers.api("STREAM.DELETE.S", "");
    assert_eq!(answer["success"], true, "{answer}");
    servers.wait(Duration::from_secs(2));
    assert!((0..3).all(|at| servers.on_disk(at).is_empty()));
    assert!((0..3).all(|at| servers.group(at, "S").is_none()));
    assert_eq!(servers.refused("STREAM.INFO.S", ""), Some(10059));
    servers.restart();
    assert!((0..3).all(|at| servers.opened(at).is_empty()));
    create(&mut servers, "S");
    assert_eq!(servers.publish("S", "S.a", "anew")["seq"], 1, "nothing of the old one is left");
    assert_eq!(servers.complaints, [""; 0]);
}

/// Fails if an installed snapshot closes or erases nothing, or opens nothing.
#[test]
fn a_server_that_was_away_catches_up_with_what_was_assigned() {
    let mut servers = Servers::led(3);
    for name in ["KEPT", "GONE", "ANEW"] {
        create(&mut servers, name);
        servers.publish(name, &format!("{name}.a"), "one");
    }
    servers.wait(Duration::from_secs(3));
    let away = servers.meta_follower();
    let before = servers.on_disk(away);
    assert_eq!(before.len(), 3);
    servers.stop(away);
    servers.wait(Duration::from_secs(15));
    let answer = servers.api("STREAM.UPDATE.KEPT", &stream("KEPT", r#","max_msg_size":3"#));
    assert_eq!(answer["config"]["max_msg_size"], 3, "{answer}");
    for name in ["GONE", "ANEW"] {
        assert_eq!(servers.api(&format!("STREAM.DELETE.{name}"), "")["success"], true);
    }
    create(&mut servers, "ANEW");
    create(&mut servers, "NEW");
    // The others have compacted their logs into snapshots.
    servers.snapshot_meta(servers.others(away));
    servers.start(away);
    servers.wait(Duration::from_secs(20));
    for name in ["KEPT", "ANEW", "NEW"] {
        assert!(servers.group(away, name).is_some(), "{name}");
    }
    assert_eq!(servers.group(away, "GONE"), None);
    let after = servers.on_disk(away);
    assert_eq!(after.len(), 3, "GONE and the old ANEW are erased: {after:?}");
    assert_eq!(after.iter().filter(|name| before.contains(name)).count(), 1);
    assert!(servers.healthy(away));
    // It has what was published meanwhile, and holds to the new configuration.
    assert_eq!(servers.publish("KEPT", "KEPT.a", "two")["seq"], 2);
    servers.wait(Duration::from_secs(2));
    assert_eq!(servers.stored(away, "KEPT"), Some(2));
    let long = servers.publish("KEPT", "KEPT.a", "four");
    assert_eq!(long["error"]["err_code"], 10054, "{long}");
}

/// It stops again when it has the snapshot that does not name the stream any more, in place of the
/// log that did, and not yet what comes behind it.
///
/// Fails if `Meta::install` leaves until later what a snapshot says to be gone.
#[test]
fn removed_groups_are_erased_by_a_server_that_restarts_twice() {
    let mut servers = Servers::led(3);
    create(&mut servers, "GONE");
    servers.wait(Duration::from_secs(2));
    let away = servers.meta_follower();
    servers.stop(away);
    assert_eq!(servers.api("STREAM.DELETE.GONE", "")["success"], true);
    servers.snapshot_meta(servers.others(away));
    create(&mut servers, "NEW");
    servers.wait(Duration::from_secs(2));
    assert_eq!(servers.on_disk(away).len(), 1);
    servers.start(away);
    servers.wait_for("a snapshot", |servers| servers.has_meta_snapshot(away));
    assert!(servers.group(away, "NEW").is_none(), "it would be too late");
    servers.restart_each([away]);
    servers.wait(Duration::from_secs(20));
    assert!(servers.group(away, "NEW").is_some());
    assert_eq!(servers.on_disk(away).len(), 1, "{:?}", servers.on_disk(away));
    assert_eq!(servers.complaints, [""; 0]);
}

/// Fails if a snapshot that a running server is sent erases nothing, or closes nothing.
#[test]
fn a_partitioned_server_learns_of_removals_from_a_snapshot() {
    let mut servers = Servers::led(3);
    create(&mut servers, "KEPT");
    create(&mut servers, "GONE");
    servers.wait(Duration::from_secs(2));
    let away = servers.meta_follower();
    servers.cut_off(away, true);
    servers.wait(Duration::from_secs(1));
    assert_eq!(servers.api("STREAM.DELETE.GONE", "")["success"], true);
    create(&mut servers, "NEW");
    servers.snapshot_meta(servers.others(away));
    assert!(servers.group(away, "GONE").is_some());
    servers.cut_off(away, false);
    servers.wait(Duration::from_secs(20));
    assert!(servers.group(away, "GONE").is_none() && servers.group(away, "NEW").is_some());
    assert_eq!(servers.on_disk(away).len(), 2);
}

/// Fails if `Meta::apply` does each step at once during a recovery.
#[test]
fn a_restart_never_opens_a_stream_that_was_created_and_removed() {
    let mut servers = Servers::led(3);
    create(&mut servers, "A");
    create(&mut servers, "B");
    servers.wait(Duration::from_secs(2));
    let first = servers.opened(0);
    assert_eq!(servers.api("STREAM.DELETE.A", "")["success"], true);
    create(&mut servers, "A");
    servers.wait(Duration::from_secs(2));
    servers.restart_as_they_are();
    for at in 0..3 {
        let opened = servers.opened(at);
        assert_eq!(opened.len(), 2, "{opened:?}");
        assert_eq!(opened.iter().filter(|name| first.contains(name)).count(), 1, "only B's");
    }
}

/// Fails if a removal that was committed and not performed before a crash is forgotten.
#[test]
fn groups_removed_during_a_crash_are_erased_after_the_restart() {
    let mut servers = Servers::led(3);
    create(&mut servers, "A");
    servers.wait(Duration::from_secs(2));
    let away = servers.meta_follower();
    servers.stop(away);
    assert_eq!(servers.on_disk(away).len(), 1);
    assert_eq!(servers.api("STREAM.DELETE.A", "")["success"], true);
    // By the log, behind the assignment that it has there: never opened, and erased.
    servers.start(away);
    servers.wait(Duration::from_secs(5));
    assert_eq!((servers.opened(away), servers.on_disk(away)), (vec![], vec![]));
}

/// Fails if the wait for a leader has no end.
#[test]
fn a_server_alone_begins_with_what_its_disk_says() {
    let mut servers = Servers::led(3);
    create(&mut servers, "A");
    servers.wait(Duration::from_secs(2));
    servers.snapshot_meta([0]);
    servers.stop_each(0..3);
    servers.start(0);
    servers.wait(Duration::from_secs(5));
    assert_eq!(servers.group(0, "A"), None, "others may know more");
    servers.wait(Duration::from_secs(6));
    assert!(servers.group(0, "A").is_some());
}

/// Fails if only a snapshot says what is committed: a server alone kept all streams closed that came after it.
#[test]
fn a_server_alone_begins_with_what_its_log_says_to_be_committed() {
    let mut servers = Servers::led(3);
    for name in ["A", "B"] {
        create(&mut servers, name);
        servers.wait(Duration::from_secs(2));
    }
    servers.stop_each(0..3);
    servers.start(0);
    servers.wait(Duration::from_secs(11));
    assert!(servers.group(0, "A").is_some(), "no later record says so of B");
}

/// Fails if a running stream is not notified of an update.
#[test]
fn leader_side_checks_can_be_updated_while_a_stream_runs() {
    let mut servers = Servers::led(3);
    create(&mut servers, "S");
    assert_eq!(servers.publish("S", "S.a", "one")["seq"], 1);
    let wider = r#"{"name":"S","subjects":["S.>","T.>"],"num_replicas":3,"description":"wider"}"#;
    let answer = servers.api("STREAM.UPDATE.S", wider);
    assert_eq!(answer["config"]["description"], "wider", "{answer}");
    servers.wait(Duration::from_secs(2));
    assert_eq!(servers.publish("S", "T.a", "two")["seq"], 2);
    servers.restart();
    assert_eq!(servers.publish("S", "T.a", "three")["seq"], 3);
}

#[test]
fn an_update_keeps_the_first_sequence() {
    let mut servers = Servers::led(3);
    servers.api("STREAM.CREATE.S", &stream("S", r#","first_seq":22"#));
    for more in ["", r#","first_seq":5"#] {
        let updated = servers.api("STREAM.UPDATE.S", &stream("S", more));
        assert_eq!(updated["config"]["first_seq"], 22, "{updated}");
    }
    servers.wait(Duration::from_secs(2));
    assert_eq!(servers.publish("S", "S.a", "one")["seq"], 22);
}

#[test]
fn a_transform_may_omit_its_source_or_its_destination() {
    let mut servers = Servers::led(1);
    for (name, config) in [
        ("A", r#""subject_transform":{"dest":"to.>"}"#),
        ("B", r#""sources":[{"name":"A","subject_transforms":[{"src":"to.>"}]}]"#),
        ("C", r#""mirror":{"name":"A","subject_transforms":[{"dest":"copy.>"}]}"#),
    ] {
        let request = format!(r#"{{"name":"{name}",{config}}}"#);
        let created = servers.api(&format!("STREAM.CREATE.{name}"), &request);
        assert_eq!(created["config"]["name"], name, "{created}");
    }
}

#[test]
fn the_creation_of_a_mirror_with_a_duplicate_window_can_be_repeated() {
    let mut servers = Servers::led(1);
    let request = r#"{"name":"M","mirror":{"name":"O"},"duplicate_window":1000000000}"#;
    for _ in 0..2 {
        let created = servers.api("STREAM.CREATE.M", request);
        assert_eq!(created["config"]["duplicate_window"], 1_000_000_000, "{created}");
    }
}

/// Fails if the log of a stream that is led does not say at once how the stream is.
#[test]
fn a_new_stream_takes_a_message_as_soon_as_it_is_led() {
    let mut servers = Servers::led(1);
    servers.api("STREAM.CREATE.S", r#"{"name":"S"}"#);
    assert_eq!(servers.publish("S", "S", "one")["seq"], 1);
}

/// Fails if decisions do not see what is in flight.
#[test]
fn two_conflicting_concurrent_requests_do_not_both_succeed() {
    let mut servers = Servers::led(3);
    let leader = servers.meta_leader();
    // The followers are gone: nothing is committed.
    let others = servers.others(leader);
    servers.stop_each(others.clone());
    let first = servers.ask(leader, META, api("STREAM.CREATE.A", &stream("A", "")));
    let overlapping = r#"{"name":"B","subjects":["A.b"]}"#;
    let second = servers.ask(leader, META, api("STREAM.CREATE.B", overlapping));
    assert_eq!(servers.answer(first), None);
    let refused = servers.answer(second).expect("it is refused at once");
    assert_eq!(refused["error"]["err_code"], 10065, "{refused}");
    let gone = servers.ask(leader, META, api("STREAM.DELETE.A", ""));
    let second = servers.ask(leader, META, api("STREAM.CREATE.B", overlapping));
    assert_eq!(servers.answer(second), None, "A is as good as removed");
    servers.start_each(others);
    servers.wait(Duration::from_secs(20));
    for id in [first, gone, second] {
        assert!(servers.answer(id).is_some());
    }
    assert!(servers.group(leader, "A").is_none());
}

/// Fails if a client gets the outcome of another client's entry.
#[test]
fn a_client_gets_the_outcome_of_its_own_request() {
    let mut servers = Servers::led(3);
    let leader = servers.meta_leader();
    let others = servers.others(leader);
    servers.stop_each(others.clone());
    let payload = crate::consumer("ELSEWHERE", "d").encode_remove();
    servers.ask(leader, META, Request::Forward { payload });
    let request = servers.ask(leader, META, api("STREAM.CREATE.A", &stream("A", "")));
    servers.start_each(others);
    servers.wait(Duration::from_secs(5));
    let response = servers.answer(request).expect("it is told");
    assert_eq!(response["did_create"], true, "{response}");
}

/// Fails if a waiting client is not answered when leadership ends.
#[test]
fn a_waiting_client_is_answered_when_the_leader_loses_its_followers() {
    let mut servers = Servers::led(3);
    let leader = servers.meta_leader();
    servers.stop_each(servers.others(leader));
    let id = servers.ask(leader, META, api("STREAM.CREATE.A", &stream("A", "")));
    servers.wait(Duration::from_secs(30));
    let response = servers.answer(id).expect("it is told");
    assert_eq!(response["error"]["err_code"], 10008, "{response}");
    assert_eq!(response["type"], "io.nats.jetstream.api.v1.stream_create_response");
    let id = servers.ask(leader, META, api("STREAM.INFO.A", ""));
    assert_eq!(servers.answer(id).expect("at once")["error"]["err_code"], 10009);
}

/// Fails if a forwarded entry is not checked before it is proposed.
#[test]
fn an_entry_that_no_member_could_apply_is_not_proposed() {
    let mut servers = Servers::led(3);
    let leader = servers.meta_leader();
    for entry in [&b"\x04nothing of mine"[..], b"\x00{", b"", b"\xff"] {
        let payload = Bytes::copy_from_slice(entry);
        let id = servers.ask(leader, META, Request::Forward { payload });
        let answer = servers.answer(id).expect("at once");
        assert_eq!(answer["error"]["err_code"], 10025, "{answer}");
    }
    servers.wait(Duration::from_secs(3));
    create(&mut servers, "S");
    assert_eq!(servers.complaints, [""; 0]);
}

#[test]
fn consumers_are_created_changed_told_of_and_removed() {
    let mut servers = Servers::led(3);
    create(&mut servers, "S");
    let answer = servers.create_consumer("S", "d", "");
    assert_eq!(answer["type"], "io.nats.jetstream.api.v1.consumer_create_response");
    assert_eq!((&answer["name"], &answer["stream_name"]), (&json!("d"), &json!("S")), "{answer}");
    assert_eq!(answer["config"]["max_ack_pending"], 1000);
    let answer = servers.create_consumer("S", "d", r#","description":"mine""#);
    assert_eq!(answer["config"]["description"], "mine");
    servers.restart();
    servers.await_consumer_leader("S", "d");
    let info = servers.api("CONSUMER.INFO.S.d", "");
    assert_eq!(info["config"]["description"], "mine", "{info}");
    let names = servers.api("CONSUMER.NAMES.S", "");
    assert_eq!((&names["consumers"], &names["total"]), (&json!(["d"]), &json!(1)));
    let list = servers.api("CONSUMER.LIST.S", "");
    assert_eq!((&list["consumers"][0]["name"], &list["limit"]), (&json!("d"), &json!(256)));
    assert_eq!(servers.api("STREAM.INFO.S", "")["state"]["consumer_count"], 1);
    assert_eq!(servers.api("CONSUMER.DELETE.S.d", "")["success"], true);
    assert_eq!(servers.refused("CONSUMER.INFO.S.d", ""), Some(10014));
    assert_eq!(servers.api("CONSUMER.NAMES.S", "")["consumers"], json!([]));
}

/// Fails if servers are named by their ids, or if what is said of the server that answers is kept.
#[test]
fn an_answer_names_the_servers_and_the_version_of_the_one_that_answers() {
    let mut servers = Servers::led(3);
    let request = r#"{"stream_name":"S","config":{"durable_name":"d","num_replicas":3}}"#;
    let level = jetwake::wire::api_level::API_LEVEL.to_string();
    for (subject, payload) in [
        ("STREAM.CREATE.S", stream("S", "")),
        ("STREAM.UPDATE.S", stream("S", "")),
        ("CONSUMER.CREATE.S.d", request.into()),
        ("STREAM.INFO.S", String::new()),
        ("CONSUMER.INFO.S.d", String::new()),
    ] {
        let response = servers.api(subject, &payload);
        let metadata = &response["config"]["metadata"];
        let version = (&metadata["_nats.ver"], &metadata["_nats.level"]);
        assert_eq!(version, (&json!(env!("CARGO_PKG_VERSION")), &json!(level)), "{response}");
        let cluster = &response["cluster"];
        let replicas = cluster["replicas"].as_array().expect("it has replicas").iter();
        let leader = Some(&cluster["leader"]).filter(|leader| !leader.is_null());
        let mut named: Vec<_> = replicas.map(|one| &one["name"]).chain(leader).collect();
        named.sort_by_key(|name| name.to_string());
        assert_eq!(named, ["n1", "n2", "n3"], "{response}");
        servers.wait(Duration::from_secs(5));
    }
    let kept = servers.assigned(0, "S").expect("it is assigned").config.metadata;
    assert_eq!(kept.into_keys().collect::<Vec<_>>(), ["_nats.req.level"]);
}

#[test]
fn streams_are_named_and_listed_in_parts() {
    let mut servers = Servers::led(3);
    for name in ["A", "B", "C"] {
        create(&mut servers, name);
    }
    servers.wait(Duration::from_secs(2));
    let names = servers.api("STREAM.NAMES", "");
    assert_eq!(names["streams"], json!(["A", "B", "C"]));
    let rest = servers.api("STREAM.NAMES", r#"{"offset":2}"#);
    assert_eq!((&rest["streams"], &rest["total"]), (&json!(["C"]), &json!(3)));
    // As async-nats asks.
    let all = servers.api("STREAM.NAMES", r#"{"offset":0,"subject":null}"#);
    assert_eq!(all["total"], names["total"], "{all}");
    let of = servers.api("STREAM.NAMES", r#"{"subject":"B.x"}"#);
    assert_eq!(of["streams"], json!(["B"]));
    let list = servers.api("STREAM.LIST", r#"{"offset":1}"#);
    let response: Vec<_> =
        list["streams"].as_array().expect("a list").iter().map(|s| &s["config"]["name"]).collect();
    assert_eq!(response, ["B", "C"]);
    assert_eq!(list["missing"], json!(null));
}

/// Fails if a consumer's group is not opened, replicates nothing, or forgets its state.
#[test]
fn a_consumer_knows_what_it_delivered_wherever_it_goes_on() {
    let mut servers = Servers::led(3);
    create(&mut servers, "S");

    servers.create_consumer("S", "d", "");
    let at = Sequence::new;
    let deliver = |sequence| ConsumerAction::Deliver { sequence: at(sequence) };
    let acknowledge = |sequence, delivery| ConsumerAction::Acknowledge {
        sequence: at(sequence),
        delivery: at(delivery),
    };
    let first = json!({ "consumer_seq": 1, "stream_seq": 1, "deliveries": 1 });
    assert_eq!(servers.step("S", "d", deliver(1)), first);
    servers.step("S", "d", deliver(2));
    assert_eq!(servers.step("S", "d", deliver(1))["deliveries"], 2);
    assert_eq!(servers.step("S", "d", acknowledge(1, 1))["success"], true);
    let response = |servers: &mut Servers| {
        let info = servers.api("CONSUMER.INFO.S.d", "");
        let pair = |field: &str| {
            (info[field]["consumer_seq"].as_u64(), info[field]["stream_seq"].as_u64())
        };
        (pair("delivered"), pair("ack_floor"), info["num_ack_pending"].as_u64())
    };
    let expected = ((Some(3), Some(2)), (Some(1), Some(1)), Some(1));
    servers.wait(Duration::from_secs(2));
    assert_eq!(response(&mut servers), expected);
    // From the log, and from a snapshot of it.
    servers.restart_as_they_are();
    servers.await_consumer_leader("S", "d");
    servers.wait(Duration::from_secs(2));
    assert_eq!(response(&mut servers), expected);
    (0..3).for_each(|at| servers.snapshot_consumer(at, "S", "d"));
    servers.restart();
    assert_eq!(servers.step("S", "d", deliver(2))["deliveries"], 2);
    assert_eq!(servers.step("S", "d", acknowledge(2, 2))["success"], true);
    servers.wait(Duration::from_secs(2));
    let expected = ((Some(4), Some(2)), (Some(4), Some(2)), Some(0));
    assert_eq!(response(&mut servers), expected);
    assert_eq!(servers.on_disk(0).len(), 2);
    assert_eq!(servers.api("CONSUMER.DELETE.S.d", "")["success"], true);
    servers.wait(Duration::from_secs(2));
    assert!((0..3).all(|at| servers.on_disk(at).len() == 1), "only the stream is left");
    assert_eq!(servers.complaints, [""; 0]);
}

/// Fails if a consumer that delivers once reports redeliveries.
#[test]
fn a_message_terminated_after_one_delivery_is_not_counted_as_redelivered() {
    let mut servers = Servers::led(3);
    create(&mut servers, "S");
    for (most, again) in [(1, 0), (2, 1)] {
        servers.create_consumer("S", "d", &format!(r#","max_deliver":{most}"#));
        for _ in 0..=most {
            servers.step("S", "d", ConsumerAction::Deliver { sequence: Sequence::new(1) });
        }
        let info = servers.api("CONSUMER.INFO.S.d", "");
        assert_eq!(
            (&info["num_ack_pending"], &info["num_redelivered"]),
            (&json!(0), &json!(again))
        );
        assert_eq!(servers.api("CONSUMER.DELETE.S.d", "")["success"], true);
    }
}

/// Fails if a running consumer is not notified of its pause.
#[test]
fn a_consumer_pauses_until_it_is_resumed() {
    let mut servers = Servers::led(3);
    create(&mut servers, "S");

    servers.create_consumer("S", "d", "");
    let deliver = |sequence| ConsumerAction::Deliver { sequence: Sequence::new(sequence) };
    assert_eq!(servers.step("S", "d", deliver(1))["deliveries"], 1);
    let response = servers.api("CONSUMER.PAUSE.S.d", r#"{"pause_until":"2100-01-01T00:00:00Z"}"#);
    assert_eq!(
        (&response["paused"], &response["pause_until"]),
        (&json!(true), &json!("2100-01-01T00:00:00Z"))
    );
    servers.wait(Duration::from_secs(1));
    assert_eq!(servers.step("S", "d", deliver(2))["error"]["err_code"], 10008);
    let info = servers.api("CONSUMER.INFO.S.d", "");
    assert_eq!(
        (&info["paused"], &info["config"]["metadata"]["_nats.req.level"]),
        (&json!(true), &json!("1"))
    );
    // A change of the consumer leaves the pause as it is, and so does a restart.
    servers.create_consumer("S", "d", "");
    servers.restart();
    assert_eq!(servers.step("S", "d", deliver(2))["error"]["err_code"], 10008);
    let response = servers.api("CONSUMER.PAUSE.S.d", "");
    assert_eq!(
        (&response["paused"], &response["error"]),
        (&json!(false), &json!(null)),
        "{response}"
    );
    servers.wait(Duration::from_secs(1));
    assert_eq!(servers.step("S", "d", deliver(2))["deliveries"], 1);
    let response = servers.api("CONSUMER.PAUSE.S.e", "");
    assert_eq!(
        (&response["error"]["err_code"], &response["paused"]),
        (&json!(10014), &json!(false))
    );
}

/// Fails if the preferred server waits for as long as the others.
#[test]
fn a_new_stream_quickly_elects_its_preferred_leader() {
    let mut leaders = std::collections::BTreeSet::new();
    let mut servers = Servers::led(3);
    for number in 0..8 {
        let name = format!("S{number}");
        create(&mut servers, &name);
        servers.wait(Duration::from_millis(3500));
        let leader = servers.stream_leader(&name).expect("it has a leader after three heartbeats");
        let snapshot = servers.meta_snapshot();
        let stream = snapshot.streams.iter().find(|stream| stream.stream.config.name == name);
        let preferred = stream.expect("it is assigned").stream.group.preferred;
        assert_eq!(preferred, Some(servers.peer(leader)));
        leaders.insert(leader);
    }
    assert!(leaders.len() > 1, "not always the same");
}

#[test]
fn a_deposed_leader_does_not_deny_a_stream_that_its_successor_has_created() {
    let mut servers = Servers::led(3);
    let deposed = servers.meta_leader();
    servers.cut_off(deposed, true);
    let other_leader = |servers: &Servers| {
        (0..3).find(|at| {
            *at != deposed && servers.node(*at).status(META).unwrap().leader_since.is_some()
        })
    };
    servers.wait_for("a successor", |servers| other_leader(servers).is_some());
    servers.wait(Duration::from_millis(100));
    let successor = other_leader(&servers).unwrap();
    ok(servers.call((successor, META), api("STREAM.CREATE.S", r#"{"name":"S"}"#)));
    let requests = [
        api("STREAM.INFO.S", ""),
        api("STREAM.DELETE.S", ""),
        api("CONSUMER.CREATE.S.C", r#"{"stream_name":"S","config":{"durable_name":"C"}}"#),
    ];
    for id in requests.map(|request| servers.ask(deposed, META, request)) {
        servers.wait_for("an answer", |servers| servers.answers.contains_key(&id));
        let answer = servers.answer(id).unwrap();
        assert_eq!(answer["error"]["description"], ApiError::CLUSTER_NOT_LEADER.description[..]);
    }
}
