//! Assignments of streams and consumers, against vectors that a real server wrote.

use std::fmt::Write as _;

use bytes::{BufMut, Bytes, BytesMut};
use jetwake::ids::{ByteCount, Index, PeerId, Sequence, Term};
use jetwake::limits::Limits;
use jetwake::wire::api_level::{API_LEVEL, is_supported};
use jetwake::wire::s2_stream::{decode_stream, encode_stream};
use jetwake::wire::{
    AckPolicy, AppendEntry, ClientInfo, ConsumerAssignment, ConsumerChange, ConsumerConfig,
    ConsumerState, Fault, GoTime, LetGo, MessageDelete, MetaOp, MetaSnapshot, MetaStream, Op,
    Pending, RaftGroup, StorageType, StreamAssignment, StreamChange, StreamConfig, StreamSource,
};

use crate::common::{assert_decodes, sequences};
use crate::golden::{trace, vectors};

fn created() -> GoTime {
    GoTime::parse("2023-11-14T22:13:20.123456789Z").expect("a time")
}

fn group() -> RaftGroup {
    let peer = |id: &[u8; 8]| PeerId::from_wire(*id).expect("somebody");
    RaftGroup {
        name: "S-R3F-abcdefgh".to_owned(),
        peers: vec![peer(b"S1abcdef"), peer(b"S2abcdef"), peer(b"S3abcdef")],
        storage: StorageType::File,
        cluster: "C1".to_owned(),
        preferred: Some(peer(b"S1abcdef")),
        ..RaftGroup::default()
    }
}

fn let_go() -> LetGo {
    let peers = vec![PeerId::from_wire(*b"S4abcdef").expect("somebody")];
    LetGo { peers, term: Term::new(2), index: Index::new(7) }
}

/// The assignment in the vectors.
fn stream_assignment() -> StreamAssignment {
    let config = StreamConfig {
        max_consumers: 0,
        max_age: 3_600_000_000_000,
        num_replicas: 3,
        allow_direct: true,
        metadata: [("k".to_owned(), "v".to_owned())].into(),
        ..StreamConfig::new("ORDERS", ["orders.>".to_owned()])
    };
    StreamAssignment {
        client: Some(ClientInfo {
            account: "ACC".to_owned(),
            service: "ACC".to_owned(),
            ..ClientInfo::default()
        }),
        created: created(),
        config,
        group: group(),
        sync: "$JSC.SYNC.abcdefgh".to_owned(),
        subject: "$JS.API.STREAM.CREATE.ORDERS".to_owned(),
        reply: "_R_".to_owned(),
        ..StreamAssignment::default()
    }
}

/// The assignment in the vectors.
fn consumer_assignment(state: Option<ConsumerState>) -> ConsumerAssignment {
    ConsumerAssignment {
        client: Some(ClientInfo { account: "ACC".to_owned(), ..ClientInfo::default() }),
        created: created(),
        name: "D1".to_owned(),
        stream: "ORDERS".to_owned(),
        config: ConsumerConfig {
            durable_name: "D1".to_owned(),
            name: "D1".to_owned(),
            ack_policy: AckPolicy::Explicit,
            ack_wait: 30_000_000_000,
            max_deliver: -1,
            filter_subject: "orders.new".to_owned(),
            max_ack_pending: 1000,
            ..ConsumerConfig::default()
        },
        group: group(),
        subject: "$JS.API.CONSUMER.CREATE.ORDERS.D1".to_owned(),
        reply: "_R_".to_owned(),
        state: state.map(Into::into),
        ..ConsumerAssignment::default()
    }
}

fn consumer_state() -> ConsumerState {
    let pending = Pending { sequence: Sequence::new(3), timestamp: 1_700_000_000_000_000_000 };
    ConsumerState {
        delivered: sequences(5, 6),
        ack_floor: sequences(1, 2),
        pending: [(Sequence::new(4), pending)].into(),
        redelivered: [(Sequence::new(4), 2)].into(),
    }
}

#[test]
fn vectors_of_streams() {
    let assignment = stream_assignment();
    for vector in vectors("assignments").iter().filter(|vector| vector.kind == "assign_stream") {
        let encoded = match vector.name.as_str() {
            "add" => assignment.encode_assign(),
            "update" => assignment.encode_update(),
            "delete" => assignment.encode_remove(),
            name => panic!("{name} is not known"),
        };
        assert_eq!(encoded, vector.bytes, "{}", vector.name);
        assert_decodes(&vector.bytes, StreamAssignment::decode, &assignment);
    }
}

#[test]
fn vectors_of_consumers() {
    for vector in vectors("assignments").iter().filter(|vector| vector.kind == "assign_consumer") {
        let with_state = vector.name == "with_state";
        let assignment = consumer_assignment(with_state.then(consumer_state));
        assert_decodes(&vector.bytes, ConsumerAssignment::decode, &assignment);
        match vector.name.as_str() {
            "add" | "with_state" => assert_eq!(assignment.encode_assign(), vector.bytes),
            "delete" => assert_eq!(assignment.encode_remove(), vector.bytes),
            "compressed" => {
                let encoded = assignment.encode_assign_compressed();
                let contents = |bytes: &Bytes| decode_stream(&bytes.slice(1..), 1 << 20);
                assert_eq!(Op::of(&encoded), Op::of(&vector.bytes));
                assert_eq!(contents(&encoded), contents(&vector.bytes));
                let decoded = ConsumerAssignment::decode(&encoded, &Limits::default());
                assert_eq!(decoded, Ok(assignment));
            }
            name => panic!("{name} is not known"),
        }
    }
}

#[test]
fn live_entries_are_written_as_they_came() {
    let limits = Limits::default();
    let (mut streams, mut deletes) = (0, 0);
    for message in trace().iter().filter(|message| message.subject.starts_with("$NRG.AE.")) {
        let entry = AppendEntry::decode(&message.payload).expect("an append entry");
        for data in entry.entries.iter().map(|entry| entry.data) {
            match Op::of(&data) {
                Ok(Op::AssignStream) if data.len() > 1 && data[1] == b'{' => {
                    let decoded = StreamAssignment::decode(&data, &limits).expect("a stream");
                    assert_eq!(decoded.unsupported, None);
                    assert_eq!(decoded.encode_assign(), data);
                    streams += 1;
                }
                Ok(Op::DeleteMessage) => {
                    let decoded = MessageDelete::decode(&data, &limits).expect("a delete");
                    assert_eq!(decoded.to_bytes(), data);
                    deletes += 1;
                }
                _ => {}
            }
        }
    }
    assert_eq!((streams, deletes), (1, 10));
}

/// A stream's assignment whose configuration has this after its name.
fn with_config(rest: &str) -> Bytes {
    let json = format!(
        r#"{{"stream":{{"name":"S"{rest}}},"group":{{"name":"G","peers":null,"store":"file"}},"new":[{{"a":1}}]}}"#
    );
    Bytes::from([&[0], json.as_bytes(), b"\n"].concat())
}

#[test]
fn an_unsupported_assignment_stays_offline_and_intact() {
    let unsupported = [
        (r#","new_field":{"x":[1,2]}"#, r#"config error: unknown field "new_field""#),
        (r#","consumer_limits":{"a.b":1}"#, r#"config error: unknown field "a.b""#),
        (r#","retention":"forever""#, "config error: unknown variant"),
        (r#","max_msgs":"many""#, "config error: invalid type"),
        (r#","metadata":{"_nats.req.level":"6"}"#, "required API level: 6, current API level: 5"),
        (r#","metadata":{"_nats.req.level":"x"}"#, "required API level: x"),
    ];
    for (rest, reason) in unsupported {
        let bytes = with_config(rest);
        let assignment = StreamAssignment::decode(&bytes, &Limits::default())
            .unwrap_or_else(|error| panic!("{rest}: {error}"));
        assert_eq!(assignment.config.name, "S", "{rest}");
        let found = assignment.unsupported.as_ref().map(|unsupported| unsupported.reason.as_str());
        let found = found.unwrap_or_else(|| panic!("{rest} was taken"));
        assert!(found.starts_with(&format!("unsupported - {reason}")), "{rest}: {found}");
        assert_eq!(assignment.newer.iter().collect::<Vec<_>>(), [("new", r#"[{"a":1}]"#)]);
        // A leader that writes it again keeps the configuration.
        let config = format!(r#""stream":{{"name":"S"{rest}}}"#);
        let encoded = assignment.encode_update();
        assert_eq!(Op::of(&encoded), Ok(Op::UpdateStream));
        let encoded = std::str::from_utf8(&encoded[1..]).expect("JSON");
        assert!(encoded.contains(&config), "{encoded}");
    }
    let supported = [
        "",
        r#","metadata":{"_nats.req.level":"5","x":"y"}"#,
        r#","metadata":{"_nats.req.level":""}"#,
        r#","metadata":{"_nats.req.level":"-1"}"#,
    ];
    for rest in supported {
        let assignment = StreamAssignment::decode(&with_config(rest), &Limits::default());
        assert_eq!(assignment.expect(rest).unsupported, None, "{rest}");
    }
    assert_eq!(API_LEVEL, 5);
    assert!(is_supported(&[].into()));
}

#[test]
fn consumers_that_are_not_understood_are_kept_too() {
    let json = r#"{"name":"C","stream":"S","consumer":{"name":"C","new":1},"group":{"name":"G"}}"#;
    let mut out = BytesMut::from(&[9][..]);
    encode_stream(json.as_bytes(), &mut out);
    let assignment = ConsumerAssignment::decode(&out.freeze(), &Limits::default()).expect("kept");
    let unsupported = assignment.unsupported.expect("unsupported");
    assert_eq!(unsupported.reason, r#"unsupported - config error: unknown field "new""#);
    assert_eq!(&unsupported.config[..], br#"{"name":"C","new":1}"#);
}

#[test]
fn the_fields_of_level_4_survive_a_round_trip() {
    let json =
        r#"{"name":"C","stream":"S","consumer":{"ack_policy":"flow_control","sourcing":true}}"#;
    let bytes = Bytes::from(["\u{1}", json].concat());
    let assignment = ConsumerAssignment::decode(&bytes, &Limits::default()).expect("kept");
    assert_eq!(
        (assignment.config.ack_policy, assignment.unsupported),
        (AckPolicy::FlowControl, None)
    );
    assert!(assignment.config.to_bytes().ends_with(br#""num_replicas":0,"sourcing":true}"#));

    let fields =
        r#","sources":[{"name":"A"},{"name":"B","consumer":{"name":"C"}}],"allow_batched":true"#;
    let stream = StreamAssignment::decode(&with_config(fields), &Limits::default()).expect("kept");
    assert_eq!(stream.unsupported, None);
    assert!(stream.config.to_bytes().ends_with(format!("{fields}}}").as_bytes()));
    let forged = with_config(r#","metadata":{"_jetwake.field.allow_batched":""}"#);
    assert!(
        !StreamAssignment::decode(&forged, &Limits::default())
            .expect("kept")
            .config
            .allow_batched()
    );
}

#[test]
fn errors_say_where_in_the_entry_they_are() {
    for (text, found) in [
        ("\0{\"created\":7}", "document at byte 12: created: invalid type: integer `7`"),
        ("\0{\"sync\":\"a\",\"stream\":[1]}", "config at byte 22: invalid type: sequence"),
        ("\0{\"stream\":{},\"group\":{\"peers\":[1]}}", "document at byte 32: group.peers[0]: "),
    ] {
        let error =
            StreamAssignment::decode(&Bytes::from_static(text.as_bytes()), &Limits::default());
        let error = error.expect_err(text).to_string();
        assert!(error.starts_with(&format!("assign_stream: {found}")), "{error}");
    }
}

#[test]
fn malformed_assignments_are_refused() {
    let streams: [&[u8]; 6] =
        [b"", b"\x00", b"\x01{}", b"\x00{}", b"\x00null", b"\x00{\"stream\":1,\"group\":{}}"];
    for bytes in streams {
        let bytes = Bytes::from_static(bytes);
        assert!(StreamAssignment::decode(&bytes, &Limits::default()).is_err(), "{bytes:?}");
        assert!(ConsumerAssignment::decode(&bytes, &Limits::default()).is_err(), "{bytes:?}");
    }
}

#[test]
fn a_mirror_keeps_its_duplicate_window() {
    let bytes = with_config(r#","duplicate_window":120000000000,"mirror":{"name":"M"}"#);
    let assignment = StreamAssignment::decode(&bytes, &Limits::default()).expect("supported");
    assert_eq!(assignment.config.duplicate_window, 120_000_000_000);
    let mirror = Some(StreamSource { name: "M".to_owned(), ..StreamSource::default() });
    let config = StreamConfig { duplicate_window: 120_000_000_000, mirror, ..assignment.config };
    let stream = StreamAssignment { config, ..stream_assignment() };
    let snapshot = MetaSnapshot { streams: vec![MetaStream { stream, consumers: Vec::new() }] };
    let bytes = snapshot.encode().expect("it fits");
    let read = MetaSnapshot::decode(&bytes, &Limits::default()).expect("a snapshot");
    assert_eq!(read.streams[0].stream.config.duplicate_window, 120_000_000_000);
}

/// Fails if the snapshot has both lists, which makes it unreadable.
#[test]
fn a_consumers_field_of_an_entry_is_not_written_to_a_snapshot() {
    for name in ["Consumers", "consumers"] {
        let json =
            format!(r#"{{"stream":{{"name":"S"}},"group":{{"name":"G"}},"{name}":7,"new":1}}"#);
        let entry = Bytes::from(["\0", &json].concat());
        let stream = StreamAssignment::decode(&entry, &Limits::default()).expect("an assignment");
        let snapshot = MetaSnapshot { streams: vec![MetaStream { stream, consumers: vec![] }] };
        let bytes = snapshot.encode().expect("it fits");
        let read = MetaSnapshot::decode(&bytes, &Limits::default()).expect("a snapshot");
        let newer: Vec<_> = read.streams[0].stream.newer.iter().collect();
        assert_eq!(newer, [("new", "1")]);
    }
}

#[test]
fn credentials_are_not_replicated() {
    let mut assignment = stream_assignment();
    let client = assignment.client.as_mut().expect("somebody");
    client.jwt = "secret".to_owned();
    client.issuer_key = "key".to_owned();
    assert_eq!(assignment.encode_assign(), stream_assignment().encode_assign());
}

#[test]
fn a_small_message_that_unpacks_to_much_is_refused() {
    let mut out = BytesMut::from(&[9][..]);
    let mut json = String::from(r#"{"name":""#);
    for _ in 0..100_000 {
        write!(json, "aaaaaaaaaa").expect("a String takes all");
    }
    encode_stream(json.as_bytes(), &mut out);
    assert!(out.len() < 100_000);
    let limits = Limits { decompressed: ByteCount::new(65_536), ..Limits::default() };
    let error = ConsumerAssignment::decode(&out.freeze(), &limits).map_err(|error| error.fault);
    assert!(matches!(error, Err(Fault::TooLarge { limit: 65_536, .. })), "{error:?}");
}

#[test]
fn an_error_within_a_part_of_an_assignment_reports_its_offset() {
    let text = "\u{1}{\"consumer\":{},\"state\":{\"ack_floor\":{\"stream_seq\":-7}}}\n";
    let error = ConsumerAssignment::decode(&text.into(), &Limits::default()).expect_err("negative");
    assert_eq!((error.field, Some(error.offset)), ("state", text.find('7')));
    assert!(error.to_string().contains("ack_floor.stream_seq"), "{error}");

    let name = "S".repeat(1000);
    let text = format!(r#"[{{"stream":{{"name":"{name}"}},"Consumers":[{{"consumer":{{}}}}]}}]"#);
    let block = jetwake::wire::s2::encode_block(text.as_bytes()).expect("it fits");
    let error = MetaSnapshot::decode(&block.into(), &Limits::default()).expect_err("too long");
    assert_eq!((error.field, Some(error.offset)), ("stream name", text.find(r#"{"name""#)));
}

#[test]
fn pending_messages_are_in_the_order_of_their_digits() {
    let state = ConsumerState {
        pending: [9, 10, 100].map(|sequence| (Sequence::new(sequence), Pending::default())).into(),
        ..ConsumerState::default()
    };
    let encoded = consumer_assignment(Some(state)).encode_assign();
    let text = std::str::from_utf8(&encoded[1..]).expect("JSON");
    let place = |key: &str| text.find(&format!("\"{key}\":{{\"Sequence\"")).expect(key);
    assert!(place("10") < place("100") && place("100") < place("9"));
}

#[test]
fn nesting_is_bounded_within_configurations_too() {
    let mut bytes = BytesMut::from(&b"\x00{\"group\":{\"name\":\"G\"},\"stream\":"[..]);
    bytes.put_bytes(b'[', 1_000_000);
    let error = StreamAssignment::decode(&bytes.freeze(), &Limits::default());
    let fault = error.map_err(|error| error.fault);
    assert_eq!(fault, Err(Fault::TooLarge { limit: 64, found: 1_000_001 }));
}

/// An op that jetwake adds. The rest is as in an assignment.
#[test]
fn a_completed_resize_is_encoded_like_an_assignment() {
    let founders = vec![group().peers[0]];
    let group = RaftGroup { resizes: 3, founders, updates: 5, let_go: let_go(), ..group() };
    let resized = ConsumerAssignment { group, ..consumer_assignment(None) };
    let bytes = resized.to_bytes(ConsumerChange::Resized);
    assert_eq!(bytes.len(), resized.encoded_len(ConsumerChange::Resized));
    assert_eq!((bytes[0], Op::of(&bytes)), (254, Ok(Op::ConsumerResized)));
    assert_eq!(&bytes[1..], &resized.encode_assign()[1..]);
    let limits = Limits::default();
    let stream = stream_assignment();
    let told = stream.to_bytes(StreamChange::Resized);
    assert_eq!((told[0], &told[1..]), (252, &stream.encode_assign()[1..]));
    assert_eq!(MetaOp::decode(&told, &limits), Ok(MetaOp::StreamResized(Box::new(stream))));
    assert_eq!(ConsumerAssignment::decode(&bytes, &limits), Ok(resized.clone()));
    assert_decodes(&bytes, MetaOp::decode, &MetaOp::ConsumerResized(Box::new(resized)));
    // Vectors of the real server have no such fields, and are written as they were.
    let written = core::str::from_utf8(&bytes[1..]).expect("JSON");
    let ours = r#""resizes":3,"founders":["S1abcdef"],"updates":5,"let_go":{"peers":["S4abcdef"],"term":2,"index":7}"#;
    assert!(written.contains(ours), "{written}");
    let others = consumer_assignment(None).encode_assign();
    let others = String::from_utf8_lossy(&others);
    assert!(
        !others.contains("resizes") && !others.contains("founders") && !others.contains("let_go"),
        "{others}"
    );
}

/// While a group moves or scales, servers since 2.15 record its target and its excluded peers.
#[test]
fn group_fields_of_newer_servers_are_preserved() {
    let told = concat!(
        r#","excluded":["S9abcdef"],"desired":{"created":"2026-02-19T10:00:00Z","id":"x\u003cy","term":7,"#,
        r#""peers":["S1abcdef","S4abcdef"],"members":["S1abcdef"],"#,
        r#""origin":{"peers":["S1abcdef"],"replicas":1}}"#,
    );
    let limits = Limits::default();
    let with_more = |bytes: Bytes| {
        let text = String::from_utf8(bytes.into()).expect("JSON");
        let (before, after) = text.split_once(r#""preferred":"S1abcdef""#).expect("a group");
        Bytes::from(format!(r#"{before}"preferred":"S1abcdef"{told}{after}"#))
    };
    let bytes = with_more(stream_assignment().encode_assign());
    let stream = StreamAssignment::decode(&bytes, &limits).expect("an assignment");
    assert_eq!(stream.encode_assign(), bytes);
    assert_eq!(stream.encoded_len(StreamChange::Assign), bytes.len());
    let bytes = with_more(consumer_assignment(None).encode_assign());
    let consumer = ConsumerAssignment::decode(&bytes, &limits).expect("an assignment");
    assert_eq!(consumer.encode_assign(), bytes);
    let snapshot = MetaSnapshot { streams: vec![MetaStream { stream, consumers: vec![consumer] }] };
    let document = String::from_utf8(snapshot.document().into()).expect("JSON");
    assert_eq!(document.matches(told).count(), 2, "{document}");
    let again = MetaSnapshot::decode(&snapshot.encode().expect("it fits"), &limits);
    assert_eq!(again.map(|again| again.document()), Ok(snapshot.document()));
}
