//! Runs a fixed workload on real nodes, and edits what they receive or find on their disks.
//!
//! The input is an [`Edit`] of values that the nodes wrote themselves. It therefore gets past nonces
//! and checksums to the handlers, and the corpus does not depend on the formats.
//!
//! An edit may halt a group or fail a request. It must not cause a panic, an endless exchange, a
//! broken invariant or a second outcome of a request.

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;
use jetwake::command::{Destination, Report};
use jetwake::config::MetaConfig;
use jetwake::event::{
    Address, ClientEvent, ClientMessage, Routed, SnapshotFound, StoredSummary, Task,
};
use jetwake::ids::{ByteCount, PeerId};
use jetwake::machine::{Adapter, Directory, SessionId, Sessions};
use jetwake::memory::MemoryDisk;
use jetwake::options::{AccountOptions, ClientOptions};
use jetwake::time::Duration;
use jetwake::wire::{RaftSnapshot, StreamConfig, summarize};
use jetwake::{Command, Config, Event, GroupConfig, GroupId, GroupKind, GroupName};
use jetwake::{Node, Request, RequestId, Setup, Time};

const META: GroupId = GroupId(0);
const PLAIN: GroupId = GroupId(1);
const STREAM: GroupId = GroupId(2);
/// Maximum events that follow from one event while no time passes.
const MAX_EVENTS: usize = 20_000;

/// The requests that create streams and consumers. `N` stands for the number of nodes.
const ASSETS: [(&str, &str); 4] = [
    ("STREAM.CREATE.T", r#"{"name":"T","subjects":["t.*"],"allow_msg_schedules":true}"#),
    ("STREAM.CREATE.U", r#"{"name":"U","sources":[{"name":"T"}]}"#),
    (
        "STREAM.CREATE.Q",
        r#"{"name":"Q","subjects":["q.*"],"retention":"workqueue","num_replicas":N}"#,
    ),
    (
        "CONSUMER.CREATE.Q.C",
        r#"{"stream_name":"Q","config":{"durable_name":"C","ack_policy":"explicit","max_deliver":1,
        "ack_wait":500000000,"metadata":{"jetwake.order_by":"2","jetwake.dead_letter":"dead"}}}"#,
    ),
];

/// Replaces a range of bytes in the values of one kind. The input has the first five fields in order.
struct Edit<'a> {
    /// A letter that names the kind.
    kind: u8,
    /// Selects among each eight successive values.
    mask: u8,
    /// From 128 on, it counts from the end: 255 is the last byte.
    offset: u8,
    /// The number of bytes to remove, or 255 for all.
    removed: u8,
    inserted: &'a [u8],
    /// The kinds that have occurred.
    seen: BTreeSet<u8>,
}

impl<'a> Edit<'a> {
    fn of(input: &'a [u8]) -> Option<Self> {
        let (&[kind, mask, offset, removed], inserted) = input.split_first_chunk()?;
        Some(Self { kind, mask, offset, removed, inserted, seen: BTreeSet::new() })
    }

    /// Returns whether the value was selected.
    fn apply(&mut self, kind: u8, value: &mut Bytes) -> bool {
        self.seen.insert(kind);
        self.mask = self.mask.rotate_left((kind == self.kind).into());
        if kind != self.kind || self.mask & 1 == 0 {
            return false;
        }
        let (head, rest) = value.split_at(match usize::from(self.offset) {
            offset @ ..128 => offset.min(value.len()),
            offset => value.len().saturating_sub(256 - offset),
        });
        let tail = rest.get(usize::from(self.removed)..).filter(|_| self.removed < 255);
        *value = [head, self.inserted, tail.unwrap_or_default()].concat().into();
        true
    }

    fn apply_to_event(&mut self, event: &mut Event, disk: &MemoryDisk) {
        match event {
            Event::Received { subject, payload, .. } => {
                let kind = match subject.as_bytes().split(|byte| *byte == b'.').nth(1) {
                    _ if payload.starts_with(b"jetwake call") => b'c',
                    Some(b"RELAY") => b'r',
                    Some(b"SETTINGS") => b'a',
                    Some(b"SERVICE") => b'n',
                    Some(b"RECOVERY") => b'v',
                    Some(b"GENERATION") => b'g',
                    _ if subject.as_bytes().starts_with(b"$JSC.") => b'j',
                    _ => return,
                };
                self.apply(kind, payload);
            }
            Event::Opened { disk: opened, .. } => {
                for (kind, value) in [(b'C', &mut opened.configured), (b'S', &mut opened.schedules)]
                {
                    value.iter_mut().for_each(|value| _ = self.apply(kind, value));
                }
                let mut state = Bytes::new();
                if let Some(mark) = &mut opened.store
                    && self.apply(b'A', &mut state)
                {
                    (mark.only_added, opened.only_adds) = (true, Some(state));
                }
                let Some(SnapshotFound::Whole(file)) = &mut opened.snapshot else { return };
                for name in disk.groups() {
                    if let Ok(mut snapshot) = RaftSnapshot::decode(file, name) {
                        let kind = if name.as_str().starts_with("C-") { b'K' } else { b'G' };
                        self.apply(kind, &mut snapshot.data);
                        *file = snapshot.to_bytes(name);
                    }
                }
            }
            Event::Summaries { summaries, .. } => {
                summaries.iter_mut().for_each(|it| _ = self.apply(b'M', &mut it.summary));
            }
            _ => {}
        }
    }
}

/// Replaces the messages of a read with their summary, which a disk in memory does not keep.
fn summarized(read: Event) -> Event {
    let Event::Read { load, ref messages, next } = read else { return read };
    let (mut summary, records) =
        (Vec::new(), messages.iter().map(|it| (it.sequence, &it.record[..])));
    if messages.is_empty() || !summarize(records, &mut summary) {
        return read;
    }
    let live = messages.iter().map(|it| (it.sequence, it.sequence)).collect();
    Event::Summaries { load, summaries: vec![StoredSummary::new(summary.into(), live)], next }
}

struct Server {
    id: PeerId,
    node: Node,
    disk: MemoryDisk,
    machine: Adapter<Sessions<Directory>>,
}

struct Cluster<'a> {
    servers: Vec<Server>,
    edit: Edit<'a>,
    now: Time,
    requests: u64,
    pending: BTreeSet<RequestId>,
    /// The halts and the failed requests.
    failures: Vec<String>,
}

impl<'a> Cluster<'a> {
    fn start(disks: Vec<MemoryDisk>, mut edit: Edit<'a>, now: Time) -> Self {
        let members: Vec<_> = (1..=disks.len()).map(|number| format!("n{number}")).collect();
        let group = |name: &str, kind| GroupConfig {
            name: GroupName::new(name).expect("a valid name"),
            members: members.clone(),
            kind,
        };
        let groups = vec![
            group(
                "_meta_",
                GroupKind::Meta(MetaConfig { cluster: "C".into(), ..Default::default() }),
            ),
            group("P", GroupKind::Plain),
            group("S", GroupKind::Stream(StreamConfig::new("S", ["s".into()]))),
        ];
        let mut setup = Setup::default();
        setup.options.clients = Some(ClientOptions::default());
        let mut servers = Vec::new();
        for ((seed, name), mut disk) in (1..).zip(members.clone()).zip(disks) {
            let (id, (domain, limits, timers)) = (PeerId::from_name(&name), Default::default());
            let config = Config { name, domain, seed, limits, timers, groups: groups.clone() };
            let machine =
                Adapter::new(PLAIN, Sessions::new(Directory::default(), 2), &config.limits);
            disk.start(&config);
            setup.sharding.count = seed as usize;
            let mut generations = disk.generations();
            edit.apply(b'H', &mut generations);
            let mut node = Node::start(now, config, &setup).expect("a valid configuration");
            // The node takes the first record that it gets.
            node.handle(now, Event::Generations(generations));
            node.handle(now, machine.started(ByteCount::MAX));
            let accounts = vec![AccountOptions::new("A".into())];
            node.handle(now, Event::Client(ClientEvent::ServeAccounts(accounts)));
            servers.push(Server { id, node, disk, machine });
        }
        let (requests, pending, failures) = Default::default();
        let mut this = Self { servers, edit, now, requests, pending, failures };
        for at in 0..members.len() {
            let connected = ClientEvent::Connected { max_payload: 1 << 20 };
            this.run(at, Event::Client(connected.clone()));
            this.run(at, Event::Client(ClientEvent::OfAccount(1, connected.into())));
        }
        this.wait(10);
        this
    }

    /// Handles an event and everything that follows from it at once.
    fn run(&mut self, at: usize, event: Event) {
        let ids: Vec<_> = self.servers.iter().map(|server| server.id).collect();
        let mut queue = VecDeque::from([(at, event)]);
        for _ in 0..MAX_EVENTS {
            let Some((at, mut event)) = queue.pop_front() else { return };
            let Server { id, node, disk, machine } = &mut self.servers[at];
            self.edit.apply_to_event(&mut event, disk);
            node.handle(self.now, event);
            while let Some(command) = node.poll() {
                match &command {
                    Command::Send { to, subject, reply, payload } => {
                        let (subject, reply, payload) =
                            (subject.clone(), reply.clone(), payload.clone());
                        let event = Event::Received { from: Some(*id), subject, reply, payload };
                        let receives = |other: &usize| match to {
                            Destination::Peers(peers) => peers.contains(&ids[*other]),
                            _ => *other != at,
                        };
                        queue.extend((0..ids.len()).filter(receives).map(|to| (to, event.clone())));
                    }
                    Command::Outcome { id, .. } | Command::Relayed { id, .. } => {
                        assert!(self.pending.remove(id), "not pending: {command:?}");
                    }
                    Command::Report { report: Report::Misuse(misuse), .. } => panic!("{misuse:?}"),
                    _ => {}
                }
                if let Command::Relayed { result: Err(_), .. }
                | Command::Outcome { outcome: Err(_), .. }
                | Command::Report { report: Report::StoodAside(_), .. } = command
                {
                    self.failures.push(format!("{command:?}"));
                }
                let wants_summaries = matches!(command, Command::ReadSummaries { .. });
                queue.extend(std::iter::from_fn(|| disk.poll()).map(|event| (at, event)));
                disk.perform(command).and_then(|command| machine.perform(command));
                if wants_summaries {
                    queue.extend(disk.poll().map(|read| (at, summarized(read))));
                }
            }
            let results = std::iter::from_fn(|| disk.poll().or_else(|| machine.poll()));
            queue.extend(results.map(|event| (at, event)));
        }
        panic!("the events do not end: {:?}", queue.front());
    }

    fn wait(&mut self, seconds: u32) {
        for _ in 0..4 * seconds {
            self.now = self.now + Duration::from_millis(250);
            for at in 0..self.servers.len() {
                if self.servers[at].node.deadline().is_some_and(|(time, _)| time <= self.now) {
                    self.run(at, Event::DeadlineReached);
                }
            }
        }
        for server in &self.servers {
            server.node.check_invariants().expect("the node's invariants hold");
        }
    }

    /// Sends a request to every node, so that it reaches both the leader and a follower.
    fn request(&mut self, event: impl Fn(RequestId) -> Event) {
        for at in 0..self.servers.len() {
            self.requests += 1;
            let id = RequestId::new(self.requests);
            self.pending.insert(id);
            self.run(at, event(id));
        }
    }

    fn submit(&mut self, group: GroupId, request: &Request) {
        self.request(|id| Event::Submit { id, group, request: request.clone() });
    }

    fn relay(&mut self, to: &Address, task: &Task) {
        self.request(|id| Event::Relay { id, to: to.clone(), task: task.clone() });
    }

    fn create_assets(&mut self) {
        for (call, json) in ASSETS {
            let message = ClientMessage {
                subject: format!("$JS.API.{call}").into(),
                reply: "inbox".into(),
                header: Bytes::new(),
                payload: json.replace('N', &self.servers.len().to_string()).into(),
            };
            for at in 0..self.servers.len() {
                self.run(at, Event::Client(ClientEvent::Message(message.clone())));
            }
            self.wait(1);
        }
    }

    fn use_groups(&mut self) {
        let schedule = "NATS/1.0\r\nNats-Schedule: @every 2s\r\nNats-Schedule-Target: t.b\r\n\r\n";
        for (to, subject, header) in [
            (Address::Configured(STREAM), "s", ""),
            (Address::Stream("T".into()), "t.a", schedule),
            (Address::Stream("Q".into()), "q.a", ""),
            (Address::Stream("Q".into()), "q.a", ""),
            (Address::Stream("Q".into()), "q.b", ""),
        ] {
            let [subject, header, payload] = [subject, header, "data"].map(Bytes::from);
            self.relay(&to, &Task::Request(Request::Publish { subject, header, payload }));
        }
        let pull = Task::Pull { batch: 2, max_bytes: 0, wait: Duration::from_secs(1) };
        self.relay(&Address::Consumer("Q".into(), "C".into()), &pull);
        self.relay(&Address::Configured(PLAIN), &Task::Propose(SessionId::OPEN));
        let entry = Directory::entry("n1", Some("address")).into();
        self.submit(PLAIN, &Request::Routed(Routed::Propose { entry }));
        self.submit(PLAIN, &Request::Routed(Routed::Barrier));
        self.submit(PLAIN, &Request::Routed(Routed::AddMember(self.servers[0].id)));
        self.wait(3);
    }

    /// Without an edit the workload must succeed and produce these kinds, or the target is ineffective.
    fn check_unedited(&self, kinds: &str) {
        if self.edit.mask == 0 {
            assert_eq!((&self.failures, &self.pending), (&Vec::new(), &BTreeSet::new()));
            for kind in kinds.bytes() {
                assert!(self.edit.seen.contains(&kind), "no value of kind {}", char::from(kind));
            }
        }
    }
}

/// Edits the messages between two nodes: `c` calls, `r` the relay's messages, `a` announced
/// settings, `n` service notices, `v` recovery steps, `g` generations, or `j` all others below `$JSC`.
pub fn peer_messages(input: &[u8]) {
    let Some(edit) = Edit::of(input).filter(|edit| b"cranvjg".contains(&edit.kind)) else { return };
    let disks = vec![MemoryDisk::new(), MemoryDisk::new()];
    let mut cluster = Cluster::start(disks, edit, Time::from_nanos(1 << 60));
    cluster.create_assets();
    cluster.submit(META, &Request::Rescue { confirm: false, group: None });
    cluster.use_groups();
    cluster.run(0, Event::Client(ClientEvent::OfAccount(1, ClientEvent::Disconnected.into())));
    cluster.check_unedited("cranvjg");
}

/// Edits what a node finds at a restart: a stream's `C` configuration, `S` schedules, `A` catchup
/// state or `M` summaries, or the snapshot of `K` a consumer or `G` any other group, or `H` the disk's generations.
pub fn stored_state(input: &[u8]) {
    let Some(edit) = Edit::of(input).filter(|edit| b"CSAMKGH".contains(&edit.kind)) else { return };
    let mut cluster = Cluster::start(vec![MemoryDisk::new()], edit, Time::from_nanos(1 << 60));
    cluster.create_assets();
    cluster.use_groups();
    for group in cluster.servers[0].node.groups().collect::<Vec<_>>() {
        cluster.run(0, Event::CompactLog(group));
    }
    cluster.wait(1);
    let disks = cluster.servers.into_iter().map(|server| server.disk).collect();
    let mut cluster = Cluster::start(disks, cluster.edit, cluster.now);
    cluster.use_groups();
    cluster.check_unedited("CSAMKGH");
}
