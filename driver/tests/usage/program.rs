//! The program's processes: their output and how they end.

use std::io::Write;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use rustix::process::Signal;

use crate::support::{
    PROGRAM, Ports, Process, Processes, Run, assert_contains, certify, connect_to_node, jetwake,
    node_name, tempdir, utf8, wait_for,
};

const PLAINTEXT: &str = "--insecure-plaintext";

/// The command of a server on a free port, which runs until its input ends.
fn serve(dir: &Path, flags: &[&str]) -> Command {
    let mut command = jetwake(&["serve", "--until-stdin-closes", "--name", "n1", "--port", "-1"]);
    command.arg("--dir").arg(dir).args(flags);
    command
}

/// The flag that makes a server the first of two. Only a server with routes takes jetwake's own
/// commands.
fn routes(ports: &Ports) -> String {
    format!("--routes=n1={},n2={}", ports.address(0), ports.address(1))
}

/// A command of the program under a limit of the shell.
fn limited(limit: &str, program: &Command) -> Command {
    let mut command = Command::new("sh");
    command.args(["-c", &format!("ulimit {limit} && exec \"$@\""), "sh", PROGRAM]);
    command.args(program.get_args());
    command
}

/// Starts a server as process 0, and waits until it is ready.
fn start(mut command: Command) -> Processes {
    let mut server = Processes::new(node_name);
    server.launch_server(0, &mut command);
    server
}

/// Checks that a server exits with 1 and this error while its input is open. Returns its log.
#[track_caller]
fn fails_to_start(mut command: Command, error: &str) -> String {
    let mut server = Processes::new(node_name);
    assert_eq!(server.launch(0, &mut command).exit_code(), Some(1));
    assert_contains(server.log(0), error);
    server.log(0)
}

/// A client command for one plaintext node.
fn client(address: &str, arguments: &[&str]) -> Command {
    jetwake(&[arguments, &[PLAINTEXT, "--node", address]].concat())
}

#[test]
fn usage_errors_exit_2_and_say_what_was_expected() {
    let cases: [(&[&str], &str); 11] = [
        (&[], "Usage: jetwake"),
        (&["serve", "--bogus"], "unexpected argument '--bogus'"),
        (&["serve", "--user", "u"], "--pass <PASS>"),
        (&["serve", "--port", "any"], "expected a port, or -1"),
        (&["serve", "--limit", "message="], "expected NAME=VALUE"),
        (&["serve", "--timer", "heartbeat=soon"], "found \"soon\", expected a duration"),
        (&["serve", "--routes", "n2=foo:bar"], "--routes: expected HOST or HOST:PORT"),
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
    for command in ["serve", "pub", "get", "info", "certify", "decode", "replay"] {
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

/// Fails if a node with many clients has no file descriptors left for its disk.
#[test]
fn a_node_has_as_many_files_as_the_system_allows() {
    let dir = tempdir();
    let server = start(limited("-Sn 64", &serve(dir.path(), &[])));
    let process = server.process(0).child.id();
    let limits = std::fs::read_to_string(format!("/proc/{process}/limits")).unwrap();
    let files = limits.lines().find_map(|line| line.strip_prefix("Max open files"));
    let files: Vec<_> = files.expect("a line on files").split_whitespace().collect();
    assert_eq!(files[0], files[1], "the soft and the hard limit");
}

/// Fails if clients take the file descriptors that the disk needs.
#[tokio::test]
async fn clients_get_the_files_that_a_node_does_not_need() {
    let (dir, prefix) = (tempdir(), "the system allows 200 open files, expected ");
    let ports = Ports::claim();
    let command = serve(dir.path(), &[&routes(&ports)]);
    let error = fails_to_start(limited("-n 200", &command), prefix);
    let needed = error.split_once(prefix).and_then(|(_, rest)| rest.split(' ').next());
    let needed: usize = needed.expect(&error).parse().expect(&error);

    let _server = start(limited(&format!("-n {}", needed + 2), &command));
    let address = ports.address(0);
    let mut clients = Vec::new();
    for _ in 0..2 {
        let mut client = connect_to_node(&address).await;
        client.info("").await.expect("there is room for it");
        clients.push(client);
    }
    let refused = connect_to_node(&address).await.info("").await.expect_err("there is no room");
    assert_contains(refused, "there are 2 clients already");
}

#[test]
fn a_server_that_cannot_start_says_why() {
    let (dir, ports) = (tempdir(), Ports::claim());
    std::fs::write(dir.path().join("cut.conf"), "port: [").expect("a file in it");
    let (routes, taken) = (routes(&ports), ports.address(0));
    let _holder = std::net::TcpListener::bind(&taken).expect("a free port");
    let cases: [(&[&str], &str); 7] = [
        (&["--config=absent.conf"], "cannot read absent.conf: No such file"),
        (&["--config=cut.conf"], "cut.conf:1: expected ]"),
        (&["--limit=message=much"], "limits.message: found \"much\", expected a whole"),
        (&["--limit=batch_time=5"], "limits.batch_time: found 5, expected a duration"),
        (&[&routes, "--auth=token"], "cluster: needs certificates for the servers"),
        (&[&routes], &format!("cannot listen on {taken}: Address already in use")),
        (
            &[&routes, "--ca=ca.pem", "--certificate=n1.pem", "--key=n1.key"],
            "ca.pem: expected certificates in PEM: ",
        ),
    ];
    for (flags, expected) in cases {
        let mut command = serve("data".as_ref(), flags);
        command.current_dir(&dir);
        fails_to_start(command, expected);
    }
}

#[test]
fn a_data_directory_serves_one_node_at_a_time() {
    let dir = tempdir();
    let first = start(serve(dir.path(), &[]));
    let (path, process) = (dir.path().display(), first.process(0).child.id());
    let expected = format!("data directory {path}: in use by another node (process {process})");
    fails_to_start(serve(dir.path(), &[]), &expected);
    drop(first);
    start(serve(dir.path(), &[]));
}

#[test]
fn a_server_ends_with_its_parent_and_on_signals() {
    let dir = tempdir();
    start(serve(dir.path(), &[])).stop(0);
    for signal in [Signal::TERM, Signal::INT] {
        let mut server = start(serve(dir.path(), &[]));
        server.process(0).signal(signal);
        assert_eq!(server.process(0).line(), None);
        assert_eq!(server.process_mut(0).exit_code(), Some(0));
    }
}

#[test]
fn a_publisher_that_finds_no_leader_names_the_first_message_that_waits() {
    let mut publisher = client("127.0.0.1:1", &["pub", "S", "s.x", "--patience", "100ms"]);
    let error = "error: message 1 was not acknowledged: no leader of stream \"S\"";
    assert!(publisher.run_with_input(b"one\ntwo\n").fails(1, error).starts_with(error));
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
fn a_node_under_another_name_is_refused() {
    let (dir, ports) = (tempdir(), Ports::claim());
    let _server = start(serve(dir.path(), &[&routes(&ports)]));
    let ended = client(&format!("n7={}", ports.address(0)), &["get", "S"]).run();
    ended.fails(1, "found server \"n1\", expected \"n7\"");
}

/// Fails if a user with missing or needless certificates gets an error about malformed bytes.
#[test]
fn plain_tcp_against_tls_is_named_on_both_sides() {
    let dir = tempdir();
    certify(dir.path(), "n1").succeeds();
    let [ca, certificate, key] = ["ca.pem", "n1.pem", "n1.key"].map(|file| dir.path().join(file));
    let tls = ["--ca", utf8(&ca), "--certificate", utf8(&certificate), "--key", utf8(&key)];
    let ports = Ports::claim();
    let (routes, address) = (routes(&ports), ports.address(0));
    let plain = start(serve(&dir.path().join("plain"), &[&routes]));
    let ended = jetwake(&["get", "S", "--node", &address]).args(tls).run();
    ended.fails(1, "does it run with --insecure-plaintext?");
    drop(plain);
    let _secured = start(serve(&dir.path().join("secured"), &[&tls[..], &[&routes]].concat()));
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
    let server = Process::spawn(serve(dir.path(), &[]).stderr(Stdio::null()));
    wait_for("the start", || dir.path().join("lock").exists());
    server.signal(Signal::TERM);
    server.ends_well();
}
