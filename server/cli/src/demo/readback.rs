//! Reads all messages back from every replica, once the replicas have converged.

use std::time::Duration;

use indicatif::HumanCount;
use jetwake::command::Message;
use jetwake::ids::{ByteCount, Sequence};
use jetwake_tokio::internals::Clock;
use tokio::time::{sleep, timeout};

use super::DemoError;
use super::nodes::{Nodes, SERVERS};
use super::replica::View;
use super::reporter::Reporter;
use super::requests::{STEP_TIMEOUT, client_error, hung, ready, view};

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
    let mut clients = Vec::new();
    for node in 0..SERVERS.len() {
        clients.push(ready(nodes, node).await?);
    }
    let (mut seen, mut changed) = (Vec::new(), clock.now());
    loop {
        let mut views = Vec::new();
        for client in &mut clients {
            views.push(view(client, stream, "waiting for the replicas to converge").await?);
        }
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
        } else if clock.now().since(changed) > STEP_TIMEOUT {
            reporter
                .line(&format!("the replicas of {stream} did not converge; reading them anyway"));
            return Ok(());
        }
        sleep(POLL_INTERVAL).await;
    }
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
            timeout(STEP_TIMEOUT, client.read(stream, first, READ_MESSAGES, READ_BYTES)).await;
        let silent =
            |_| hung(&step, format!("{server} did not respond to a read at sequence {first}"));
        let (messages, next) = response.map_err(silent)?.map_err(|why| client_error(&step, why))?;
        read += messages.len() as u64;
        messages.into_iter().for_each(&mut take);
        bar.set(read);
        // Stop if a response makes no progress, instead of repeating the request forever.
        from = next.filter(|next| *next > first);
    }
    Ok(view)
}
