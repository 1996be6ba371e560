//! The program's processes: their output and how they end.

use std::io::Write;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use jetwake::trace::{Reader, Record, Replay};
use rustix::process::Signal;

use crate::support::{
    PROGRAM, Process, Run, assert_contains, certify, connect_to_node, golden, jetwake, tempdir,
    utf8, wait_for,
};

const NODE: [&str; 7] = ["node", "--name", "n1", "--listen", "127.0.0.1:0", "--stream", "S=s.>"];
const PLAINTEXT: &str = "--insecure-plaintext";

/// The command of a plaintext node with the stream S.
fn node(dir: &Path, flags: &[&str]) -> Command {
    jetwake(&[&NODE, &[PLAINTEXT, "--dir", utf8(dir)][..], flags].concat())
}

/// The same, under a limit of the shell.
fn limited(limit: &str, dir: &Path) -> Command {
    let mut command = Command::new("sh");
    command.args(["-c", &format!("ulimit {limit} && exec \"$@\""), "sh", PROGRAM]);
    command.args(node(dir, &[]).get_args());
    command
}

/// Starts a node, and returns it with its address once it is ready.
fn start(mut command: Command) -> (Process, String) {
    let process = Process::spawn(command.arg("--until-stdin-closes").stderr(Stdio::null()));
    let address = process.listening();
    (process, address)
}

/// A client command for one plaintext node.
fn client(address: &str, arguments: &[&str]) -> Command {
    jetwake(&[arguments, &[PLAINTEXT, "--node", address]].concat())
}

#[test]
fn usage_errors_exit_2_and_say_what_was_expected() {
    let node = ["node", "--name", "n1", "--listen", "x", "--dir", "/nowhere", "--stream", "S=s"];
    let plain = |more: &[&'static str]| [&node[..], &["--insecure-plaintext"], more].concat();
    let cases: [(&[&str], &str); 13] = [
        (&[], "Usage: jetwake"),
        (&["node", "--bogus"], "unexpected argument '--bogus'"),
        (&["node"], "name: missing, expected the name of this server"),
        (&["node", "--peer", "n2="], "expected NAME=VALUE"),
        (&["node", "--timer", "heartbeat=soon"], "found \"soon\", expected a duration"),
        (&node, "tls: missing, expected ca, certificate and key"),
        (&plain(&["--peer", "n2=foo"]), "peers.n2: found \"foo\", expected HOST:PORT"),
        (&plain(&["--limit", "message=much"]), "limits.message: found \"much\", expected a whole"),
        (&plain(&["--limit", "batch_time=5"]), "limits.batch_time: found 5, expected a duration"),
        (&["pub", "S"], "<SUBJECT>"),
        (&["pub", "S", "s.*", "x", "-n", "here:1"], "subject \"s.*\": expected no wildcards"),
        (&["get", "S", "-n", "here:1"], "expected --ca, --certificate and --key, or --insecure"),
        (&["info", "S", "-n", "here"], "found \"here\", expected HOST:PORT or NAME=HOST:PORT"),
    ];
    for (arguments, expected) in cases {
        let ended = jetwake(arguments).run();
        ended.fails(2, expected);
        assert_eq!(ended.stdout, "");
    }
}

#[test]
fn every_command_has_help() {
    for command in ["node", "pub", "get", "info", "certify", "decode", "replay"] {
        let help = jetwake(&[command, "--help"]).run().succeeds();
        assert_contains(help, &format!("Usage: jetwake {command}"));
    }
}

#[test]
fn the_help_has_the_manuals_cluster_and_a_purpose_for_each_command() {
    let help = jetwake(&["--help"]).run().succeeds();
    let (list, rest) = help.split_once("on one machine:\n").expect("an example");
    let (example, purposes) = rest.split_once("\n\n").expect("a table");
    for line in example.lines() {
        assert_contains(include_str!("../../../docs/cluster.md"), line.trim());
    }
    let names = list.lines().filter_map(|line| line.strip_prefix("  ")?.split(' ').next());
    let names = Vec::from_iter(names.filter(|name| name.starts_with(char::is_lowercase)));
    assert_eq!(names[0], "serve");
    for name in names.into_iter().filter(|name| !["jetwake", "completions", "help"].contains(name))
    {
        assert!(purposes.split([' ', ',', '\n']).any(|word| word == name), "{name}");
    }
}

#[test]
fn the_settings_that_the_help_shows_run() {
    let help = jetwake(&["node", "--help"]).run().succeeds();
    let (_, example) = help.split_once("is the home directory:\n").expect("an example");
    let dir = tempdir();
    let file = dir.path().join("n1.toml");
    std::fs::write(&file, example).expect("a file in it");
    certify(&dir.path().join("certs"), "n1").succeeds();
    let (node, _) = start(jetwake(&["node", "--listen", "127.0.0.1:0", "--config", utf8(&file)]));
    node.stop();
}

/// Fails if a node with many clients has no file descriptors left for its disk.
#[test]
fn a_node_has_as_many_files_as_the_system_allows() {
    let dir = tempdir();
    let (node, _) = start(limited("-Sn 64", dir.path()));
    let limits = std::fs::read_to_string(format!("/proc/{}/limits", node.child.id())).unwrap();
    let files = limits.lines().find_map(|line| line.strip_prefix("Max open files"));
    let files: Vec<_> = files.expect("a line on files").split_whitespace().collect();
    assert_eq!(files[0], files[1], "the soft and the hard limit");
}

/// Fails if clients take the file descriptors that the disk needs.
#[tokio::test]
async fn clients_get_the_files_that_a_node_does_not_need() {
    let (dir, prefix) = (tempdir(), "the system allows 200 open files, expected ");
    let error = limited("-n 200", dir.path()).arg("--until-stdin-closes").run().fails(1, prefix);
    let needed = error.split_once(prefix).and_then(|(_, rest)| rest.split(' ').next());
    let needed: usize = needed.expect(&error).parse().expect(&error);

    let (_node, address) = start(limited(&format!("-n {}", needed + 2), dir.path()));
    let mut clients = Vec::new();
    for _ in 0..2 {
        let mut client = connect_to_node(&address).await;
        client.info("S").await.expect("there is room for it");
        clients.push(client);
    }
    let refused = connect_to_node(&address).await.info("S").await.expect_err("there is no room");
    assert_contains(refused, "there are 2 clients already");
}

#[test]
fn a_node_that_cannot_start_says_why() {
    let dir = tempdir();
    let file = dir.path().join("node.toml");
    let sound = "name = 'n1'\nlisten = '127.0.0.1:0'\ndir = 'd'\n\
                 stream = [{ name = 'S', subjects = ['s'] }]\n";
    let holder = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
    let port = holder.local_addr().expect("an address").port();
    let taken = format!("insecure_plaintext = true\n{}", sound.replace(":0", &format!(":{port}")));
    let cases = [
        ("name = 1".to_owned(), "node.toml: TOML parse error at line 1".to_owned()),
        (sound.to_owned(), "node.toml, with flags: tls: missing".to_owned()),
        (taken, format!("cannot listen on 127.0.0.1:{port}: Address already in use")),
        (
            format!("{sound}tls = {{ ca = 'ca.pem', certificate = 'n1.pem', key = 'n1.key' }}"),
            "ca.pem: expected certificates in PEM: ".to_owned(),
        ),
    ];
    for (text, expected) in cases {
        std::fs::write(&file, text).expect("a file in it");
        jetwake(&["node", "--config", utf8(&file)]).run().fails(1, &expected);
    }
    let commented = dir.path().join("stream.json");
    std::fs::write(&commented, "// Orders\n{ \"name\": \"S\" }").expect("a file in it");
    jetwake(&["node", "--config", utf8(&commented)]).run().fails(1, "stream.json: invalid JSON");
    let absent = jetwake(&["node", "--config", "absent.toml"]).run();
    absent.fails(1, "config file absent.toml: No such file");
}

#[test]
fn a_data_directory_serves_one_node_at_a_time() {
    let dir = tempdir();
    let (first, _) = start(node(dir.path(), &[]));
    let (path, process) = (dir.path().display(), first.child.id());
    let expected = format!("data directory {path}: in use by another node (process {process})");
    node(dir.path(), &[]).run().fails(1, &expected);
    drop(first);
    start(node(dir.path(), &[]));
}

#[test]
fn a_node_ends_with_its_parent_and_on_signals() {
    let dir = tempdir();
    start(node(dir.path(), &[])).0.stop();
    for signal in [Signal::TERM, Signal::INT] {
        let (node, _) = start(node(dir.path(), &[]));
        node.signal(signal);
        node.ends_well();
    }
}

#[test]
fn a_recorded_run_begins_with_its_settings() {
    let dir = tempdir();
    let trace = dir.path().join("trace");
    start(node(&dir.path().join("data"), &["--trace", utf8(&trace), "--seed", "42"])).0.stop();
    let (mut reader, mut replay) = (Reader::default(), Replay::default());
    reader.push(&std::fs::read(&trace).expect("a trace"));
    let mut seeds = Vec::new();
    while let Some(record) = reader.next_record().expect("a sound trace") {
        if let Record::Start(config) = &record {
            seeds.push(config.seed);
        }
        replay.record(record).expect("the same commands");
    }
    assert_eq!(seeds, [42]);
    assert!(replay.events >= 1, "the opened disk is an event");
    assert!(!reader.has_rest());
}

#[test]
fn a_trace_of_the_first_release_replays_although_its_texts_were_reworded() {
    let printed = jetwake(&["replay"]).arg(golden("first-release.trace")).run().succeeds();
    let expected = "31 events, 45 commands: all match the trace, apart from 1 step(s)";
    assert!(printed.starts_with(expected), "{printed}");
}

#[test]
fn a_recorded_run_replays_the_same_and_a_damaged_one_is_named() {
    let dir = tempdir();
    let trace = dir.path().join("n1.trace");
    let (node, address) = start(node(&dir.path().join("data"), &["--trace", utf8(&trace)]));
    for payload in ["one", "two", "three"] {
        client(&address, &["pub", "S", "s.x", payload]).run().succeeds();
    }
    node.stop();
    let printed = jetwake(&["replay"]).arg(&trace).run().succeeds();
    assert!(printed.ends_with("commands: all match the trace\n"), "{printed}");

    let mut bytes = std::fs::read(&trace).expect("a trace");
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    std::fs::write(&trace, bytes).expect("a damaged trace");
    jetwake(&["replay"]).arg(&trace).run().fails(1, "n1.trace: the record at byte");
}

#[test]
fn pub_reports_the_stored_messages_beside_an_invalid_or_refused_line() {
    let large = format!("one\n{}\nthree\n", "x".repeat(9 << 20));
    let no_tab = "a\tone\nb\ttwo\nno id\nc\tthree\n";
    for (flags, input, error) in [
        (&["--ids"][..], no_tab, "error: line 3: found a line without a tab"),
        (&[], &large, "message 2 refused: "),
    ] {
        let dir = tempdir();
        let (_node, address) = start(node(dir.path(), &[]));
        let mut publisher = client(&address, &["pub", "S", "s.x"]);
        let ended = publisher.args(flags).run_with_input(input.as_bytes());
        assert!(ended.fails(1, error).starts_with(error), "{ended:?}");
        assert!(ended.stdout.starts_with("stored 2 at sequence 1 to 2 "), "{ended:?}");
    }
}

#[test]
fn a_publisher_that_finds_no_leader_names_the_first_message_that_waits() {
    let mut publisher = client("127.0.0.1:1", &["pub", "S", "s.x", "--patience", "100ms"]);
    let error = "error: message 1 was not acknowledged: no leader of stream \"S\"";
    assert!(publisher.run_with_input(b"one\ntwo\n").fails(1, error).starts_with(error));
}

#[test]
fn a_line_is_published_while_the_next_is_written() {
    let dir = tempdir();
    let (_node, address) = start(node(dir.path(), &[]));
    let mut publisher = Process::spawn(&mut client(&address, &["pub", "S", "s.x"]));
    publisher.child.stdin.as_mut().unwrap().write_all(b"one\ntw").expect("it reads");
    wait_for("the first line", || client(&address, &["get", "S"]).run().stdout.contains("one"));
    publisher.send("o");
    assert!(publisher.finish().starts_with("stored 2 at sequence 1 to 2 "));
}

/// New lines do not restart the search for a leader.
#[test]
fn a_publisher_gives_up_on_a_leader_while_lines_come() {
    let mut publisher = client("127.0.0.1:1", &["pub", "S", "s.x", "--patience", "1s"]);
    let mut publisher = Process::spawn(publisher.stderr(Stdio::null()));
    let mut input = publisher.child.stdin.take().expect("stdin is piped");
    let gave_up = (0..150).any(|_| {
        std::thread::sleep(Duration::from_millis(50));
        writeln!(input, "x").is_err()
    });
    assert!(gave_up, "it still reads, long after its patience");
    assert_eq!(publisher.exit_code(), Some(1));
}

#[cfg(feature = "nats")]
#[test]
fn a_directory_without_a_copy_of_a_stream_is_named() {
    let ended = jetwake(&["shadow", "--stream", "S", "--dir", "nowhere", "--print", "1"]).run();
    assert_eq!(ended.fails(1, "nowhere"), "error: nowhere: not a shadow copy\n");
}

#[test]
fn an_unknown_stream_and_an_absent_node_have_different_errors() {
    let dir = tempdir();
    let (_node, address) = start(node(dir.path(), &[]));
    let get = |address: &str| client(address, &["get", "NONE"]).run();
    get(&address).fails(1, "node n1: stream not found (10059)");
    let error = get("127.0.0.1:1").fails(1, "node 127.0.0.1:1: Connection refused");
    assert_contains(error, "no node could be reached");
    get(&format!("n7={address}")).fails(1, "found server \"n1\", expected \"n7\"");
}

/// Fails if a user with missing or needless certificates gets an error about malformed bytes.
#[test]
fn plain_tcp_against_tls_is_named_on_both_sides() {
    let dir = tempdir();
    certify(dir.path(), "n1").succeeds();
    let [ca, certificate, key] = ["ca.pem", "n1.pem", "n1.key"].map(|file| dir.path().join(file));
    let tls = ["--ca", utf8(&ca), "--certificate", utf8(&certificate), "--key", utf8(&key)];
    let (_plain, address) = start(node(&dir.path().join("plain"), &[]));
    let ended = jetwake(&["get", "S", "--node", &address]).args(tls).run();
    ended.fails(1, "does it run with --insecure-plaintext?");
    let secured = dir.path().join("secured");
    let (_tls, address) = start(jetwake(&[&NODE[..], &tls, &["--dir", utf8(&secured)]].concat()));
    let ended = client(&address, &["get", "S"]).run();
    ended.fails(1, "the other side speaks TLS (--ca, --certificate, --key)");
}

#[test]
fn certificates_are_made_once_and_keys_are_private() {
    let dir = tempdir();
    certify(dir.path(), "n1 --client me").succeeds();
    let read = |name| std::fs::read(dir.path().join(name)).expect(name);
    let authority = read("ca.pem");
    certify(dir.path(), "n2").succeeds();
    assert_eq!(read("ca.pem"), authority, "the authority was replaced");
    for name in ["n1.pem", "n1.key", "n2.pem", "n2.key", "me.pem", "me.key"] {
        assert!(read(name).starts_with(b"-----BEGIN "));
    }
    #[cfg(unix)]
    for name in ["ca.key", "n1.key", "me.key"] {
        let metadata = std::fs::metadata(dir.path().join(name)).expect(name);
        let mode = std::os::unix::fs::MetadataExt::mode(&metadata);
        assert_eq!(mode & 0o077, 0, "{name} can be read by others");
    }
    for bad in ["ca", "a/b", "", "-"] {
        assert_eq!(certify(dir.path(), &format!("-- {bad}")).code, Some(2), "{bad:?}");
    }
}

#[test]
fn sigterm_interrupts_a_start() {
    let dir = tempdir();
    // Reading this pipe blocks the start for ever.
    Command::new("mkfifo").arg(dir.path().join("format")).run().succeeds();
    let node = Process::spawn(&mut node(dir.path(), &[]));
    wait_for("the start", || dir.path().join("lock").exists());
    node.signal(Signal::TERM);
    node.ends_well();
}
