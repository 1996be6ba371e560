//! One server: durability, flags, slow clients and monitoring.

use async_nats::jetstream::{self, consumer::pull, kv};
use futures_util::StreamExt;

use crate::http_get;
use crate::support::{PROGRAM, Run, assert_contains, eventually, jetwake, utf8};
use crate::{Raw, Servers, create_orders};

#[tokio::test]
async fn acknowledged_messages_and_acks_survive_a_kill() {
    let mut servers = Servers::new();
    for round in 1..=2 {
        servers.start(0, "jetstream { domain: edge }", &[]).await;
        let client = servers.client(0).await;
        // No retries: a single server's JetStream works as soon as it accepts clients.
        let context = jetstream::with_domain(client.clone(), "edge");
        let bucket = if round == 1 {
            create_orders(&client, 1).await;
            context
                .create_key_value(kv::Config { bucket: "B".into(), ..Default::default() })
                .await
                .unwrap()
        } else {
            context.get_key_value("B").await.unwrap()
        };
        assert_eq!(
            context.publish("orders.new", "x".into()).await.unwrap().await.unwrap().sequence,
            round
        );
        assert_eq!(context.query_account().await.unwrap().domain.as_deref(), Some("edge"));
        let large = vec![7; 1 << 20];
        assert_eq!(bucket.put("key", large.clone().into()).await.unwrap(), round);
        assert!(bucket.get("key").await.unwrap().unwrap() == large);
        let config = pull::Config { durable_name: Some("C".into()), ..Default::default() };
        let consumer = context.create_consumer_on_stream(config, "ORDERS").await.unwrap();
        let message = consumer.messages().await.unwrap().next().await.unwrap().unwrap();
        assert_eq!(
            (message.subject.as_str(), message.info().unwrap().stream_sequence),
            ("orders.new", round)
        );
        message.double_ack().await.unwrap();

        let (_, jsz) = servers.get(0, "/jsz?consumers=true&config=true&raft=true").await;
        let streams = jsz["account_details"][0]["stream_detail"].as_array().unwrap();
        let orders = streams.iter().find(|stream| stream["name"] == "ORDERS").unwrap();
        assert_eq!(orders["consumer_detail"][0]["ack_floor"]["stream_seq"], round, "{jsz}");
        assert_eq!((&jsz["streams"], &jsz["messages"]), (&2.into(), &(round + 1).into()));
        assert_eq!(servers.get(0, "/varz").await.1["server_id"], *client.server_info().server_id);
        assert_eq!(servers.get(0, "/connz").await.1["connections"][0]["lang"], "rust");
        servers.kill(0);
    }
}

#[tokio::test]
async fn a_client_that_does_not_read_is_closed_and_harms_no_other() {
    let mut servers = Servers::new();
    servers.start(0, "max_pending: 2MB", &[]).await;
    let mut stuck = Raw::connect(&servers.address(0), "", "SUB a 1|PING|").await;
    assert_eq!(stuck.line().await, "PONG");
    let client = servers.client(0).await;
    let mut messages = client.subscribe("a").await.unwrap();
    for _ in 0..300 {
        client.publish("a", vec![0; 100_000].into()).await.unwrap();
        assert_eq!(messages.next().await.unwrap().payload.len(), 100_000);
    }
    servers.logs(0, "Slow Consumer").await;
    let (varz, subsz) = (servers.get(0, "/varz").await.1, servers.get(0, "/subsz").await.1);
    let slow = &varz["slow_consumer_stats"];
    let counts = [&varz["connections"], &slow["clients"], &slow["routes"], &varz["in_client_msgs"]];
    assert_eq!(counts, [1, 1, 0, 300]);
    assert_eq!([&subsz["num_inserts"], &subsz["num_removes"]], [2, 1]);
    assert_ne!(varz["stalled_clients"].as_u64().unwrap(), 0);
}

#[tokio::test]
async fn under_the_name_nats_server_it_takes_that_programs_flags() {
    let mut servers = Servers::new();
    let (program, pid, root) = (servers.path("nats-server"), servers.path("pid"), servers.path(""));
    std::os::unix::fs::symlink(PROGRAM, &program).unwrap();
    let command = || std::process::Command::new(&program);
    for (flag, has_jetstream) in [("-DV", false), ("-js=true", true)] {
        let flags =
            ["-p", "-1", "-a", "127.0.0.1", "-user", "a", "--pass", "-js", "-P", utf8(&pid), flag];
        let mut server = command();
        server.args(flags).args(["--ports_file_dir", utf8(&root)]).env("XDG_DATA_HOME", &root);
        server.env("TMPDIR", &root);
        let file =
            root.join(format!("nats-server_{}.ports", servers.launch(0, &mut server).child.id()));
        let read =
            async || serde_json::from_slice::<serde_json::Value>(&std::fs::read(&file).ok()?).ok();
        let ports = eventually("the ports file", read).await;
        let options = async_nats::ConnectOptions::with_user_and_password("a".into(), "-js".into());
        let client = options.connect(ports["nats"][0].as_str().unwrap()).await.unwrap();
        assert_eq!(jetstream::new(client).query_account().await.is_ok(), has_jetstream);
        assert_eq!(root.join("jetwake/jetwake").is_dir(), has_jetstream);
        command().arg(format!("-sl=term={}", utf8(&pid))).run().succeeds();
        assert_eq!((servers.process_mut(0).exit_code(), pid.exists()), (Some(0), false));
    }
    assert_contains(command().arg("-v").run().succeeds(), "nats-server: v2.");
    jetwake(&["serve", "-t", "--in-memory", "-a", "0.0.0.0"]).run().fails(1, "--insecure-no-auth");
}

#[tokio::test]
async fn a_trace_has_the_clients_messages_and_replays() {
    let mut servers = Servers::new();
    let trace = servers.file(0, "trace");
    let flags = ["--trace-file", utf8(&trace)];
    servers.start(0, "", &flags).await;
    let client = servers.client(0).await;
    create_orders(&client, 1).await;
    jetstream::new(client).publish("orders.new", "two blue".into()).await.unwrap().await.unwrap();
    assert_eq!(servers.get(0, "/jsz").await.1["messages"], 1);
    servers.stop(0);
    assert_contains(std::fs::read(&trace).unwrap().escape_ascii(), "two blue");
    jetwake(&["replay"]).arg(&trace).run().succeeds();
    jetwake(&["serve", "-t", "--as-nats-server"]).args(flags).run().fails(1, "needs jetstream");
}

/// glibc reserves 64 MiB of addresses for each further arena.
#[cfg(all(target_os = "linux", target_env = "gnu"))]
#[tokio::test]
async fn the_threads_share_their_freed_memory_under_a_small_budget() {
    let mut sizes = Vec::new();
    for budget in ["256MiB", "0"] {
        let mut servers = Servers::new();
        servers.start(0, "jetstream {}", &["--max-memory", budget]).await;
        sizes.push(servers.memory("VmSize") >> 20);
    }
    assert!(sizes[0] + 4 * 64 < sizes[1], "{sizes:?} MiB");
}

#[test]
fn the_test_of_a_configuration_refuses_a_limit_that_would_prevent_the_start() {
    jetwake(&["serve", "-t", "--limit", "message=64MiB"]).run().fails(1, "limits.message");
}

#[tokio::test]
async fn a_memory_budget_limits_the_streams_in_memory_and_shows_its_parts() {
    let mut servers = Servers::new();
    jetwake(&["serve", "-t", "--max-memory", "1MiB"]).run().fails(1, "expected at least 32MiB");
    servers.start(0, "jetstream {}", &["--max-memory", "32MiB"]).await;
    servers.logs(0, "the memory budget is 32 MiB, from max_memory").await;
    // The first client stays on the thread that accepts, and the second gets another.
    let (_first, context) = (servers.client(0).await, jetstream::new(servers.client(0).await));
    let storage = jetstream::stream::StorageType::Memory;
    let config = jetstream::stream::Config { name: "M".into(), storage, ..Default::default() };
    let stream = context.create_stream(config).await.unwrap();
    let publish = async || context.publish("M", vec![0; 900_000].into()).await.unwrap().await;
    for _ in 0..28 {
        publish().await.unwrap();
    }
    assert_contains(publish().await.unwrap_err().to_string(), "insufficient resources");
    servers.logs(0, "max_memory is reached").await;

    let metrics = http_get(&servers.ports.address(3), "/metrics").await;
    for line in ["budget_bytes 33554432", "bytes{part=\"streams\"} 252", "bytes{part=\"clients\"}"]
    {
        assert_contains(&metrics, &format!("jetwake_memory_{line}"));
    }
    stream.purge().await.unwrap();
    publish().await.unwrap();
}
