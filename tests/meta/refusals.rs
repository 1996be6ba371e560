//! Invalid requests are refused with nats-server's codes and texts.

use bytes::Bytes;
use jetwake::api::ApiRequest;
use jetwake::config::MetaConfig;
use jetwake::event::Request;
use jetwake::internals::consumer_check::ConsumerBounds;
use jetwake::internals::refusal_without_jetstream;
use jetwake::limits::Limits;
use jetwake::time::Duration;
use jetwake::wire::ConsumerChange;
use proptest::prelude::*;
use serde_json::Value;

use crate::rig::{META, Servers, api, consumer_request};

/// Fails if a client gets a stream without a feature that it requested.
#[test]
fn a_request_with_unknown_fields_is_refused() {
    let mut servers = Servers::led(1);
    servers.api("STREAM.CREATE.THERE", r#"{"name":"THERE"}"#);
    for (subject, payload, field) in [
        ("STREAM.CREATE.S", r#"{"name":"S","max_mgs":5}"#, "max_mgs"),
        ("STREAM.CREATE.S", r#"{"name":"S","placement":{"tag":"a"}}"#, "tag"),
        ("STREAM.UPDATE.THERE", r#"{"name":"THERE","max_mgs":5}"#, "max_mgs"),
        (
            "CONSUMER.CREATE.THERE.d",
            r#"{"stream_name":"THERE","config":{"ack_wiat":5}}"#,
            "ack_wiat",
        ),
        ("CONSUMER.CREATE.THERE.d", r#"{"stream_name":"THERE","config":{},"x":1}"#, "x"),
        ("CONSUMER.PAUSE.THERE.d", r#"{"until":"2100-01-01T00:00:00Z"}"#, "until"),
        ("STREAM.NAMES", r#"{"ofset":1}"#, "ofset"),
        ("STREAM.LIST", r#"{"subjects":"a"}"#, "subjects"),
        ("CONSUMER.NAMES.THERE", r#"{"subject":"a"}"#, "subject"),
        ("CONSUMER.LIST.THERE", r#"{"limit":1}"#, "limit"),
    ] {
        let error = &servers.api(subject, payload)["error"];
        let why = format!("invalid JSON: json: unknown field \"{field}\"");
        assert_eq!((&error["err_code"], &error["description"]), (&10025.into(), &why.into()));
    }
    assert_eq!(servers.api("STREAM.NAMES", "")["total"], 1);
    // The request fields beside a configuration are known.
    servers.create_stream("S", r#"{"name":"S","pedantic":false}"#);
}

/// The fields of a stream's configuration, but for its name.
const OF_A_STREAM: &str = "\
    description subjects retention max_consumers max_msgs max_bytes max_age max_msgs_per_subject \
    max_msg_size discard storage num_replicas no_ack duplicate_window placement mirror sources \
    compression first_seq subject_transform republish allow_direct mirror_direct \
    discard_new_per_subject sealed deny_delete deny_purge allow_rollup_hdrs consumer_limits \
    allow_msg_ttl subject_delete_marker_ttl allow_msg_counter allow_atomic allow_msg_schedules \
    persist_mode metadata";

/// The fields of a consumer's configuration.
const OF_A_CONSUMER: &str = "\
    durable_name name description deliver_policy opt_start_seq opt_start_time ack_policy \
    ack_wait max_deliver backoff filter_subject filter_subjects replay_policy rate_limit_bps \
    sample_freq max_waiting max_ack_pending flow_control headers_only max_batch max_expires \
    max_bytes deliver_subject deliver_group idle_heartbeat inactive_threshold num_replicas \
    mem_storage direct metadata pause_until priority_groups priority_policy priority_timeout";

/// Go treats `null` as absent, and clients write it for empty lists and maps.
///
/// Fails if such a field is refused, or if one is accepted that nats-server refuses.
#[test]
fn null_in_a_request_means_absent() {
    let asked = |subject: &str, payload: String| {
        ApiRequest::parse(subject.as_bytes(), &payload.into(), &Limits::default())
    };
    let policies = ["retention", "discard", "storage", "compression", "persist_mode"];
    let subject = "$JS.API.STREAM.CREATE.S";
    let nothing = asked(subject, r#"{"name":"S"}"#.into());
    for field in OF_A_STREAM.split(' ') {
        let request = asked(subject, format!(r#"{{"name":"S","{field}":null}}"#));
        assert_eq!(request == nothing, !policies.contains(&field), "{field}: {request:?}");
    }
    let subject = "$JS.API.CONSUMER.CREATE.S";
    let policies = ["deliver_policy", "ack_policy", "replay_policy", "priority_policy"];
    let nothing = asked(subject, r#"{"stream_name":"S"}"#.into());
    for field in OF_A_CONSUMER.split(' ') {
        let body = format!(r#"{{"stream_name":"S","config":{{"{field}":null}}}}"#);
        let request = asked(subject, body);
        assert_eq!(request == nothing, !policies.contains(&field), "{field}: {request:?}");
    }
    let beside = r#"{"stream_name":"S","config":null,"pedantic":null}"#;
    assert_eq!(asked(subject, beside.into()), nothing);
    let pause = asked("$JS.API.CONSUMER.PAUSE.S.c", r#"{"pause_until":null}"#.into());
    assert_eq!(pause, asked("$JS.API.CONSUMER.PAUSE.S.c", String::new()));
}

/// Fails if the bounds of the servers' configuration count for nothing.
#[test]
fn servers_bound_their_consumers() {
    let consumers = ConsumerBounds { max_ack_pending: 50, max_request_batch: 20, max_consumers: 2 };
    let mut servers = Servers::led_with(1, MetaConfig { consumers, ..MetaConfig::default() });
    servers.api("STREAM.CREATE.S", r#"{"name":"S"}"#);
    let mut request = |name: &str, more: &str| {
        servers.api(&format!("CONSUMER.CREATE.S.{name}"), &consumer_request("S", name, more))
    };
    assert_eq!(request("a", r#","max_ack_pending":51"#)["error"]["err_code"], 10121);
    assert_eq!(request("a", r#","max_batch":21"#)["error"]["err_code"], 10125);
    let config = &request("a", "")["config"];
    assert_eq!((&config["max_ack_pending"], &config["max_batch"]), (&50.into(), &20.into()));
    assert_eq!(request("b", "")["name"], "b");
    assert_eq!(request("c", "")["error"]["err_code"], 10026);
}

/// Fails if a stream's consumers have more than their stream allows.
#[test]
fn a_stream_allows_its_consumers_what_they_have() {
    let mut servers = Servers::led(1);
    servers.api("STREAM.CREATE.S", r#"{"name":"S"}"#);
    for (name, pending) in [("b", 20), ("c", 5), ("a", 30)] {
        let more = format!(r#","max_ack_pending":{pending},"inactive_threshold":1000000000"#);
        assert_eq!(servers.create_consumer("S", name, &more)["name"], name);
    }
    let mut limit = |limits: &str| {
        let request = format!(r#"{{"name":"S","consumer_limits":{{{limits}}}}}"#);
        servers.api("STREAM.UPDATE.S", &request)["error"].clone()
    };
    let error = limit(r#""max_ack_pending":10"#);
    let why = "change to limits violates consumers: a, b";
    assert_eq!((&error["err_code"], &error["description"]), (&10069.into(), &why.into()));
    let error = limit(r#""inactive_threshold":999999999"#);
    assert_eq!(error["description"], "change to limits violates consumers: a, b, c");
    assert_eq!(limit(r#""max_ack_pending":30,"inactive_threshold":1000000000"#), Value::Null);
    assert_eq!(limit(""), Value::Null, "no limit is exceeded by nobody");
}

/// Each request, and the code of its refusal; none where it comes true.
#[test]
fn stream_requests_are_refused_with_nats_server_codes() {
    let mut servers = Servers::led(3);
    for (subject, payload, code) in [
        ("STREAM.CREATE.S", "{", Some(10025)),
        ("STREAM.CREATE.S", r#"{"name":"S","placement":[]}"#, Some(10025)),
        ("STREAM.CREATE.S", r#"{"name":"S","storage":{"file":null}}"#, Some(10025)),
        ("STREAM.CREATE.S", r#"{"name":"T"}"#, Some(10056)),
        ("STREAM.CREATE.a\\b", r#"{"name":"a\\b"}"#, Some(10128)),
        ("STREAM.CREATE.S", r#"{"name":"S","num_replicas":6}"#, Some(10052)),
        ("STREAM.CREATE.S", r#"{"name":"S","num_replicas":-1}"#, Some(10133)),
        ("STREAM.CREATE.S", r#"{"name":"S","num_replicas":5}"#, Some(10005)),
        ("STREAM.CREATE.S", r#"{"name":"S","max_msgs":-2,"pedantic":true}"#, Some(10157)),
        ("STREAM.CREATE.S", r#"{"name":"S","max_msg_size":-2,"pedantic":true}"#, Some(10157)),
        ("STREAM.CREATE.S", r#"{"name":"S","sources":[null]}"#, Some(10141)),
        ("STREAM.CREATE.S", r#"{"name":"S","max_age":5}"#, Some(10052)),
        ("STREAM.CREATE.S", r#"{"name":"S","subjects":["a","a"]}"#, Some(10052)),
        ("STREAM.CREATE.S", r#"{"name":"S","subjects":["a.*","a.b"]}"#, Some(10052)),
        ("STREAM.CREATE.S", r#"{"name":"S","subjects":[">"]}"#, Some(10052)),
        ("STREAM.CREATE.S", r#"{"name":"S","subjects":["$JS.API.x"]}"#, Some(10052)),
        ("STREAM.CREATE.S", r#"{"name":"S","sealed":true}"#, Some(10052)),
        ("STREAM.CREATE.S", r#"{"name":"S","mirror":{"name":"T"},"subjects":["a"]}"#, Some(10034)),
        (
            "STREAM.CREATE.S",
            r#"{"name":"S","subject_transform":{"src":"a..","dest":"b"}}"#,
            Some(10155),
        ),
        (
            "STREAM.CREATE.S",
            r#"{"name":"S","subject_transform":{"src":"a.*","dest":"{{x(1)}}"}}"#,
            Some(10156),
        ),
        ("STREAM.CREATE.S", r#"{"name":"S","subjects":["a.>"],"num_replicas":3}"#, None),
        ("STREAM.CREATE.S", r#"{"name":"S","subjects":["b.>"],"num_replicas":3}"#, Some(10058)),
        ("STREAM.CREATE.T", r#"{"name":"T","subjects":["a.b"]}"#, Some(10065)),
        ("STREAM.UPDATE.T", r#"{"name":"T"}"#, Some(10059)),
        ("STREAM.UPDATE.S", r#"{"name":"S","storage":"memory"}"#, Some(10052)),
        ("STREAM.DELETE.T", "", Some(10059)),
        ("STREAM.DELETE.S", r#"{"x":1}"#, Some(10038)),
        ("STREAM.INFO.T", "", Some(10059)),
        ("CONSUMER.CREATE.T.d", r#"{"stream_name":"T","config":{}}"#, Some(10059)),
        ("CONSUMER.CREATE.S.d", r#"{"stream_name":"T","config":{}}"#, Some(10056)),
        (
            "CONSUMER.CREATE.S.d",
            r#"{"stream_name":"S","config":{"durable_name":"e"}}"#,
            Some(10017),
        ),
        ("CONSUMER.DURABLE.CREATE.S.d", r#"{"stream_name":"S","config":{}}"#, Some(10018)),
        ("CONSUMER.CREATE.S", r#"{"stream_name":"S","config":{"durable_name":"d"}}"#, Some(10020)),
        (
            "CONSUMER.CREATE.S.d.a.x",
            r#"{"stream_name":"S","config":{"filter_subject":"a.y"}}"#,
            Some(10131),
        ),
        (
            "CONSUMER.CREATE.S.d",
            r#"{"stream_name":"S","config":{},"action":"update"}"#,
            Some(10149),
        ),
        ("CONSUMER.CREATE.S.d", r#"{"stream_name":"S","config":{"num_replicas":4}}"#, Some(10126)),
        ("CONSUMER.INFO.S.d", "", Some(10014)),
        ("CONSUMER.DELETE.S.d", "", Some(10014)),
        ("CONSUMER.PAUSE.S.d", r#"{"pause_until":"soon"}"#, Some(10025)),
        ("CONSUMER.PAUSE.S.d", "[]", Some(10025)),
        ("CONSUMER.PAUSE.T.d", "", Some(10059)),
        ("CONSUMER.NAMES.T", "", Some(10059)),
        ("STREAM.PEER.REMOVE.S", "", Some(10003)),
    ] {
        assert_eq!(servers.refused(subject, payload), code, "{subject} {payload}");
    }
}

#[test]
fn a_refusal_has_the_type_of_its_answer_and_says_why() {
    let mut servers = Servers::led(3);
    let response = servers.api("STREAM.CREATE.S", r#"{"name":"S","num_replicas":5}"#);
    assert_eq!(response["type"], "io.nats.jetstream.api.v1.stream_create_response");
    assert_eq!(response["error"]["code"], 400);
    let why = response["error"]["description"].as_str().expect("a text");
    assert!(why.starts_with("no suitable peers for placement"), "{why}");
    let response = servers.api("STREAM.INFO.S", "");
    assert_eq!((&response["total"], &response["limit"]), (&0.into(), &0.into()), "{response}");
    let response = servers.api("STREAM.DELETE.S", "");
    assert_eq!(response["type"], "io.nats.jetstream.api.v1.stream_delete_response");
}

/// Some characters take six times as many bytes in an entry as a client sent, and a name stands
/// there more than once.
///
/// Fails if an unreadable entry is proposed: every member halts then, and again after each start.
#[test]
fn a_request_whose_entry_would_be_unreadable_is_refused() {
    let mut servers = Servers::led(3);
    servers.create_stream("S", r#"{"name":"S","subjects":["a.>"]}"#);
    for (field, length, code) in [("name", 700_000, 10102), ("filter_subject", 1_500_000, 10025)] {
        let text = "&".repeat(length);
        let request = format!(r#"{{"stream_name":"S","config":{{"{field}":"{text}"}}}}"#);
        assert_eq!(servers.refused("CONSUMER.CREATE.S", &request), Some(code), "{field}");
    }
    let request = r#"{"stream_name":"S","config":{"name":"d"}}"#;
    assert_eq!(servers.refused("CONSUMER.CREATE.S", request), None);
    servers.restart();
    assert_eq!(servers.complaints, [""; 0]);
}

/// A consumer that follows its stream, or is removed, is written again with more fields.
///
/// Fails if a client can fill an entry to the last byte: its consumer could not follow, nor those
/// of other streams.
#[test]
fn an_assignment_leaves_room_for_later_additions() {
    let mut servers = Servers::led(3);
    servers.create_stream("S", r#"{"name":"S","subjects":["a.>"]}"#);
    let request = |length: usize| {
        let filter = "a".repeat(length);
        format!(r#"{{"stream_name":"S","config":{{"name":"d","filter_subject":"{filter}"}}}}"#)
    };
    assert_eq!(servers.refused("CONSUMER.CREATE.S", &request(1)), None);
    let there = servers.assigned_consumer(0, "S", "d").expect("it is assigned");
    let longest = Limits::default().json.get() as usize - there.encoded_len(ConsumerChange::Assign);
    assert_eq!(servers.refused("CONSUMER.CREATE.S", &request(longest)), Some(10025));
}

/// Fails if a name is checked only where the subject says it.
#[test]
fn a_consumer_is_not_called_what_no_subject_could_say() {
    let mut servers = Servers::led(1);
    servers.create_stream("S", r#"{"name":"S","subjects":["a.>"]}"#);
    let (long, longest) = ("n".repeat(256), "n".repeat(255));
    for (name, code) in [
        ("a.b", Some(10103)),
        ("a b", Some(10103)),
        ("*", Some(10103)),
        ("a/b", Some(10127)),
        (r"a\\b", Some(10127)),
        (&long, Some(10102)),
        (&longest, None),
    ] {
        let request = format!(r#"{{"stream_name":"S","config":{{"name":"{name}"}}}}"#);
        assert_eq!(servers.refused("CONSUMER.CREATE.S", &request), code, "{name}");
    }
    let request = format!(r#"{{"stream_name":"S","config":{{"durable_name":"{long}"}}}}"#);
    assert_eq!(servers.refused(&format!("CONSUMER.CREATE.S.{long}"), &request), Some(10102));
}

/// A request that may be meant well.
fn any_request() -> impl Strategy<Value = (String, String)> {
    let verb = prop_oneof![
        Just("STREAM.CREATE.S"),
        Just("STREAM.UPDATE.S"),
        Just("STREAM.DELETE.S"),
        Just("STREAM.INFO.S"),
        Just("STREAM.LIST"),
        Just("CONSUMER.CREATE.S.d"),
        Just("CONSUMER.DURABLE.CREATE.S.d"),
        Just("CONSUMER.PAUSE.S.d"),
        Just("CONSUMER.DELETE.S.d"),
        Just("CONSUMER.LIST.S"),
    ];
    let verb = prop_oneof![8 => verb.prop_map(String::from), 1 => "[A-Z.*> ]{0,20}"];
    let number = prop_oneof![-3..6_i64, Just(i64::MIN), Just(i64::MAX)];
    let field = prop_oneof![
        Just("max_msgs"),
        Just("max_bytes"),
        Just("max_age"),
        Just("max_msgs_per_subject"),
        Just("num_replicas"),
        Just("duplicate_window"),
        Just("max_deliver"),
        Just("max_ack_pending"),
        Just("ack_wait"),
        Just("offset"),
        Just("unheard_of"),
    ];
    let fields = proptest::collection::vec((field, number), 0..4);
    let document = fields.prop_map(|fields| {
        let more: String =
            fields.iter().map(|(name, value)| format!(r#","{name}":{value}"#)).collect();
        let config = format!(r#"{{"durable_name":"d","ack_policy":"explicit"{more}}}"#);
        format!(r#"{{"name":"S","stream_name":"S","config":{config}{more}}}"#)
    });
    (verb, prop_oneof![8 => document, 1 => Just(String::new()), 1 => ".{0,40}"])
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// Fails if a number of a client's leaves its range, or if something that is proposed cannot be
    /// applied.
    #[test]
    fn every_request_is_answered_and_no_group_halts(
        requests in proptest::collection::vec(any_request(), 1..20),
        entries in proptest::collection::vec(proptest::collection::vec(any::<u8>(), 0..40), 0..4),
    ) {
        let mut servers = Servers::led(1);
        for entry in entries {
            servers.ask(0, META, Request::Forward { payload: Bytes::from(entry) });
        }
        for (subject, payload) in requests {
            let id = servers.ask(0, META, api(&subject, &payload));
            let answer = servers.answer(id).or_else(|| {
                // A new group answers info requests once it has a leader.
                servers.wait(Duration::from_secs(4));
                servers.answer(id)
            });
            prop_assert!(answer.is_some(), "{} {}", subject, payload);
        }
        servers.restart();
        prop_assert_eq!(&servers.complaints, &[""; 0]);
    }
}

#[test]
fn a_single_server_names_what_it_lacks_instead_of_a_placement() {
    let mut servers = Servers::serving_with(1, |_, options| {
        let server = options.server.insert(Default::default());
        [server.memory, server.disk] = [jetwake::ids::ByteCount::new(1 << 20); 2];
    });
    servers.wait(jetwake::time::Duration::from_secs(5));
    servers.js("STREAM.CREATE.T", r#"{"name":"T"}"#);
    for (subject, body, code) in [
        ("STREAM.CREATE.S", r#"{"name":"S","num_replicas":3}"#, 10074),
        ("STREAM.UPDATE.T", r#"{"name":"T","num_replicas":3}"#, 10074),
        ("STREAM.CREATE.S", r#"{"name":"S","max_bytes":2000000}"#, 10047),
        ("STREAM.CREATE.S", r#"{"name":"S","max_bytes":2000000,"storage":"memory"}"#, 10028),
    ] {
        assert_eq!(servers.js(subject, body)["error"]["err_code"], code, "{body}");
    }
}

/// Upstream: `JSApiStreamRestoreResponse`.
#[test]
fn a_refused_restore_has_an_empty_deliver_subject() {
    let expected = concat!(
        r#"{"type":"io.nats.jetstream.api.v1.stream_restore_response","#,
        r#""error":{"code":503,"err_code":10039,"description":"JetStream not enabled for account"},"#,
        r#""deliver_subject":""}"#,
    );
    assert_eq!(refusal_without_jetstream(b"$JS.API.STREAM.RESTORE.S"), expected);
}
