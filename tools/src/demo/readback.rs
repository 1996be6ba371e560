//! Reads all messages back from every replica, once the replicas have converged.

use std::time::Duration;

use indicatif::HumanCount;
use jetwake::command::Message;
use jetwake::ids::{ByteCount, Sequence};
use tokio::time::{sleep, timeout};

use super::DemoError;
use super::faults::{ready, view};
use super::ledger::Ledger;
use super::nodes::{Nodes, SERVERS};
use super::replica::View;
use super::reporter::Reporter;
use super::verify::{ReplicaCheck, ReplicaFindings};
use super::workload::STREAM;
use crate::client::Client;
use crate::clock::Clock;

/// Time limit for a read, and for replicas that differ without making progress.
const TIMEOUT: Duration = Duration::from_secs(30);
/// Interval between polls of the replicas.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Maximum messages per read.
const READ_MESSAGES: usize = 4096;
/// Maximum bytes per read.
const READ_BYTES: ByteCount = ByteCount::new(1024 * 1024);

/// Waits until all replicas report the same state. Also returns `Ok` if they stall, so that the
/// comparison can show the differences.
pub(super) async fn settle(
    clock: Clock,
    reporter: &Reporter,
    nodes: &Nodes,
    stream: &str,
    highest: u64,
) -> Result<(), DemoError> {
    let mut clients = connect(nodes).await?;
    let (mut seen, mut changed) = (Vec::new(), clock.now());
    loop {
        let views = views(&mut clients, stream).await?;
        let same = |one: &View| {
            views.iter().all(|other| one.agrees_with(other) && !other.is_catching_up())
        };
        if views.iter().all(|view| same(view) && view.last >= highest) {
            let count = HumanCount(views.first().map_or(0, |view| view.messages));
            reporter.line(&format!(
                "all three replicas of {stream} converged, with {count} messages each"
            ));
            return Ok(());
        }
        if views != seen {
            (seen, changed) = (views, clock.now());
        } else if clock.now().since(changed) > TIMEOUT {
            reporter
                .line(&format!("the replicas of {stream} did not converge; reading them anyway"));
            return Ok(());
        }
        sleep(POLL_INTERVAL).await;
    }
}

async fn connect(nodes: &Nodes) -> Result<Vec<Client>, DemoError> {
    let mut clients = Vec::new();
    for node in 0..SERVERS.len() {
        clients.push(ready(nodes, node).await?);
    }
    Ok(clients)
}

async fn views(clients: &mut [Client], stream: &str) -> Result<Vec<View>, DemoError> {
    let mut views = Vec::new();
    for client in clients {
        views.push(view(client, stream, "waiting for the replicas to converge").await?);
    }
    Ok(views)
}

/// Reads one replica of the main stream, and checks each message against the ledger.
pub(super) async fn read_replica(
    reporter: &Reporter,
    nodes: &Nodes,
    node: usize,
    ledger: &Ledger,
) -> Result<ReplicaFindings, DemoError> {
    let mut check = ReplicaCheck::new(ledger);
    let view = read_all(reporter, nodes, node, STREAM, |message| check.take(&message)).await?;
    Ok(check.finish(SERVERS[node], view))
}

/// Passes every message of a node's replica to `take`, in order. Returns the state that the node
/// reports.
pub(super) async fn read_all(
    reporter: &Reporter,
    nodes: &Nodes,
    node: usize,
    stream: &str,
    mut take: impl FnMut(Message),
) -> Result<View, DemoError> {
    let server = SERVERS[node];
    let step = format!("reading {server}");
    let mut client = ready(nodes, node).await?;
    let view = view(&mut client, stream, &step).await?;
    let bar = reporter.bar(&format!("reading {server}"), view.messages);
    let (mut from, mut read) = (Some(Sequence::new(1)), 0);
    while let Some(first) = from {
        let response =
            timeout(TIMEOUT, client.read(stream, first, READ_MESSAGES, READ_BYTES)).await;
        let (messages, next) = match response {
            Ok(answered) => {
                answered.map_err(|why| DemoError::Client { step: step.clone(), why })?
            }
            Err(_) => {
                let how = format!("{server} did not respond to a read at sequence {first}");
                return Err(DemoError::Hung { step, patience: TIMEOUT, how });
            }
        };
        read += messages.len() as u64;
        messages.into_iter().for_each(&mut take);
        bar.set(read);
        // Stop if a response makes no progress, instead of repeating the request forever.
        from = next.filter(|next| *next > first);
    }
    Ok(view)
}
