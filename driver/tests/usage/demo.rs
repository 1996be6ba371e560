//! The demo, with real processes, sockets and disks.

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use jetwake_tokio::internals::Clock;
use jetwake_tools::internals::demo::{Options, Source, run};
use rustix::process::Signal;
use serde_json::Value;

use crate::support::{
    Process, Run, assert_contains, block_on, ensure, jetwake, json_lines, tempdir, tree, utf8,
    within,
};

fn demo(dir: &Path, arguments: &[&str]) -> Command {
    let mut command = jetwake(&["demo", "--dir", utf8(dir)]);
    command.args(arguments);
    command
}

/// The command lines of the servers that run in a directory.
fn processes_of(dir: &Path) -> Vec<String> {
    let dir = utf8(dir);
    let entries = std::fs::read_dir("/proc").expect("the list of processes");
    let command = |entry: std::io::Result<std::fs::DirEntry>| {
        let line = std::fs::read(entry.ok()?.path().join("cmdline")).ok()?;
        let line = String::from_utf8_lossy(&line).replace('\0', " ");
        (line.contains(dir) && line.contains(" serve ")).then_some(line)
    };
    entries.filter_map(command).collect()
}

#[track_caller]
fn assert_nothing_is_left(dir: &Path) {
    assert_eq!(tree(dir), [dir]);
    assert_eq!(processes_of(dir), [""; 0]);
}

#[test]
fn every_acknowledged_message_is_on_all_replicas() {
    let dir = tempdir();
    let out = demo(dir.path(), &["--messages", "5000", "--json"]).run().succeeds();
    let summary = &json_lines(out.lines().last().unwrap_or_default())[0];
    let number = |path: &str| summary.pointer(path).and_then(Value::as_f64).expect(path);
    assert_eq!(summary["verified"], true);
    assert_eq!(summary["replicas_identical"], true);
    assert_eq!((number("/published"), number("/acked")), (5000.0, 5000.0));
    assert_eq!((number("/lost"), number("/duplicates")), (0.0, 0.0));
    assert!(number("/publish/messages_per_second") > 0.0);
    assert!(number("/publish/p50_milliseconds") <= number("/publish/p99_milliseconds"));
    assert!(number("/catchup/messages") > 0.0, "the stream's catchup had to run: {out}");
    assert!(number("/catchup/bytes") > 0.0 && number("/catchup/seconds") >= 0.0);
    assert!(number("/failover/milliseconds") > 0.0);
    // A batch that a killed leader had not finished may be sent again, but an abandoned one is not.
    assert_eq!(number("/bounded/batches_committed"), 60.0);
    let without = ["abandoned", "refused"].map(|how| number(&format!("/bounded/batches_{how}")));
    assert_eq!(without.iter().sum::<f64>(), 40.0);
    assert!(without.iter().all(|count| *count > 0.0), "{without:?}");
    let gone = ["evicted", "purged"].map(|how| number(&format!("/bounded/{how}")));
    assert!(gone.iter().all(|count| *count > 0.0), "{gone:?}");
    assert_eq!(number("/bounded/messages"), 64.0, "as many as the stream keeps");
    assert_eq!((number("/consumer/messages"), number("/consumer/confirmed")), (5000.0, 5000.0));
    assert!(number("/consumer/redelivered") > 0.0, "{out}");
    assert_eq!(number("/consumer/after_confirmed_ack"), 0.0);
    for node in 0..3 {
        assert!(number(&format!("/memory/peak_bytes_per_node/{node}")) > 0.0);
    }
    assert_nothing_is_left(dir.path());
}

#[test]
fn lines_of_a_file_are_published_and_the_data_is_kept_on_request() {
    let dir = tempdir();
    let input = tempfile::NamedTempFile::new().expect("a temporary file");
    let lines: Vec<String> = (0..700).map(|n| "\u{fc}\r".repeat(n % 50)).collect();
    std::fs::write(input.path(), lines.join("\n") + "\nthe last").expect("it is written");
    let ended = demo(dir.path(), &["--input", utf8(input.path()), "--keep"]).run();
    let verified = "\nverified: 701 published, 701 acknowledged, 0 lost, 0 duplicated";
    assert_contains(ended.succeeds(), verified);
    assert_contains(ended.stderr, "the data is kept in");
    assert!(tree(dir.path()).len() > 1);
}

#[test]
fn usage_errors_exit_2_and_say_what_was_expected() {
    let dir = tempdir();
    for (arguments, expected) in [
        (&["--messages", "99"][..], "99 is not in 100.."),
        (&["--size", "1047553"], "1047553 is not in 0..=1047552"),
        (&["--size", "1", "--input", "file"], "cannot be used with"),
    ] {
        demo(dir.path(), arguments).run().fails(2, expected);
    }
}

#[test]
fn nodes_that_do_not_run_are_named_and_the_directory_is_kept() {
    let dir = tempdir();
    let options = Options {
        source: Source::Made { messages: 100, size: 1 },
        dir: Some(dir.path().to_owned()),
        keep: false,
        quiet_stdout: true,
        program: "false".into(),
    };
    let ending = block_on(run(options, Clock::start()));
    let error = ending.error.expect("an error").to_string();
    assert!(error.starts_with("server n1 exited unexpectedly, exit status: 1"), "{error}");
    assert!(!ending.summary.verified);
    assert!(ending.folder.expect("a folder").join("n1.log").exists());
}

/// Starts a long demo, sends it a signal once it publishes, and returns its exit code.
fn interrupt(dir: &Path, signal: Signal) -> Option<i32> {
    let mut demo = Process::spawn(demo(dir, &["--messages", "5000000"]).stderr(Stdio::null()));
    while !demo.line().expect("the demo runs").contains("publishing") {}
    assert_eq!(processes_of(dir).len(), 3);
    demo.signal(signal);
    demo.exit_code()
}

#[test]
fn an_interrupt_ends_every_node_and_leaves_no_file() {
    for signal in [Signal::INT, Signal::TERM] {
        let dir = tempdir();
        assert_eq!(interrupt(dir.path(), signal), Some(1));
        assert_nothing_is_left(dir.path());
    }
}

#[tokio::test]
async fn no_node_outlives_a_demo_that_is_killed() {
    let dir = tempdir();
    interrupt(dir.path(), Signal::KILL);
    let ended = async || ensure(processes_of(dir.path()).is_empty(), processes_of(dir.path()));
    within(Duration::from_secs(30), ended).await.expect("the nodes exit");
}
