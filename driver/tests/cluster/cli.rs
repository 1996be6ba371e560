//! The client commands as an operator uses them: input, output, environment, logs and `--follow`.

use std::fs;
use std::io::Write;
use std::process::Command;

use rustix::process::Signal;
use serde_json::{Value, json};

use crate::rig::Cluster;
use crate::support::{
    Ended, PROGRAM, Process, Processes, Run, assert_contains, jetwake, json_lines, node_name,
    tempdir, utf8,
};

/// A cluster in which n1 has the only replica of ORDERS.
fn single_replica() -> Cluster {
    let mut cluster = Cluster::stopped();
    cluster.run_all();
    cluster.create("ORDERS", "orders.>", Some("n1"));
    cluster
}

fn publish(cluster: &Cluster, flags: &[&str], input: &[u8]) -> Ended {
    cluster.client(&["pub", "ORDERS", "orders.x"], None).args(flags).run_with_input(input)
}

/// Runs a command on a pseudo-terminal, and returns its stdout and stderr.
fn on_terminal(command: &Command, no_color: &str) -> String {
    let words = std::iter::once(command.get_program()).chain(command.get_args());
    let line: String = words.map(|word| format!("'{}' ", word.display())).collect();
    let mut script = Command::new("script");
    script.args(["-qec", &line, "/dev/null"]).env("NO_COLOR", no_color).env("TERM", "xterm");
    script.run().stdout.replace("\r\n", "\n")
}

#[test]
fn ids_are_the_same_however_the_file_was_saved() {
    let cluster = single_replica();
    let plain = "id1\t a \nid2\t\u{1f4e6}\n";
    assert!(publish(&cluster, &["--ids"], plain.as_bytes()).succeeds().starts_with("stored 2 "));
    let windows = format!("\u{feff}{}", plain.replace('\n', "\r\n"));
    let variants: [Vec<u8>; 5] = [
        windows.clone().into(),
        windows.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        windows.encode_utf16().flat_map(u16::to_be_bytes).collect(),
        "\u{feff}id1\ta\n\u{feff}id2\tb".into(),
        "\n  id1\ta\n \r\n    id2 \tb\n\n".into(),
    ];
    for input in variants {
        let again = publish(&cluster, &["--ids"], &input).succeeds();
        assert_contains(again, "1 to 2, 2 already stored");
    }
    let no_id = publish(&cluster, &["--ids"], b"\n\tcolumn\tcolumn\n");
    assert_eq!(no_id.stderr, "error: line 2: found no id before the first tab\n");

    let bare_cr = publish(&cluster, &[], "\u{feff}  b\r\n\r\nc\r".as_bytes());
    assert!(bare_cr.stderr.starts_with("warning: a CR in the last line"), "{bare_cr:?}");
    let all = cluster.output(&["get", "ORDERS", "-c", "0", "--format", "payload"], Some(0));
    assert_eq!(all.as_deref(), Ok(" a \n\u{1f4e6}\n  b\n\nc\r\n"));
}

#[test]
fn a_huge_line_is_refused_briefly_and_keeps_its_number() {
    let cluster = single_replica();
    let input = [b"one\n", &vec![b'x'; 100_000_000][..], b"\n", &vec![b'y'; 2 << 20], b"\nfour"];
    let errors = publish(&cluster, &[], &input.concat()).fails(1, "refused");
    let errors: Vec<_> = errors.lines().collect();
    assert_eq!(errors[0], "message 2 refused: the line is longer than 64 MiB");
    assert!(errors[1].starts_with("message 3 refused: "), "{errors:?}");
    assert_eq!(cluster.payloads(0), ["one", "four"]);

    let output = publish(&cluster, &["--ids"], &[&vec![0; 1 << 20][..], b"\tpayload"].concat());
    assert!(output.stderr.len() < 300, "{:.300}", output.stderr);
    assert_contains(output.stderr, "expected visible text");
}

#[test]
fn pub_reports_the_stored_messages_beside_an_invalid_or_refused_line() {
    let large = format!("one\n{}\nthree\n", "x".repeat(9 << 20));
    let no_tab = "a\tone\nb\ttwo\nno id\nc\tthree\n";
    for (flags, input, error) in [
        (&["--ids"][..], no_tab, "error: line 3: found a line without a tab"),
        (&[], &large, "message 2 refused: "),
    ] {
        let ended = publish(&single_replica(), flags, input.as_bytes());
        assert!(ended.fails(1, error).starts_with(error), "{ended:?}");
        assert!(ended.stdout.starts_with("stored 2 at sequence 1 to 2 "), "{ended:?}");
    }
}

#[test]
fn a_line_is_published_while_the_next_is_written() {
    let cluster = single_replica();
    let mut publisher = Process::spawn(&mut cluster.client(&["pub", "ORDERS", "orders.x"], None));
    publisher.child.stdin.as_mut().unwrap().write_all(b"one\ntw").expect("it reads");
    cluster.holds(0, &["one"]);
    publisher.send("o");
    assert!(publisher.finish().starts_with("stored 2 at sequence 1 to 2 "));
}

#[test]
fn every_format_keeps_odd_bytes_apart_and_off_the_terminal() {
    let cluster = single_replica();
    let input = b"a\0b\na\\x00b\n\xc3\xa4\t\x1b[2J\x7f\xc2\x9b\n\xff\\\n";
    publish(&cluster, &["--no-ids"], input).succeeds();
    let get = |format| cluster.client(&["get", "ORDERS", "-c", "0", "--format", format], Some(0));
    let escaped = [r"a\x00b", r"a\\x00b", r"ä\t\x1b[2J\x7f\u{9b}", r"\xff\\"];

    let lines: String =
        (1..).zip(escaped).map(|(at, it)| format!("{at} orders.x {it}\n")).collect();
    assert_eq!(get("text").run().stdout, lines);
    assert_eq!(get("payload").output().expect("the program runs").stdout, input);
    assert_eq!(on_terminal(&get("payload"), ""), escaped.join("\n") + "\n");

    let output = get("json").run().stdout;
    assert!(!output.replace('\n', "").contains(char::is_control), "{output:?}");
    let fields = |object: &Value| json!([object["payload"], object["payload_base64"]]);
    let found: Vec<_> = json_lines(&output).iter().map(fields).collect();
    let expected = [
        json!(["a\0b", null]),
        json!([r"a\x00b", null]),
        json!(["ä\t\x1b[2J\x7f\u{9b}", null]),
        json!([r"\xff\\", "/1w="]),
    ];
    assert_eq!(found, expected);

    cluster.output(&["pub", "ORDERS", "orders.x", "m", "--id", "7"], Some(0)).expect("stored");
    let objects = json_lines(&get("json").run().succeeds());
    assert_eq!(objects[4]["header"], "NATS/1.0\r\nNats-Msg-Id: 7\r\n\r\n");
}

#[test]
fn pub_does_not_wait_for_an_unknown_stream_or_a_wrong_certificate() {
    let (mut cluster, other) = (single_replica(), Cluster::stopped());
    // The command names n2 and n3 too.
    (1..3).for_each(|node| cluster.kill(node));
    let unknown = cluster.output(&["pub", "orders", "orders.x", "m"], None).expect_err("no stream");
    let expected = "stream \"orders\": stream not found (10059)\n";
    assert!(unknown.ends_with(expected) && !unknown.contains("no leader"), "{unknown}");

    let certs = |cluster: &Cluster, file| cluster.path("certs").join(file);
    for (authority, client) in [(&other, &cluster), (&cluster, &other)] {
        let node = format!("n1={}", cluster.address(0));
        let mut command = jetwake(&["pub", "ORDERS", "orders.x", "m", "--node", &node]);
        command.arg("--ca").arg(certs(authority, "ca.pem"));
        command.arg("--certificate").arg(certs(client, "me.pem"));
        let error = command.arg("--key").arg(certs(client, "me.key")).run().fails(1, "node n1=");
        assert!(!error.contains("no leader"), "{error}");
    }
}

#[test]
fn an_unknown_stream_and_an_absent_node_have_different_errors() {
    let mut cluster = single_replica();
    (1..3).for_each(|node| cluster.kill(node));
    let get = |node| cluster.client(&["get", "NONE"], Some(node)).run();
    get(0).fails(1, "node n1: stream not found (10059)");
    let error = get(1).fails(1, &format!("node n2={}: Connection refused", cluster.address(1)));
    assert_contains(error, "no node could be reached");
}

#[test]
fn variables_supply_missing_flags_and_never_reach_a_server() {
    let mut cluster = single_replica();
    cluster.output(&["pub", "ORDERS", "orders.x", "m"], Some(0)).expect("stored");
    cluster.stop(1);
    let nodes = format!("n2={}, n1={},", cluster.address(1), cluster.address(0));
    let variables = [
        ("JETWAKE_NODES", &*nodes),
        ("JETWAKE_CA", "~/certs/ca.pem"),
        ("JETWAKE_CERTIFICATE", "~/certs/me.pem"),
        ("JETWAKE_KEY", "~/certs/me.key"),
        ("JETWAKE_CLUSTER", ""),
    ];
    let (plaintext, stored) = (("JETWAKE_INSECURE_PLAINTEXT", "1"), "1 orders.x m\n");
    let cases: [(_, &[&str], _, _); 10] = [
        (("JETWAKE_LOG", ""), &[], 0, stored),
        (("JETWAKE_NODES", "nonsense"), &["--node", &nodes], 0, stored),
        (("JETWAKE_NODES", "nonsense"), &[], 2, "JETWAKE_NODES=\"nonsense\": found"),
        (("JETWAKE_NODES", ""), &[], 2, "expected --node"),
        (("JETWAKE_CLUSTER", "other"), &[], 1, "cluster \"other\""),
        (("JETWAKE_CLUSTER", "other"), &["--cluster", "jetwake"], 0, stored),
        (("JETWAKE_LOG_FORMAT", "xml"), &[], 2, "expected text or json"),
        (("JETWAKE_CA", "absent"), &["--insecure-plaintext"], 1, "speaks TLS"),
        (plaintext, &["--ca=~/certs/ca.pem"], 0, stored),
        (plaintext, &[], 2, "JETWAKE_INSECURE_PLAINTEXT conflicts with JETWAKE_CA"),
    ];
    for ((name, value), flags, code, expected) in cases {
        let mut command = jetwake(&["get", "ORDERS"]);
        command.env("HOME", cluster.path("")).envs(variables).env(name, value);
        let output = command.args(flags).run();
        let printed = if code == 0 { &output.stdout } else { &output.stderr };
        assert_eq!(output.code, Some(code), "{name}={value} {flags:?}: {output:?}");
        assert!(printed.contains(expected), "{name}={value} {flags:?}: {output:?}");
    }

    cluster.stop(0);
    let mut server = cluster.serve(0);
    cluster.launch_server(0, server.envs(variables).env("JETWAKE_KEY", "absent").envs([plaintext]));
    cluster.holds(0, &["m"]);
}

#[test]
fn the_log_has_the_storage_engines_warnings_with_control_characters_escaped() {
    let stray = "a\r\n\x1b[2J\x7f\u{9b}z";
    // The library that reads format 2 warns of such a file.
    let log_of_conversion = |format: &str| {
        let mut server = Processes::new(node_name);
        let dir = server.dir(0);
        let archive = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/disk/format-2.tar.gz");
        fs::create_dir(&dir).expect("a directory");
        Command::new("tar").args(["-xzf", archive, "-C"]).arg(&dir).run().succeeds();
        fs::write(dir.join("store/keyspaces").join(stray), "").expect("a file");
        let mut command =
            jetwake(&["serve", "--until-stdin-closes", "--name", "n1", "--port", "-1"]);
        server.launch_server(0, command.args(["--log-format", format, "--dir"]).arg(dir));
        server.stop(0);
        server.log(0)
    };

    let log = log_of_conversion("text");
    let engine: Vec<_> = log.lines().filter(|line| line.contains("log.target=")).collect();
    let [warning] = engine[..] else { panic!("expected one line of the engine: {log}") };
    assert!(warning.contains(" WARN Found stray file "), "{warning}");
    assert!(warning.contains(r"a\r\n\x1b[2J\x7f\u{9b}z"), "{warning}");

    let log = log_of_conversion("json");
    assert!(!log.replace('\n', "").contains(char::is_control), "{log:?}");
    let lines = json_lines(&log);
    let quotes = |line: &Value| line["message"].as_str().is_some_and(|it| it.contains(stray));
    assert!(lines.iter().any(|line| line["level"] == "WARN" && quotes(line)), "{lines:?}");
    assert!(lines.iter().any(|line| line["message"] == "log opened" && line["group"] == ".meta"));

    let failed = jetwake(&["replay", "absent"]).env("JETWAKE_LOG_FORMAT", "json").run();
    assert_eq!(serde_json::from_str::<Value>(&failed.stderr).unwrap()["level"], "ERROR");
}

#[test]
fn a_recorded_run_replays_the_same_and_a_damaged_one_is_named() {
    let mut cluster = Cluster::stopped();
    let trace = cluster.file(0, "trace");
    cluster.run_with(0, &["--trace-file", utf8(&trace)]);
    (1..3).for_each(|node| cluster.run(node));
    cluster.create("ORDERS", "orders.>", Some("n1"));
    ["one", "two", "three"].into_iter().for_each(|payload| cluster.store(payload));
    cluster.stop(0);
    let printed = jetwake(&["replay"]).arg(&trace).run().succeeds();
    assert!(printed.ends_with("commands: all match the trace\n"), "{printed}");

    let mut bytes = fs::read(&trace).expect("a trace");
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(&trace, bytes).expect("a damaged trace");
    jetwake(&["replay"]).arg(&trace).run().fails(1, "n1.trace: the record at byte");
}

#[test]
fn no_color_turns_off_colours_on_a_terminal() {
    let dir = tempdir();
    let recording = dir.path().join("cut.jsonl");
    fs::write(&recording, "{\"us\":1,\"subject\":\"a\",\"hex\":\"\"}\n{").expect("a file");
    let recording = utf8(&recording);
    // The truncated last line is logged as a warning.
    let cases: [(&[&str], _); 3] = [
        (&["decode", "--trace", recording], "WARN"),
        (&["replay", recording], "WARN"),
        (&["--help"], "Usage"),
    ];
    for (arguments, word) in cases {
        let command = jetwake(arguments);
        let coloured = on_terminal(&command, "");
        assert!(coloured.lines().any(|it| it.contains(word) && it.contains('\x1b')), "{coloured}");
        let plain = on_terminal(&command, "1");
        assert!(plain.contains(word) && !plain.contains('\x1b'), "{plain:?}");
    }
}

#[test]
fn errors_show_no_control_characters_and_no_passwords() {
    let url = "nats://user:secret@host";
    let cases: [&[&str]; 3] = [&["replay", "\x1b[2J\r\u{9b}"], &["info", "S", "-n", url], &[url]];
    for arguments in cases {
        let error = jetwake(arguments).run().stderr.replace('\n', " ");
        assert!(error.starts_with("error: "), "{error}");
        assert!(!error.contains(char::is_control) && !error.contains("secret"), "{error:?}");
    }
}

#[test]
fn bash_completes_a_flag() {
    let script = r#"source <("$0" completions bash)
        COMP_WORDS=(jetwake get --fol) COMP_CWORD=2
        _jetwake jetwake --fol get; echo "${COMPREPLY[@]}""#;
    assert_eq!(Command::new("bash").args(["-c", script, PROGRAM]).run().succeeds(), "--follow\n");
}

#[test]
fn follow_prints_each_message_once_while_nodes_die() {
    let mut cluster = Cluster::start();
    let send = |cluster: &Cluster, numbers: std::ops::Range<u32>| {
        let input: String = numbers.map(|number| format!("{number}\n")).collect();
        publish(cluster, &[], input.as_bytes()).succeeds();
    };
    let prints = |follower: &Process, numbers: std::ops::Range<u32>| {
        numbers.for_each(|number| assert_eq!(follower.line(), Some(number.to_string())));
    };
    let follow = || cluster.client(&["get", "ORDERS", "--follow", "--format", "payload"], None);
    cluster.leader();
    let endless = Process::spawn(&mut follow());
    let counted = Process::spawn(follow().args(["--count", "3"]));
    let mut head = Process::spawn_head(&mut follow(), 2);
    send(&cluster, 0..2);
    prints(&endless, 0..2);
    prints(&head, 0..2);
    assert_eq!(head.exit_code(), Some(0));

    cluster.kill(0);
    send(&cluster, 2..3);
    send(&cluster, 3..4);
    prints(&counted, 0..3);
    counted.ends_well();
    prints(&endless, 2..4);

    (0..3).for_each(|node| cluster.kill(node));
    // n1 comes back without the last messages.
    cluster.run_all();
    send(&cluster, 4..5);
    prints(&endless, 4..5);
    endless.signal(Signal::INT);
    endless.ends_well();
}

/// Fails if `pub` and `get --follow` give up on a stream while its cluster restarts.
#[test]
fn a_server_that_restarts_without_a_quorum_does_not_deny_its_streams() {
    let mut cluster = Cluster::start();
    cluster.store("one");
    (0..3).for_each(|node| cluster.kill(node));
    cluster.run(0);
    // The server opens the stream by itself if it waits long enough for a leader.
    match cluster.output(&["get", "ORDERS"], Some(0)) {
        Ok(read) => assert_eq!(read, "1 orders.new one\n"),
        Err(error) => assert_contains(error, "(10008)"),
    }
}
