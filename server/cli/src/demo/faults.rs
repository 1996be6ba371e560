//! The faults injected while the client publishes: kills, deletes, a snapshot and restarts.

use std::cell::RefCell;
use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use indicatif::{HumanBytes, HumanCount};
use jetwake::command::Answer;
use jetwake::event::Request;
use jetwake::ids::Sequence;
use jetwake_tokio::internals::Clock;
use serde_json::Value;
use tokio::time::{sleep, timeout};

use super::DemoError;
use super::ledger::{DELETED_EVERY, Ledger};
use super::nodes::{Nodes, SERVERS};
use super::progress::{FOLLOWER_KILLED, FOLLOWER_RESTARTED, LEADER_KILLED, ProgressGate};
use super::replica::{Catchup, View};
use super::reporter::{Reporter, format_duration};
use super::requests::{
    RETRY_DELAY, STEP_TIMEOUT, hung, is_transient, leader, ready, request_leader, view,
};
use super::workload::{STREAM, subject};
use crate::client::{Client, refusal};

/// Interval between polls of a node's progress.
const POLL_INTERVAL: Duration = Duration::from_millis(25);
/// Maximum attempts to restart a node while another process briefly holds its port.
const MAX_STARTS: usize = 20;
/// Maximum delete requests in flight.
const MAX_PENDING_DELETES: usize = 256;
/// The index of the subject to purge.
const PURGED_SUBJECT: u64 = 13;

/// Injects the faults at fixed points of the publishing progress.
#[derive(Clone, Copy)]
pub(super) struct FaultInjector<'a> {
    pub(super) clock: Clock,
    pub(super) reporter: &'a Reporter,
    pub(super) nodes: &'a Nodes,
    pub(super) gate: &'a ProgressGate,
    pub(super) ledger: &'a RefCell<Ledger>,
}

/// Measurements of the recovery from the faults.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct FaultMetrics {
    /// The stream catchup of the restarted follower.
    pub(super) catchup: Catchup,
    /// Time from killing the leader to the next acknowledgement.
    pub(super) failover: Duration,
}

impl FaultInjector<'_> {
    /// Runs until all nodes have restarted and caught up.
    pub(super) async fn run(self) -> Result<FaultMetrics, DemoError> {
        let follower = self.kill_follower().await?;
        self.gate.wait_for_percent(FOLLOWER_RESTARTED).await;
        self.remove_and_compact(follower).await?;
        let catchup = self.recover_follower(follower).await?;
        self.gate.wait_for_percent(LEADER_KILLED).await;
        let failover = self.kill_leader().await?;
        Ok(FaultMetrics { catchup, failover })
    }

    async fn kill_follower(&self) -> Result<usize, DemoError> {
        self.gate.wait_for_percent(FOLLOWER_KILLED).await;
        let leader = leader(self.nodes, STREAM, "finding a follower").await?.server().to_owned();
        let follower = SERVERS.iter().position(|server| *server != leader).unwrap_or(0);
        self.nodes.kill(follower);
        self.gate.follower_killed(self.clock.now());
        let acked = HumanCount(self.gate.acked());
        let server = SERVERS[follower];
        self.reporter.line(&format!(
            "killed follower {server} with SIGKILL after {acked} messages; publishing continues on \
             {leader}"
        ));
        self.nodes.wait_for_exit(follower).await?;
        Ok(follower)
    }

    /// Deletes and purges messages, then compacts the logs. The stopped follower then needs a
    /// stream catchup, which must also remove messages that it already stores.
    async fn remove_and_compact(&self, stopped: usize) -> Result<(), DemoError> {
        let through = self.gate.highest.get();
        let deleted = self.delete_all(through).await?;
        self.ledger.borrow_mut().deleted(through);
        let count = HumanCount(deleted);
        self.reporter.line(&format!("deleted every {DELETED_EVERY}th message: {count} messages"));

        let before = self.gate.highest.get() + 1;
        let subject = subject(PURGED_SUBJECT);
        let purge =
            Request::Purge { filter: subject.clone(), before: Sequence::new(before), keep: 0 };
        let (_, answer) = request_leader(self.nodes, STREAM, "purging a subject", &purge).await?;
        self.ledger.borrow_mut().purged(PURGED_SUBJECT, before);
        let purged = answer.get("purged").and_then(Value::as_u64).unwrap_or_default();
        let (count, subject) = (HumanCount(purged), String::from_utf8_lossy(&subject).into_owned());
        self.reporter.line(&format!("purged subject {subject}: {count} messages"));

        let (leader, _) =
            request_leader(self.nodes, STREAM, "taking a snapshot", &Request::Snapshot).await?;
        // The other follower may become the leader before the restart, so compact its log too.
        let other = (0..SERVERS.len()).find(|node| *node != stopped && SERVERS[*node] != leader);
        if let Some(other) = other {
            let step = format!("{}: taking a snapshot", SERVERS[other]);
            let mut client = ready(self.nodes, other).await?;
            client.snapshot(STREAM).await.map_err(|error| hung(&step, error.to_string()))?;
        }
        self.reporter.line(&format!(
            "{leader} and the remaining follower took snapshots and compacted their logs"
        ));
        Ok(())
    }

    async fn recover_follower(&self, follower: usize) -> Result<Catchup, DemoError> {
        let server = SERVERS[follower];
        let (mut client, first) = self.restart_and_open(follower).await?;
        let catchup = self.await_catchup(&mut client, server, first).await?;
        self.gate.follower_recovered();
        let (messages, bytes) = (HumanCount(catchup.done), HumanBytes(catchup.bytes));
        let took = format_duration(Duration::from_millis(catchup.milliseconds));
        self.reporter.line(&format!(
            "{server} caught up: received {messages} messages and deletes ({bytes}) in {took}"
        ));
        Ok(catchup)
    }

    async fn kill_leader(&self) -> Result<Duration, DemoError> {
        let name = self.gate.leader.borrow().clone().unwrap_or_default();
        let Some(leader) = SERVERS.iter().position(|server| *server == name) else {
            return Err(DemoError::Input(format!("the leader {name:?} is not a node of the demo")));
        };
        self.nodes.kill(leader);
        self.gate.leader_killed(self.clock.now());
        let acked = HumanCount(self.gate.acked());
        self.reporter.line(&format!(
            "killed leader {name} with SIGKILL after {acked} messages, while publishing"
        ));
        let failover = timeout(STEP_TIMEOUT, self.gate.failed_over()).await;
        let failover = failover.map_err(|_| hung("failing over", "no acknowledgement".into()))?;
        let next = self.gate.leader.borrow().clone().unwrap_or_default();
        let took = format_duration(failover);
        self.reporter.line(&format!(
            "{next} is the new leader; first acknowledgement {took} after the kill"
        ));
        self.nodes.wait_for_exit(leader).await?;
        let (mut client, first) = self.restart_and_open(leader).await?;
        self.await_catchup(&mut client, &name, first).await?;
        self.reporter.line(&format!("{name} caught up and is now a follower"));
        Ok(failover)
    }

    /// Restarts a node on its existing data directory, and waits until it has opened the stream.
    async fn restart_and_open(&self, node: usize) -> Result<(Client, View), DemoError> {
        let (server, started) = (SERVERS[node], self.clock.now());
        let step = format!("restarting {server}");
        let mut client = self.restart(node).await?;
        let (mut seen, mut changed) = (View::default(), started);
        loop {
            let now = view(&mut client, STREAM, &step).await?;
            if now.open {
                let behind = HumanCount(self.gate.highest.get().saturating_sub(now.last));
                let (stored, took) = (HumanCount(now.messages), self.clock.now().since(started));
                let took = format_duration(took);
                self.reporter.line(&format!(
                    "restarted {server}: loaded {stored} messages from disk in {took}, {behind} \
                     behind the leader"
                ));
                return Ok((client, now));
            }
            if now != seen {
                (seen, changed) = (now, self.clock.now());
            } else if self.clock.now().since(changed) > STEP_TIMEOUT {
                let how = format!("{server} stalled after loading {} messages", now.messages);
                return Err(hung(&step, how));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Restarts a node and connects to it.
    async fn restart(&self, node: usize) -> Result<Client, DemoError> {
        for _ in 1..MAX_STARTS {
            self.nodes.start(node)?;
            match ready(self.nodes, node).await {
                Err(error) if Nodes::port_taken(&error) => self.nodes.wait_for_exit(node).await?,
                done => return done,
            }
            sleep(RETRY_DELAY).await;
        }
        self.nodes.start(node)?;
        ready(self.nodes, node).await
    }

    /// Polls a node until it has all messages that were acknowledged before the latest poll
    /// interval. Returns the figures of its catchup.
    async fn await_catchup(
        &self,
        client: &mut Client,
        server: &str,
        first: View,
    ) -> Result<Catchup, DemoError> {
        let step = format!("catching up {server}");
        let mut bar = self.reporter.bar(&format!("{server} catching up"), self.gate.highest.get());
        let (mut seen, mut changed, mut phase) = (first, self.clock.now(), String::new());
        loop {
            let goal = self.gate.highest.get();
            sleep(POLL_INTERVAL).await;
            let now = view(client, STREAM, &step).await?;
            bar.set_total(self.gate.highest.get());
            bar.set(now.last);
            if let Some(catchup) = &now.catchup
                && catchup.phase != phase
            {
                phase.clone_from(&catchup.phase);
                let left = HumanCount(catchup.left);
                self.reporter.line(&format!("{server} catchup: {phase} ({left} remaining)"));
            }
            if now.last >= goal && !now.is_catching_up() {
                return Ok(now.catchup.unwrap_or_default());
            }
            if now != seen {
                (seen, changed) = (now, self.clock.now());
            } else if self.clock.now().since(changed) > STEP_TIMEOUT {
                let left = goal.saturating_sub(now.last);
                let how = format!("{server} stalled {left} messages behind; phase: {phase}");
                return Err(hung(&step, how));
            }
        }
    }

    /// Deletes every [`DELETED_EVERY`]th sequence up to `through`, and returns their number.
    async fn delete_all(&self, through: u64) -> Result<u64, DemoError> {
        const STEP: &str = "deleting messages";
        let mut deletes = Deletes {
            todo: (1..=through / DELETED_EVERY).map(|n| n * DELETED_EVERY).collect(),
            pending: BTreeSet::new(),
            retried: BTreeSet::new(),
        };
        let count = deletes.todo.len() as u64;
        let bar = self.reporter.bar("deleting", count);
        while !deletes.is_done() {
            let mut client = leader(self.nodes, STREAM, STEP).await?;
            while !deletes.is_done() {
                let is_leader = timeout(STEP_TIMEOUT, deletes.advance(&mut client)).await;
                let node = || hung(STEP, format!("{} did not respond", client.server()));
                if !is_leader.map_err(|_| node())?? {
                    break;
                }
                bar.set(count - deletes.left());
            }
            deletes.requeue_pending();
        }
        Ok(count)
    }
}

/// The delete requests that have not completed, by sequence.
struct Deletes {
    todo: VecDeque<u64>,
    pending: BTreeSet<u64>,
    /// Deletes that were sent before without a response, and may have been applied.
    retried: BTreeSet<u64>,
}

impl Deletes {
    fn is_done(&self) -> bool {
        self.left() == 0
    }

    fn left(&self) -> u64 {
        (self.todo.len() + self.pending.len()) as u64
    }

    /// Queues the unanswered requests to be sent again.
    fn requeue_pending(&mut self) {
        self.retried.extend(self.pending.iter().copied());
        self.todo.extend(std::mem::take(&mut self.pending));
    }

    /// Sends more requests and handles responses. Returns `false` if the node is no longer a
    /// reachable leader.
    async fn advance(&mut self, client: &mut Client) -> Result<bool, DemoError> {
        while self.pending.len() < MAX_PENDING_DELETES
            && let Some(number) = self.todo.pop_front()
        {
            self.pending.insert(number);
            let request = Request::Delete { sequence: Sequence::new(number), no_erase: false };
            if client.submit(number, STREAM, &request).is_err() {
                return Ok(false);
            }
        }
        let mut answers = Vec::new();
        if client.answers(&mut answers).await.is_err() {
            return Ok(false);
        }
        let mut still_leader = true;
        for answered in answers {
            let Answer::Json(json) = &answered.answer else { continue };
            match refusal(json) {
                Some(error) if is_transient(&error) => still_leader = false,
                Some(why) if !self.retried.contains(&answered.id) => {
                    let what = format!("deleting message {}", answered.id);
                    return Err(DemoError::Refused { what, why });
                }
                // Success, or an error for a retried delete that was probably applied already. The
                // final readback verifies it.
                _ => drop(self.pending.remove(&answered.id)),
            }
        }
        if !still_leader {
            sleep(RETRY_DELAY).await;
        }
        Ok(still_leader)
    }
}
