//! `jetwake convert`, with real processes, on directories that `jetwake node` has left after SIGKILL.
//!
//! `write_fixture.py` wrote the cluster's directories. Those of n1 and n2 are encrypted.
//!
//! | stream | state |
//! |---|---|
//! | `ORDERS` | It has headers, deletes and a rollup. The log of n1 is behind, and ends in records that another leader has replaced. |
//! | `LATEST` | n1 has no message. Only the log of n3 has the last publish and a delete, and its store has neither. |
//! | `PAIR` | It has two replicas, and a subject transform. |
//! | `EMPTY`, `PURGED`, `SEALED` | They have no messages. |
//! | `JOBS`, `SHOP/CARTS` | Clients created them, each with a consumer. |

mod rig;
#[path = "../support/mod.rs"]
mod support;

use std::process::Command;
use std::time::Duration;

use jetwake::event::Request;
use serde_json::json;

use rig::{ALL, Cluster, api, describe, publish, unpack};
use support::{
    Ports, Processes, Run, assert_contains, connect_to_node, eventually, example, jetwake,
    node_name, utf8,
};

const CONVERTED: &str = "\
converted stream EMPTY: 0 messages
converted stream LATEST: 2 messages
converted stream ORDERS: 28 messages
converted stream PAIR: 40 messages
converted stream PURGED: 0 messages
converted stream SEALED: 0 messages
";
const GROUP_OF_PAIR: &str = "S-BuEOAZjl";

#[tokio::test]
async fn a_killed_cluster_keeps_its_streams_and_consumers() {
    let mut cluster = Cluster::new();
    assert_eq!(cluster.convert(0), CONVERTED);
    cluster.assert_old_streams(&[]);
    let client = cluster.serve().await;
    cluster.assert_whole(&client).await;
    assert!(!cluster.log(0).rsplit("Starting jetwake").next().unwrap().contains("convert"));

    for (subject, sequence) in [("orders.1", 43), ("empty", 500), ("purged", 41), ("pair", 41)] {
        assert_eq!(publish(&client, subject, "next").await["seq"], sequence, "{subject}");
    }
    let repeated = publish(&client, "orders.0", "id40").await;
    assert_eq!((&repeated["seq"], &repeated["duplicate"]), (&json!(40), &json!(true)));
    let pair = api(&client, "STREAM.INFO.PAIR", json!({})).await;
    let mut servers = [&pair["cluster"]["leader"], &pair["cluster"]["replicas"][0]["name"]];
    servers.sort_by_key(|name| name.as_str());
    assert_eq!(servers, ["n1", "n2"]);
    let consumer = json!({"stream_name": "ORDERS", "config": {"durable_name": "new"}});
    assert_eq!(api(&client, "CONSUMER.CREATE.ORDERS.new", consumer).await["num_pending"], 29);

    // A repetition does not bring back what clients have deleted.
    api(&client, "STREAM.DELETE.PAIR", json!({})).await;
    cluster.kill_all();
    assert_eq!(cluster.convert(0), CONVERTED);
    let client = cluster.serve().await;
    let names = api(&client, "STREAM.NAMES", json!({})).await;
    assert_eq!(names["streams"], json!(["EMPTY", "JOBS", "LATEST", "ORDERS", "PURGED", "SEALED"]));
    assert_eq!(describe(&client, "ORDERS").await["state"]["messages"], 29);
}

#[tokio::test]
async fn serve_opens_created_streams_and_names_the_step_for_the_others() {
    let mut cluster = Cluster::new();
    let client = cluster.serve().await;
    cluster.assert_created(&client).await;
    let log = cluster.log(0);
    let warning = log.lines().find(|line| line.contains("stream ORDERS")).expect("a warning");
    assert_contains(warning, "`jetwake convert`");
}

#[tokio::test]
async fn kills_at_any_moment_lose_and_double_nothing() {
    let mut cluster = Cluster::new();
    let mut delay = Duration::from_millis(20);
    for round in 0.. {
        ALL.into_iter().for_each(|server| cluster.start(server, "convert"));
        // One server dies first, and the others go on without it.
        tokio::time::sleep(delay).await;
        cluster.kill(round % 3);
        cluster.start(round % 3, "convert");
        tokio::time::sleep(delay / 2).await;
        let has_ended = |server| cluster.process_mut(server).child.try_wait().unwrap().is_some();
        let is_over = ALL.map(has_ended).contains(&true);
        cluster.kill_all();
        if is_over {
            break;
        }
        delay = delay.mul_f32(1.5);
        assert!(delay < support::PATIENCE, "the conversion does not end");
    }
    assert_eq!(cluster.convert(0), CONVERTED);
    cluster.assert_old_streams(&[]);
    let client = cluster.serve().await;
    cluster.assert_whole(&client).await;
}

#[tokio::test]
async fn clients_may_publish_between_two_runs() {
    let mut cluster = Cluster::new();
    ALL.into_iter().for_each(|server| cluster.start(server, "convert"));
    let is_restored = |server| cluster.log(server).contains("restored stream \"ORDERS\"");
    eventually("the restore", async || ALL.into_iter().any(is_restored)).await;
    cluster.kill_all();
    cluster.assert_old_streams(&["EMPTY", "LATEST", "ORDERS", "PAIR", "PURGED", "SEALED"]);

    let client = cluster.serve().await;
    assert_eq!(describe(&client, "ORDERS").await, cluster.expected["ORDERS"]);
    assert_eq!(publish(&client, "orders.1", "between").await["seq"], 43);
    api(&client, "STREAM.MSG.DELETE.ORDERS", json!({"seq": 4})).await;
    cluster.expected["ORDERS"] = describe(&client, "ORDERS").await;
    cluster.kill_all();

    assert_eq!(cluster.convert(0), CONVERTED);
    cluster.assert_old_streams(&[]);
    let client = cluster.serve().await;
    cluster.assert_whole(&client).await;
}

#[tokio::test]
async fn a_stream_of_a_client_is_neither_replaced_nor_taken_for_the_old_one() {
    let mut cluster = Cluster::new();
    let client = cluster.serve().await;
    let config = json!({"name": "ORDERS", "subjects": ["orders.>"], "num_replicas": 3});
    api(&client, "STREAM.CREATE.ORDERS", config).await;
    assert_eq!(publish(&client, "orders.1", "early").await["seq"], 1);
    cluster.kill_all();

    assert_eq!(cluster.convert(1), CONVERTED.replace("converted stream ORDERS: 28 messages\n", ""));
    for server in ALL {
        let error = "stream \"ORDERS\" stays as it was: a client has created another stream";
        assert_contains(cluster.log(server), error);
    }
    cluster.assert_old_streams(&["ORDERS"]);
    let client = cluster.serve().await;
    assert_eq!(describe(&client, "ORDERS").await["state"]["messages"], 1);
    api(&client, "STREAM.DELETE.ORDERS", json!({})).await;
    cluster.kill_all();

    assert_eq!(cluster.convert(0), CONVERTED);
    let client = cluster.serve().await;
    cluster.assert_whole(&client).await;
}

#[tokio::test]
async fn a_lost_disk_stops_only_the_streams_without_a_majority() {
    let mut cluster = Cluster::new();
    std::fs::remove_dir_all(cluster.dir(1)).unwrap();
    cluster.start(1, "serve");
    cluster.logs(1, "Server is ready").await;
    cluster.kill_all();

    assert_eq!(cluster.convert(1), CONVERTED.replace("converted stream PAIR: 40 messages\n", ""));
    assert_contains(cluster.log(0), "stream \"PAIR\" stays as it was: no replica is known to have");
    cluster.assert_old_streams(&["PAIR"]);
    let client = cluster.serve().await;
    assert_eq!(describe(&client, "ORDERS").await, cluster.expected["ORDERS"]);

    // The operator gives the stream up, or has saved it as a backup.
    cluster.kill_all();
    cluster.check(0, &["--discard", GROUP_OF_PAIR]).succeeds();
    assert_eq!(cluster.convert(0), CONVERTED.replace("converted stream PAIR: 40 messages\n", ""));
    cluster.assert_old_streams(&[]);
}

#[tokio::test]
async fn wrong_use_is_refused_and_loses_nothing() {
    let mut cluster = Cluster::new();
    let convert = |name: &str, dir: &str| {
        jetwake(&["convert", "--port", "-1", "--name", name, "--dir", utf8(&cluster.path(dir))])
            .run()
    };
    convert("n3", "missing").fails(1, "found no data in");
    assert!(!cluster.path("missing").exists());
    convert("n3", "n3").fails(1, "has 3 replicas: give the routes");
    convert("n4", "n3").fails(1, "this is the data directory of server \"n3\"");
    convert("n1", "n1").fails(1, "encrypted");
    cluster.check(0, &["--discard", GROUP_OF_PAIR]).fails(1, "a node may still use it");
    let settings = cluster.path("n3.toml");
    std::fs::write(&settings, "name = \"n3\"\n[[stream]]\n").unwrap();
    jetwake(&["convert", "-c", utf8(&settings)]).run().fails(1, "from-node.md");

    // Two servers are a quorum, but the third may have the only copy of a stream.
    [0, 1].into_iter().for_each(|server| cluster.start(server, "convert"));
    cluster.logs(0, "waiting for all servers to run `jetwake convert`; so far: n2, n1").await;
    // An old publisher still has the address of the route.
    let early = Request::Publish { subject: "JOBS".into(), header: "".into(), payload: "".into() };
    let answer = connect_to_node(&cluster.route(0)).await.request("JOBS", &early).await;
    assert_contains(format!("{answer:?}"), "converts or imports");
    cluster.start(2, "serve");
    cluster.logs(2, "Server is ready").await;
    cluster.command(2, "convert").run().fails(1, "in use by another node");
    cluster.kill_all();

    assert_eq!(cluster.convert(0), CONVERTED);
    let client = cluster.serve().await;
    cluster.assert_whole(&client).await;
}

#[tokio::test]
async fn a_single_node_of_format_2_needs_no_meta_group() {
    let (mut processes, ports) = (Processes::new(node_name), Ports::claim());
    let (dir, address) = (processes.dir(0), ports.address(0));
    unpack("disk/format-2.tar.gz", &dir);
    let command = |command: &str, name: &str| {
        let port = address.rsplit(':').next().unwrap();
        jetwake(&[command, "--name", name, "--port", port, "--dir", utf8(&dir)])
    };
    for step in ["convert", "serve"] {
        assert_refused(&mut processes, command(step, "other"), "\"other\" is no member").await;
    }
    let converted = command("convert", "n1").run().succeeds();
    assert_eq!(converted, "converted stream A: 94 messages\nconverted stream B: 3 messages\n");
    assert_eq!(command("convert", "n1").run().succeeds(), converted);

    processes.launch(0, &mut command("serve", "n1"));
    let client = eventually("a connection", async || async_nats::connect(&address).await).await;
    let stream = describe(&client, "A").await;
    let expected = (6..=100).filter(|sequence| *sequence != 55);
    let expected = expected.map(|sequence| (sequence, format!("message {sequence}")));
    assert_eq!(rig::payloads(&stream), Vec::from_iter(expected));
    assert_eq!(stream["config"]["num_replicas"], 1);
}

#[tokio::test]
async fn a_server_without_routes_founds_no_cluster_on_a_replica_of_one() {
    let (mut processes, ports) = (Processes::new(node_name), Ports::claim());
    for (own, other) in [(0, 1), (1, 0)] {
        let settings = format!(
            "name = {:?}\nlisten = {:?}\ndir = {:?}\ninsecure_plaintext = true\n\
             [peers]\n{} = {:?}\n[[stream]]\nname = \"A\"\nsubjects = [\"a\"]\n",
            node_name(own),
            ports.address(own),
            processes.dir(own),
            node_name(other),
            ports.address(other),
        );
        let file = processes.path(&format!("{own}.toml"));
        std::fs::write(&file, settings).unwrap();
        processes.launch(own, Command::new(example("server")).arg(file));
    }
    let nodes = format!("{},{}", ports.address(0), ports.address(1));
    jetwake(&["pub", "A", "a", "one", "--insecure-plaintext", "--node", &nodes]).run().succeeds();
    [0, 1].into_iter().for_each(|node| processes.kill(node));

    let serve = jetwake(&["serve", "--name", "n1", "-p", "-1", "--dir", utf8(&processes.dir(0))]);
    assert_refused(&mut processes, serve, "has 2 replicas: give the routes").await;
}

async fn assert_refused(processes: &mut Processes, mut server: Command, why: &str) {
    processes.launch(0, &mut server);
    assert_eq!(processes.process_mut(0).exit_code(), Some(1));
    processes.logs(0, why).await;
}
