//! The event loop: waits for the network, the disk and timers, passes events to the node, and
//! performs its commands.
//!
//! Each iteration (a *turn*) passes all ready input to the node, up to a limit, and then performs
//! all resulting commands. This batches I/O: a turn's messages to one peer share a frame, as do its
//! responses to one client, and its writes share an fsync. A turn waits only for its shards. Network and disk
//! I/O happen between turns or on other threads.

pub(crate) mod backend;
mod log;
pub(crate) mod lone_commits;
mod monitoring;
mod peers;
mod requests;
mod stop;
pub(crate) mod threads;
mod throttle;

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use jetwake::command::{Answer, Command, Destination, Report};
use jetwake::event::{ClientEvent, Event, Opened, Request};
use jetwake::ids::{GroupId, PeerId, RequestId};
use jetwake::internals::addresses::Addresses;
use jetwake::internals::health;
use jetwake::internals::names::{Kind, Names};
use jetwake::internals::requests::route;
use jetwake::ledger::Holdings;
use jetwake::node::Node;
use jetwake::options::{ClientOptions, DiskFeatures, Options};
use jetwake::subject::Subject;
use jetwake::time::Time;
use jetwake::wire::StorageType;
use jetwake_disk::internals::ServerDisk;
use jetwake_monitor::internals::Monitor;
use jetwake_net::internals::body::PeerMessage;
use jetwake_net::internals::{ClientRequest, Inbound, Interest, Requester, Transport};
use thiserror::Error;
use tokio::sync::mpsc;
use tokio::time::Instant;

use self::backend::Backend;
use self::lone_commits::{Committer, Traffic};
use self::requests::{OpenRequests, Publish};
use self::throttle::LogThrottle;
use crate::LOG;
use crate::clock::Clock;
use crate::disk::Disk;
use crate::embed::Hub;
use crate::text::printable;
use crate::trace_file::TraceFile;

/// Maximum batches from the transport in one turn.
const MAX_BATCHES_PER_TURN: usize = 16;
/// Maximum events from the disk in one turn.
const MAX_DISK_EVENTS_PER_TURN: usize = 1024;

/// Sizes in bytes of the Raft messages that [`detach`] copies. Smaller ones are responses, which
/// the node does not retain.
const COPIED: std::ops::RangeInclusive<usize> = 64..=64 * 1024;

/// Maximum pause between two steps of a long operation that the loop does not sleep for.
const MAX_STEP_PAUSE: Duration = Duration::from_micros(200);
/// Maximum time that an idle loop sleeps. A change of the wall clock can make a deadline due.
const MAX_IDLE_SLEEP: Duration = Duration::from_mins(1);
/// Maximum time that a stopping node waits for its last messages to be sent.
const SHUTDOWN_FLUSH_TIMEOUT: Duration = Duration::from_millis(250);
/// Interval of the log lines while a storage limit is reached.
const STORAGE_LIMIT_INTERVAL: Duration = Duration::from_mins(1);
/// The ID of the driver's own requests, whose responses are discarded.
pub(crate) const OWN_REQUEST: RequestId = RequestId::MAX;

/// Copies a small Raft message out of the network buffer. A group keeps its records in memory, and
/// a small record would otherwise keep the entire buffer alive.
fn detach(subject: &Subject, payload: Bytes) -> Bytes {
    match subject.as_bytes().starts_with(b"$NRG.") && COPIED.contains(&payload.len()) {
        true => Bytes::copy_from_slice(&payload),
        false => payload,
    }
}

/// Gives a member of the meta group that has no NATS connection one on which the handles are the only
/// clients. Returns the event that opens it.
pub(crate) fn serve_only_handles(options: &mut Options) -> Option<Event> {
    (options.server.is_some() && options.clients.is_none()).then(|| {
        options.clients = Some(ClientOptions::default());
        Event::Client(ClientEvent::Connected { max_payload: u32::MAX.into() })
    })
}

/// Performs the node's disk commands. [`Disk`] is the standard implementation.
///
/// It sends its results on the channel that
/// [`start_with_storage`](crate::embed::Builder::start_with_storage) takes.
pub trait Storage {
    /// The optional commands that it performs. With [`generations`](DiskFeatures::generations), its first
    /// event must be [`Event::Generations`].
    fn features(&self) -> DiskFeatures;

    /// Starts a command: `OpenGroup`, `Write`, `Load`, `LoadSnapshot`, `Store`, `SyncStore`, `Read`, or one
    /// of its [features](Self::features). If the node has a meta group, also `CloseGroup` and `EraseGroup`.
    /// Must not block.
    fn perform(&mut self, command: Command);

    /// Called after the last command of each turn. An implementation that batches commands can
    /// submit its batch here.
    fn turn_ends(&mut self) {}

    /// Whether the storage has failed and will complete no more commands. If so, the loop ends with
    /// [`RuntimeError::Disk`].
    fn has_ended(&self) -> bool {
        false
    }
}

impl Storage for Disk {
    fn perform(&mut self, command: Command) {
        if let Some(other) = self.perform_in_turn(command) {
            tracing::error!(target: LOG, "the disk does not support this command: {other:?}");
        }
    }

    fn features(&self) -> DiskFeatures {
        DiskFeatures::ALL
    }

    fn turn_ends(&mut self) {
        self.end_turn();
    }

    fn has_ended(&self) -> bool {
        Self::has_ended(self)
    }
}

/// The reason why the event loop ended before it was stopped.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum RuntimeError {
    /// The storage has failed, or its event channel was closed.
    #[error("the disk has stopped working")]
    Disk,
    /// The transport's channel was closed.
    #[error("the transport has stopped working")]
    Transport,
    /// A stream in the settings conflicts with a stream that a client created, as described.
    #[error("{0}")]
    SettingsConflict(String),
}

/// The event loop of one node, with its clock, transport and storage.
pub(crate) struct Runtime<S> {
    node: Node,
    threads: threads::Threads,
    clock: Clock,
    transport: Transport,
    storage: Backend<S>,
    observer: Option<TraceFile>,
    interest: Interest,
    requests: OpenRequests,
    names: Names,
    /// The names of the transport's peers.
    peers: BTreeMap<PeerId, String>,
    addresses: Addresses,
    /// The meta record that the formation has last seen, and the time.
    followed: (Option<jetwake::ids::Index>, Time),
    throttle: LogThrottle,
    /// The groups in memory, whose frequent snapshots are routine.
    in_memory: BTreeSet<GroupId>,
    pub(crate) monitor: Option<Monitor>,
    pub(crate) committer: Option<Committer>,
    traffic: Traffic,
    /// The reason for which the node must stop.
    conflict: Option<String>,
    /// When the node last logged that it has reached a storage limit.
    storage_limit_logged: Option<Time>,
    /// What the driver holds, as the node's ledger knows it.
    reported: Holdings,
    pub(crate) hub: Hub,
}

impl<S: Storage> Runtime<S> {
    /// Assembles the event loop and initializes the node. The storage must already be open.
    ///
    /// The node first handles `initial_events`, and then `opened`: the stored state of each group, in the
    /// order of the node's configuration. `hub` has the state machines of its plain groups.
    pub(crate) fn new(
        node: Node,
        clock: Clock,
        transport: Transport,
        storage: Backend<S>,
        (initial_events, opened): (Vec<Event>, Vec<Opened>),
        observer: Option<TraceFile>,
        hub: Hub,
    ) -> Self {
        let names = Names::new(&node);
        let mut runtime = Self {
            node,
            clock,
            transport,
            storage,
            observer,
            threads: threads::Threads::default(),
            interest: Interest::default(),
            requests: OpenRequests::default(),
            names,
            peers: BTreeMap::new(),
            addresses: Addresses::default(),
            followed: (None, Time::ZERO),
            throttle: LogThrottle::default(),
            in_memory: BTreeSet::new(),
            monitor: None,
            committer: None,
            traffic: Traffic::default(),
            conflict: None,
            storage_limit_logged: None,
            reported: Holdings::default(),
            hub,
        };
        let now = runtime.clock.now();
        runtime.hub.machines.start(&runtime.node);
        runtime.learn_peers(now);
        for event in initial_events {
            runtime.handle(now, event);
        }
        for (group, disk) in (0..).map(GroupId).zip(opened) {
            runtime.handle_disk_event(now, Event::Opened { group, disk });
        }
        runtime.perform(now);
        runtime.follow_formation(now);
        runtime
    }

    /// Runs the node until `stop` completes, and then transfers leadership of the groups that it
    /// leads. Dropping the future instead stops the node abruptly, like a crash.
    ///
    /// `inbound` is the receiver from [`Transport::start`], and `disk` carries the storage's
    /// events.
    ///
    /// # Errors
    /// [`RuntimeError`] if the storage or the transport has stopped, or the settings conflict with
    /// a created stream.
    pub(crate) async fn run(
        mut self,
        mut inbound: mpsc::Receiver<Inbound>,
        mut disk: mpsc::UnboundedReceiver<Event>,
        stop: impl Future<Output = ()>,
    ) -> Result<(), RuntimeError> {
        if let Some(own) = self.hub.network.as_mut().and_then(|own| own.inbound.take()) {
            inbound = own;
        }
        let mut stop = pin!(stop);
        let mut batches = Vec::with_capacity(MAX_BATCHES_PER_TURN);
        let mut events = Vec::with_capacity(MAX_DISK_EVENTS_PER_TURN);
        let mut backlogs = Vec::new();
        let mut timer = pin!(tokio::time::sleep(Duration::ZERO));
        let mut stopping: Option<stop::Stop> = None;
        while !stopping.as_mut().is_some_and(|it| it.advance(&mut self)) {
            if self.storage.has_ended() {
                return Err(RuntimeError::Disk);
            }
            if let Some(why) = self.conflict.take() {
                return Err(RuntimeError::SettingsConflict(why));
            }
            let next = self.node.deadline();
            let deadline = next.map(|(when, _)| when).into_iter().chain(self.hub.deadline()).min();
            let deadline = deadline.map(|when| self.clock.until(when));
            let is_stepping = next.is_some_and(|(_, why)| why == jetwake::node::Wake::Work)
                && deadline < Some(MAX_STEP_PAUSE);
            let wake = Instant::now() + deadline.unwrap_or(MAX_IDLE_SLEEP).min(MAX_IDLE_SLEEP);
            let wake = stopping.as_ref().map_or(wake, |it| it.deadline.min(wake));
            // Setting a timer costs system calls, and one that fires early only costs an empty turn.
            if timer.is_elapsed() || wake < timer.deadline() {
                timer.as_mut().reset(wake);
            }
            backlogs.clear();
            backlogs.extend(
                (0..self.transport.account_count()).map(|it| self.node.account_backlog(it)),
            );
            let (mut probe, mut has_waited) = (None, false);
            tokio::select! {
                biased;
                () = &mut stop, if stopping.is_none() => stopping = Some(stop::Stop::begin(&mut self)),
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
                () = self.transport.clients_ready(&backlogs) => {}
                () = self.hub.called() => {}
                next @ Some(_) = async { self.monitor.as_mut()?.probes.recv().await } => probe = next,
                () = &mut timer => {}
                // The timer would round the pause between two steps up to a millisecond. On a busy machine,
                // the disk's thread and the sockets' would wait for this one's time slice.
                () = std::future::ready(()), if is_stepping => std::thread::yield_now(),
                // Polled only if nothing else is ready.
                () = async { has_waited = true; std::future::pending().await } => {}
            }
            if !has_waited {
                // Let the socket tasks send the last turn's output and read input for this one.
                tokio::task::yield_now().await;
            }
            while events.len() < MAX_DISK_EVENTS_PER_TURN
                && let Ok(event) = disk.try_recv()
            {
                events.push(event);
            }
            while batches.len() < MAX_BATCHES_PER_TURN
                && let Ok(batch) = inbound.try_recv()
            {
                batches.push(batch);
            }
            self.turn(&mut events, &mut batches);
            self.submit_turn().await;
            // Under load the select above never reaches the probes.
            if let Some(probe) = probe.or_else(|| self.monitor.as_mut()?.probes.try_recv().ok()) {
                self.answer_probe(probe);
            }
        }
        self.leave().await;
        self.hub.stop().await;
        tracing::info!(target: LOG, "stopped: {}", self.transport.counters());
        Ok(())
    }

    /// Steps down in every group, so that the other members need not wait for an election timeout.
    async fn leave(&mut self) {
        let now = self.clock.now();
        if self.node.clients_connected() == Some(true) {
            self.handle(now, Event::Client(ClientEvent::Stopping));
        }
        self.handle(now, Event::Stopping);
        self.step_down(now, |_| true);
        self.perform(now);
        // A peer that does not read must not block the shutdown.
        let _ = tokio::time::timeout(SHUTDOWN_FLUSH_TIMEOUT, self.transport.flushed()).await;
    }

    /// Steps down in the groups whose number of members `counts`.
    fn step_down(&mut self, now: Time, counts: fn(usize) -> bool) {
        for group in self.node.groups().collect::<Vec<_>>() {
            if self.node.status(group).is_some_and(|status| counts(status.members.len())) {
                let request = Request::StepDown { to: None };
                self.handle(now, Event::Request { id: OWN_REQUEST, group, request });
            }
        }
    }

    fn turn(&mut self, events: &mut Vec<Event>, batches: &mut Vec<Inbound>) {
        let now = self.clock.look();
        if let Some(correction) = self.clock.correction() {
            self.handle(now, correction);
        }
        self.learn_peers(now);
        for peer in self.transport.refusing_peers() {
            self.handle(now, Event::ConnectionRefused(peer));
        }
        for event in events.drain(..) {
            self.handle_disk_event(now, event);
        }
        for batch in batches.drain(..) {
            self.handle_inbound(now, batch);
        }
        while let Some(events) = self.transport.client_events(self.node.client_backlog()) {
            // The process may have been paused since the turn began, and its lease have ended.
            let now = self.clock.now();
            self.traffic.has_requests = true;
            self.monitor.iter_mut().for_each(|it| it.commits.received(now, &events));
            events.into_iter().for_each(|event| self.handle(now, Event::Client(event)));
        }
        while let Some(events) = self.transport.account_events(|it| self.node.account_backlog(it)) {
            let now = self.clock.now();
            self.traffic.has_requests = true;
            events.into_iter().for_each(|event| self.handle(now, Event::Client(event)));
        }
        let now = self.clock.now();
        self.hub.take_calls(&self.node, now, &self.names, events);
        for event in events.drain(..) {
            self.handle(now, event);
        }
        if self.node.deadline().is_some_and(|(when, _)| when <= now) {
            self.handle(now, Event::DeadlineReached);
        }
        self.perform_commands(now);
        self.follow_formation(now);
    }

    /// Has the storage begin the commands of a turn.
    async fn submit_turn(&mut self) {
        let traffic = std::mem::take(&mut self.traffic);
        if let Some(committer) = &self.committer
            && let Some(commit) = self.storage.take_lone_commit(traffic.has_requests)
        {
            committer.perform(commit, traffic).await;
        } else {
            self.storage.turn_ends();
        }
    }

    fn handle_disk_event(&mut self, now: Time, event: Event) {
        if let Some(event) = self.hub.machines.admit(event) {
            self.handle(now, event);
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
            Inbound::Connected(peer) => {
                if let Some(copy) = self.addresses.copy() {
                    self.send(&Destination::Peers([peer].into()), &Addresses::SUBJECT, None, &copy);
                }
                self.handle(now, Event::Connected(peer));
            }
            Inbound::Disconnected(peer) => self.handle(now, Event::Disconnected(peer)),
            Inbound::Messages { from, messages } => {
                for PeerMessage { subject, reply, payload } in messages {
                    if self.interest.covers(&subject) {
                        let payload = detach(&subject, payload);
                        // Each group keeps a reply subject, and each catchup many.
                        let reply = reply
                            .map(|it| Subject::from_bytes(Bytes::copy_from_slice(it.as_bytes())));
                        self.handle(now, Event::Received { from, subject, reply, payload });
                    } else if subject != Addresses::SUBJECT {
                        self.transport.counters().messages_unheard.add(1);
                    } else if self.addresses.receive(&payload) {
                        self.apply_addresses();
                    }
                }
            }
            Inbound::Requests { client, requests } => {
                for request in requests {
                    self.handle_request(now, &client, request);
                }
            }
        }
    }

    fn handle_request(&mut self, now: Time, client: &Arc<dyn Requester>, request: ClientRequest) {
        if self.hub.serve_remote(client, &request) {
            return;
        }
        let ClientRequest { id, stream, request, weight } = request;
        let peers = || self.transport.peer_addresses();
        match route(&self.node, &self.names, &stream, &request, &peers) {
            Ok(group) => {
                let publish = matches!(request, Request::Publish { .. })
                    .then_some(Publish { group, received: now });
                let id = self.requests.open(Arc::clone(client), id, weight, publish);
                self.handle(now, Event::Request { id, group, request });
            }
            Err(json) => {
                let answer = Answer::Json(json.into());
                client.answer(id, weight, &answer);
                self.count_answer(now, None, &answer);
            }
        }
    }

    /// Returns the node's next command. The state machines' events follow once there is none.
    fn next_command(&mut self, now: Time) -> Option<Command> {
        loop {
            let command = self.node.poll_with(&mut self.threads);
            match (&mut self.observer, &command) {
                (Some(observer), Some(command)) => observer.command(command),
                (Some(observer), None) => observer.drained(),
                (None, _) => {}
            }
            let Some(command) = command else {
                let event = self.hub.poll(&self.node, &self.names)?;
                self.handle(now, event);
                continue;
            };
            if let Some(other) = self.hub.perform(&self.node, command, &self.names) {
                return Some(other);
            }
        }
    }

    fn perform(&mut self, now: Time) {
        self.perform_commands(now);
        self.storage.turn_ends();
    }

    fn perform_commands(&mut self, now: Time) {
        self.report_memory(now);
        let mut first_send = true;
        while let Some(command) = self.next_command(now) {
            self.traffic.has_output |= matches!(
                command,
                Command::Send { .. } | Command::Answer { .. } | Command::Client(_)
            );
            match command {
                Command::Send { to, subject, reply, payload } => {
                    // Clients wait for their acks, and no request waits for the commit's announcement.
                    if std::mem::take(&mut first_send) {
                        self.transport.flush_clients();
                    }
                    self.send(&to, &subject, reply.as_ref(), &payload);
                }
                Command::Answer { id, answer } => {
                    if let Some(publish) = self.requests.answer(id, &answer) {
                        self.count_answer(now, publish, &answer);
                    }
                }
                Command::Client(command) => {
                    let names = &self.names;
                    self.monitor.iter_mut().for_each(|it| it.commits.sent(now, &command, names));
                    self.transport.perform_for_clients(command);
                }
                Command::Subscribe(subject) => {
                    self.transport.subscribe(&subject);
                    self.interest.add(subject);
                }
                Command::Unsubscribe(subject) => {
                    self.transport.unsubscribe(&subject);
                    self.interest.remove(&subject);
                }
                Command::Report { report: Report::SettingsConflict(why), .. } => {
                    self.conflict = Some(why);
                }
                Command::Report { group, report } => {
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
                    let in_memory = group.is_some_and(|it| self.in_memory.contains(&it));
                    log::report(&self.names, group, in_memory, &report);
                }
                Command::Write { .. }
                | Command::Load { .. }
                | Command::LoadSnapshot { .. }
                | Command::Store { .. }
                | Command::SyncStore { .. }
                | Command::ReadSummaries { .. }
                | Command::Page { .. }
                | Command::Pin { .. }
                | Command::SetAside(_)
                | Command::StoreGenerations(_)
                | Command::ListCopies
                | Command::Reinstate(_)
                | Command::Reopen(_)
                | Command::CutStream { .. }
                | Command::SetAsideIfWritten { .. }
                | Command::SetAsideUnassigned { .. }
                | Command::Read { .. } => self.storage.perform(command),
                Command::OpenGroup { .. } | Command::CloseGroup(_) | Command::EraseGroup(_) => {
                    self.note_group(&command);
                    self.hub.machines.follow(&self.node, &command);
                    self.storage.perform(command);
                }
                other => {
                    tracing::error!(target: LOG, "the driver does not support this command: {other:?}")
                }
            }
        }
        if self.hub.machines.servers().is_some_and(|replica| self.addresses.follow(replica)) {
            self.apply_addresses();
        }
        self.hub.end_turn(&self.node, now, &self.names);
        self.transport.flush_clients();
        self.transport.note_client_counters(self.node.client_counters());
        if let Some(limit) = self.node.reached_storage_limit()
            && self.storage_limit_logged.is_none_or(|at| now.since(at) >= STORAGE_LIMIT_INTERVAL)
        {
            self.storage_limit_logged = Some(now);
            tracing::warn!(target: LOG, "{}", health::storage_problem(limit));
        }
    }

    /// Updates the names and the statistics for a command that opens or closes a group.
    fn note_group(&mut self, command: &Command) {
        if let Command::OpenGroup { group, name, storage } = command {
            self.in_memory.extend((*storage == StorageType::Memory).then_some(*group));
            self.names.opened(&self.node, *group, name);
            if let Some(stream) = self.names.stream(*group) {
                tracing::info!(target: LOG, group = &*printable(stream), id = %name, "opening the replica");
            }
        } else if let Command::CloseGroup(group) = *command {
            self.in_memory.remove(&group);
            self.monitor.iter_mut().for_each(|it| it.commits.closed(group));
            if let Some(named) = self.names.closed(group).filter(|it| it.kind == Kind::Stream) {
                tracing::info!(target: LOG, group = &*printable(&named.name), "replica closed");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use jetwake::config::Config;
    use jetwake::limits::{Limits, Timers};
    use jetwake_net::internals::Security;
    use jetwake_net::internals::{Bounds, TransportSettings};

    use super::*;
    use crate::transport::PeerTransport;

    struct Ended;

    impl Storage for Ended {
        fn features(&self) -> DiskFeatures {
            DiskFeatures::NONE
        }

        fn perform(&mut self, _: Command) {}

        fn has_ended(&self) -> bool {
            true
        }
    }

    /// Fails if a node keeps running after its disk has stopped.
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
            way: PeerTransport::Direct,
            security: Security::Plaintext,
            bounds: Bounds::default(),
            seed: 1,
        };
        let node = Node::start(Time::ZERO, config, &jetwake::Setup::default())
            .expect("a node without groups");
        let (transport, inbound) = Transport::start(settings).await.expect("a free port");
        let (_happened, disk) = mpsc::unbounded_channel();
        let (clock, start) = (Clock::start(), (Vec::new(), Vec::new()));
        let runtime =
            Runtime::new(node, clock, transport, Backend::Own(Ended), start, None, Hub::default());
        let run = runtime.run(inbound, disk, std::future::pending());
        let ended = tokio::time::timeout(Duration::from_secs(10), run).await;
        assert!(matches!(ended, Ok(Err(RuntimeError::Disk))), "{ended:?}");
    }

    #[test]
    fn a_small_record_does_not_keep_its_buffer_alive() {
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
