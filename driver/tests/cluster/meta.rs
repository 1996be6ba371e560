//! The commands, the native client and the metrics on the streams and consumers of the meta group.

use bytes::Bytes;
use jetwake::event::Request;
use jetwake_net::internals::Security;
use jetwake_net::internals::client::{Access, Client, ClientError, META_GROUP};
use jetwake_tokio::transport::tls::TlsFiles;
use serde_json::{Value, json};

use crate::rig::{Cluster, stream_config};
use crate::support::{block_on, wait_for};

fn api_request(subject: &str, body: &Value) -> Request {
    let (subject, payload) = (format!("$JS.API.{subject}").into(), body.to_string().into());
    Request::Api { client: Bytes::new(), subject, payload }
}

impl Cluster {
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
            self.connect_as(who, node)
                .await?
                .request_json(META_GROUP, &api_request(subject, body))
                .await
        })
    }

    /// Repeats an API request of the native client on all nodes until one of them grants it.
    pub(crate) fn native_api(&self, subject: &str, body: &Value) -> Value {
        let mut nodes = (0..self.size).cycle();
        wait_for(subject, || self.api_as("me", nodes.next().unwrap(), subject, body))
    }
}

/// Whether a node's log says that it can send to both other nodes.
fn is_connected(cluster: &Cluster, node: usize) -> bool {
    let log = cluster.log(node);
    let run = log.rsplit("Starting jetwake").next().unwrap_or_default();
    (0..3).filter(|other| *other != node).all(|other| {
        let peer = format!("peer=\"n{}\" address=", other + 1);
        run.lines().rfind(|line| line.contains(&peer)).is_some_and(|it| it.contains(" connected "))
    })
}

#[test]
fn the_commands_and_metrics_see_streams_and_consumers() {
    let mut cluster = Cluster::stopped();
    cluster.certify("--publisher app").succeeds();
    cluster.run_all();
    cluster.create("ALL", "ALL", None);
    cluster.native_api("STREAM.CREATE.ONE", &stream_config("ONE", "ONE", Some("n2")));
    let consumer = json!({ "stream_name": "ONE", "config": { "durable_name": "c" } });
    cluster.native_api("CONSUMER.CREATE.ONE.c", &consumer);
    let denied = cluster.api_as("app", 0, "STREAM.DELETE.ALL", &json!({})).unwrap_err();
    assert!(denied.to_string().contains("permission denied"), "{denied}");

    let rows = wait_for("the consumer", || {
        let rows = cluster.checked(&["--consumers"], Some(0));
        rows.iter().any(|row| row.starts_with("ONE.c")).then_some(rows)
    });
    let elsewhere = "n1 no replica on this server; assigned to n2";
    let (one, consumer) = (format!("ONE {elsewhere}"), format!("ONE.c {elsewhere}"));
    assert_eq!(rows, [".meta n1 healthy", "ALL n1 healthy", &one, &consumer]);
    cluster.checked(&[], None);
    for stream in ["ALL", "ONE"] {
        cluster.output(&["pub", stream, stream, "first"], Some(0)).expect(stream);
        let read = cluster.insist(&["get", stream], Some(2));
        assert_eq!(read, format!("1 {stream} first\n"));
    }
    let refused = cluster.output(&["peer", "remove", "ALL", "n3"], None).unwrap_err();
    assert!(refused.contains("ALL: the meta group assigns its servers"), "{refused}");
    let metrics = cluster.scrape(1);
    for (series, expected) in [
        ("stream_messages{stream='ONE'}", 1.0),
        ("members{stream='.meta'}", 3.0),
        ("replicas{kind='stream'}", 2.0),
        ("replicas_leading{kind='consumer'}", 1.0),
        ("meta_assignments{kind='stream'}", 2.0),
    ] {
        assert_eq!(metrics.get(series), expected, "{series}");
    }

    // The other nodes now wait an hour before they campaign, so only a transfer elects one of them.
    cluster.native_api("STREAM.DELETE.ONE", &json!({}));
    let patient = ["--timer", "election_min=1h", "--timer", "election_max=2h"];
    for node in [1, 2, 0] {
        cluster.checked(&[], None);
        // Healthy followers may still be connecting to each other, and a lost vote would cost an election.
        wait_for("all connections", || (0..3).all(|at| is_connected(&cluster, at)).then_some(()));
        cluster.stop(node);
        cluster.run_with(node, &patient);
    }
    assert_eq!(cluster.checked(&[], None).len(), 6);
    assert!(!cluster.scrape(1).0.contains("ONE"));
    assert!(!cluster.log(1).contains("not configured"), "{}", cluster.log(1));
}

#[test]
fn metrics_name_a_limited_number_of_created_streams() {
    let mut cluster = Cluster::stopped();
    cluster.configure(0, "jetstream { max_memory_store: 1MB }");
    cluster.run_all();
    let stream = |number: u64, max_bytes: i64| {
        let name = format!("S{number}");
        let mut config = stream_config(&name, &name, Some("n1"));
        (config["storage"], config["max_bytes"]) = ("memory".into(), max_bytes.into());
        (format!("STREAM.CREATE.{name}"), config)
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
            client.submit(number, META_GROUP, &api_request(&subject, &config)).unwrap();
        }
        while answers.len() < 299 {
            client.answers(&mut answers).await.unwrap();
        }
    });
    let metrics = cluster.scrape(0);
    assert_eq!(metrics.get("replicas{kind='stream'}"), 300.0);
    assert_eq!(metrics.0.matches("\njetwake_healthy{stream=\"S").count(), 256);
}
