//! Two histories of the meta group meet after a rescue, and an operator chooses.

use async_nats::jetstream;

use super::{start_all, start_with, start_with_flags};
use crate::Servers;
use crate::support::{Run, ensure, eventually, jetwake};

async fn await_health(servers: &Servers, index: usize, status: u16, text: &str) {
    let has_it = async || {
        let found = servers.get(index, "/healthz?js-meta-only=true").await;
        ensure(found.0 == status && found.1.to_string().contains(text), found)
    };
    eventually(text, has_it).await;
}

async fn healthy_cluster() -> Servers {
    let mut servers = Servers::new();
    start_all(&mut servers, "").await;
    for index in 0..3 {
        await_health(&servers, index, 200, "ok").await;
    }
    servers
}

/// Confirms a rescue through a server, once its health check gives this cause.
async fn rescue(servers: &Servers, index: usize, cause: &str) {
    await_health(servers, index, 503, cause).await;
    let server = format!("nats://{}", servers.address(index));
    jetwake(&["rescue", "--confirm", "--server", &server]).run().succeeds();
}

/// Has a server's meta group commit a client's write.
async fn create_stream(servers: &Servers, index: usize, name: &str) {
    let context = jetstream::new(servers.client(index).await);
    let config = jetstream::stream::Config { name: name.into(), ..Default::default() };
    eventually("a stream", async || context.create_stream(config.clone()).await).await;
}

#[tokio::test]
async fn a_server_that_a_rescue_has_left_out_names_its_conflict_and_then_joins() {
    let mut servers = healthy_cluster().await;
    (0..3).for_each(|index| servers.kill(index));
    // They place no stream on a server that they have not heard since their start.
    for index in [0, 1] {
        start_with(&mut servers, index, "").await;
    }
    create_stream(&servers, 0, "NEWER").await;
    servers.kill(0);
    servers.kill(1);
    start_with(&mut servers, 2, "").await;
    rescue(&servers, 2, "jetwake rescue").await;
    start_with(&mut servers, 1, "").await;
    servers.logs(1, r#"waiting for the leader among n2 to add"#).await;
    rescue(&servers, 1, "conflict").await;
    await_health(&servers, 1, 200, "ok").await;
}

#[tokio::test]
async fn all_servers_are_members_again_once_an_operator_has_given_up_a_rescue() {
    let mut servers = healthy_cluster().await;
    servers.kill(1);
    servers.kill(2);
    rescue(&servers, 0, "jetwake rescue").await;
    create_stream(&servers, 0, "RESCUED").await;
    servers.kill(0);
    // A history yields if it has no leader when the two meet, so a busy machine must cause no election.
    let timers = ["heartbeat=1s", "election_min=4s", "election_max=6s", "lost_quorum=10s"];
    let flags = timers.map(|timer| ["--timer", timer]);
    for index in [1, 2] {
        start_with_flags(&mut servers, index, "", flags.as_flattened()).await;
    }
    create_stream(&servers, 1, "SERVING").await;
    start_with_flags(&mut servers, 0, "", flags.as_flattened()).await;
    rescue(&servers, 0, "conflict").await;
    for index in 0..3 {
        await_health(&servers, index, 200, "ok").await;
    }
}
