//! Connections and requests to the servers, with the retries that a fault makes necessary.
//!
//! The demo uses the native client on the port for routes. Unlike a NATS client, it can read one
//! particular replica, and request a snapshot.

use std::time::Duration;

use bytes::Bytes;
use jetwake::event::Request;
use jetwake::wire::ApiError;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, timeout};

use super::DemoError;
use super::nodes::{Nodes, SERVERS};
use super::replica::View;
use crate::client::{Client, ClientError, META_GROUP};

/// Time limit for a step. For a step whose duration grows with the number of messages, it limits
/// the time without progress.
pub(super) const STEP_TIMEOUT: Duration = Duration::from_secs(30);
/// Delay before a retry.
pub(super) const RETRY_DELAY: Duration = Duration::from_millis(20);

/// Waits until a started node accepts a connection.
pub(super) async fn ready(nodes: &Nodes, node: usize) -> Result<Client, DemoError> {
    let server = SERVERS[node];
    let step = format!("starting {server}");
    let (address, mut last) = (nodes.address(node), String::new());
    let connected = timeout(STEP_TIMEOUT, async {
        loop {
            nodes.check(node)?;
            match Client::connect(&address, nodes.access()).await {
                Ok(client) => return Ok(client),
                Err(error) => last = error.to_string(),
            }
            sleep(RETRY_DELAY).await;
        }
    });
    let client = connected.await.unwrap_or_else(|_| Err(hung(&step, last)))?;
    nodes.monitor(node);
    Ok(client)
}

/// Connects to a group's leader. The nodes may not have opened a new group yet.
pub(super) async fn leader(nodes: &Nodes, group: &str, step: &str) -> Result<Client, DemoError> {
    let (addresses, started) = (nodes.addresses(), Instant::now());
    loop {
        match Client::connect_to_leader(&addresses, nodes.access(), group, STEP_TIMEOUT).await {
            Err(_) if started.elapsed() < STEP_TIMEOUT => sleep(RETRY_DELAY).await,
            found => return found.map_err(|why| client_error(step, why)),
        }
    }
}

/// Sends a request to a group's current leader, retrying after transient errors. Returns the
/// leader's name and its response.
pub(super) async fn request_leader(
    nodes: &Nodes,
    group: &str,
    step: &str,
    request: &Request,
) -> Result<(String, Value), DemoError> {
    let response = async {
        loop {
            let mut client = leader(nodes, group, step).await?;
            match client.request_json(group, request).await {
                Ok(answer) => return Ok((client.server().to_owned(), answer)),
                Err(ClientError::Refused(why)) if !is_transient(&why) => {
                    return Err(DemoError::Refused { what: step.into(), why });
                }
                Err(_) => sleep(RETRY_DELAY).await,
            }
        }
    };
    let response = timeout(STEP_TIMEOUT, response).await;
    response.unwrap_or_else(|_| Err(hung(step, "the leader did not respond".into())))
}

/// Creates a stream with a replica on every server, and returns the name of its leader. `config`
/// has the other options of the JetStream API.
pub(super) async fn create_stream(
    nodes: &Nodes,
    name: &str,
    mut config: Value,
) -> Result<String, DemoError> {
    (config["name"], config["num_replicas"]) = (json!(name), json!(SERVERS.len()));
    create(nodes, &format!("STREAM.CREATE.{name}"), &config).await?;
    let client = leader(nodes, name, &format!("electing the leader of {name}")).await?;
    Ok(client.server().to_owned())
}

/// Asks the meta group to create a stream or consumer. It refuses while it has not heard from all
/// servers, so every error is retried.
pub(super) async fn create(nodes: &Nodes, subject: &str, body: &Value) -> Result<(), DemoError> {
    let request = api(format!("$JS.API.{subject}"), body.to_string());
    let mut last = "the meta group did not respond".to_owned();
    let created = timeout(STEP_TIMEOUT, async {
        while let Err(why) =
            leader(nodes, META_GROUP, subject).await?.request_json(META_GROUP, &request).await
        {
            last = why.to_string();
            sleep(RETRY_DELAY).await;
        }
        Ok(())
    });
    created.await.unwrap_or_else(|_| Err(hung(subject, last)))
}

/// Builds a request to the JetStream API.
pub(super) fn api(subject: impl Into<Bytes>, payload: String) -> Request {
    Request::Api { client: Bytes::new(), subject: subject.into(), payload: payload.into() }
}

/// Requests the state of a node's replica of a stream.
pub(super) async fn view(client: &mut Client, stream: &str, step: &str) -> Result<View, DemoError> {
    let mut last = "no response".to_owned();
    let response = timeout(STEP_TIMEOUT, async {
        loop {
            match client.info(stream).await {
                Ok(info) => return Ok(View::from_json(&info)),
                // The node has not applied the stream's assignment yet, so the replica is not open.
                Err(ClientError::Refused(why)) if why.is(&ApiError::STREAM_NOT_FOUND) => {
                    return Ok(View::default());
                }
                Err(ClientError::Refused(why)) if is_transient(&why) => last = why.to_string(),
                Err(why) => return Err(client_error(step, why)),
            }
            sleep(RETRY_DELAY).await;
        }
    });
    response.await.unwrap_or_else(|_| Err(hung(step, format!("{}: {last}", client.server()))))
}

/// Whether a retry, later or on another node, may succeed.
pub(super) fn is_transient(error: &ApiError) -> bool {
    error.is(&ApiError::CLUSTER_NOT_LEADER)
        || error.is(&ApiError::CLUSTER_NOT_AVAIL)
        || error.is(&ApiError::INSUFFICIENT_RESOURCES)
}

pub(super) fn client_error(step: &str, why: ClientError) -> DemoError {
    DemoError::Client { step: step.into(), why }
}

pub(super) fn hung(step: &str, how: String) -> DemoError {
    DemoError::Hung { step: step.into(), patience: STEP_TIMEOUT, how }
}
