//! The JetStream service, as NATS clients see it. The rig fails a test if a request gets a second
//! response, or a message exceeds `max_payload`.

use jetwake::config::{GroupConfig, GroupKind};
use jetwake::event::{Event, Request};
use jetwake::ids::{ByteCount, GroupName};
use jetwake::options::{ClientOptions, ConfiguredStream};
use jetwake::time::Duration;
use jetwake::wire::StreamConfig;
use serde_json::{Value, json};

use crate::rig::nats::json;
use crate::rig::{META, Servers, code, consumer_request, ok, server_name};

const SECOND: Duration = Duration::from_secs(1);

/// The configuration of a stream that captures the subjects below its name.
fn config(name: &str, replicas: u64) -> Value {
    json!({"name": name, "subjects": [format!("{name}.>")], "num_replicas": replicas})
}

/// Servers with the stream `S` and its consumer `C`.
fn with_consumer(count: usize, replicas: u64) -> Servers {
    let mut servers = Servers::serving(count);
    servers.js_create(config("S", replicas));
    servers.js_consumer("S", "C", json!({}));
    servers
}

/// Three servers with the stream `A` in their settings, and `B` in those of the last one only.
fn configured(meta: bool, leaf: bool) -> Servers {
    let mut servers = Servers::serving_with(3, |config, options| {
        let mut clients = ClientOptions::default();
        (clients.leaf, clients.cluster) = (leaf, "C".into());
        config.groups.truncate(usize::from(meta));
        for (stream, members) in [("A", 0..3), ("B", 2..3)] {
            let subjects = vec![format!("{stream}.>")];
            clients.configured_streams.push(ConfiguredStream::new(stream.into(), subjects.clone()));
            let members: Vec<_> = members.map(server_name).collect();
            let num_replicas = members.len() as i64;
            let kind = GroupKind::Stream(StreamConfig {
                num_replicas,
                ..StreamConfig::new(stream, subjects)
            });
            let name = GroupName::new(stream).expect("a valid name");
            let group =
                members.contains(&config.name).then_some(GroupConfig { name, members, kind });
            config.groups.extend(group);
        }
        options.clients = Some(clients);
    });
    servers.wait(SECOND * 20);
    servers
}

#[test]
fn a_change_has_taken_effect_when_its_response_arrives() {
    let mut servers = Servers::serving(5);
    for (round, replicas) in [1, 3, 5].into_iter().cycle().take(9).enumerate() {
        let mut config = config("S", replicas);
        config["storage"] = json!(["file", "memory"][round % 2]);
        let created = servers.js_create(config.clone());
        assert_eq!(created["did_create"], true);
        assert_eq!(servers.client_send("S.a", "", "", "one"), 1, "only the leader subscribes");
        assert_eq!(servers.js_publish("S.a", "two")["seq"], 2);
        assert_eq!(servers.js_create(config.clone())["created"], created["created"]);

        servers.js_consumer("S", "C", json!({}));
        assert_eq!(servers.js("CONSUMER.INFO.S.C", "")["name"], "C");
        let until = r#"{"pause_until":"2030-01-01T00:00:00Z"}"#;
        assert_eq!(servers.js("CONSUMER.PAUSE.S.C", until)["paused"], true);
        assert_eq!(servers.js("CONSUMER.INFO.S.C", "")["paused"], true);

        (config["subjects"], config["max_msgs"]) = (json!(["moved"]), json!(1));
        let state = &servers.js("STREAM.UPDATE.S", &config.to_string())["state"];
        assert_eq!((&state["messages"], &state["consumer_count"]), (&json!(1), &json!(1)));
        assert_eq!(servers.request("S.a", "", ""), None);
        assert_eq!(servers.js_publish("moved", "three")["seq"], 3);

        assert_eq!(servers.js("CONSUMER.DELETE.S.C", "")["success"], true);
        assert_eq!(code(&servers.js("CONSUMER.INFO.S.C", "")), Some(10014));
        assert_eq!(servers.js("STREAM.DELETE.S", "")["success"], true);
        assert_eq!(servers.request("moved", "", ""), None);
        assert_eq!(code(&servers.js("STREAM.INFO.S", "")), Some(10059));
    }
    servers.wait(SECOND * 40);
    servers.restart_as_they_are();
    assert_eq!(servers.complaints, [""; 0]);
}

/// The followers commit and apply a change without the meta leader, and one of them responds.
#[test]
fn a_meta_leader_with_a_slow_disk_reads_the_changes_that_clients_have_seen() {
    // A stream whose first leader had the slow disk would not be created in time.
    let mut new = config("N", 2);
    new["placement"] = json!({ "tags": ["fast"] });
    let new = new.to_string();
    for (change, payload, read, pointer, expected) in [
        ("CONSUMER.DELETE.S.C", "", "CONSUMER.NAMES.S", "/total", 0),
        ("CONSUMER.DELETE.S.C", "", "CONSUMER.INFO.S.C", "/error/err_code", 10014),
        ("STREAM.DELETE.S", "", "STREAM.LIST", "/total", 0),
        ("STREAM.DELETE.S", "", "STREAM.INFO.S", "/error/err_code", 10059),
        ("STREAM.CREATE.N", &new, "STREAM.NAMES", "/total", 2),
        ("STREAM.CREATE.N", &new, "STREAM.INFO.N", "/config/num_replicas", 2),
        ("STREAM.CREATE.N", &new, "INFO", "/streams", 2),
    ] {
        let mut servers = with_consumer(3, 3);
        let slow = servers.meta_leader();
        servers.others(slow).into_iter().for_each(|at| servers.tag(at, &["fast"]));
        let other = json!({"placement": {"preferred": server_name((slow + 1) % 3)}}).to_string();
        if servers.stream_leader("S") == Some(slow) {
            ok(servers.js("STREAM.LEADER.STEPDOWN.S", &other));
        }
        if servers.consumer_leader("S", "C") == Some(slow) {
            ok(servers.js("CONSUMER.LEADER.STEPDOWN.S.C", &other));
        }
        servers.wait(SECOND);
        servers.with_slow_disk(slow, |servers| {
            ok(servers.js(change, payload));
            servers.client_send(&format!("$JS.API.{read}"), "_REQUEST.read", "", "");
        });
        servers.wait(SECOND);
        let responses = servers.received("_REQUEST.read");
        let values: Vec<_> =
            responses.iter().map(|one| json(one).pointer(pointer).cloned()).collect();
        assert_eq!(values, [Some(json!(expected))], "{read} after {change}");
    }
}

#[test]
fn a_creation_that_a_deletion_overtakes_gets_a_response() {
    let mut servers = Servers::serving(1);
    servers.client_queue("$JS.API.STREAM.CREATE.S", "_REQUEST.create", "", r#"{"name":"S"}"#);
    servers.client_queue("$JS.API.STREAM.DELETE.S", "_REQUEST.delete", "", "");
    servers.wait(SECOND / 2);
    assert_eq!(servers.received("_REQUEST.create").len(), 1);
    assert_eq!(json(&servers.received("_REQUEST.delete")[0])["success"], true);
    servers.wait(SECOND * 2);
    assert_eq!(servers.received("_REQUEST.*"), []);
}

#[test]
fn a_creation_in_the_record_of_its_deletion_gets_no_second_response() {
    let mut servers = Servers::serving(3);
    servers.write_times.extend((0..3).map(|at| (at, SECOND / 20)));
    for name in (0..20).map(|number| format!("S{number}")) {
        let (reply, request) = (format!("_REQUEST.{name}"), config(&name, 3).to_string());
        servers.client_queue(&format!("$JS.API.STREAM.CREATE.{name}"), &reply, "", &request);
        servers.client_queue(&format!("$JS.API.STREAM.DELETE.{name}"), "", "", "");
    }
    servers.wait(SECOND * 5);
    assert_eq!(servers.received("_REQUEST.S19").len(), 1);
}

#[test]
fn creations_that_share_a_reply_subject_each_get_a_response() {
    let mut servers = Servers::serving(3);
    servers.listen("reply", "");
    // Slow disks make the requests share records.
    servers.write_times.extend((0..3).map(|at| (at, SECOND / 20)));
    for name in ["A", "B"].repeat(100) {
        let request = config(name, 3).to_string();
        servers.client_queue(&format!("$JS.API.STREAM.CREATE.{name}"), "reply", "", &request);
    }
    servers.wait(SECOND * 5);
    assert_eq!(servers.received("reply").len(), 200);
}

#[test]
fn a_creation_gets_one_response_if_its_first_leader_never_serves() {
    const STEP: Duration = Duration::from_millis(100);
    for (is_killed, steps) in (1..8).flat_map(|steps| [(false, steps), (true, steps)]) {
        let mut servers = Servers::serving(3);
        servers.js_create(json!({"name": "S", "num_replicas": 3}));
        let slow = servers.await_stream_leader("S").0;
        servers.transfer_meta((slow + 1) % 3);
        servers.listen("$JS.EVENT.ADVISORY.*.CREATED.>", "");
        servers.listen("reply.>", "");
        servers.write_times.insert(slow, STEP);
        for name in ["A", "B", "C", "D", "E", "F"] {
            let stream = json!({"name": name, "num_replicas": 3});
            let consumer = json!({"stream_name": "S", "config": {"durable_name": name}});
            for (action, request) in [("STREAM.CREATE", stream), ("CONSUMER.CREATE.S", consumer)] {
                let [subject, reply] =
                    ["$JS.API", "reply"].map(|prefix| format!("{prefix}.{action}.{name}"));
                servers.client_send(&subject, &reply, "", &request.to_string());
            }
        }
        servers.wait(STEP * steps - STEP / 2);
        match is_killed {
            true => servers.stop(slow),
            false => servers.handle(slow, Event::LameDuck),
        }
        servers.wait(SECOND * 20);
        let responses = servers.received("reply.>");
        responses.iter().for_each(|it| _ = ok(json(it)));
        let advisories = servers.received("$JS.EVENT.ADVISORY.*.CREATED.>").len();
        assert_eq!((responses.len(), advisories), (12, 12), "{is_killed} {steps}");
    }
}

#[test]
fn a_server_that_learns_of_a_change_from_a_snapshot_responds_to_it() {
    let mut servers = Servers::serving(3);
    servers.js_create(json!({"name": "S"}));
    servers.js_consumer("S", "old", json!({}));
    let host = servers.hosts("S")[0];
    servers.transfer_meta((host + 1) % 3);
    servers.listen("reply.*", "");
    servers.behind.insert(host);
    for name in ["old", "new"] {
        let config = json!({"durable_name": name, "ack_policy": "explicit", "max_deliver": 7});
        let request = json!({"stream_name": "S", "config": config}).to_string();
        let subject = format!("$JS.API.CONSUMER.CREATE.S.{name}");
        servers.client_send(&subject, &format!("reply.{name}"), "", &request);
    }
    servers.wait(SECOND * 2);
    assert_eq!(servers.received("reply.*"), []);
    servers.snapshot_meta(servers.others(host));
    servers.behind.clear();
    servers.wait(SECOND * 10);
    let responses = servers.received("reply.*");
    let values: Vec<_> =
        responses.iter().map(|it| json(it)["config"]["max_deliver"].take()).collect();
    assert_eq!(values, [7, 7]);
}

#[test]
fn a_batch_of_the_largest_size_is_committed_by_an_end_marker() {
    let mut servers = Servers::serving_with(1, |config, _| config.limits.batch_messages = 3);
    servers.js_create(json!({"name": "S", "allow_atomic": true}));
    for (size, stored) in [(3, json!(3)), (4, Value::Null)] {
        let header = |number, more| {
            format!("NATS/1.0\r\nNats-Batch-Id: b\r\nNats-Batch-Sequence: {number}\r\n{more}\r\n")
        };
        for number in 1..=size {
            servers.client_send("S", "", &header(number, ""), "");
        }
        let ack = servers.request("S", &header(size + 1, "Nats-Batch-Commit: eob\r\n"), "");
        assert_eq!(json(&ack.expect("a subscriber"))["count"], stored);
    }
}

#[test]
fn pulls_and_direct_gets_have_no_subscriber_unless_they_are_served() {
    let mut servers = Servers::serving(3);
    let mut config = config("S", 3);
    for allowed in [false, true, false] {
        config["allow_direct"] = json!(allowed);
        servers.js("STREAM.CREATE.S", &config.to_string());
        ok(servers.js("STREAM.UPDATE.S", &config.to_string()));
        servers.wait(SECOND * 2);
        for subject in ["$JS.API.DIRECT.GET.S", "$JS.API.DIRECT.GET.S.S.a"] {
            assert_eq!(servers.client_send(subject, "", "", ""), usize::from(allowed));
        }
        assert_eq!(servers.request("$JS.API.CONSUMER.MSG.NEXT.S.none", "", ""), None);
    }
}

#[test]
fn one_survivor_responds_while_there_is_no_leader() {
    let mut servers = Servers::serving(5);
    servers.listen("$JS.EVENT.ADVISORY.*.QUORUM_LOST.>", "");
    servers.js_create(config("S", 5));
    servers.js_consumer("S", "C", json!({}));
    servers.js_publish("S.a", "one");
    servers.wait(SECOND * 2);
    servers.stop_each(0..3);
    servers.wait(SECOND * 40);
    let info = ok(servers.js("STREAM.INFO.S", ""));
    assert_eq!((&info["state"]["messages"], &info["cluster"]["leader"]), (&json!(1), &Value::Null));
    for subject in ["STREAM.PURGE.S", "STREAM.NAMES", "STREAM.INFO.none", "CONSUMER.INFO.S.C"] {
        assert_eq!(code(&servers.js(subject, "")), Some(10008), "{subject}");
    }
    servers.wait(SECOND * 5);
    for asset in ["STREAM.QUORUM_LOST.S", "CONSUMER.QUORUM_LOST.S.C"] {
        assert_eq!(servers.received(&format!("$JS.EVENT.ADVISORY.{asset}")).len(), 2, "{asset}");
    }
}

#[test]
fn the_meta_leader_responds_for_a_stream_whose_server_is_down() {
    let mut servers = with_consumer(3, 1);
    servers.stop(servers.stream_leader("S").expect("a leader"));
    servers.wait(SECOND * 30);
    assert_eq!(code(&servers.js("STREAM.INFO.S", "")), Some(10118));
    assert_eq!(code(&servers.js("CONSUMER.INFO.S.C", "")), Some(10119));
    assert_eq!(servers.js("STREAM.LIST", "")["missing"], json!(["S"]));
    assert_eq!(servers.js("STREAM.DELETE.S", "")["success"], true);
}

#[test]
fn a_leader_without_a_connection_hands_over_only_to_a_node_that_has_one() {
    let mut servers = with_consumer(3, 3);
    let leaders =
        |all: &Servers| [all.leader(), all.stream_leader("S"), all.consumer_leader("S", "C")];
    let before = leaders(&servers);
    (0..3).for_each(|at| _ = servers.disconnect(at));
    servers.wait(SECOND * 20);
    assert_eq!(leaders(&servers), before);
    for at in 0..3 {
        servers.connect(at);
        servers.wait(SECOND);
        assert_eq!(leaders(&servers), [Some(at); 3]);
        assert_eq!(servers.js_publish("S.a", "")["seq"], at + 1);
        ok(servers.js("CONSUMER.INFO.S.C", ""));
        servers.disconnect(at);
        assert_eq!(servers.node(at).clients_connected(), Some(false));
    }
}

#[test]
fn new_streams_avoid_a_node_without_a_connection() {
    let mut servers = Servers::serving(3);
    servers.disconnect(0);
    servers.wait(SECOND * 2);
    for number in 0..12 {
        let stream = format!("S{number}");
        servers.js_create(config(&stream, [1, 3][number % 2]));
        assert_eq!(servers.js_publish(&format!("{stream}.a"), "")["seq"], 1);
    }
    servers.connect(0);
    servers.wait(SECOND * 2);
    assert_eq!(servers.js_create(config("T", 1))["cluster"]["leader"], "n1");
}

#[test]
fn the_info_of_a_single_replica_has_no_raft_fields() {
    let mut servers = Servers::serving(3);
    for (replicas, fields) in [(1, 2), (3, 5)] {
        let stream = format!("R{replicas}");
        let created = servers.js_create(config(&stream, replicas));
        let consumer = servers.js_consumer(&stream, "C", json!({}));
        for info in [created, consumer, servers.js(&format!("STREAM.INFO.{stream}"), "")] {
            let cluster = info["cluster"].as_object().expect("an object");
            assert!(cluster.contains_key("name") && cluster.contains_key("leader"), "{info}");
            assert_eq!(cluster.len(), fields, "{info}");
            let mut followers = info["cluster"]["replicas"].as_array().into_iter().flatten();
            assert!(followers.all(|one| one["offline"] == true || one["active"] != 0), "{info}");
        }
    }
    let mut standalone = Servers::serving(1);
    assert_eq!(standalone.js_create(config("S", 1))["cluster"], Value::Null);
    assert_eq!(standalone.js("STREAM.INFO.S", "")["cluster"]["leader"], "n1");
}

/// Clients purge several keys of a bucket in this way.
#[test]
fn a_rollup_on_a_subject_with_wildcards_removes_all_matches() {
    let mut servers = Servers::serving(3);
    let mut config = config("S", 3);
    config["allow_rollup_hdrs"] = true.into();
    servers.js_create(config.clone());
    for subject in ["S.a.x", "S.b.x", "S.a.*", "S.a.y", "S.a.y.z"] {
        ok(servers.js_publish(subject, ""));
    }
    servers.request("S.a.*", "NATS/1.0\r\nNats-Rollup: sub\r\n\r\n", "");
    let info = servers.js("STREAM.INFO.S", r#"{"subjects_filter":">"}"#);
    assert_eq!(info["state"]["subjects"], json!({ "S.a.*": 1, "S.a.y.z": 1, "S.b.x": 1 }));
}

#[test]
fn a_follower_is_current_until_it_lags_by_more_than_its_latest_writes() {
    let mut servers = Servers::serving(3);
    servers.js_create(config("S", 3));
    let slow = (0..3).find(|at| Some(*at) != servers.stream_leader("S")).expect("a follower");
    servers.js_publish("S.a", "");
    servers.cut_off(slow, true);
    servers.disconnect(slow);
    servers.js_publish("S.a", "");
    for current in [true, false] {
        let replicas = servers.js("STREAM.INFO.S", "")["cluster"]["replicas"].clone();
        let mut replicas = replicas.as_array().expect("a list").iter();
        let replica =
            replicas.find(|replica| replica["name"] == server_name(slow)).expect("the follower");
        assert_eq!((&replica["current"], &replica["lag"]), (&json!(current), &json!(1)));
        servers.wait(SECOND / 2);
    }
}

#[test]
fn leaders_step_down_for_the_preferred_server() {
    let mut servers = with_consumer(3, 3);
    type Leader = fn(&Servers) -> Option<usize>;
    for (subject, leader) in [
        ("STREAM.LEADER.STEPDOWN.S", (|all| all.stream_leader("S")) as Leader),
        ("CONSUMER.LEADER.STEPDOWN.S.C", |all| all.consumer_leader("S", "C")),
        ("META.LEADER.STEPDOWN", Servers::leader),
    ] {
        let prefer = |at| json!({"placement": {"preferred": server_name(at)}}).to_string();
        for step in [1, 2] {
            servers.wait(SECOND);
            let before = leader(&servers).expect("a leader");
            for wrong in [before, 7] {
                assert_eq!(code(&servers.js(subject, &prefer(wrong))), Some(10005), "{subject}");
            }
            assert_eq!(servers.js(subject, &prefer((before + step) % 3))["success"], true);
            servers.wait(SECOND);
            assert_eq!(leader(&servers), Some((before + step) % 3), "{subject}");
        }
        // Without a preference, every server has its turn.
        let mut leaders = [(); 3].map(|()| {
            servers.js(subject, "");
            servers.wait(SECOND);
            leader(&servers)
        });
        leaders.sort();
        assert_eq!(leaders, [0, 1, 2].map(Some), "{subject}");
    }
}

#[test]
fn a_removed_peer_is_replaced_and_no_message_is_lost() {
    let mut servers = Servers::serving(4);
    for (stream, replicas) in [("R1", 1), ("R3", 3), ("R4", 4)] {
        servers.js_create(config(stream, replicas));
        servers.js_consumer(stream, "C", json!({}));
        servers.js_publish(&format!("{stream}.a"), "one");
        let gone = servers.stream_leader(stream).expect("a leader");
        let subject = format!("STREAM.PEER.REMOVE.{stream}");
        assert_eq!(code(&servers.js(&subject, r#"{"peer":"n9"}"#)), Some(10040));
        let response = servers.js(&subject, &json!({"peer": server_name(gone)}).to_string());
        if replicas == 4 {
            assert_eq!(code(&response), Some(10075), "no server is free");
            continue;
        }
        assert_eq!(response["success"], true);
        servers.wait_for("the replicas are gone", |all| {
            all.group(gone, stream).is_none() && !all.consumer_runs(gone, stream, "C")
        });
        servers.wait(SECOND);
        assert_eq!(servers.members_of_stream(stream), Some(replicas as usize));
        assert_eq!(servers.js_publish(&format!("{stream}.a"), "two")["seq"], 2);
    }
}

#[test]
fn replicas_move_off_a_server_that_left_the_meta_group() {
    for case in ["dead", "alive", "meta leader"] {
        let mut servers = Servers::serving(4);
        let streams = ["S", "T", "U", "V"];
        for stream in streams {
            servers.js_create(config(stream, 3));
            servers.js_consumer(stream, "C", json!({}));
            servers.js_publish(&format!("{stream}.a"), "one");
        }
        let leader = servers.meta_leader();
        let mut followers = streams.iter().filter_map(|stream| servers.stream_leader(stream));
        let follower = followers.find(|at| *at != leader).expect("leaders are spread");
        let gone = if case == "meta leader" { leader } else { follower };
        if case == "dead" {
            servers.stop(gone);
        }
        assert_eq!(code(&servers.js("SERVER.REMOVE", r#"{"peer":"n9"}"#)), Some(10044));
        let removed = servers.js("SERVER.REMOVE", &json!({"peer": server_name(gone)}).to_string());
        assert_eq!(removed["success"], true, "{case}: {removed}");
        servers.wait(SECOND * 60);
        for stream in streams {
            for info in [format!("STREAM.INFO.{stream}"), format!("CONSUMER.INFO.{stream}.C")] {
                let cluster = servers.js(&info, "")["cluster"].clone();
                assert!(
                    !cluster.to_string().contains(&format!("{:?}", server_name(gone))),
                    "{case}: {cluster}"
                );
                let current = [0, 1].map(|index| &cluster["replicas"][index]["current"]);
                assert_eq!(current, [true; 2], "{case}: {cluster}");
            }
            assert_eq!(servers.js_publish(&format!("{stream}.a"), "two")["seq"], 2);
        }
    }
}

#[test]
fn a_stream_waits_for_a_free_server_and_keeps_its_only_replica() {
    let mut servers = Servers::serving(3);
    servers.js_create(config("S", 3));
    servers.js_create(config("ONE", 1));
    let only = servers.stream_leader("ONE").expect("a leader");
    let refused = servers.js("SERVER.REMOVE", &json!({"peer": server_name(only)}).to_string());
    assert!(refused.to_string().contains("only replica of stream"), "{refused}");
    let gone = (0..3).find(|at| *at != only && Some(*at) != servers.leader()).expect("a third");
    ok(servers.js("SERVER.REMOVE", &json!({"peer": server_name(gone)}).to_string()));
    servers.wait(SECOND * 30);
    assert_eq!(servers.js_publish("S.a", "")["seq"], 1);
    let (leader, peer) = (servers.meta_leader(), servers.peer(gone));
    servers.ask(leader, META, Request::AddPeer { peer });
    servers.wait(SECOND * 30);
    let prefer = json!({"placement": {"preferred": server_name(gone)}}).to_string();
    ok(servers.js("STREAM.LEADER.STEPDOWN.S", &prefer));
    servers.wait(SECOND);
    assert_eq!(servers.stream_leader("S"), Some(gone), "it may lead again");
}

#[test]
fn publishes_past_the_backlog_are_refused_and_counted() {
    let mut servers = Servers::serving_with(3, |_, options| {
        options.clients.as_mut().expect("set by the rig").backlog = ByteCount::new(35_000);
    });
    servers.js_create(config("S", 3));
    servers.listen("acks", "");
    for _ in 0..5 {
        servers.client_queue("S.a", "acks", "", &"x".repeat(10_000));
    }
    servers.wait(SECOND);
    let acks = servers.received("acks");
    let refusal = br#"{"error":{"code":429,"err_code":10167,"description":"too many requests"},"stream":"S","seq":0}"#;
    for refused in &acks[..2] {
        assert_eq!(refused.header, "NATS/1.0 429 Too Many Requests\r\n\r\n");
        assert_eq!(refused.payload, refusal[..]);
    }
    assert_eq!(acks[2..].iter().map(|ack| json(ack)["seq"].clone()).collect::<Vec<_>>(), [1, 2, 3]);
    let node = servers.node(servers.stream_leader("S").expect("a leader"));
    let counters = node.client_counters();
    assert_eq!(
        (counters.over_backlog, counters.refusals[&10167], node.client_backlog()),
        (2, 2, 0)
    );
}

#[test]
fn responses_stay_within_max_payload() {
    let mut servers = Servers::serving(1);
    for stream in ["S", "T", "U"] {
        servers.js_create(config(stream, 1));
    }
    for number in 0..500 {
        servers.client_send(&format!("S.<{number}>"), "", "", "");
    }
    servers.set_max_payload(2000);
    let refused = servers.js("STREAM.LIST", "");
    assert!(refused["error"].to_string().contains("max_payload of 2000"), "{refused}");
    let field = json!({"x".repeat(1990): 1}).to_string();
    assert_eq!(code(&servers.js("STREAM.INFO.S", &field)), Some(10025));
    let mut subjects = serde_json::Map::new();
    while subjects.len() < 500 {
        let request = json!({"subjects_filter": ">", "offset": subjects.len()});
        let info = ok(servers.js("STREAM.INFO.S", &request.to_string()));
        let (page, before) =
            (info["state"]["subjects"].as_object().expect("a page"), subjects.len());
        subjects.extend(page.clone());
        assert_eq!((&info["total"], subjects.len()), (&json!(500), before + page.len()));
    }
    assert_eq!(servers.node(0).client_counters().oversized, 2);
}

#[test]
fn advisories_reach_clients_and_the_streams_that_capture_them() {
    let mut servers = Servers::serving(3);
    servers.js_create(json!({"name": "LOG", "subjects": ["$JS.EVENT.ADVISORY.*.*.S", "$JS.EVENT.ADVISORY.*.*.S.*"]}));
    servers.listen("$JS.EVENT.>", "");
    for _ in 0..4 {
        servers.js_create(config("S", 3));
        servers.js_create(config("S", 3));
        servers.js_consumer("S", "C", json!({}));
        ok(servers.js("STREAM.UPDATE.S", &config("S", 3).to_string()));
        ok(servers.js("STREAM.DELETE.S", ""));
        servers.wait(SECOND * 2);
        let subjects =
            servers.received("$JS.EVENT.>").into_iter().map(|one| one.subject.slice(19..));
        let mut subjects: Vec<_> = subjects.collect();
        subjects.sort();
        let of_consumer =
            ["CREATED", "DELETED", "LEADER_ELECTED"].map(|e| format!("CONSUMER.{e}.S.C"));
        let of_stream =
            ["CREATED", "DELETED", "LEADER_ELECTED", "UPDATED"].map(|e| format!("STREAM.{e}.S"));
        let of_api = ["API"; 5].map(String::from);
        assert_eq!(subjects, [&of_api[..], &of_consumer, &of_stream].concat());
    }
    assert_eq!(servers.js("STREAM.INFO.LOG", "")["state"]["messages"], 4 * 7);
}

#[test]
fn account_info_sums_the_usage_of_all_servers() {
    let mut servers = Servers::serving(3);
    servers.js_create(config("S", 3));
    servers.js_create(json!({"name": "M", "storage": "memory"}));
    servers.js_consumer("S", "C", json!({}));
    servers.js_publish("S.a", "one");
    servers.js_publish("M", "two");
    let [file, memory] = ["S", "M"].map(|stream| {
        servers.js(&format!("STREAM.INFO.{stream}"), "")["state"]["bytes"].as_u64().expect("bytes")
    });
    servers.js("STREAM.INFO.none", "");
    servers.wait(SECOND * 2);
    let info = servers.js("INFO", "");
    let totals = ["streams", "consumers", "storage", "memory"].map(|field| info[field].clone());
    assert_eq!(totals, [2, 1, 3 * file, memory]);
    assert_eq!((&info["api"]["total"], &info["api"]["errors"]), (&json!(6), &json!(1)));
    ok(servers.js("STREAM.DELETE.S", ""));
    servers.wait(SECOND * 2);
    assert_eq!(servers.js("INFO", "")["storage"], 0);
}

#[test]
fn a_domain_moves_the_api_and_adds_a_prefix_for_buckets() {
    let mut servers = Servers::serving_with(1, |config, _| config.domain = "hub".into());
    let bucket = r#"{"name":"KV_b","subjects":["$KV.b.>"]}"#;
    assert_eq!(servers.request("$JS.API.STREAM.CREATE.KV_b", "", bucket), None);
    assert_eq!(servers.js_publish("$JS.hub.API.STREAM.CREATE.KV_b", bucket)["domain"], "hub");
    for subject in ["$KV.b.key", "$JS.hub.API.$KV.b.key"] {
        assert_eq!(servers.js_publish(subject, "")["domain"], "hub");
    }
    let info = servers.js_publish("$JS.hub.API.STREAM.INFO.KV_b", r#"{"subjects_filter":">"}"#);
    assert_eq!(info["state"]["subjects"], json!({"$KV.b.key": 2}));
}

#[test]
fn configured_streams_are_served_with_and_without_a_meta_group() {
    for (meta, leaf) in [(false, false), (false, true), (true, false), (true, true)] {
        let mut servers = configured(meta, leaf);
        for stream in ["A", "B"] {
            assert_eq!(servers.js_publish(&format!("{stream}.a"), "")["seq"], 1);
            let info = ok(servers.js(&format!("STREAM.INFO.{stream}"), ""));
            assert_eq!(info["cluster"]["name"], "C");
            assert_eq!(info["created"], "2026-01-01T00:00:00Z");
            assert_eq!(info["config"]["metadata"]["_nats.req.level"], "0");
            assert_eq!(servers.js(&format!("STREAM.PURGE.{stream}"), "")["purged"], 1);
            assert_eq!(code(&servers.js(&format!("STREAM.DELETE.{stream}"), "")), Some(10003));
        }
        assert_eq!(code(&servers.js("STREAM.INFO.none", "")), Some(10059));
        let created = servers.js("STREAM.CREATE.AB", &config("AB", 1).to_string());
        assert_eq!(created.to_string().contains("jetstream = true"), !meta, "{created}");
        let names = if meta { json!(["A", "AB", "B"]) } else { json!(["A", "B"]) };
        assert_eq!(servers.js("STREAM.NAMES", "")["streams"], names);
        assert_eq!(servers.js("STREAM.NAMES", r#"{"subject":"B.a"}"#)["streams"], json!(["B"]));
        let list = servers.js("STREAM.LIST", "");
        let length = |list: &Value| list.as_array().map_or(0, Vec::len);
        assert_eq!(length(&list["streams"]) + length(&list["missing"]), length(&names), "{list}");
        let refused = servers.js("CONSUMER.CREATE.A.C", &consumer_request("A", "C", ""));
        assert_eq!(refused.to_string().contains("use `jetwake serve`"), !leaf, "{refused}");
        assert_eq!(code(&refused), Some(10003));
        if meta {
            assert_eq!(code(&servers.js("STREAM.CREATE.B", r#"{"name":"B"}"#)), Some(10058));
            let overlapping = r#"{"name":"X","subjects":["B.*"]}"#;
            assert_eq!(code(&servers.js("STREAM.CREATE.X", overlapping)), Some(10065));
        }
        servers.wait(SECOND * 5);
    }
}

#[test]
fn a_client_connection_without_a_meta_group_serves_info_and_advisories() {
    let mut servers = configured(false, false);
    assert_eq!(ok(servers.js("INFO", ""))["streams"], 2);
    assert_eq!(servers.request("$JS.API.DIRECT.GET.A", "", r#"{"seq":1}"#), None);

    let subject = "$JS.EVENT.ADVISORY.STREAM.LEADER_ELECTED.A";
    servers.listen(subject, "");
    ok(servers.js("STREAM.LEADER.STEPDOWN.A", ""));
    servers.wait(SECOND * 5);
    assert_eq!(servers.received(subject).len(), 1);

    // Every node answers the probe of a node that starts.
    servers.listen("probed", "");
    servers.client_send("$JS.API.INFO", "probed", "NATS/1.0\r\nJetwake-Probe: 1\r\n\r\n", "");
    servers.wait(SECOND);
    let codes = Vec::from_iter(servers.received("probed").iter().map(|answer| code(&json(answer))));
    assert_eq!(codes, [Some(10003); 3]);
}

#[test]
fn without_a_meta_group_one_node_lists_the_streams_while_the_first_has_no_leader() {
    let mut servers = configured(false, false);
    servers.stop_each(0..2);
    servers.wait(SECOND * 30);
    assert_eq!(servers.js("STREAM.NAMES", "")["streams"], json!(["A", "B"]));
    assert_eq!(code(&servers.js("STREAM.PURGE.A", "")), Some(10008));
    assert_eq!(servers.js("STREAM.INFO.A", "")["config"]["name"], "A");
    servers.wait(SECOND * 5);
}

#[test]
fn stream_info_shows_a_leaving_server_for_as_long_as_it_is_assigned() {
    let mut servers = Servers::serving(3);
    servers.js_create(json!({"name": "S", "num_replicas": 3}));
    let leader = servers.await_stream_leader("S").0;
    servers.transfer_meta(servers.others(leader)[0]);
    servers.delay_meta(leader);
    servers.client_send(
        "$JS.API.STREAM.UPDATE.S",
        "unheard",
        "",
        r#"{"name":"S","num_replicas":2}"#,
    );
    for _ in 0..50 {
        if servers.assigned(leader, "S").is_some_and(|it| it.config.num_replicas == 3) {
            servers.let_one_of_meta_arrive();
        }
        servers.wait(SECOND / 20);
    }
    assert_eq!(servers.members_of_stream("S"), Some(2));
    let info = servers.js("STREAM.INFO.S", "");
    assert_eq!(info["cluster"]["replicas"].as_array().map(Vec::len), Some(2), "{info}");
}

#[test]
fn the_advisory_of_a_full_disk_names_the_cluster_with_and_without_a_meta_group() {
    for meta in [true, false] {
        let (mut servers, subject) =
            (configured(meta, true), "$JS.EVENT.ADVISORY.SERVER.OUT_OF_STORAGE");
        servers.listen(subject, "");
        servers.queue(0, jetwake::Event::DiskFull(true));
        servers.wait(SECOND);
        assert_eq!(json(&servers.received(subject)[0])["cluster"], "C");
    }
}
