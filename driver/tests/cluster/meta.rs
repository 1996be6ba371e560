//! Nodes with `--jetstream`: created streams beside configured ones, and servers that come and go.

use bytes::Bytes;
use jetwake::event::Request;
use jetwake_driver::client::{Access, Client, ClientError, META_GROUP};
use jetwake_driver::transport::tls::{Security, TlsFiles};
use serde_json::{Value, json};

use crate::rig::{Cluster, JOINER, NAMES};
use crate::support::{assert_contains, block_on, wait_for};

fn api(subject: &str, body: &Value) -> Request {
    let (subject, payload) = (format!("$JS.API.{subject}").into(), body.to_string().into());
    Request::Api { client: Bytes::new(), subject, payload }
}

impl Cluster {
    /// Starts a node with a meta group, monitoring, and its own name as its tag.
    fn run_jetstream(&mut self, node: usize, flags: &[&str]) {
        let (tag, http) = (format!("n{}", node + 1), self.http_address(node));
        let timers = ["heartbeat=300ms", "election_min=1s", "election_max=2s", "lost_quorum=2s"];
        let timers = timers.map(|timer| ["--timer", timer]).concat();
        let own = ["--jetstream", "--tag", &tag, "--http", &http];
        self.run_with(node, &[&own[..], &timers, flags].concat());
    }

    /// Connects to one node with the certificate of this client.
    async fn connect_as(&self, who: &str, node: usize) -> Result<Client, ClientError> {
        let file = |name: &str| self.path("certs").join(name);
        let (certificate, key) = (file(&format!("{who}.pem")), file(&format!("{who}.key")));
        let security = Security::load(&TlsFiles { ca: file("ca.pem"), certificate, key }).unwrap();
        let access = Access { name: who.into(), cluster: "jetwake".into(), security };
        let node = format!("n{}={}", node + 1, self.address(node)).parse().unwrap();
        Client::connect(&node, &access).await
    }

    fn api_as(
        &self,
        who: &str,
        node: usize,
        subject: &str,
        body: &Value,
    ) -> Result<Value, ClientError> {
        block_on(async {
            self.connect_as(who, node).await?.request_json(META_GROUP, &api(subject, body)).await
        })
    }

    /// Repeats an API request on all nodes until one of them grants it.
    fn api(&self, subject: &str, body: &Value) -> Value {
        let mut nodes = (0..self.size).cycle();
        wait_for(subject, || self.api_as("me", nodes.next().unwrap(), subject, body))
    }

    /// Creates a stream with one replica on the server that has this tag, or with three replicas.
    fn create(&self, name: &str, tag: Option<&str>) {
        let mut config = json!({ "name": name, "subjects": [name], "num_replicas": 3 });
        if let Some(tag) = tag {
            (config["num_replicas"], config["placement"]) = (1.into(), json!({ "tags": [tag] }));
        }
        self.api(&format!("STREAM.CREATE.{name}"), &config);
    }

    /// Waits for `info --check`, and returns the stream, node and health of each line.
    fn checked(&self, flags: &[&str], node: Option<usize>) -> Vec<String> {
        let table = self.insist(&[&["info", "--check"], flags].concat(), node);
        let rows = table.lines().skip(1).map(|row| row.split_whitespace().collect::<Vec<_>>());
        // The remarks below a replica's line have no number of members.
        let rows = rows.filter(|row| row.len() > 9 && row[3].len() == 1);
        rows.map(|row| [&row[..2], &row[9..]].concat().join(" ")).collect()
    }
}

#[test]
fn the_commands_and_metrics_see_created_streams_beside_configured_ones() {
    let mut cluster = Cluster::stopped();
    cluster.certify("--publisher app").succeeds();
    (0..3).for_each(|node| cluster.run_jetstream(node, &[]));
    cluster.create("ALL", None);
    cluster.create("ONE", Some("n2"));
    let consumer = json!({ "stream_name": "ONE", "config": { "durable_name": "c" } });
    cluster.api("CONSUMER.CREATE.ONE.c", &consumer);
    let denied = cluster.api_as("app", 0, "STREAM.DELETE.ALL", &json!({})).unwrap_err();
    assert!(denied.to_string().contains("permission denied"), "{denied}");

    let rows = wait_for("the consumer", || {
        let rows = cluster.checked(&["--consumers"], Some(0));
        rows.iter().any(|row| row.starts_with("ONE.c")).then_some(rows)
    });
    let elsewhere = "n1 no replica on this server; assigned to n2";
    let (one, consumer) = (format!("ONE {elsewhere}"), format!("ONE.c {elsewhere}"));
    assert_eq!(rows, [".meta n1 healthy", "ALL n1 healthy", &one, &consumer, "ORDERS n1 healthy"]);
    cluster.checked(&[], None);
    for (stream, subject) in [("ALL", "ALL"), ("ONE", "ONE"), ("ORDERS", "orders.new")] {
        cluster.output(&["pub", stream, subject, "first"], Some(0)).expect(stream);
        let read = cluster.insist(&["get", stream], Some(2));
        assert_eq!(read, format!("1 {subject} first\n"));
    }
    let refused = cluster.output(&["peer", "remove", "ALL", "n3"], None).unwrap_err();
    assert!(refused.contains("ALL: the meta group assigns its servers"), "{refused}");
    let metrics = cluster.scrape(1);
    for (series, expected) in [
        ("stream_messages{stream='ONE'}", 1.0),
        ("members{stream='.meta'}", 3.0),
        ("replicas{kind='stream'}", 3.0),
        ("replicas_leading{kind='consumer'}", 1.0),
        ("meta_assignments{kind='stream'}", 2.0),
    ] {
        assert_eq!(metrics.get(series), expected, "{series}");
    }

    // The other nodes now wait an hour before they campaign, so only a transfer elects one of them.
    cluster.api("STREAM.DELETE.ONE", &json!({}));
    let patient = ["--timer", "election_min=1h", "--timer", "election_max=2h"];
    for node in [1, 2, 0] {
        cluster.checked(&[], None);
        cluster.stop(node);
        cluster.run_jetstream(node, &patient);
    }
    assert_eq!(cluster.checked(&[], None).len(), 9);
    assert!(!cluster.scrape(1).0.contains("ONE"));
    assert!(!cluster.log(1).contains("not configured"), "{}", cluster.log(1));
}

#[test]
fn a_server_joins_and_leaves_the_meta_group() {
    let mut cluster = Cluster::stopped();
    (0..3).for_each(|node| cluster.run_jetstream(node, &[]));
    cluster.create("ALL", None);
    cluster.insist(&["pub", "ALL", "ALL", "first"], None);
    cluster.kill(2);
    cluster.add_server();
    for node in [0, 1, 3] {
        cluster.write_settings(node, &format!("servers = {NAMES:?}"));
    }
    (0..2).for_each(|node| cluster.sighup(node));
    cluster.run_jetstream(3, &["--joins"]);
    cluster.insist(&["peer", "add", "--meta", JOINER], Some(0));
    cluster.create("NEW", Some(JOINER));
    cluster.insist(&["pub", "NEW", "NEW", "second"], Some(0));
    cluster.insist(&["peer", "remove", "--meta", "n3"], Some(3));
    let expected = [".meta n4 healthy", "ALL n4 healthy", "NEW n4 healthy"];
    wait_for("the replica of n3 on n4", || cluster.checked(&[], Some(3)) == expected);
    assert_eq!(cluster.output(&["get", "ALL"], Some(3)).unwrap(), "1 ALL first\n");
}

#[test]
fn metrics_name_a_limited_number_of_created_streams() {
    let mut cluster = Cluster::stopped();
    cluster.append_settings(0, "[jetstream]\nservers = 'n1'\nmax_memory_store = '1MiB'");
    cluster.run_jetstream(0, &[]);
    let stream = |number: u64, max_bytes: i64| {
        let config =
            json!({ "name": format!("S{number}"), "storage": "memory", "max_bytes": max_bytes });
        (format!("STREAM.CREATE.S{number}"), config)
    };
    let (subject, config) = stream(0, 500_000);
    cluster.api(&subject, &config);
    // The reservation is reported within two heartbeats, and then leaves no room for a second one.
    let (subject, config) = stream(300, 600_000);
    wait_for("a refusal", || match cluster.api_as("me", 0, &subject, &config) {
        Ok(_) => cluster.api("STREAM.DELETE.S300", &json!({})).get("error").map(drop),
        Err(error) => error.to_string().contains("insufficient").then_some(()),
    });
    block_on(async {
        let (mut client, mut answers) = (cluster.connect_as("me", 0).await.unwrap(), Vec::new());
        for number in 1..300 {
            let (subject, config) = stream(number, -1);
            client.submit(number, META_GROUP, &api(&subject, &config)).unwrap();
        }
        while answers.len() < 299 {
            client.answers(&mut answers).await.unwrap();
        }
    });
    let metrics = cluster.scrape(0);
    assert_eq!(metrics.get("replicas{kind='stream'}"), 301.0);
    assert_eq!(metrics.0.matches("\njetwake_healthy{stream=\"S").count(), 256);
}

#[test]
fn a_running_server_with_the_only_replica_of_a_stream_is_not_removed() {
    let mut cluster = Cluster::stopped();
    (0..3).for_each(|node| cluster.run_jetstream(node, &[]));
    cluster.create("ONE", Some("n2"));
    cluster.checked(&[], None);
    // The command also works through the two followers, which must not forward it.
    for node in 0..3 {
        wait_for("the leader's refusal", || {
            let refused = cluster.output(&["peer", "remove", "--meta", "n2"], Some(node));
            refused.unwrap_err().contains("only replica of stream \"ONE\"")
        });
    }
    cluster.kill(1);
    cluster.insist(&["peer", "remove", "--meta", "n2"], None);
}

#[test]
fn a_node_stops_if_its_settings_take_the_name_or_a_subject_of_a_created_stream() {
    let mut cluster = Cluster::stopped();
    cluster.append_settings(0, "[jetstream]\nservers = 'n1'");
    cluster.run_jetstream(0, &[]);
    ["MADE", "GONE"].into_iter().for_each(|name| cluster.create(name, Some("n1")));
    cluster.insist(&["pub", "MADE", "MADE", "first"], Some(0));
    cluster.api("STREAM.DELETE.GONE", &json!({}));
    cluster.kill(0);
    for (stream, conflict) in [("MADE=other", "the name"), ("OTHER=*", "a subject")] {
        cluster.run_jetstream(0, &["--stream", stream]);
        assert_ne!(cluster.process_mut(0).exit_code(), Some(0));
        assert_contains(cluster.log(0), &format!("has {conflict} of stream \"MADE\""));
    }
    // The log still names the deleted stream.
    cluster.run_jetstream(0, &["--stream", "GONE=GONE"]);
    cluster.create("LATER", Some("n1"));
    let read = cluster.insist(&["get", "MADE"], Some(0));
    assert_eq!(read, "1 MADE first\n");
}
