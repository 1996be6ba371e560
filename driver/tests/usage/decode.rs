//! `jetwake decode`, on everything that a real server wrote.

use jetwake::ids::{Index, PeerId, Term};
use jetwake::wire::{
    AppendEntryBuilder, DomainState, EntryKind, PeerState, SnapshotId, SnapshotTransfer,
    StreamConfig, StreamInfo, TransferMessage, s2,
};
use serde_json::{Value, json};

use crate::support::{
    Ended, Run, assert_contains, golden, hex, jetwake, json_lines, tempdir, unhex, utf8,
};

fn decode(arguments: &[&str]) -> Ended {
    jetwake(&["decode"]).args(arguments).run()
}

/// Runs `jetwake decode` on lines of input.
fn decode_lines(input: &str) -> Ended {
    jetwake(&["decode"]).run_with_input(input.as_bytes())
}

/// One answer for each of these questions.
fn answers(questions: &[Value]) -> Vec<Value> {
    let output = decode_lines(&questions.iter().map(|it| format!("{it}\n")).collect::<String>());
    let answers = json_lines(&output.stdout);
    assert_eq!(answers.len(), questions.len());
    let failed = answers.iter().any(|answer| answer["ok"] == false);
    assert_eq!(output.code, Some(i32::from(failed)), "{}", output.stderr);
    answers
}

/// The answer for one message.
fn explain(kind: &str, hex: &str) -> Value {
    answers(&[json!({ "kind": kind, "hex": hex })]).remove(0)
}

fn vectors(file: &str) -> Vec<Value> {
    json_lines(&std::fs::read_to_string(golden(&format!("{file}.jsonl"))).expect(file))
}

/// Whether a field describes how a vector was made, and not its bytes.
fn is_about_the_making(vector: &Value, field: &str) -> bool {
    match vector["kind"].as_str() {
        // It names those of the other file.
        Some("raft_file") => vector["name"] == "peers.idx",
        // nats-server's own iteration skips the last node of this one.
        Some("sequence_set") if field == "runs" => vector["name"] == "ends",
        // Not every message of a sequence set's vectors has the same fields.
        _ => field == "name",
    }
}

#[test]
fn every_vector_decodes_to_its_fields_and_back() {
    let files = [
        "append_entry",
        "append_entry_response",
        "assignments",
        "binary",
        "cluster_info",
        "consumer_ops",
        "delete_range",
        "json",
        "live",
        "meta",
        "msg_delete_and_purge",
        "peer_state",
        "raft_snapshot",
        "s2",
        "sequence_set",
        "snapshot_request",
        "stream_msg",
        "stream_state",
        "sync_request",
        "vote_request",
        "vote_response",
    ];
    for file in files {
        // These are documents by hand, with fewer fields than a server writes.
        let vectors = vectors(file).into_iter().filter(|it| it["kind"] != "unsupported_consumer");
        let vectors: Vec<Value> = vectors.collect();
        for (vector, answer) in vectors.iter().zip(answers(&vectors)) {
            let case = format!("{file} {}: {answer:.300}", vector["name"]);
            assert_eq!(answer["ok"], true, "{case}");
            assert_eq!(answer["kind"], vector["kind"], "{case}");
            for (field, value) in vector["fields"].as_object().into_iter().flatten() {
                if !is_about_the_making(vector, field) {
                    assert_eq!(&answer["fields"][field], value, "{field} of {case}");
                }
            }
            if is_written_anew(vector) {
                reads_the_same(vector, &answer);
            } else {
                assert_eq!(answer["reencoded"], vector["hex"], "{case}");
            }
        }
    }
}

/// No vector has one, since only jetwake sends it.
#[test]
fn the_state_that_ends_a_catchup_shows_its_record() {
    let served = "010000000000000009000000000000002a";
    let hex = format!("ff0700000000000000{served}01026403050101210401");
    for kind in ["catchup_state", "catchup_message"] {
        let answer = explain(kind, &hex);
        let fields = ["applied", "served", "msgs", "first_seq", "last_seq", "failed"];
        let found = fields.map(|field| &answer["fields"][field]);
        assert_eq!(found, ["7", "1", "2", "3", "5", "1"], "{answer}");
        assert_eq!(answer["fields"]["deleted"], json!([4]), "{answer}");
        assert_eq!(answer["reencoded"], hex, "{answer}");
    }
    let cut = explain("catchup_state", &hex[..12]);
    let why = "catchup_state: applied at byte 1: expected 8 bytes, found 5";
    assert_eq!((&cut["ok"], &cut["error"]), (&json!(false), &json!(why)), "{cut}");
}

#[test]
fn the_snapshot_of_a_work_queue_consumer_lists_the_acknowledged_messages() {
    let hex = format!("fb020304{}", hex(&jetwake::wire::ConsumerState::default().to_bytes(0)));
    let answer = explain("consumer_state", &hex);
    assert_eq!(answer["fields"]["acknowledged"], json!(["3", "7"]), "{answer}");
    assert_eq!(answer["reencoded"], hex, "{answer}");
    let cut = explain("consumer_state", &hex[..6]);
    assert!(cut["error"].as_str().is_some_and(|why| why.contains("acknowledged")), "{cut}");
}

/// No vector has one, since only jetwake writes it.
#[test]
fn an_entry_that_configures_a_stream_shows_the_configuration() {
    let mut config = StreamConfig::new("S", ["a.>".to_owned()]);
    config.max_msgs = 7;
    let hex = hex(&jetwake::wire::ConfigureStream { config, updates: 3 }.to_bytes());
    for kind in ["configure_stream", "entry"] {
        let answer = explain(kind, &hex);
        let json = answer["fields"]["json"].as_str().expect("a document");
        let read: Value = serde_json::from_str(json).expect("JSON");
        let config = &read["config"];
        assert_eq!((&config["name"], &config["max_msgs"]), (&json!("S"), &json!(7)), "{answer}");
        assert_eq!(read["updates"], 3, "{answer}");
        assert_eq!(answer["reencoded"], hex, "{answer}");
    }
}

/// Whether a message's bytes may differ when it is encoded again: compressors differ, nats-server
/// writes a consumer's messages in any order, and a mirror's duplicate window is a mistake.
fn is_written_anew(vector: &Value) -> bool {
    let hex = vector["hex"].as_str().unwrap_or_default();
    match vector["kind"].as_str().expect("a kind") {
        "s2_block" | "s2_block_better" | "s2_block_best" | "consumer_state" => true,
        "stream_msg" => {
            let name = vector["name"].as_str().unwrap_or_default();
            let compressed = ["packed", "noise", "compressed"].iter().any(|it| name.contains(it));
            hex.starts_with("0e") || compressed
        }
        // Its nodes start at other sequences than jetwake's.
        "sequence_set" => vector["name"] == "from_a_minimum",
        "assign_consumer" => hex.starts_with("09"),
        "assign_stream" => vector["made_by"] != Value::Null,
        _ => false,
    }
}

/// Checks that the new encoding decodes to the same fields.
fn reads_the_same(vector: &Value, answer: &Value) {
    let again = json!({ "kind": vector["kind"], "hex": answer["reencoded"] });
    let mut again = answers(&[again]).remove(0);
    let mut first = answer.clone();
    // A message that hardly shrinks is not compressed.
    let may_differ = match vector["kind"].as_str() {
        Some("assign_stream") => "json",
        Some("stream_msg") => "op",
        Some("sequence_set") => "nodes",
        _ => "",
    };
    for answer in [&mut first, &mut again] {
        answer["fields"].as_object_mut().expect("fields").remove(may_differ);
    }
    assert_eq!(again["fields"], first["fields"], "{}", vector["name"]);
}

/// They come to inboxes like those of a stream's catchup.
#[test]
fn answers_about_streams_and_consumers_are_distinguished() {
    let kinds = [
        "api_response",
        "stream_info",
        "stream_info_response",
        "consumer_info",
        "consumer_info_response",
    ];
    let mut vectors = vectors("json");
    vectors.retain(|vector| kinds.iter().any(|kind| vector["kind"] == *kind));
    // All full answers were given the type of one about streams.
    vectors.retain(|vector| {
        vector["kind"] != "consumer_info_response" || vector["name"] != "create_full"
    });
    let consumer = vectors.iter().find(|it| it["kind"] == "consumer_info" && it["name"] == "full");
    let consumer = consumer.expect("a consumer")["hex"].as_str().expect("hex").to_owned();
    let head = hex(br#"{"type":"io.nats.jetstream.api.v1.consumer_info_response","#);
    let answer = format!("{head}{}", consumer.strip_prefix("7b").expect("an object"));
    vectors.push(json!({ "kind": "consumer_info_response", "name": "typed", "hex": answer }));
    assert!(vectors.len() > 12, "{}", vectors.len());
    let ask = |vector: &Value| json!({ "kind": "catchup_message", "hex": vector["hex"] });
    let questions: Vec<Value> = vectors.iter().map(ask).collect();
    for (vector, answer) in vectors.iter().zip(answers(&questions)) {
        let case = format!("{} {}: {answer:.300}", vector["kind"], vector["name"]);
        assert_eq!((&answer["ok"], &answer["reencoded"]), (&json!(true), &vector["hex"]), "{case}");
    }
}

#[test]
fn every_bad_vector_is_refused_with_a_reason() {
    for file in ["append_entry_bad", "stream_msg_bad", "stream_state_bad"] {
        let vectors = vectors(file);
        for (vector, answer) in vectors.iter().zip(answers(&vectors)) {
            assert_eq!(answer["ok"], false, "{file} {}", vector["name"]);
            assert_contains(answer["error"].as_str().expect("a reason"), " at byte ");
            assert_eq!(answer["fields"], Value::Null);
        }
    }
}

#[test]
fn subjects_are_taken_apart() {
    let forms = vectors("subjects").into_iter().find(|vector| vector["kind"] == "sync_subject");
    let forms = forms.expect("the forms")["fields"].clone();
    let question = |text: &Value| {
        let hex = hex(text.as_str().expect("a subject").as_bytes());
        json!({ "kind": "subject", "hex": hex })
    };
    let roles = [
        ("stream", "sync"),
        ("reply", "sync_reply"),
        ("info_reply", "sync_reply"),
        ("ack", "sync_ack"),
    ];
    for (form, role) in roles {
        let answer = answers(&[question(&forms[form])]).remove(0);
        assert_eq!(answer["fields"]["role"], role, "{form}");
        let token = answer["fields"]["token"].as_str().expect("a token");
        assert!(forms[form].as_str().expect("a subject").contains(token), "{form}");
    }
}

#[test]
fn an_invalid_line_gets_an_answer_too() {
    let input = "nonsense\n\n{\"kind\":\"vote_request\",\"hex\":\"0\"}\n\
                 {\"kind\":\"vote_request\",\"hex\":\"0g\"}\n{\"kind\":\"none\",\"hex\":\"\"}\n\
                 {\"kind\":\"raft_snapshot\",\"hex\":\"\"}";
    let output = decode_lines(input);
    assert_eq!(output.fails(1, "5"), "error: 5 lines do not decode; the first is line 1\n");
    let errors = [
        "not a line with kind and hex",
        "a digit is missing",
        "found \"0g\" at 0, expected two hex digits",
        "none: no such kind",
        "the group name is required",
    ];
    let answers = json_lines(&output.stdout);
    assert_eq!(answers.len(), errors.len());
    for (answer, error) in answers.iter().zip(errors) {
        assert_eq!(answer["ok"], false);
        assert_contains(answer["error"].as_str().expect("an error"), error);
    }
}

#[test]
fn kinds_are_listed_and_each_is_known() {
    let mut questions = Vec::new();
    for line in decode(&["--kinds"]).succeeds().lines() {
        let (kind, about) = line.split_once(' ').expect("a name and what it is");
        assert!(!about.trim().is_empty(), "{line}");
        questions.push(json!({ "kind": kind, "hex": "ffff" }));
    }
    assert!(questions.len() > 30, "{} kinds", questions.len());
    for answer in answers(&questions) {
        let error = answer["error"].as_str().unwrap_or_default();
        assert!(!error.contains("no such kind"), "{answer}");
    }
    for kind in ["append_entry", "stream_msg_body", "batch_msg_body", "s2_block", "assign_stream"] {
        assert!(questions.iter().any(|question| question["kind"] == kind), "{kind}");
    }
}

#[test]
fn one_message_is_explained_by_its_subject() {
    let vector = &vectors("vote_request")[0];
    let hex = vector["hex"].as_str().expect("hex");
    let text = decode(&["--subject", "$NRG.V.S-R3F-x", "--hex", hex]).succeeds();
    assert!(text.starts_with("vote_request\n"), "{text}");
    assert!(text.contains("  candidate   S1abcdef\n"), "{text}");
    assert!(!text.contains('\u{1b}'), "no colours into a pipe: {text}");
    // As `xxd` prints it.
    let spaced: Vec<&str> =
        hex.as_bytes().chunks(4).map(|part| str::from_utf8(part).expect("hex")).collect();
    let output = decode(&["--kind", "vote_request", "--hex", &spaced.join(" "), "--json"]);
    let answer: Value = serde_json::from_str(&output.stdout).expect("JSON");
    assert_eq!(answer["fields"], vector["fields"]);
    assert_eq!(answer["reencoded"], vector["hex"]);
}

#[test]
fn entries_are_summarized_in_text_and_whole_in_json() {
    let id = |name| PeerId::from_name(name);
    let peers = ["n1", "n2", "n3"].map(id).to_vec();
    let state = PeerState { cluster_size: 3, peers, domain: DomainState::Extended }.to_bytes();
    let message = unhex(&vectors("stream_msg")[1]["hex"]);
    let mut builder = AppendEntryBuilder::new();
    for (kind, data) in [
        (EntryKind::Normal, &message[..]),
        (EntryKind::Normal, b"\x08\x02\x03"),
        (EntryKind::PeerState, &state),
        (EntryKind::Snapshot, b"seven b"),
        (EntryKind::LeaderTransfer, b"abcdefgh"),
    ] {
        assert!(builder.push(kind, data));
    }
    let (term, index) = (Term::new(2), Index::new(6));
    let hex = hex(&builder.finish(Some(id("n1")), term, index, term, index, term));
    let output = decode(&["--subject", "$NRG.AE.S-R3F-x", "--hex", &hex]);
    let printed: Vec<&str> =
        output.stdout.lines().filter_map(|line| line.strip_prefix("  entries  ")).collect();
    let expected = [
        "message foo, 3 bytes",
        "acknowledgement of message 3",
        "3 members",
        "snapshot of 7 bytes",
        "leadership transfer to abcdefgh",
    ];
    assert_eq!(printed, expected, "{}", output.stdout);
    let output = decode(&["--subject", "$NRG.AE.S-R3F-x", "--hex", &hex, "--json"]);
    let answer: Value = serde_json::from_str(&output.stdout).expect("JSON");
    assert_eq!(answer["fields"]["entries"][3]["data"], "736576656e2062", "{answer}");
}

/// jetwake sends these on subjects where nats-server sends an append entry or a response.
#[test]
fn a_snapshot_in_parts_is_no_append_entry() {
    let snapshot =
        SnapshotId { index: Index::new(70), term: Term::new(3), length: 9000, seal: *b"12345678" };
    let message = |name, body| {
        let sender = PeerId::from_name(name);
        hex(&SnapshotTransfer { sender, term: Term::new(4), snapshot, body }.to_bytes())
    };
    let offer = message("n1", TransferMessage::Offer { part: 4096 });
    let ask = message("n2", TransferMessage::Request { offset: 4096, bytes: 5 });
    let part = TransferMessage::Part { offset: 4096, bytes: b"bytes"[..].into() };
    let part = message("n1", part);
    let offered = "offers snapshot at index 70, 9000 bytes";
    let printed = [
        ("$NRG.CR.abcdefgh.P", "$NRG.CP.abcdefgh", &offer, offered),
        ("$NRG.CP.abcdefgh", "", &ask, "requests 5 snapshot bytes at offset 4096"),
        ("$NRG.CR.abcdefgh.P", "", &part, "sends 5 of 9000 snapshot bytes at offset 4096"),
        ("$NRG.R.abcdefgh", "", &offer, offered),
    ];
    let dir = tempdir();
    let path = dir.path().join("exchange.jsonl");
    let lines = printed.map(|(subject, reply, hex, _)| {
        format!("{}\n", json!({ "us": 1, "subject": subject, "reply": reply, "hex": hex }))
    });
    std::fs::write(&path, lines.concat()).expect("written");
    let lines = json_lines(&decode(&["--trace", utf8(&path), "--json"]).succeeds());
    assert_eq!(lines.len(), printed.len());
    for (line, (subject, _, hex, what)) in lines.into_iter().zip(printed) {
        assert_eq!((&line["kind"], &line["what"]), (&json!("snapshot_transfer"), &json!(what)));
        assert_eq!((&line["ok"], &line["reencoded"]), (&json!(true), &json!(hex)), "{subject}");
    }
    let output = decode(&["--subject", "$NRG.CR.abcdefgh.P", "--hex", &part]);
    assert!(output.stdout.starts_with("snapshot_transfer\n"), "{output:?}");
}

/// Newer servers write fields that jetwake does not know.
#[test]
fn a_meta_snapshot_is_shown_unchanged() {
    let document = r#"[{"client":{"acc":"A"},"created":"2026-01-02T03:04:05Z","stream":{"name":"S",
        "retention":"limits","storage":"file","num_replicas":1},"group":{"name":"S-R1F-x",
        "peers":["abcdefgh"],"newer":1},"sync":"$JSC.SYNC.abcdefgh","newest":[2]}]"#;
    let packed = s2::encode_block(document.as_bytes()).expect("it fits");
    let answer = explain("meta_snapshot", &hex(&packed));
    assert_eq!(answer["fields"]["json"], document, "{answer}");
    assert_eq!(answer["fields"]["streams"][0]["group"], "S-R1F-x", "{answer}");
}

#[test]
fn a_message_above_a_nodes_limits_is_explained() {
    let peers = (0..500).map(|n: u32| PeerId::from_name(&n.to_string())).collect();
    let members = PeerState { cluster_size: 500, peers, domain: DomainState::Extended }.to_bytes();
    let info = [&StreamInfo::default().to_bytes()[..], &[b' '; 9 << 20]].concat();
    for (kind, bytes) in [("peer_state", &members[..]), ("stream_info", &info)] {
        let answer = explain(kind, &hex(bytes));
        assert_eq!(answer["ok"], true, "{kind}: {}", answer["error"]);
    }
    // Blocks that claim to unpack to 512 MiB and to a byte more, and hold nothing.
    for (claim, error) in [("8080808002", "corrupt"), ("8180808002", "536870912 allowed")] {
        let answer = explain("meta_snapshot", claim);
        assert_contains(answer["error"].as_str().expect("an error"), error);
    }
    assert_contains(decode(&["--help"]).stdout, "512 MiB");
}

#[test]
fn a_malformed_message_fails() {
    let vote = ["--subject", "$NRG.V.S-R3F-x", "--hex", "00"];
    decode(&vote).fails(1, "vote_request: term at byte 0");
    assert_eq!(decode(&[&vote[..], &["--json"]].concat()).code, Some(1));
    decode(&["--subject", "orders.new", "--hex", "00"]).fails(1, "orders.new: not a subject");
}

#[test]
fn a_wrong_command_line_exits_2() {
    for arguments in [
        &["--hex", "00"][..],
        &["--subject", "x"],
        &["--kind", "nothing", "--hex", "00"],
        &["--kind", "vote_request"],
        &["--trace", "x", "--hex", "00"],
    ] {
        assert_eq!(decode(arguments).code, Some(2), "{arguments:?}");
    }
}

fn trace(flags: &[&str]) -> Ended {
    decode(&[&["--trace", utf8(&golden("trace.jsonl"))], flags].concat())
}

#[test]
fn the_whole_trace_decodes_and_is_written_as_it_came() {
    let recorded = vectors("trace");
    let printed = json_lines(&trace(&["--json"]).succeeds());
    assert_eq!(printed.len(), recorded.len());
    assert_eq!(printed.len(), 1_198);
    for (printed, recorded) in printed.iter().zip(&recorded) {
        let subject = recorded["subject"].as_str().expect("a subject");
        assert_eq!(printed["ok"], true, "{subject}: {printed}");
        assert_eq!(printed["reencoded"], recorded["hex"], "{subject}");
    }
}

#[test]
fn the_trace_is_shown_as_a_timeline() {
    let text = trace(&[]).succeeds();
    assert!(!text.contains('\u{1b}'), "no colours into a pipe");
    // The columns are where they were in the first line.
    let lines: Vec<&str> = text.lines().collect();
    let column = lines[0].find("what").expect("a head");
    for line in [
        "z3WIzPtj -> all       ",
        "esFhDys3 -> z3WIzPtj",
        "requests votes; last log term 0",
        "grants vote",
        "heartbeat, commit index",
        "assignment of stream T to S-R3F-BxW1M5cy",
        "rejects and requests catchup",
        "requests messages 51 to 100 once 111 is applied",
        "6 deleted messages from 60",
        "catchup ends",
    ] {
        assert!(text.contains(line), "{line}");
    }
    let asks = lines.iter().find(|line| line.contains("requests messages 51")).expect("a line");
    assert_eq!(asks.find("requests"), Some(column), "{asks}");
    assert!(asks.contains("S-R3F-BxW1M5cy      Z2sYEJH3 -> z3WIzPtj"), "{asks}");
}

#[test]
fn a_timeline_is_filtered_by_group_and_kind() {
    let votes = ["--group", "S-R3F-BxW1M5cy", "--kind", "vote_request", "--kind", "vote_response"];
    let text = trace(&votes).succeeds();
    assert!(text.contains("requests votes"), "{text}");
    assert!(text.contains("grants vote"), "{text}");
    assert!(!text.contains("_meta_") && !text.contains("heartbeat"), "{text}");
    let output = trace(&["--group", "none", "--json"]);
    assert_eq!((&*output.stdout, output.code), ("", Some(1)));
    assert_eq!(output.stderr, "error: group none: not found in the recording\n");
}

#[test]
fn a_file_that_is_no_trace_is_named_with_its_line() {
    let file = tempfile::NamedTempFile::with_suffix("broken.jsonl").expect("a file");
    let decoded = |text: &str| {
        std::fs::write(&file, text).expect("written");
        decode(&["--trace", utf8(file.path())])
    };
    let second = decoded("{\"us\":1,\"subject\":\"a\",\"hex\":\"00\"}\nbroken\n");
    second.fails(1, "broken.jsonl:2: not a recorded message");
    assert_eq!(decoded("broken\n").stdout, "", "the error stands alone");
    decode(&["--trace", "/nowhere/at/all"]).fails(1, "/nowhere/at/all");
}

/// Runs `decode --trace` and `replay` on a recording.
fn decode_and_replay(recording: &[u8], flags: &[&str]) -> [Ended; 2] {
    let file = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(&file, recording).expect("written");
    [&["decode", "--trace"][..], &["replay"]]
        .map(|it| jetwake(it).arg(file.path()).args(flags).run())
}

#[test]
fn a_recording_reads_the_same_however_it_was_saved() {
    let plain = std::fs::read_to_string(golden("trace.jsonl")).expect("the recording");
    let expected = decode_and_replay(plain.as_bytes(), &[]);
    assert!(expected.iter().all(|output| output.code == Some(0)));
    let windows = format!("\u{feff}  {}", plain.replace('\n', "\r\n\u{feff}\t"));
    let utf16: Vec<u8> = windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for recording in [windows.as_bytes(), &utf16] {
        assert!(decode_and_replay(recording, &[]) == expected);
    }
}

#[test]
fn a_huge_line_gets_a_short_error() {
    let huge = "a".repeat(100_000_000);
    let quoted = json!({ "us": &huge[..500_000], "kind": &huge[..500_000], "hex": "" }).to_string();
    for (line, error) in [(&huge, "the line is too long"), (&quoted, "aaa...aaa")] {
        for output in decode_and_replay(line.as_bytes(), &[]) {
            assert!(output.fails(1, error).len() < 1000);
        }
        let output = decode_lines(&format!("{line}\nnext\n"));
        assert!(output.stdout.len() < 2000 && output.stdout.contains(error));
        assert_eq!(output.stdout.lines().count(), 2);
    }
}

#[test]
fn control_characters_in_a_recording_are_escaped() {
    let odd = "\x1b[1m\r\x7f\u{9b}";
    let vote = format!("01{}{}", "00".repeat(23), hex(odd.as_bytes()));
    let lines = [format!("$NRG.V.{odd}"), "$NRG.V.G".into()].map(|subject| {
        json!({ "us": 1, "subject": subject, "reply": odd, "hex": vote }).to_string()
    });
    let [text, json] =
        [&[][..], &["--json"]].map(|flags| decode_and_replay(lines.join("\n").as_bytes(), flags));
    let explained = decode(&["--kind", "vote_request", "--hex", &vote]);
    for output in text.iter().chain(&json).chain([&explained]) {
        assert!(!output.succeeds().replace('\n', "").contains(char::is_control), "{output:?}");
    }
    assert!(text[0].stdout.contains(r"32 bytes on $NRG.V.\x1b[1m\r\x7f\u{9b}"), "{text:?}");
    let first = json[0].stdout.lines().next().expect("a line");
    assert_eq!(serde_json::from_str::<Value>(first).expect("JSON")["reply"], odd);
}
