//! Each kind of catchup copies 100,000 messages over a clean network and over faulty ones.
//!
//! A link carries 1 Gbit/s with a round trip of 2 ms, and a disk command takes 0.5 ms. A faulty link
//! loses 1 % of its messages, duplicates 1 %, and shuffles each 64. `JETWAKE_SEEDS` sets the number of
//! faulty runs, and `--nocapture` prints their costs. A narrow link carries 400 kB/s, and drops what
//! overflows its queue of 128 KiB.

use std::collections::{BTreeMap, VecDeque};

use jetwake::command::{Role, StoreChange};
use jetwake::config::MetaConfig;
use jetwake::event::{ClientEvent, Damage, LostMessages};
use jetwake::ids::{ByteCount, Index, Sequence};
use jetwake::machine::{Adapter, RestoreError, StateMachine};
use jetwake::memory::{MemoryDisk, Store};
use jetwake::subject::Subject;
use jetwake::time::{Duration, Time};
use jetwake::wire::StreamConfig;
use jetwake::{Command, Event, GroupId, GroupKind, Options, Request};
use jetwake_sim::Dice;
use serde_json::json;

use crate::cluster::{Cluster, Hooks, server_name};
use crate::rig::{api, published};

const MESSAGES: u64 = 100_000;
const PAYLOAD: usize = 128;
const GROUP: GroupId = GroupId(0);
/// The server that catches up.
const LATE: usize = 2;
const LATENCY: Duration = Duration::from_millis(1);
const STEP: Duration = Duration::from_micros(50);
const SECOND: Duration = Duration::from_secs(1);
/// The time that a narrow link takes for a byte, and the bytes that may wait for it.
const NARROW_BYTE: Duration = Duration::from_nanos(2500);
const NARROW_QUEUE: u32 = 128 << 10;

/// The network during a catchup.
#[derive(Default)]
struct Network {
    /// The source of its faults, if it has any.
    dice: Option<Dice>,
    /// Whether the first message is lost.
    loses_first: bool,
    is_narrow: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Log,
    Stream,
    Repair,
    Snapshot,
    Mirror,
    /// A mirror that reads a durable consumer.
    NamedMirror,
}

impl Kind {
    fn is_mirror(self) -> bool {
        matches!(self, Self::Mirror | Self::NamedMirror)
    }
}

/// The concatenation of all entries.
struct Tape(Vec<u8>);

impl StateMachine for Tape {
    type Output = ();

    fn apply(&mut self, _: Index, entry: &[u8]) {
        self.0.extend(entry);
    }

    fn snapshot(&self) -> Vec<u8> {
        self.0.clone()
    }

    fn restore(&mut self, snapshot: &[u8]) -> Result<(), RestoreError> {
        self.0 = snapshot.into();
        Ok(())
    }
}

/// One direction between two servers. A shuffle exchanges the messages, and keeps the times.
#[derive(Default)]
struct Link {
    arrivals: VecDeque<Time>,
    messages: VecDeque<Event>,
    sent: usize,
}

#[derive(Default)]
struct World {
    /// The measurement and the faults begin with the first message that contains this text.
    trigger: Option<&'static [u8]>,
    began: Option<Time>,
    network: Network,
    bytes: usize,
    links: BTreeMap<(usize, usize), Link>,
    /// The first message that the late server cannot read.
    unreadable: Option<Sequence>,
    machines: BTreeMap<usize, Adapter<Tape>>,
}

type Servers = Cluster<World>;

impl Hooks for World {
    const BATCHES: bool = true;

    fn intercept(servers: &mut Servers, at: usize, command: Command) -> Option<Command> {
        let Some(first) = servers.unreadable.filter(|_| at == LATE) else { return Some(command) };
        match &command {
            Command::Read { id, .. } | Command::ReadSummaries { id, .. } => {
                let damage = Damage { file: "store".into(), offset: None, what: "noise".into() };
                let lost =
                    LostMessages { first, last: first.plus(1999), count: Some(2000), damage };
                Self::route(servers, at, at, Event::MessagesLost { load: *id, lost });
                return None;
            }
            Command::Store { change: StoreChange::Mend(range), .. } => {
                servers.unreadable = Some(range.last.next()).filter(|it| it.get() <= MESSAGES);
            }
            _ => {}
        }
        Some(command)
    }

    fn perform(servers: &mut Servers, at: usize, command: Command) {
        let Some(machine) = servers.machines.get_mut(&at) else { return };
        machine.perform(command);
        let events: Vec<_> = std::iter::from_fn(|| machine.poll()).collect();
        events.into_iter().for_each(|event| servers.queue(at, event));
    }

    fn route(servers: &mut Servers, from: usize, to: usize, event: Event) {
        let Event::Received { subject, reply, payload, .. } = &event else {
            return servers.queue_after(LATENCY / 2, to, event);
        };
        let subjects = || reply.iter().chain([subject]).map(Subject::as_bytes);
        let now = servers.now;
        let is_trigger = |text: &[u8]| {
            let mut parts = subjects().map(|it| &it[..]).chain([&payload[..]]);
            parts.any(|part| part.windows(text.len()).any(|it| it == text))
        };
        if servers.began.is_none() && servers.trigger.is_some_and(is_trigger) {
            servers.began = Some(now);
            if std::mem::take(&mut servers.network.loses_first) {
                return;
            }
        }
        if servers.began.is_none() {
            return servers.queue(to, event);
        }
        let size = payload.len() + subjects().map(|it| it.len()).sum::<usize>();
        let World { bytes, network: Network { dice, is_narrow, .. }, links, .. } = &mut **servers;
        *bytes += size;
        let link = links.entry((from, to)).or_default();
        let copies = match dice.as_mut().map(|dice| dice.below(100)) {
            Some(0) => 0,
            Some(1) => 2,
            _ => 1,
        };
        for _ in 0..copies {
            let free =
                link.arrivals.back().map_or(now + LATENCY, |last| (now + LATENCY).max(*last));
            if *is_narrow && free > now + LATENCY + NARROW_BYTE * NARROW_QUEUE {
                return;
            }
            let byte = if *is_narrow { NARROW_BYTE } else { Duration::from_nanos(8) };
            link.arrivals.push_back(free + byte * size as u32);
            let passable = (link.sent % 64).min(link.messages.len());
            let passed = dice.as_mut().map_or(0, |dice| dice.place(passable + 1));
            link.messages.insert(link.messages.len() - passed, event.clone());
            link.sent += 1;
        }
    }
}

impl Servers {
    fn of(kind: Kind) -> Self {
        let group = match kind {
            Kind::Snapshot => GroupKind::Plain,
            Kind::Mirror | Kind::NamedMirror => {
                GroupKind::Meta(MetaConfig { cluster: "C".into(), ..Default::default() })
            }
            _ => GroupKind::Stream(StreamConfig::new("S", ["S".into()])),
        };
        Self::stopped(3, [("G".into(), group)])
    }

    fn start(&mut self, at: usize) {
        // This network has no connections, on which servers would compare their generations.
        self.servers[at].setup.disk.generations = false;
        let options: &mut Options = &mut self.servers[at].setup.options;
        options.clients = Some(Default::default());
        options.server.get_or_insert_default().tags = vec![server_name(at)];
        self.create_node(at);
        self.queue(at, Event::Client(ClientEvent::Connected { max_payload: 1 << 20 }));
        if self.servers[at].config.groups[0].kind == GroupKind::Plain {
            let machine = Adapter::new(GROUP, Tape(Vec::new()), &self.node(at).config().limits);
            self.queue(at, machine.started(ByteCount::new(4 << 20)));
            self.machines.insert(at, machine);
        }
        self.open_disk(at);
    }

    fn await_leader(&mut self) -> usize {
        self.wait(SECOND * 20);
        let role = |at: usize| self.servers[at].node.as_ref()?.status(GROUP)?.role;
        (0..3).find(|at| role(*at) == Some(Role::Leader)).expect("a leader")
    }

    fn create(&mut self, name: &str, on: usize, mirror: serde_json::Value) {
        let config =
            json!({ "name": name, "mirror": mirror, "placement": { "tags": [server_name(on)] } });
        let leader = self.await_leader();
        self.ask(leader, GROUP, api(&format!("STREAM.CREATE.{name}"), &config.to_string()));
    }

    fn full_store(&self, at: usize) -> Option<&Store> {
        let disk = &self.servers[at].disk;
        let mut stores = disk.groups().filter_map(|name| disk.store(name));
        stores.find(|it| it.messages.len() as u64 == MESSAGES && it.only_adds.is_none())
    }

    fn has_caught_up(&self, kind: Kind) -> bool {
        match kind {
            Kind::Repair => self.unreadable.is_none(),
            Kind::Snapshot => self.machines[&LATE].state().0.len() == MESSAGES as usize * PAYLOAD,
            _ => self.full_store(LATE).is_some(),
        }
    }

    fn step(&mut self) {
        self.wait(if self.network.is_narrow { STEP * 20 } else { STEP });
        let (now, mut arrived) = (self.now, Vec::new());
        for ((_, to), link) in &mut self.links {
            while link.arrivals.pop_front_if(|at| *at <= now).is_some() {
                arrived.push((*to, link.messages.pop_front().unwrap()));
            }
        }
        arrived.into_iter().for_each(|(to, event)| self.queue(to, event));
    }
}

/// The disks before a catchup.
fn prepare(kind: Kind) -> Vec<MemoryDisk> {
    let mut servers = Servers::of(kind);
    (0..3).for_each(|at| servers.start(at));
    servers.await_leader();
    if kind != Kind::Repair && !kind.is_mirror() {
        servers.kill(LATE);
    }
    let (at, group) = if kind.is_mirror() {
        servers.create("S", 0, json!(null));
        servers.wait(SECOND * 5);
        (0, servers.node(0).assigned_stream(&crate::key("S")).unwrap())
    } else {
        (servers.await_leader(), GROUP)
    };
    for number in 1..=MESSAGES {
        servers.queue_request(at, group, published("S", &format!("{number:PAYLOAD$}")));
        if number % 20 == 0 {
            servers.wait(LATENCY);
        }
    }
    servers.wait(SECOND * 2);
    if matches!(kind, Kind::Stream | Kind::Snapshot) {
        (0..LATE).for_each(|at| _ = servers.ask(at, GROUP, Request::Snapshot));
        servers.wait(SECOND * 2);
    }
    servers.servers.iter().map(|it| it.disk.clone()).collect()
}

/// The bytes and the seconds of one catchup.
fn cost(kind: Kind, disks: &[MemoryDisk], network: Network) -> (f64, f64) {
    let mut servers = Servers::of(kind);
    servers.now = servers.now + SECOND * 100;
    servers.servers.iter_mut().zip(disks).for_each(|(it, disk)| it.disk = disk.clone());
    (0..LATE).for_each(|at| servers.start(at));
    servers.await_leader();
    let limit = if network.is_narrow { SECOND * 300 } else { SECOND * 10 };
    servers.network = network;
    servers.unreadable = (kind == Kind::Repair).then_some(Sequence::new(1));
    servers.trigger = Some(match kind {
        Kind::Log | Kind::Snapshot => b"$NRG.CR.",
        Kind::Stream | Kind::Repair => b"$JSC.SYNC.",
        Kind::Mirror => b"$JSC.SOURCE.",
        Kind::NamedMirror => b"$JS.API.CONSUMER.RESET.",
    });
    servers.start(LATE);
    if kind == Kind::Mirror {
        servers.create("M", LATE, json!({ "name": "S" }));
    } else if kind == Kind::NamedMirror {
        let config = json!({ "durable_name": "C", "deliver_subject": "to.m", "ack_policy": "flow_control", "flow_control": true, "idle_heartbeat": 1_000_000_000 });
        let request = json!({ "stream_name": "S", "config": config }).to_string();
        let leader = servers.await_leader();
        servers.ask(leader, GROUP, api("CONSUMER.CREATE.S.C", &request));
        let consumer = json!({ "name": "C", "deliver_subject": "to.m" });
        servers.create("M", LATE, json!({ "name": "S", "consumer": consumer }));
    }
    let end = servers.now + limit;
    while !servers.has_caught_up(kind) {
        assert!(servers.now < end, "{kind:?} does not end: {:?}", servers.node(LATE).status(GROUP));
        servers.step();
    }
    if kind == Kind::Snapshot {
        assert!(servers.machines[&LATE].state().0 == servers.machines[&0].state().0);
    } else {
        let mut stored = servers.full_store(LATE).unwrap().messages.iter();
        assert!(stored.all(|(at, record)| {
            let message =
                jetwake::wire::StreamMessage::decode(record, &Default::default()).unwrap();
            message.payload().trim_ascii() == at.to_string().as_bytes()
        }));
    }
    (servers.bytes as f64, servers.now.since(servers.began.unwrap()).as_secs_f64())
}

fn compare(kind: Kind) {
    let disks = prepare(kind);
    let (bytes, time) = cost(kind, &disks, Network::default());
    println!("{kind:?}: {bytes} bytes in {time} s");
    let late = cost(kind, &disks, Network { loses_first: true, ..Network::default() }).1 / time;
    println!("{kind:?}, without its first request: {late:.2} times the time");
    assert!(late <= 3.0);
    let seeds = std::env::var("JETWAKE_SEEDS").map_or(2, |it| it.parse().unwrap());
    let misses = (1..=seeds).filter(|seed| {
        let faulty =
            cost(kind, &disks, Network { dice: Some(Dice::new(*seed)), ..Network::default() });
        let (bytes, time) = (faulty.0 / bytes, faulty.1 / time);
        println!("{kind:?}, seed {seed}: {bytes:.2} times the bytes, {time:.2} times the time");
        bytes > 2.0 || time > 3.0
    });
    assert_eq!(misses.count(), 0);
    let narrow = cost(kind, &disks, Network { is_narrow: true, ..Network::default() });
    let (bytes, time) = (narrow.0 / bytes, narrow.1 / (bytes * NARROW_BYTE.as_secs_f64()));
    println!("{kind:?}, narrow: {bytes:.2} times the bytes, {time:.2} times the ideal time");
    assert!(bytes <= 1.5 && time <= 2.0);
}

#[test]
fn faults_cost_a_log_catchup_little() {
    compare(Kind::Log);
}

#[test]
fn faults_cost_a_stream_catchup_little() {
    compare(Kind::Stream);
}

#[test]
fn faults_cost_a_repair_little() {
    compare(Kind::Repair);
}

#[test]
fn faults_cost_a_snapshot_transfer_little() {
    compare(Kind::Snapshot);
}

#[test]
fn faults_cost_a_mirror_little() {
    compare(Kind::Mirror);
}

#[test]
fn faults_cost_a_mirror_with_a_named_consumer_little() {
    compare(Kind::NamedMirror);
}
