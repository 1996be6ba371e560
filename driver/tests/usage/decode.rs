//! `jetwake decode`, on everything that a real server wrote.

use std::io::Write;
use std::path::PathBuf;
use std::process::{Command, Output, Stdio};

use jetwake::ids::{Index, PeerId, Term};
use jetwake::wire::{
    AppendEntryBuilder, DomainState, EntryKind, PeerState, SnapshotId, SnapshotTransfer,
    StreamConfig, StreamInfo, TransferSays, s2,
};
use serde_json::{Value, json};

fn golden(file: &str) -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../tests/golden").join(file)
}

/// Runs `jetwake decode` with these arguments, and these bytes on its stdin.
fn decode(arguments: &[&str], input: &str) -> Output {
    let mut child = Command::new(env!("CARGO_BIN_EXE_jetwake"))
        .arg("decode")
        .args(arguments)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("the program runs");
    let mut stdin = child.stdin.take().expect("piped");
    let input = input.to_owned();
    let writer = std::thread::spawn(move || {
        // A program that is not interested closes its stdin.
        let _ = stdin.write_all(input.as_bytes());
    });
    let output = child.wait_with_output().expect("the program ends");
    writer.join().expect("no panic");
    output
}

fn stdout(output: &Output) -> &str {
    std::str::from_utf8(&output.stdout).expect("UTF-8")
}

fn stderr(output: &Output) -> &str {
    std::str::from_utf8(&output.stderr).expect("UTF-8")
}

fn unhex(text: &Value) -> Vec<u8> {
    let text = text.as_str().expect("hex");
    let pairs = (0..text.len()).step_by(2).map(|at| &text[at..at + 2]);
    pairs.map(|pair| u8::from_str_radix(pair, 16).expect("digits")).collect()
}

/// One answer for each of these questions.
fn answers(questions: &[Value]) -> Vec<Value> {
    let input: String = questions.iter().map(|question| format!("{question}\n")).collect();
    let output = decode(&[], &input);
    let answers: Vec<Value> =
        stdout(&output).lines().map(|line| serde_json::from_str(line).expect(line)).collect();
    assert_eq!(answers.len(), questions.len());
    let failed = answers.iter().any(|answer| answer["ok"] == false);
    assert_eq!(output.status.code(), Some(i32::from(failed)), "{}", stderr(&output));
    answers
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn vectors(file: &str) -> Vec<Value> {
    let text = std::fs::read_to_string(golden(&format!("{file}.jsonl"))).expect(file);
    text.lines().map(|line| serde_json::from_str(line).expect(line)).collect()
}

/// Fields of a vector that say how it was made, not what its bytes say.
fn is_about_the_making(vector: &Value, field: &str) -> bool {
    match vector["kind"].as_str() {
        // It names those of the other file.
        Some("raft_file") => vector["name"] == "peers.idx",
        // Upstream's own walk passes over the last node of this one.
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

/// No vector has one, as only servers of this kind send it.
#[test]
fn the_state_that_ends_a_catchup_tells_its_record() {
    let served = "010000000000000009000000000000002a";
    let hex = format!("ff0700000000000000{served}01026403050101210401");
    for kind in ["catchup_state", "catchup_message"] {
        let answer = answers(&[json!({ "kind": kind, "hex": hex })]).remove(0);
        let told = ["applied", "served", "msgs", "first_seq", "last_seq", "failed"];
        assert_eq!(
            told.map(|field| &answer["fields"][field]),
            ["7", "1", "2", "3", "5", "1"],
            "{answer}"
        );
        assert_eq!(answer["fields"]["deleted"], json!([4]), "{answer}");
        assert_eq!(answer["reencoded"], hex, "{answer}");
    }
    let cut = answers(&[json!({ "kind": "catchup_state", "hex": &hex[..12] })]).remove(0);
    let why = "catchup_state: applied at byte 1: expected 8 bytes, found 5";
    assert_eq!((&cut["ok"], &cut["error"]), (&json!(false), &json!(why)), "{cut}");
}

#[test]
fn the_snapshot_of_a_work_queue_consumer_lists_the_acknowledged_messages() {
    let hex = format!("fb020304{}", hex(&jetwake::wire::ConsumerState::default().to_bytes(0)));
    let answer = answers(&[json!({ "kind": "consumer_state", "hex": hex })]).remove(0);
    assert_eq!(answer["fields"]["acknowledged"], json!(["3", "7"]), "{answer}");
    assert_eq!(answer["reencoded"], hex, "{answer}");
    let cut = answers(&[json!({ "kind": "consumer_state", "hex": &hex[..6] })]).remove(0);
    assert!(cut["error"].as_str().is_some_and(|why| why.contains("acknowledged")), "{cut}");
}

/// No vector has one, as only servers of this kind write it.
#[test]
fn an_entry_that_changes_a_stream_tells_how_it_is() {
    let mut config = StreamConfig::new("S", ["a.>".to_owned()]);
    config.max_msgs = 7;
    let hex = hex(&jetwake::wire::ConfigureStream { config, updates: 3 }.to_bytes());
    for kind in ["configure_stream", "entry"] {
        let answer = answers(&[json!({ "kind": kind, "hex": hex })]).remove(0);
        let json = answer["fields"]["json"].as_str().expect("a document");
        let read: Value = serde_json::from_str(json).expect("JSON");
        let config = &read["config"];
        assert_eq!((&config["name"], &config["max_msgs"]), (&json!("S"), &json!(7)), "{answer}");
        assert_eq!(read["updates"], 3, "{answer}");
        assert_eq!(answer["reencoded"], hex, "{answer}");
    }
}

/// Whether a message's bytes may be others when it is written again: compressors differ, upstream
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
        // Its nodes do not begin where ours do.
        "sequence_set" => vector["name"] == "from_a_minimum",
        "assign_consumer" => hex.starts_with("09"),
        "assign_stream" => vector["made_by"] != Value::Null,
        _ => false,
    }
}

/// That what was written again says the same.
fn reads_the_same(vector: &Value, answer: &Value) {
    let again = json!({ "kind": vector["kind"], "hex": answer["reencoded"] });
    let mut again = answers(&[again]).remove(0);
    let mut first = answer.clone();
    // What is hardly smaller when it is compressed is not.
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
fn answers_about_streams_and_consumers_are_told_apart() {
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
            let error = answer["error"].as_str().expect("a reason");
            assert!(error.contains(" at byte "), "{error}");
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
fn what_is_not_a_question_is_answered_too() {
    let input = "nonsense\n\n{\"kind\":\"vote_request\",\"hex\":\"0\"}\n\
                 {\"kind\":\"vote_request\",\"hex\":\"0g\"}\n{\"kind\":\"none\",\"hex\":\"\"}\n\
                 {\"kind\":\"raft_snapshot\",\"hex\":\"\"}";
    let output = decode(&[], input);
    assert_eq!(output.status.code(), Some(1));
    assert_eq!(stderr(&output), "error: 5 lines do not decode; the first is line 1\n");
    let errors = [
        "not a line with kind and hex",
        "a digit is missing",
        "found \"0g\" at 0, expected two hex digits",
        "none: no such kind",
        "the group name is required",
    ];
    let lines: Vec<&str> = stdout(&output).lines().collect();
    assert_eq!(lines.len(), errors.len());
    for (line, error) in lines.iter().zip(errors) {
        let answer: Value = serde_json::from_str(line).expect(line);
        assert_eq!(answer["ok"], false);
        assert!(answer["error"].as_str().expect("an error").contains(error), "{line}");
    }
}

#[test]
fn kinds_are_listed_and_each_is_known() {
    let output = decode(&["--kinds"], "");
    assert!(output.status.success());
    let mut questions = Vec::new();
    for line in stdout(&output).lines() {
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
    let output = decode(&["--subject", "$NRG.V.S-R3F-x", "--hex", hex], "");
    let text = stdout(&output);
    assert!(output.status.success(), "{}", stderr(&output));
    assert!(text.starts_with("vote_request\n"), "{text}");
    assert!(text.contains("  candidate   S1abcdef\n"), "{text}");
    assert!(!text.contains('\u{1b}'), "no colours into a pipe: {text}");
    // As `xxd` prints it.
    let spaced: Vec<&str> =
        hex.as_bytes().chunks(4).map(|part| str::from_utf8(part).expect("hex")).collect();
    let output = decode(&["--kind", "vote_request", "--hex", &spaced.join(" "), "--json"], "");
    let answer: Value = serde_json::from_str(stdout(&output)).expect("JSON");
    assert_eq!(answer["fields"], vector["fields"]);
    assert_eq!(answer["reencoded"], vector["hex"]);
}

/// Their bytes would tell people nothing.
#[test]
fn people_are_told_what_entries_say() {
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
    let output = decode(&["--subject", "$NRG.AE.S-R3F-x", "--hex", &hex], "");
    let told: Vec<&str> =
        stdout(&output).lines().filter_map(|line| line.strip_prefix("  entries  ")).collect();
    let expected = [
        "message foo, 3 bytes",
        "acknowledgement of message 3",
        "3 members",
        "snapshot of 7 bytes",
        "leadership transfer to abcdefgh",
    ];
    assert_eq!(told, expected, "{}", stdout(&output));
    let output = decode(&["--subject", "$NRG.AE.S-R3F-x", "--hex", &hex, "--json"], "");
    let answer: Value = serde_json::from_str(stdout(&output)).expect("JSON");
    assert_eq!(answer["fields"]["entries"][3]["data"], "736576656e2062", "{answer}");
}

/// Servers of this kind send them, where others have an append entry or an answer.
#[test]
fn a_snapshot_in_parts_is_no_append_entry() {
    let snapshot =
        SnapshotId { index: Index::new(70), term: Term::new(3), length: 9000, seal: *b"12345678" };
    let message = |name, says| {
        let sender = PeerId::from_name(name);
        hex(&SnapshotTransfer { sender, term: Term::new(4), snapshot, says }.to_bytes())
    };
    let offer = message("n1", TransferSays::Offer { part: 4096 });
    let ask = message("n2", TransferSays::Ask { offset: 4096, bytes: 5 });
    let part = TransferSays::Part { offset: 4096, bytes: b"bytes"[..].into() };
    let part = message("n1", part);
    let told = [
        (
            "$NRG.CR.abcdefgh.P",
            "$NRG.CP.abcdefgh",
            &offer,
            "offers snapshot at index 70, 9000 bytes",
        ),
        ("$NRG.CP.abcdefgh", "", &ask, "requests 5 snapshot bytes at offset 4096"),
        ("$NRG.CR.abcdefgh.P", "", &part, "sends 5 of 9000 snapshot bytes at offset 4096"),
        ("$NRG.R.abcdefgh", "", &offer, "offers snapshot at index 70, 9000 bytes"),
    ];
    let dir = tempfile::tempdir().expect("a folder");
    let path = dir.path().join("exchange.jsonl");
    let lines = told.map(|(subject, reply, hex, _)| {
        format!("{}\n", json!({ "us": 1, "subject": subject, "reply": reply, "hex": hex }))
    });
    std::fs::write(&path, lines.concat()).expect("written");
    let output = decode(&["--trace", path.to_str().expect("UTF-8"), "--json"], "");
    let lines: Vec<&str> = stdout(&output).lines().collect();
    assert_eq!(lines.len(), told.len(), "{}", stderr(&output));
    for (line, (subject, _, hex, what)) in lines.into_iter().zip(told) {
        let line: Value = serde_json::from_str(line).expect(line);
        assert_eq!((&line["kind"], &line["what"]), (&json!("snapshot_transfer"), &json!(what)));
        assert_eq!((&line["ok"], &line["reencoded"]), (&json!(true), &json!(hex)), "{subject}");
    }
    let output = decode(&["--subject", "$NRG.CR.abcdefgh.P", "--hex", &part], "");
    assert!(stdout(&output).starts_with("snapshot_transfer\n"), "{output:?}");
}

/// Newer servers write more than ours know.
#[test]
fn what_the_meta_group_assigned_is_shown_as_it_came() {
    let document = r#"[{"client":{"acc":"A"},"created":"2026-01-02T03:04:05Z","stream":{"name":"S",
        "retention":"limits","storage":"file","num_replicas":1},"group":{"name":"S-R1F-x",
        "peers":["abcdefgh"],"newer":1},"sync":"$JSC.SYNC.abcdefgh","newest":[2]}]"#;
    let packed = s2::encode_block(document.as_bytes()).expect("it fits");
    let answer = answers(&[json!({ "kind": "meta_snapshot", "hex": hex(&packed) })]).remove(0);
    assert_eq!(answer["fields"]["json"], document, "{answer}");
    assert_eq!(answer["fields"]["streams"][0]["group"], "S-R1F-x", "{answer}");
}

/// A node refuses what is larger than it needs; here somebody wants to know what it is.
#[test]
fn what_a_node_would_refuse_is_explained() {
    let peers = (0..500).map(|n: u32| PeerId::from_name(&n.to_string())).collect();
    let members = PeerState { cluster_size: 500, peers, domain: DomainState::Extended }.to_bytes();
    let info = [&StreamInfo::default().to_bytes()[..], &[b' '; 9 << 20]].concat();
    for (kind, bytes) in [("peer_state", &members[..]), ("stream_info", &info)] {
        let answer = answers(&[json!({ "kind": kind, "hex": hex(bytes) })]).remove(0);
        assert_eq!(answer["ok"], true, "{kind}: {}", answer["error"]);
    }
    // Blocks that claim to unpack to 512 MiB and to a byte more, and hold nothing.
    for (claim, error) in [("8080808002", "corrupt"), ("8180808002", "536870912 allowed")] {
        let answer = answers(&[json!({ "kind": "meta_snapshot", "hex": claim })]).remove(0);
        let found = answer["error"].as_str().expect("an error");
        assert!(found.contains(error), "{found}");
    }
    let help = decode(&["--help"], "");
    assert!(stdout(&help).contains("512 MiB"), "{}", stdout(&help));
}

#[test]
fn a_message_that_is_none_fails() {
    let output = decode(&["--subject", "$NRG.V.S-R3F-x", "--hex", "00"], "");
    assert_eq!(output.status.code(), Some(1));
    assert!(stderr(&output).contains("vote_request: term at byte 0"), "{}", stderr(&output));
    let output = decode(&["--subject", "$NRG.V.S-R3F-x", "--hex", "00", "--json"], "");
    assert_eq!(output.status.code(), Some(1));
    let output = decode(&["--subject", "orders.new", "--hex", "00"], "");
    assert_eq!(output.status.code(), Some(1));
    assert!(stderr(&output).contains("orders.new: not a subject"), "{}", stderr(&output));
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
        assert_eq!(decode(arguments, "").status.code(), Some(2), "{arguments:?}");
    }
}

fn trace(more: &[&str]) -> Output {
    let path = golden("trace.jsonl");
    let mut arguments = vec!["--trace", path.to_str().expect("UTF-8")];
    arguments.extend(more);
    let output = decode(&arguments, "");
    assert!(output.status.success(), "{}", stderr(&output));
    output
}

#[test]
fn the_whole_trace_decodes_and_is_written_as_it_came() {
    let recorded = vectors("trace");
    let output = trace(&["--json"]);
    let told: Vec<Value> =
        stdout(&output).lines().map(|line| serde_json::from_str(line).expect(line)).collect();
    assert_eq!(told.len(), recorded.len());
    assert_eq!(told.len(), 1_198);
    for (told, recorded) in told.iter().zip(&recorded) {
        let subject = recorded["subject"].as_str().expect("a subject");
        assert_eq!(told["ok"], true, "{subject}: {told}");
        assert_eq!(told["reencoded"], recorded["hex"], "{subject}");
    }
}

#[test]
fn the_trace_is_told_as_a_story() {
    let output = trace(&[]);
    let text = stdout(&output);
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
    let asks = lines.iter().find(|line| line.contains("requests messages 51")).expect("told");
    assert_eq!(asks.find("requests"), Some(column), "{asks}");
    assert!(asks.contains("S-R3F-BxW1M5cy      Z2sYEJH3 -> z3WIzPtj"), "{asks}");
}

#[test]
fn a_story_is_filtered_by_group_and_kind() {
    let output =
        trace(&["--group", "S-R3F-BxW1M5cy", "--kind", "vote_request", "--kind", "vote_response"]);
    let text = stdout(&output);
    assert!(text.contains("requests votes"), "{text}");
    assert!(text.contains("grants vote"), "{text}");
    assert!(!text.contains("_meta_") && !text.contains("heartbeat"), "{text}");
    let path = golden("trace.jsonl");
    let path = path.to_str().expect("UTF-8");
    let output = decode(&["--trace", path, "--group", "none", "--json"], "");
    assert_eq!((stdout(&output), output.status.code()), ("", Some(1)));
    assert_eq!(stderr(&output), "error: group none: not found in the recording\n");
}

#[test]
fn a_file_that_is_no_trace_is_named_with_its_line() {
    let dir = tempfile::tempdir().expect("a folder");
    let path = dir.path().join("broken.jsonl");
    std::fs::write(&path, "{\"us\":1,\"subject\":\"a\",\"hex\":\"00\"}\nbroken\n")
        .expect("written");
    let output = decode(&["--trace", path.to_str().expect("UTF-8")], "");
    assert_eq!(output.status.code(), Some(1));
    assert!(
        stderr(&output).contains("broken.jsonl:2: not a recorded message"),
        "{}",
        stderr(&output)
    );
    std::fs::write(&path, "broken\n").expect("written");
    let output = decode(&["--trace", path.to_str().expect("UTF-8")], "");
    assert!(output.stdout.is_empty(), "the error stands alone: {output:?}");
    let output = decode(&["--trace", "/nowhere/at/all"], "");
    assert!(stderr(&output).contains("/nowhere/at/all"), "{}", stderr(&output));
}

/// Runs `decode --trace` and `replay` on a recording.
fn decode_and_replay(recording: &[u8], flags: &[&str]) -> [Output; 2] {
    let file = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(&file, recording).expect("written");
    [&["decode", "--trace"][..], &["replay"]].map(|command| {
        let mut program = Command::new(env!("CARGO_BIN_EXE_jetwake"));
        program.args(command).arg(file.path()).args(flags).output().expect("the program runs")
    })
}

#[test]
fn a_recording_reads_the_same_however_it_was_saved() {
    let plain = std::fs::read_to_string(golden("trace.jsonl")).expect("the recording");
    let expected = decode_and_replay(plain.as_bytes(), &[]);
    assert!(expected.iter().all(|output| output.status.success()));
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
            assert_eq!(output.status.code(), Some(1));
            assert!(output.stderr.len() < 1000 && stderr(&output).contains(error));
        }
        let output = decode(&[], &format!("{line}\nnext\n"));
        assert!(output.stdout.len() < 2000 && stdout(&output).contains(error));
        assert_eq!(stdout(&output).lines().count(), 2);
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
    let explained = decode(&["--kind", "vote_request", "--hex", &vote], "");
    for output in text.iter().chain(&json).chain([&explained]) {
        assert!(output.status.success(), "{output:?}");
        assert!(!stdout(output).replace('\n', "").contains(char::is_control), "{output:?}");
    }
    assert!(stdout(&text[0]).contains(r"32 bytes on $NRG.V.\x1b[1m\r\x7f\u{9b}"), "{text:?}");
    let first = stdout(&json[0]).lines().next().expect("a line");
    assert_eq!(serde_json::from_str::<Value>(first).expect("JSON")["reply"], odd);
}
