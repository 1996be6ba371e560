//! The loop: waits for sockets, disk and time, tells the node, and does what it asks.
//!
//! Each turn takes everything that is ready, up to a bound, hands it to the node, and performs
//! all commands that came of it. So one turn's messages to a peer share a frame, its answers to
//! a client share a frame, and its writes share a sync. Nothing waits for anything inside a
//! turn; sockets and disk work between turns, or beside them.

mod monitoring;
mod names;
mod requests;

use std::future::Future;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use jetwake::command::{Answer, Command, Report, Role};
use jetwake::event::{Event, Opened, Request};
use jetwake::ids::{GroupId, RequestId};
use jetwake::node::Node;
use jetwake::subject::Subject;
use jetwake::time::Time;
use thiserror::Error;
use tokio::sync::mpsc;

use self::monitoring::Monitoring;
use self::names::Names;
use self::requests::{OpenRequests, Publish};
use crate::LOG;
use crate::clock::Clock;
use crate::disk::Disk;
use crate::log_throttle::LogThrottle;
use crate::transport::{Asker, ClientRequest, Inbound, Interest, Transport};

/// Batches from the transport that one turn takes.
const MAX_BATCHES_PER_TURN: usize = 16;
/// Events from the disk that one turn takes.
const MAX_DISK_EVENTS_PER_TURN: usize = 1024;

/// Bytes of messages between members of a group that are copied: smaller ones are answers, which nobody keeps.
const COPIED: std::ops::RangeInclusive<usize> = 64..=64 * 1024;

/// How long a node with nothing to do rests at most: the wall clock may have been set, and then something is due.
const MAX_IDLE_SLEEP: Duration = Duration::from_mins(1);
/// How long a node that stops waits for its last messages to leave.
const SHUTDOWN_FLUSH_TIMEOUT: Duration = Duration::from_millis(250);
/// The number of requests that nobody awaits the answer to.
pub(crate) const OWN_REQUEST: RequestId = RequestId::MAX;

/// A message as it is handed to the node. A group keeps its records in memory: a small one would keep all alive
/// that was read from the network with it.
fn detach(subject: &Subject, payload: Bytes) -> Bytes {
    match subject.as_bytes().starts_with(b"$NRG.") && COPIED.contains(&payload.len()) {
        true => Bytes::copy_from_slice(&payload),
        false => payload,
    }
}

/// The role that a node says it has in a group, and whether it knows a leader.
const fn role_in(report: &Report) -> Option<(Role, bool)> {
    match report {
        Report::Role { role, leader, .. } => Some((*role, leader.is_some())),
        // Whatever it led, and whoever leads now: it has nothing to say any more.
        Report::StoodAside(_) => Some((Role::Follower, true)),
        _ => None,
    }
}

/// Performs the commands that concern the disk, and sends what comes of them as events.
pub trait Storage {
    /// Begins to do what a `Write`, `Load`, `LoadSnapshot`, `Store`, `SyncStore` or `Read` asks. Does not wait.
    fn perform(&mut self, command: Command);

    /// Called when a turn's commands have all been performed: what belongs together is
    /// together now.
    fn turn_ends(&mut self) {}

    /// Whether it has ended by itself, and answers nothing any more.
    fn has_ended(&self) -> bool {
        false
    }
}

impl Storage for Disk {
    fn perform(&mut self, command: Command) {
        if let Some(other) = Self::perform(self, command) {
            tracing::error!(target: LOG, "the disk has nothing that could do this: {other:?}");
        }
    }

    fn has_ended(&self) -> bool {
        Self::has_ended(self)
    }
}

/// Sees all that a node is told and all that it asks, in order. This is where a trace is
/// recorded.
pub trait Observer {
    /// The node is about to be told this.
    fn event(&mut self, now: Time, event: &Event);
    /// The node asked this.
    fn command(&mut self, command: &Command);
    /// The node asks no more until it is told something.
    fn drained(&mut self);
}

/// Why the loop ended before it was asked to.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum RuntimeError {
    /// The disk's threads are gone.
    #[error("the disk has stopped working")]
    Disk,
    /// The listener is gone.
    #[error("the transport has stopped working")]
    Transport,
}

/// A node with all that surrounds it.
pub struct Runtime<S> {
    node: Node,
    clock: Clock,
    transport: Transport,
    storage: S,
    observer: Option<Box<dyn Observer + Send>>,
    interest: Interest,
    requests: OpenRequests,
    names: Names,
    throttle: LogThrottle,
    monitoring: Option<Monitoring>,
}

impl<S: Storage> Runtime<S> {
    /// Puts the parts together. The disk is open already; `told` is what the node is told before
    /// `opened`, what the disk holds for each group of the node's configuration.
    pub fn new(
        node: Node,
        clock: Clock,
        transport: Transport,
        storage: S,
        initial_events: Vec<Event>,
        opened: Vec<Opened>,
        observer: Option<Box<dyn Observer + Send>>,
    ) -> Self {
        let names = Names::new(&node);
        let mut runtime = Self {
            node,
            clock,
            transport,
            storage,
            observer,
            interest: Interest::default(),
            requests: OpenRequests::default(),
            names,
            throttle: LogThrottle::default(),
            monitoring: None,
        };
        let now = runtime.clock.now();
        runtime.learn_peers(now);
        for event in initial_events {
            runtime.handle(now, event);
        }
        for (group, disk) in (0..).map(GroupId).zip(opened) {
            runtime.handle(now, Event::Opened { group, disk });
        }
        runtime.perform(now);
        runtime
    }

    /// Runs until `stop` comes true. Cancelling it drops the node where it stands, as a kill
    /// would.
    ///
    /// # Errors
    /// [`RuntimeError`] if a part that the node cannot do without is gone.
    pub async fn run(
        mut self,
        mut inbound: mpsc::Receiver<Inbound>,
        mut disk: mpsc::UnboundedReceiver<Event>,
        stop: impl Future<Output = ()>,
    ) -> Result<(), RuntimeError> {
        let mut stop = pin!(stop);
        let mut batches = Vec::with_capacity(MAX_BATCHES_PER_TURN);
        let mut events = Vec::with_capacity(MAX_DISK_EVENTS_PER_TURN);
        loop {
            if self.storage.has_ended() {
                return Err(RuntimeError::Disk);
            }
            let deadline = self.node.deadline().map(|(when, _)| self.clock.until(when));
            let mut probe = None;
            tokio::select! {
                biased;
                () = &mut stop => break,
                taken = disk.recv_many(&mut events, MAX_DISK_EVENTS_PER_TURN) => {
                    if taken == 0 {
                        return Err(RuntimeError::Disk);
                    }
                }
                taken = inbound.recv_many(&mut batches, MAX_BATCHES_PER_TURN) => {
                    if taken == 0 {
                        return Err(RuntimeError::Transport);
                    }
                }
                next = Monitoring::probed(&mut self.monitoring) => probe = Some(next),
                () = tokio::time::sleep(deadline.unwrap_or(MAX_IDLE_SLEEP).min(MAX_IDLE_SLEEP)) => {}
            }
            while batches.len() < MAX_BATCHES_PER_TURN
                && let Ok(batch) = inbound.try_recv()
            {
                batches.push(batch);
            }
            self.turn(&mut events, &mut batches);
            // Under load the select above never reaches the probes.
            if let Some(probe) = probe.or_else(|| self.monitoring.as_mut()?.waiting()) {
                self.answer_probe(probe);
            }
            // Sockets get their turn, and gather what the next one takes.
            tokio::task::yield_now().await;
        }
        self.step_down().await;
        tracing::info!(target: LOG, "stopped: {}", self.transport.counters());
        Ok(())
    }

    /// Gives up all leadership, so that the others need not wait for this node's silence.
    async fn step_down(&mut self) {
        let now = self.clock.now();
        for group in (0..).map(GroupId).take(self.names.groups.len()) {
            let request = Request::StepDown { to: None };
            self.handle(now, Event::Request { id: OWN_REQUEST, group, request });
        }
        self.perform(now);
        // Peers that do not read must not keep it from stopping.
        let _ = tokio::time::timeout(SHUTDOWN_FLUSH_TIMEOUT, self.transport.flushed()).await;
    }

    fn turn(&mut self, events: &mut Vec<Event>, batches: &mut Vec<Inbound>) {
        let now = self.clock.look();
        if let Some(correction) = self.clock.correction() {
            self.handle(now, correction);
        }
        self.learn_peers(now);
        for event in events.drain(..) {
            self.handle(now, event);
        }
        for batch in batches.drain(..) {
            self.handle_inbound(now, batch);
        }
        if self.node.deadline().is_some_and(|(when, _)| when <= now) {
            self.handle(now, Event::DeadlineReached);
        }
        self.perform(now);
    }

    /// Passes the names of the transport's peers to the log and to the node, if they have changed.
    fn learn_peers(&mut self, now: Time) {
        if let Some(names) = self.transport.changed_peers() {
            self.names.add_servers(&names);
            self.handle(now, Event::ServersNamed(names));
        }
    }

    fn handle(&mut self, now: Time, event: Event) {
        if let Some(observer) = &mut self.observer {
            observer.event(now, &event);
        }
        self.node.handle(now, event);
    }

    fn handle_inbound(&mut self, now: Time, batch: Inbound) {
        match batch {
            Inbound::Connected(peer) => self.handle(now, Event::Connected(peer)),
            Inbound::Disconnected(peer) => self.handle(now, Event::Disconnected(peer)),
            Inbound::Messages { from, messages } => {
                for message in messages {
                    if !self.interest.covers(&message.subject) {
                        self.transport.counters().messages_unheard.add(1);
                        continue;
                    }
                    let event = Event::Received {
                        from,
                        payload: detach(&message.subject, message.payload),
                        subject: message.subject,
                        reply: message.reply,
                    };
                    self.handle(now, event);
                }
            }
            Inbound::Requests { client, requests } => {
                for request in requests {
                    self.handle_request(now, &client, request);
                }
            }
        }
    }

    fn handle_request(&mut self, now: Time, client: &Arc<dyn Asker>, request: ClientRequest) {
        let ClientRequest { id, stream, request, weight } = request;
        if let Some(group) = self.names.group(&stream) {
            let publish = matches!(request, Request::Publish { .. })
                .then_some(Publish { group, received: now });
            let id = self.requests.open(Arc::clone(client), id, weight, publish);
            return self.handle(now, Event::Request { id, group, request });
        }
        let answer = Answer::Json(match request {
            Request::Info if stream.is_empty() => {
                let streams: Vec<_> = self.names.streams().collect();
                serde_json::json!({ "streams": streams }).to_string().into()
            }
            _ => Bytes::from_static(STREAM_NOT_FOUND),
        });
        client.answer(id, weight, &answer);
        if let Some(monitoring) = &mut self.monitoring {
            monitoring.answered(now, None, &answer);
        }
    }

    fn perform(&mut self, now: Time) {
        while let Some(command) = self.node.poll() {
            if let Some(observer) = &mut self.observer {
                observer.command(&command);
            }
            match command {
                Command::Send { to, subject, reply, payload } => {
                    self.transport.send(&to, &subject, reply.as_ref(), &payload);
                }
                Command::Answer { id, answer } => {
                    if let Some(publish) = self.requests.answer(id, &answer)
                        && let Some(monitoring) = &mut self.monitoring
                    {
                        monitoring.answered(now, publish, &answer);
                    }
                }
                Command::Subscribe(subject) => {
                    self.transport.listen(&subject);
                    self.interest.add(subject);
                }
                Command::Unsubscribe(subject) => {
                    self.transport.listen_no_longer(&subject);
                    self.interest.remove(&subject);
                }
                Command::Report { group, report } => {
                    if let (Some(group), Some((role, has_leader))) = (group, role_in(&report))
                        && let Some(stream) = self.names.stream(group)
                    {
                        self.transport.note_role(stream, role, has_leader);
                    }
                    if let Report::Refused { .. } = report {
                        self.transport.counters().messages_refused.add(1);
                        match self.throttle.admit(now) {
                            None => continue,
                            Some(0) => {}
                            Some(more) => {
                                tracing::warn!(target: LOG, "{more} more messages refused")
                            }
                        }
                    }
                    self.names.log_report(group, &report);
                }
                Command::Write { .. }
                | Command::Load { .. }
                | Command::LoadSnapshot { .. }
                | Command::Store { .. }
                | Command::SyncStore { .. }
                | Command::Read { .. } => self.storage.perform(command),
                other => {
                    tracing::error!(target: LOG, "this driver has nothing that could do this: {other:?}")
                }
            }
        }
        if let Some(observer) = &mut self.observer {
            observer.drained();
        }
        self.storage.turn_ends();
    }
}

/// Upstream's error for a stream that is not there (`JSStreamNotFoundErr`).
const STREAM_NOT_FOUND: &[u8] =
    br#"{"error":{"code":404,"err_code":10059,"description":"stream not found"}}"#;

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use jetwake::config::Config;
    use jetwake::limits::{Limits, Timers};

    use super::*;
    use crate::transport::tls::Security;
    use crate::transport::{Bounds, TransportSettings, Way};

    /// Red when a leader whose disk failed goes on answering clients, beside the one that took its place.
    #[test]
    fn who_stands_aside_leaves_clients_to_the_others() {
        let aside = Report::StoodAside("a write failed".into());
        assert_eq!(role_in(&aside), Some((Role::Follower, true)));
    }

    struct Ended;

    impl Storage for Ended {
        fn perform(&mut self, _: Command) {}

        fn has_ended(&self) -> bool {
            true
        }
    }

    /// Red when a node goes on whose disk answers nobody any more.
    #[tokio::test]
    async fn a_node_without_a_disk_ends() {
        let (limits, timers) = (Limits::default(), Timers::default());
        let (name, domain, groups) = ("n1".into(), String::new(), Vec::new());
        let config = Config { name, domain, seed: 1, limits, timers, groups };
        let settings = TransportSettings {
            name: "n1".into(),
            cluster: "test".into(),
            listen: "127.0.0.1:0".into(),
            peers: BTreeMap::new(),
            way: Way::Direct,
            security: Security::Plaintext,
            bounds: Bounds::default(),
            seed: 1,
        };
        let node = Node::new(config).expect("a node without groups");
        let (transport, inbound) = Transport::start(settings).await.expect("a free port");
        let (_happened, disk) = mpsc::unbounded_channel();
        let (clock, none) = (Clock::start(), Vec::new());
        let runtime = Runtime::new(node, clock, transport, Ended, none, Vec::new(), None);
        let run = runtime.run(inbound, disk, std::future::pending());
        let ended = tokio::time::timeout(Duration::from_secs(10), run).await;
        assert!(matches!(ended, Ok(Err(RuntimeError::Disk))), "{ended:?}");
    }

    #[test]
    fn a_small_record_does_not_keep_what_came_with_it() {
        let read = Bytes::from(vec![7; 256 * 1024]);
        let [records, others] = ["$NRG.AE.S-x", "$JSC.R.x"].map(Subject::from_static);
        let copied = |subject, length| {
            let part = read.slice(..length);
            detach(subject, part.clone()).as_ptr() != part.as_ptr()
        };
        assert!(copied(&records, 300));
        assert!(!copied(&records, 128 * 1024), "it is most of what it keeps");
        assert!(!copied(&others, 300));
    }
}
