//! Health checks, metrics and `jetwake info`, and what a node does with its data directory.

use std::collections::BTreeSet;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use jetwake::ids::PeerId;

use crate::rig::{Cluster, NAMES};
use crate::support::{Run, ensure, http_get, jetwake, json_lines, tree, utf8, wait_for};

impl Cluster {
    /// Starts a server with a trace.
    fn run_traced(&mut self, node: usize) {
        let trace = self.file(node, "trace");
        self.run_with(node, &["--trace-file", utf8(&trace)]);
    }

    /// The problems that a failed health check names.
    fn problems(&self, node: usize) -> Option<String> {
        let (status, body) = http_get(&self.http_address(node), "/healthz");
        (status == 503).then(|| json_lines(&body)[0]["error"].as_str().expect(&body).to_owned())
    }

    pub(crate) fn scrape(&self, node: usize) -> Metrics {
        let get = || http_get(&self.http_address(node), "/metrics");
        let answered = || Some(get()).filter(|(code, _)| *code == 200);
        Metrics(wait_for("metrics", answered).1)
    }
}

pub(crate) struct Metrics(pub(crate) String);

impl Metrics {
    /// The value of a series, given without `jetwake_` and with `'` for `"`.
    pub(crate) fn get(&self, series: &str) -> f64 {
        let prefix = format!("jetwake_{} ", series.replace('\'', "\""));
        let value = self.0.lines().find_map(|line| line.strip_prefix(&prefix));
        value.unwrap_or_else(|| panic!("no {series} in {}", self.0)).parse().unwrap()
    }

    /// Each metric as the first three cells of its row in the manual.
    fn rows(&self) -> BTreeSet<String> {
        let row = |declared: &str| {
            let (name, kind) = declared.split_once(' ').unwrap();
            let (name, series) = match kind {
                "counter" => (format!("{name}_total"), format!("{name}_total")),
                "histogram" => (name.to_owned(), format!("{name}_count")),
                _ => (name.to_owned(), name.to_owned()),
            };
            let is_series = |line: &&str| line.split(['{', ' ']).next() == Some(&series);
            // A node without a NATS connection declares `nats_connected`, but has no value for it.
            let line = self.0.lines().find(is_series).unwrap_or_default();
            let labels = line.split(['{', ',']).filter_map(|label| label.split_once('='));
            let labels: Vec<_> = labels.map(|(label, _)| format!(" `{label}`")).collect();
            format!("| `{name}` | {kind} |{} ", labels.join(","))
        };
        self.0.lines().filter_map(|line| line.strip_prefix("# TYPE ")).map(row).collect()
    }
}

#[test]
fn health_and_metrics_follow_the_cluster() {
    let mut cluster = Cluster::stopped();
    cluster.run_traced(0);
    wait_for("a missing server as the reason", || {
        let problems = cluster.problems(0).unwrap_or_default();
        ensure(
            problems.contains(&format!("waiting for the route {}", cluster.address(1))),
            problems,
        )
    });

    (1..3).for_each(|node| cluster.run_traced(node));
    cluster.create_orders();
    (0..3).for_each(|_| cluster.store("payload"));
    for node in 0..3 {
        let healthy = (200, r#"{"status":"ok"}"#.to_owned());
        let ok = || http_get(&cluster.http_address(node), "/healthz") == healthy;
        wait_for("health", ok);
        let stored = || cluster.scrape(node).get("stream_messages{stream='ORDERS'}") == 3.0;
        wait_for("all messages", stored);
    }
    let refuse = |node| {
        cluster.output(&["info", "UNKNOWN"], Some(node)).unwrap_err();
        cluster.scrape(node).get("requests_refused_total{err_code='10059'}")
    };
    for node in 0..3 {
        // The wait for ORDERS may have caused refusals too.
        let before = refuse(node);
        assert_eq!(refuse(node), before + 1.0);
    }
    let (leader, metrics) = wait_for("a leader", || {
        let mut all = (0..3).map(|node| (node, cluster.scrape(node)));
        all.find(|(_, metrics)| metrics.get("role{stream='ORDERS',role='leader'}") == 1.0)
    });
    assert_eq!(metrics.get("members{stream='ORDERS'}"), 3.0);
    assert_eq!(metrics.get("stream_last_sequence{stream='ORDERS'}"), 3.0);
    for series in [
        "term{stream='ORDERS'}",
        "stream_bytes{stream='ORDERS'}",
        "fsync_latency_seconds_sum{database='log'}",
        "disk_bytes{part='log'}",
        "peer_messages_sent_total",
    ] {
        assert!(metrics.get(series) > 0.0, "{series}");
    }
    assert!(metrics.get("certificate_expiry_timestamp_seconds") > 1.7e9);
    // Leadership may have moved, and a publish may have been repeated then.
    let total = |series| (0..3).map(|node| cluster.scrape(node).get(series)).sum::<f64>();
    assert!((3.0..10.0).contains(&total("commit_latency_seconds_count{stream='ORDERS'}")));
    assert!(total("commit_latency_seconds_sum{stream='ORDERS'}") > 0.0);

    let manual = include_str!("../../../docs/monitoring.md");
    let rows = manual.lines().filter(|line| line.starts_with("| `jetwake_"));
    let documented = rows.map(|row| row.split('|').take(4).collect::<Vec<_>>().join("|"));
    let (_, listener) = manual.split_once("### The listener\n\n").expect("a section");
    let counters = listener.split("\n\n").take(1).flat_map(|paragraph| paragraph.split('`'));
    let counters = counters.filter(|word| word.starts_with("jetwake_"));
    let documented = documented.chain(counters.map(|name| format!("| `{name}` | counter | ")));
    assert_eq!(documented.collect::<BTreeSet<_>>(), metrics.rows());

    let dead = (leader + 1) % 3;
    cluster.kill(dead);
    cluster.store("missed");
    let lag = format!("replica_lag{{stream='ORDERS',replica='{}'}}", NAMES[dead]);
    wait_for("lag", || {
        let mut all = [leader, (leader + 2) % 3].map(|node| cluster.scrape(node)).into_iter();
        let led = all.find(|it| it.get("role{stream='ORDERS',role='leader'}") == 1.0)?;
        (led.get(&lag) > 0.0).then_some(())
    });
    cluster.kill((leader + 2) % 3);
    wait_for("a lost quorum", || {
        cluster.problems(leader).is_some_and(|problems| problems.contains("ORDERS: "))
    });
    assert_eq!(cluster.scrape(leader).get("healthy{stream='ORDERS'}"), 0.0);

    cluster.stop(leader);
    // The scrapes must not change the replay.
    jetwake(&["replay"]).arg(cluster.file(leader, "trace")).run().succeeds();
    let log = cluster.log(leader);
    for name in NAMES {
        assert!(!log.contains(&PeerId::from_name(name).to_string()), "{log}");
    }
}

#[test]
fn info_lists_and_checks_all_streams() {
    let mut cluster = Cluster::start();
    cluster.create("LOCAL", "local", Some("n1"));
    cluster.output(&["pub", "LOCAL", "local", "one"], Some(0)).unwrap();
    let table = cluster.insist(&["info", "--check"], None);
    let rows: Vec<Vec<_>> = table.lines().map(|row| row.split_whitespace().collect()).collect();
    let summary = |row: &Vec<&str>| [&row[..2], &row[3..5], &row[9..]].concat().join(" ");
    let expected = [
        "stream node members messages health",
        ".meta n1 3 - healthy",
        ".meta n2 3 - healthy",
        ".meta n3 3 - healthy",
        "LOCAL n1 1 1 healthy",
        "LOCAL n2 - - no replica on this server; assigned to n1",
        "LOCAL n3 - - no replica on this server; assigned to n1",
        "ORDERS n1 3 0 healthy",
        "ORDERS n2 3 0 healthy",
        "ORDERS n3 3 0 healthy",
    ];
    assert_eq!(rows.iter().map(summary).collect::<Vec<_>>(), expected);
    let one = cluster.output(&["info", "ORDERS"], Some(0)).unwrap();
    assert_eq!(one.lines().next().unwrap().split_whitespace().collect::<Vec<_>>(), rows[0][1..]);

    cluster.kill(1);
    let failed = cluster.output(&["info", "--check"], None).unwrap_err();
    assert!(failed.ends_with("error: 1 of 3 nodes did not answer\n"), "{failed}");
    cluster.kill(2);
    let failed = wait_for("a lost quorum in both groups", || {
        let failed = cluster.output(&["info", "--check"], Some(0)).err()?;
        failed.ends_with("error: 2 replicas are not healthy\n").then_some(failed)
    });
    assert!(failed.starts_with(".meta on n1: ") && failed.contains("\nORDERS on n1: "), "{failed}");
    let failed = cluster.output(&["info", "ORDERS", "--check"], Some(0)).unwrap_err();
    assert!(failed.starts_with("ORDERS on n1: "), "{failed}");
    assert!(failed.ends_with("error: 1 replica is not healthy\n"), "{failed}");
    cluster.output(&["info"], Some(0)).expect("only --check fails for health");
    cluster.output(&["info", "LOCAL", "--check"], Some(0)).expect("this stream is healthy");
}

fn set_mode(path: &Path, mode: u32) {
    fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
}

fn mode(path: &Path) -> u32 {
    fs::metadata(path).unwrap().permissions().mode() & 0o777
}

#[test]
fn data_is_private_even_if_an_earlier_version_left_it_open() {
    let mut cluster = Cluster::stopped();
    (1..3).for_each(|node| cluster.run(node));
    let data = cluster.dir(0);
    let run_and_check = |cluster: &mut Cluster| {
        cluster.run_traced(0);
        cluster.create("LOCAL", "local", Some("n1"));
        cluster.output(&["pub", "LOCAL", "local", "secret"], Some(0)).unwrap();
        cluster.stop(0);
        for path in tree(&data).into_iter().chain([cluster.file(0, "trace")]) {
            assert_eq!(mode(&path), if path.is_dir() { 0o700 } else { 0o600 }, "{path:?}");
        }
    };
    run_and_check(&mut cluster);

    for path in tree(&data) {
        set_mode(&path, if path.is_dir() { 0o755 } else { 0o664 });
    }
    // The segments may be on another volume, but no other link is followed.
    let (volume, outside) = (cluster.path("volume"), cluster.file(1, "conf"));
    fs::rename(data.join("segments"), &volume).unwrap();
    std::os::unix::fs::symlink(volume, data.join("segments")).unwrap();
    run_and_check(&mut cluster);
    set_mode(&outside, 0o644);
    std::os::unix::fs::symlink(&outside, data.join("link")).unwrap();
    cluster.run(0);
    assert_eq!(mode(&outside), 0o644);
}
