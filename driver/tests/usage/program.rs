//! The program as a user meets it: real processes, their output and how they end.

use std::io::{BufRead, BufReader, Read, Write};
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Output, Stdio};
use std::time::Duration;

use jetwake::trace::{Reader, Record, Replay};
use jetwake_driver::client::{Access, Client, NodeAddress};
use jetwake_driver::transport::tls::Security;

fn jetwake(arguments: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_jetwake"));
    command.args(arguments).stdin(Stdio::null());
    command
}

/// The program under a limit of the shell.
fn limited(limit: &str) -> Command {
    let mut command = Command::new("sh");
    let script = format!("ulimit {limit} && exec \"$@\"");
    command.args(["-c", &script, "sh", env!("CARGO_BIN_EXE_jetwake")]).stdin(Stdio::null());
    command
}

fn output(arguments: &[&str]) -> Output {
    jetwake(arguments).output().expect("the program runs")
}

fn stderr(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

/// A node that ends with the test, whatever becomes of that.
struct Node {
    child: Child,
    stdout: BufReader<ChildStdout>,
    address: String,
}

impl Node {
    /// Starts a node in plain TCP and waits until it is ready.
    fn start(dir: &Path, more: &[&str]) -> Self {
        Self::start_as(jetwake(&[]), dir, more)
    }

    fn start_as(program: Command, dir: &Path, more: &[&str]) -> Self {
        Self::start_with(program, dir, &[&["--insecure-plaintext"], more].concat())
    }

    /// The same, where `more` says who may speak to it.
    fn start_with(mut program: Command, dir: &Path, more: &[&str]) -> Self {
        let dir = dir.to_str().expect("a readable path");
        let flags = ["node", "--name", "n1", "--listen", "127.0.0.1:0", "--dir", dir];
        let mut child = program
            .args(flags)
            .args(["--stream", "S=s.>", "--until-stdin-closes"])
            .args(more)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .expect("the program starts");
        let mut stdout = BufReader::new(child.stdout.take().expect("stdout is piped"));
        let mut line = String::new();
        stdout.read_line(&mut line).expect("a line");
        let address = line.strip_prefix("listening on ").expect("the line that says it is ready");
        Self { address: address.trim_end().to_owned(), child, stdout }
    }

    /// Waits for its end, and that it said nothing more on stdout.
    fn ends_well(mut self) {
        let mut rest = String::new();
        self.stdout.read_to_string(&mut rest).expect("stdout");
        assert_eq!(rest, "");
        let status = self.child.wait().expect("its end");
        assert!(status.success(), "{status}");
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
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
        let output = output(arguments);
        assert_eq!(output.status.code(), Some(2), "{arguments:?}: {}", stderr(&output));
        assert!(stderr(&output).contains(expected), "{arguments:?}: {}", stderr(&output));
        assert!(output.stdout.is_empty());
    }
}

#[test]
fn every_command_has_help() {
    for command in ["node", "pub", "get", "info", "certify", "decode", "replay"] {
        let output = output(&[command, "--help"]);
        assert!(output.status.success());
        let help = String::from_utf8_lossy(&output.stdout);
        assert!(help.contains(&format!("Usage: jetwake {command}")), "{help}");
    }
}

/// Red when somebody who copies the example is sent to look for what is wrong with it.
#[test]
fn the_settings_that_the_help_shows_run() {
    let help = String::from_utf8(output(&["node", "--help"]).stdout).expect("text");
    let (_, example) = help.split_once("is the home directory:\n").expect("an example");
    let dir = tempfile::tempdir().expect("a temporary folder");
    let file = dir.path().join("n1.toml");
    std::fs::write(&file, example).expect("a file in it");
    let certs = dir.path().join("certs");
    let certs = certs.to_str().expect("a readable path");
    assert!(output(&["certify", "--dir", certs, "n1"]).status.success());
    let mut node =
        jetwake(&["node", "--listen", "127.0.0.1:0", "--until-stdin-closes", "--config"]);
    let output = node.arg(&file).output().expect("the program runs");
    assert!(output.status.success(), "{}", stderr(&output));
    assert!(output.stdout.starts_with(b"listening on "), "{output:?}");
}

/// Red when a node with many clients has no files left for its disk.
#[test]
fn a_node_has_as_many_files_as_the_system_allows() {
    let dir = tempfile::tempdir().expect("a temporary folder");
    let node = Node::start_as(limited("-Sn 64"), dir.path(), &[]);
    let limits = std::fs::read_to_string(format!("/proc/{}/limits", node.child.id()));
    let limits = limits.expect("what the system says of it");
    let files = limits.lines().find_map(|line| line.strip_prefix("Max open files"));
    let files: Vec<_> = files.expect("a line on files").split_whitespace().collect();
    assert_eq!(files[0], files[1], "the limit, and what it may be raised to");
}

/// Red when clients take the files that the disk needs.
#[tokio::test]
async fn clients_get_the_files_that_a_node_does_not_need() {
    let dir = tempfile::tempdir().expect("a temporary folder");
    let mut program = limited("-n 300");
    let flags = ["node", "--name", "n1", "--listen", "127.0.0.1:0", "--stream", "S=s.>"];
    let program = program.args(flags).arg("--dir").arg(dir.path()).arg("--insecure-plaintext");
    let output = program.arg("--until-stdin-closes").output().expect("the program runs");
    let told = stderr(&output);
    assert_eq!(output.status.code(), Some(1), "{told}");
    let expected = told.split_once("the system allows 300 open files, expected ");
    let (expected, _) = expected.and_then(|(_, rest)| rest.split_once(' ')).expect(&told);
    let expected: usize = expected.parse().expect(&told);

    let node = Node::start_as(limited(&format!("-n {}", expected + 2)), dir.path(), &[]);
    let address: NodeAddress = node.address.parse().expect("an address");
    let (name, cluster) = ("tester".into(), "jetwake".into());
    let access = Access { name, cluster, security: Security::Plaintext };
    let mut clients = Vec::new();
    for _ in 0..2 {
        let mut client = Client::connect(&address, &access).await.expect("it listens");
        client.info("S").await.expect("there is room for it");
        clients.push(client);
    }
    let mut third = Client::connect(&address, &access).await.expect("it listens");
    let refused = third.info("S").await.expect_err("there is no room").to_string();
    assert!(refused.contains("there are 2 clients already"), "{refused}");
}

#[test]
fn what_stands_in_a_nodes_way_is_named() {
    let dir = tempfile::tempdir().expect("a temporary folder");
    let file = dir.path().join("node.toml");
    let node = |text: &str| {
        std::fs::write(&file, text).expect("a file in it");
        output(&["node", "--config", file.to_str().expect("a readable path")])
    };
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
        let output = node(&text);
        assert_eq!(output.status.code(), Some(1), "{}", stderr(&output));
        assert!(stderr(&output).contains(&expected), "{}", stderr(&output));
    }
    let absent = output(&["node", "--config", "absent.toml"]);
    assert_eq!(absent.status.code(), Some(1));
    assert!(stderr(&absent).contains("config file absent.toml: No such file"));
}

#[test]
fn a_data_folder_serves_one_node_at_a_time() {
    let dir = tempfile::tempdir().expect("a temporary folder");
    let data = dir.path().join("data");
    let first = Node::start(&data, &[]);
    let path = data.to_str().expect("a readable path");
    let second = output(&[
        "node",
        "--name",
        "n1",
        "--listen",
        "127.0.0.1:0",
        "--dir",
        path,
        "--stream",
        "S=s.>",
        "--insecure-plaintext",
    ]);
    assert_eq!(second.status.code(), Some(1));
    let expected =
        format!("data directory {path}: in use by another node (process {})", first.child.id());
    assert!(stderr(&second).contains(&expected), "{}", stderr(&second));
    drop(first);
    Node::start(&data, &[]);
}

#[test]
fn a_node_ends_with_its_parent_and_on_signals() {
    let dir = tempfile::tempdir().expect("a temporary folder");
    let mut node = Node::start(dir.path(), &[]);
    drop(node.child.stdin.take());
    node.ends_well();
    for signal in ["-TERM", "-INT"] {
        let node = Node::start(dir.path(), &[]);
        let id = node.child.id().to_string();
        let sent = Command::new("kill").args([signal, &id]).status().expect("kill runs");
        assert!(sent.success());
        node.ends_well();
    }
}

#[test]
fn a_recorded_run_begins_with_its_settings() {
    let dir = tempfile::tempdir().expect("a temporary folder");
    let trace = dir.path().join("trace");
    let path = trace.to_str().expect("a readable path");
    let mut node = Node::start(&dir.path().join("data"), &["--trace", path, "--seed", "42"]);
    drop(node.child.stdin.take());
    node.ends_well();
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
    let trace = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/golden/first-release.trace");
    let replayed = output(&["replay", trace]);
    assert!(replayed.status.success(), "{}", stderr(&replayed));
    let printed = String::from_utf8_lossy(&replayed.stdout);
    let expected = "31 events, 45 commands: all match the trace, apart from 1 step(s)";
    assert!(printed.starts_with(expected), "{printed}");
}

#[test]
fn a_recorded_run_replays_the_same_and_a_damaged_one_is_named() {
    let dir = tempfile::tempdir().expect("a temporary folder");
    let trace = dir.path().join("n1.trace");
    let path = trace.to_str().expect("a readable path");
    let mut node = Node::start(&dir.path().join("data"), &["--trace", path]);
    for number in 0..3 {
        let text = format!("message {number}");
        let to = ["pub", "S", "s.x", &text, "--insecure-plaintext", "--node", &node.address];
        let published = output(&to);
        assert!(published.status.success(), "{}", stderr(&published));
    }
    drop(node.child.stdin.take());
    node.ends_well();
    let replayed = output(&["replay", path]);
    assert!(replayed.status.success(), "{}", stderr(&replayed));
    let told = String::from_utf8_lossy(&replayed.stdout).into_owned();
    assert!(told.ends_with("commands: all match the trace\n"), "{told}");

    let mut bytes = std::fs::read(&trace).expect("a trace");
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    std::fs::write(&trace, bytes).expect("a damaged trace");
    let replayed = output(&["replay", path]);
    assert_eq!(replayed.status.code(), Some(1));
    let error = stderr(&replayed);
    assert!(error.contains("n1.trace: the record at byte"), "{error}");
}

/// Publishes what is written to its stdin, which is still open.
fn publish_lines(node: &Node, more: &[&str]) -> Child {
    let to = ["pub", "S", "s.x", "--insecure-plaintext", "--node", &node.address];
    let mut child = jetwake(&to);
    child.args(more).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    child.spawn().expect("the program starts")
}

#[test]
fn what_is_stored_is_told_before_the_line_that_is_wrong() {
    let dir = tempfile::tempdir().expect("a temporary folder");
    let node = Node::start(dir.path(), &[]);
    let mut child = publish_lines(&node, &["--ids"]);
    let mut lines = child.stdin.take().expect("stdin is piped");
    lines.write_all(b"a\tone\nb\ttwo\nno id\nc\tthree\n").expect("it reads");
    let output = child.wait_with_output().expect("its end");
    assert_eq!(output.status.code(), Some(1));
    let told = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(told.starts_with("stored 2 at sequence 1 to 2 "), "{told:?}: {}", stderr(&output));
    assert!(stderr(&output).starts_with("error: line 3: found a line without a tab"), "{output:?}");
}

#[test]
fn a_line_that_no_node_takes_does_not_hold_up_the_others() {
    let dir = tempfile::tempdir().expect("a temporary folder");
    let node = Node::start(dir.path(), &[]);
    let mut child = publish_lines(&node, &[]);
    let mut lines = child.stdin.take().expect("stdin is piped");
    let large = "x".repeat(9 << 20);
    // One that has ended reads no more; what it said shows why.
    let _ = write!(lines, "one\n{large}\nthree\n");
    drop(lines);
    let output = child.wait_with_output().expect("its end");
    assert_eq!(output.status.code(), Some(1));
    let told = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(told.starts_with("stored 2 at sequence 1 to 2 "), "{told:?}: {}", stderr(&output));
    assert!(stderr(&output).starts_with("message 2 refused: "), "{}", stderr(&output));
}

#[test]
fn a_publisher_that_finds_no_leader_names_the_first_message_that_waits() {
    let to = ["pub", "S", "s.x", "--patience", "100ms", "--insecure-plaintext", "--node"];
    let mut child = jetwake(&to);
    child.arg("127.0.0.1:1").stdin(Stdio::piped()).stderr(Stdio::piped());
    let mut child = child.spawn().expect("the program starts");
    child.stdin.take().expect("stdin is piped").write_all(b"one\ntwo\n").expect("it reads");
    let output = child.wait_with_output().expect("its end");
    assert_eq!(output.status.code(), Some(1));
    let expected = "error: message 1 was not acknowledged: no leader of stream \"S\"";
    assert!(stderr(&output).starts_with(expected), "{}", stderr(&output));
}

#[test]
fn a_line_is_published_while_the_next_is_written() {
    let dir = tempfile::tempdir().expect("a temporary folder");
    let node = Node::start(dir.path(), &[]);
    let mut child = publish_lines(&node, &[]);
    let mut lines = child.stdin.take().expect("stdin is piped");
    lines.write_all(b"one\ntw").expect("it reads");
    let get = ["get", "S", "--insecure-plaintext", "--node", &node.address];
    let is_there = (0..500).any(|_| {
        std::thread::sleep(Duration::from_millis(20));
        String::from_utf8_lossy(&output(&get).stdout).contains("one")
    });
    assert!(is_there, "the first line waits for the second");
    lines.write_all(b"o\n").expect("it reads");
    drop(lines);
    let output = child.wait_with_output().expect("its end");
    let told = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(told.starts_with("stored 2 at sequence 1 to 2 "), "{told:?}: {}", stderr(&output));
}

/// Lines that come meanwhile do not begin the search anew.
#[test]
fn a_publisher_gives_up_on_a_leader_while_lines_come() {
    let to = ["pub", "S", "s.x", "--patience", "1s", "--insecure-plaintext", "--node"];
    let mut child = jetwake(&to)
        .arg("127.0.0.1:1")
        .stdin(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("the program starts");
    let mut lines = child.stdin.take().expect("stdin is piped");
    let writer = std::thread::spawn(move || {
        // Until nobody reads them any more; far longer than its patience.
        (0..200)
            .take_while(|_| {
                std::thread::sleep(Duration::from_millis(50));
                writeln!(lines, "x").is_ok()
            })
            .count()
    });
    let output = child.wait_with_output().expect("its end");
    assert_eq!(output.status.code(), Some(1), "{}", stderr(&output));
    assert!(writer.join().expect("it writes") < 150);
}

#[cfg(feature = "nats")]
#[test]
fn a_folder_without_a_copy_of_a_stream_is_named() {
    let output = output(&["shadow", "--stream", "S", "--dir", "nowhere", "--print", "1"]);
    assert_eq!(output.status.code(), Some(1));
    assert_eq!(stderr(&output), "error: nowhere: not a shadow copy\n");
}

#[test]
fn an_unknown_stream_and_a_node_that_is_not_there_are_told_apart() {
    let dir = tempfile::tempdir().expect("a temporary folder");
    let node = Node::start(dir.path(), &[]);
    let ask = |address: &str| {
        let output = output(&["get", "NONE", "--insecure-plaintext", "--node", address]);
        assert_eq!(output.status.code(), Some(1));
        stderr(&output)
    };
    let error = ask(&node.address);
    assert!(error.contains("node n1: stream not found (10059)"), "{error}");
    let error = ask("127.0.0.1:1");
    assert!(error.contains("node 127.0.0.1:1: Connection refused"), "{error}");
    assert!(error.contains("no node could be reached"), "{error}");
    let error = ask(&format!("n7={}", node.address));
    assert!(error.contains("found server \"n1\", expected \"n7\""), "{error}");
}

/// Red when who forgot the certificates, or has them and needs none, is told of bytes.
#[test]
fn plain_tcp_against_tls_is_named_on_both_sides() {
    let dir = tempfile::tempdir().expect("a temporary folder");
    let certs = dir.path().to_str().expect("a readable path");
    assert!(output(&["certify", "--dir", certs, "n1"]).status.success());
    let [ca, certificate, key] =
        ["ca.pem", "n1.pem", "n1.key"].map(|file| format!("{certs}/{file}"));
    let files = ["--ca", &ca, "--certificate", &certificate, "--key", &key];
    let ask = |node: &Node, more: &[&str]| {
        stderr(&output(&[&["get", "S", "--node", &node.address], more].concat()))
    };
    let plain = Node::start(&dir.path().join("plain"), &[]);
    let told = ask(&plain, &files);
    assert!(told.contains("does it run with --insecure-plaintext?"), "{told}");
    let secured = Node::start_with(jetwake(&[]), &dir.path().join("secured"), &files);
    let told = ask(&secured, &["--insecure-plaintext"]);
    assert!(told.contains("the other side speaks TLS (--ca, --certificate, --key)"), "{told}");
}

#[test]
fn certificates_are_made_once_and_keys_are_private() {
    let dir = tempfile::tempdir().expect("a temporary folder");
    let path = dir.path().to_str().expect("a readable path");
    let made = output(&["certify", "--dir", path, "n1", "--client", "me"]);
    assert!(made.status.success(), "{}", stderr(&made));
    let read = |name| std::fs::read(dir.path().join(name)).expect(name);
    let authority = read("ca.pem");
    assert!(output(&["certify", "--dir", path, "n2"]).status.success());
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
        let refused = output(&["certify", "--dir", path, "--", bad]);
        assert_eq!(refused.status.code(), Some(2), "{bad:?}: {}", stderr(&refused));
    }
}

#[test]
fn sigterm_interrupts_a_start() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    // Reading this pipe blocks the start for ever.
    assert!(Command::new("mkfifo").arg(dir.path().join("format")).status().unwrap().success());
    let mut node = jetwake(&["node", "--name", "n1", "--listen", "127.0.0.1:0", "--stream", "S=s"]);
    node.args(["--insecure-plaintext", "--dir"]).arg(dir.path()).stdout(Stdio::piped());
    let mut child = node.spawn().expect("the program starts");
    let stdout = BufReader::new(child.stdout.take().expect("stdout is piped"));
    let mut node = Node { child, stdout, address: String::new() };
    let wait = |what: &str, done: &mut dyn FnMut() -> bool| {
        let pause = |_: &i32| std::thread::sleep(Duration::from_millis(10));
        assert!((0..6000).inspect(pause).any(|_| done()), "{what}");
    };
    wait("the start begins", &mut || dir.path().join("lock").exists());
    let pid = rustix::process::Pid::from_child(&node.child);
    rustix::process::kill_process(pid, rustix::process::Signal::TERM).expect("a signal");
    wait("the node exits", &mut || node.child.try_wait().unwrap().is_some());
    node.ends_well();
}
