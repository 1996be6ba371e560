//! Every small case of recovery, on real nodes: up to five servers, each with one of six disks, and a
//! crash at each transition.
//!
//! Each case must end in service, or name `jetwake rescue` and serve after it. The absent servers then
//! return, and all replicas must end identical.
//!
//! `JETWAKE_CRASHES=5` runs all sizes with all crashes. `JETWAKE_CASE=IRA` prints one case's reports.

mod conflicts;
mod copies;
mod damage;
mod declared;
mod forks;
mod volumes;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use jetwake::command::{Answer, CheckpointUpdate, LogChange, Report, Role, StoreChange};
use jetwake::config::MetaConfig;
use jetwake::event::{AsideCopy, ClientEvent, Damage, Damaged, StateMachineEvent};
use jetwake::ids::{ByteCount, Index};
use jetwake::memory::MemoryDisk;
use jetwake::status::Health;
use jetwake::time::Duration;
use jetwake::wire::{StreamConfig, StreamMessage};
use jetwake::{Command, Event, GroupId, GroupKind, GroupName, Limits, Node, Request, Setup};
use serde_json::{Value, json};

use crate::cluster::{Cluster, Hooks, server_name};
use crate::rig::{META, api, published};

const SECOND: Duration = Duration::from_secs(1);

/// What a server comes back with, after the group has acknowledged three messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Disk {
    Intact,
    /// It was down for the third message.
    Lagging,
    /// It has lost the third message, and reports damage.
    Corrupt,
    Empty,
    /// It is a snapshot from after the first message.
    RolledBack,
    /// It is intact, but returns only once the others serve.
    Absent,
}

use Disk::{Absent, Corrupt, Empty, Intact, Lagging, RolledBack};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Shape {
    /// One configured stream.
    Configured,
    /// A meta group, which assigns a stream and its consumer.
    Assigned,
    /// One configured plain group. Its entries count as messages, and their indexes as sequences.
    Plain,
}

#[derive(Default)]
struct Watch {
    names: BTreeMap<(usize, GroupId), GroupName>,
    /// The replicas whose disks report damage, until they have stored that.
    damaged: BTreeSet<(usize, GroupName)>,
    /// The number of transitions so far, and the one before which its server crashes.
    transitions: usize,
    crash_at: Option<usize>,
    crashed: Option<usize>,
    /// The servers that have not compared generations since their start, and the one that crashed so.
    silent: BTreeSet<usize>,
    crashed_silent: Option<usize>,
    has_rescued: bool,
    /// The sequence and payload of each acknowledged message.
    acked: Vec<(u64, String)>,
    is_verbose: bool,
    /// The writes of each replica, and those of the copies that were set aside.
    writes: BTreeMap<(usize, GroupName), Vec<Command>>,
    copies: Vec<(usize, AsideCopy, Vec<Command>)>,
    /// Whether the messages of stream catchups are lost.
    loses_catchups: bool,
    /// Two servers that do not reach each other.
    cut: Option<[usize; 2]>,
    /// The servers that reach only each other.
    island: Vec<usize>,
    faulty: usize,
    /// Changes the events of that server, until a group is set aside or its store is repaired.
    fault: Option<fn(Event) -> Event>,
    /// The number of reads that still fail on the other servers.
    failing_reads: usize,
    /// Whether a store's fsync takes a second.
    syncs_slowly: bool,
    /// The state machines of the plain group.
    entries: BTreeMap<usize, BTreeMap<u64, Bytes>>,
    /// The groups of deleted streams that were set aside.
    late: Vec<GroupName>,
}

type Servers = Cluster<Watch>;

impl Hooks for Watch {
    fn intercept(servers: &mut Servers, at: usize, command: Command) -> Option<Command> {
        use LogChange::{Snapshot, Standing, TermAndVote};
        let is_transition = match &command {
            Command::Write { change: Standing(_) | Snapshot { .. }, .. } | Command::SetAside(_) => {
                true
            }
            Command::Write { change: TermAndVote(it), .. } => it.vote.is_none(),
            _ => false,
        };
        servers.transitions += usize::from(is_transition);
        if is_transition && servers.crash_at == Some(servers.transitions) {
            servers.stop(at);
            servers.crashed = Some(at);
            servers.crashed_silent = servers.silent.take(&at);
            return None;
        }
        match &command {
            Command::Send { subject, .. }
                if subject.as_bytes().starts_with(b"$JSC.GENERATION.") =>
            {
                servers.silent.remove(&at);
            }
            Command::Store { change: StoreChange::Mend(_), .. } => servers.fault = None,
            &Command::SyncStore { group, through } if servers.syncs_slowly => {
                servers.queue_after(SECOND, at, Event::StoreSynced { group, through });
                return None;
            }
            Command::OpenGroup { group, name, .. } => {
                servers.names.insert((at, *group), name.clone());
            }
            Command::Write { group, change: Standing(_), .. } => {
                let name = servers.names[&(at, *group)].clone();
                servers.damaged.remove(&(at, name));
            }
            _ => {}
        }
        servers.keep_copies(at, command)
    }

    fn perform(servers: &mut Servers, at: usize, command: Command) {
        let Command::Report { group, report } = command else {
            return servers.run_machine(at, command);
        };
        servers.has_rescued |= matches!(report, Report::Rescued { .. });
        if servers.is_verbose {
            println!("{} server {at} {group:?}: {report:?}", servers.now);
        }
    }

    fn route(servers: &mut Servers, from: usize, to: usize, mut event: Event) {
        if servers.cut.is_some_and(|cut| cut == [from, to] || cut == [to, from])
            || servers.island.contains(&from) != servers.island.contains(&to)
        {
            return;
        }
        if let Some(fault) = servers.fault.filter(|_| to == servers.faulty) {
            event = fault(event);
        } else if servers.failing_reads > 0 && matches!(event, Event::Read { .. }) {
            servers.failing_reads -= 1;
            event = damage::fail_reads(event);
        }
        if let Event::Opened { group, disk } = &mut event
            && servers.damaged.contains(&(to, servers.names[&(to, *group)].clone()))
        {
            let damage = Damage { file: "segment".into(), offset: None, what: "truncated".into() };
            disk.damage.push(Damaged::Log(damage));
        }
        let is_catchup = matches!(&event, Event::Received { subject, .. } if subject.as_bytes().starts_with(b"$JSC.R."));
        if !(is_catchup && servers.loses_catchups) {
            servers.queue(to, event);
        }
    }
}

fn require(holds: bool, otherwise: impl FnOnce() -> String) -> Result<(), String> {
    if holds { Ok(()) } else { Err(otherwise()) }
}

impl Servers {
    fn of_shape(shape: Shape, count: usize) -> Self {
        let meta = MetaConfig { cluster: "C".into(), ..MetaConfig::default() };
        let group = match shape {
            Shape::Configured => {
                ("S".into(), GroupKind::Stream(StreamConfig::new("S", ["S".into()])))
            }
            Shape::Assigned => ("_meta_".into(), GroupKind::Meta(meta)),
            Shape::Plain => ("P".into(), GroupKind::Plain),
        };
        let mut servers = Self::stopped(count, [group]);
        servers.is_verbose = std::env::var_os("JETWAKE_CASE").is_some();
        servers.now = jetwake_sim::internals::setup::EPOCH;
        servers
    }

    /// Performs a command for the plain group's state machine.
    fn run_machine(&mut self, at: usize, command: Command) {
        let state = self.entries.entry(at).or_default();
        let event = match command {
            Command::Apply { group, index, entries } => {
                state.insert(index.get(), entries[0].clone());
                Event::Applied { group, through: index }
            }
            Command::ApplySnapshot { group, index, data } => {
                *state = serde_json::from_slice(&data).unwrap();
                Event::Applied { group, through: index }
            }
            Command::Checkpoint { group, news: CheckpointUpdate::Wanted { .. } } => {
                let data = serde_json::to_vec(state).unwrap().into();
                Event::SnapshotTaken { group, index: self.node(at).applied(group).unwrap(), data }
            }
            _ => return,
        };
        self.queue(at, event);
    }

    fn is_plain(&self) -> bool {
        self.servers[0].config.groups[0].kind == GroupKind::Plain
    }

    /// Keeps what is set aside, which a [`MemoryDisk`] discards.
    fn keep_copies(&mut self, at: usize, command: Command) -> Option<Command> {
        match &command {
            Command::Write { group, .. } | Command::Store { group, .. } => {
                let name = self.names[&(at, *group)].clone();
                self.writes.entry((at, name)).or_default().push(command.clone());
            }
            Command::SetAsideIfWritten { name, since } => {
                let mark = self.servers[at].disk.store(name)?.mark?;
                self.late.extend((mark.last_time >= since.as_timestamp()).then(|| name.clone()));
            }
            Command::SetAside(group) => {
                self.fault = None;
                let name = self.names[&(at, *group)].clone();
                let writes = self.writes.remove(&(at, name.clone())).unwrap_or_default();
                let messages = &self.servers[at].disk.store(&name).unwrap().messages;
                if let Some(last) = messages.keys().last() {
                    let copy =
                        AsideCopy::new(name, self.now.to_string(), messages.len() as u64, *last);
                    self.copies.push((at, copy, writes));
                }
            }
            Command::ListCopies => {
                let own = self.copies.iter().filter(|(on, ..)| *on == at);
                self.queue(at, Event::Copies(own.map(|(_, copy, _)| copy.clone()).collect()));
                return None;
            }
            Command::Reinstate(copy) => {
                let place = self.copies.iter().position(|(on, it, _)| *on == at && it == copy);
                let (.., writes) = self.copies.remove(place.unwrap());
                self.rewrite(at, &copy.group, writes);
                return None;
            }
            _ => {}
        }
        Some(command)
    }

    /// Gives a group on a server's disk the result of these writes.
    fn rewrite(&mut self, at: usize, name: &GroupName, writes: Vec<Command>) {
        const SPARE: GroupId = GroupId(u32::MAX);
        let disk = &mut self.servers[at].disk;
        disk.open(SPARE, name);
        for mut write in writes {
            if let Command::Write { group, .. } | Command::Store { group, .. } = &mut write {
                *group = SPARE;
            }
            disk.perform(write);
            assert!(matches!(disk.poll(), Some(Event::Written { .. } | Event::Stored { .. })));
        }
    }

    fn running(&self) -> Vec<usize> {
        (0..self.count()).filter(|at| self.servers[*at].node.is_some()).collect()
    }

    fn start(&mut self, at: usize) {
        let others = self.running();
        self.silent.insert(at);
        let server = &mut self.servers[at];
        server.config.seed += 100;
        let mut setup = Setup::default();
        setup.sharding.count = server.shards;
        setup.options.clients = Some(Default::default());
        let config = server.config.clone();
        self.names.insert((at, GroupId(0)), config.groups[0].name.clone());
        self.servers[at].node = Some(Node::start(self.now, config, &setup).unwrap());
        if self.servers[at].config.groups[0].members.len() < self.count() {
            self.queue(at, Event::ServersNamed((0..self.count()).map(server_name).collect()));
        }
        self.queue(at, Event::Client(ClientEvent::Connected { max_payload: 1 << 20 }));
        if self.is_plain() {
            self.entries.insert(at, BTreeMap::new());
            let says = StateMachineEvent::Started {
                applied: Index::ZERO,
                window: ByteCount::new(1 << 20),
                identity: None,
                sessions: None,
            };
            self.queue(at, Event::Machine { group: GroupId(0), says });
        }
        self.open_disk(at);
        for other in others {
            self.queue(at, Event::Connected(self.peer(other)));
            self.queue(other, Event::Connected(self.peer(at)));
        }
    }

    fn stop(&mut self, at: usize) {
        self.kill(at);
        for other in self.running() {
            self.queue(other, Event::Disconnected(self.peer(at)));
        }
    }

    /// Lets a second pass, and restarts a server that has crashed in it.
    fn tick(&mut self) {
        self.wait(SECOND);
        if let Some(at) = self.crashed.take() {
            self.start(at);
            self.tick();
        }
    }

    fn stream(&self, at: usize) -> Option<GroupId> {
        match self.node(at).assignments() {
            Some(_) => self.node(at).assigned_stream(&crate::key("S")),
            None => Some(GroupId(0)),
        }
    }

    fn leads(&self, at: usize, group: GroupId) -> bool {
        self.node(at).status(group).is_some_and(|it| it.role == Some(Role::Leader))
    }

    /// Sends a message to every server that believes to lead. Returns whether one acknowledged it.
    fn publish(&mut self) -> bool {
        let before = self.acked.len();
        let key = if self.is_plain() { "index" } else { "seq" };
        for at in 0..self.count() {
            let group = self.servers[at].node.as_ref().and_then(|_| self.stream(at));
            let Some(group) = group.filter(|it| self.leads(at, *it)) else { continue };
            let payload = self.next_request().to_string();
            let id = self.ask(at, group, published("S", &payload));
            if let Some(Answer::Json(json)) = self.answers.remove(&id)
                && let Some(sequence @ 1..) =
                    serde_json::from_slice::<Value>(&json).unwrap()[key].as_u64()
            {
                self.acked.push((sequence, payload));
            }
        }
        self.acked.len() > before
    }

    fn healths(&self) -> Vec<Health> {
        let nodes = self.running().into_iter().map(|at| self.node(at));
        nodes.flat_map(|node| node.groups().filter_map(|it| node.health(it, self.now))).collect()
    }

    /// Waits for a condition, and does what the health of the groups asks for.
    fn operate(&mut self, goal: &str, holds: impl Fn(&mut Self) -> bool) -> Result<(), String> {
        for second in 1..=150 {
            self.tick();
            if holds(self) && self.crashed.is_none() {
                return Ok(());
            }
            for at in self.running() {
                let halt = self.node(at).status(GroupId(0)).and_then(|it| it.aside);
                if halt.is_some_and(|it| it.contains("restart this server")) {
                    self.stop(at);
                    self.start(at);
                }
            }
            let asks = |it: &Health| it.to_string().contains("`jetwake rescue`");
            if second % 15 == 0 && self.healths().iter().any(asks) {
                let request = Request::Rescue { confirm: true, group: None };
                self.ask(self.running()[0], GroupId(0), request);
            }
        }
        Err(format!("no {goal}: {:?}", self.healths()))
    }

    /// Creates the stream and its consumer, unless they exist.
    fn create(&mut self, replicas: usize) {
        let is_meta_leader =
            |at: &usize| self.node(*at).assignments().is_some() && self.leads(*at, META);
        let Some(at) = self.running().into_iter().find(is_meta_leader) else { return };
        if self.node(at).assignments().is_some_and(|it| it.streams().count() == 0) {
            let stream = json!({ "name": "S", "num_replicas": replicas });
            self.ask(at, META, api("STREAM.CREATE.S", &stream.to_string()));
            let config = json!({ "durable_name": "C", "ack_policy": "explicit" });
            let consumer = json!({ "stream_name": "S", "config": config });
            self.ask(at, META, api("CONSUMER.CREATE.S.C", &consumer.to_string()));
        }
    }

    fn update(&mut self, mut config: Value) {
        config["name"] = "S".into();
        let leader = self.running().into_iter().find(|at| self.leads(*at, META)).unwrap();
        self.ask(leader, META, api("STREAM.UPDATE.S", &config.to_string()));
        self.wait(SECOND * 10);
    }

    fn serve(&mut self) -> Result<(), String> {
        self.operate("ack", |servers| {
            servers.create(servers.count());
            servers.publish()
        })?;
        self.tick();
        Ok(())
    }

    fn messages(&self, at: usize) -> Option<BTreeMap<u64, Bytes>> {
        if self.is_plain() {
            return self.entries.get(&at).cloned();
        }
        let store = self.servers[at].disk.store(&self.names[&(at, self.stream(at)?)])?;
        let payload = |record| {
            StreamMessage::decode(record, &Limits::default()).unwrap().payload().to_vec().into()
        };
        Some(store.messages.iter().map(|(at, it)| (at.get(), payload(it))).collect())
    }

    fn converge(&mut self) -> Result<(), String> {
        self.operate("agreement", |it| {
            let is_full = |at, group| {
                it.node(at).status(group).is_some_and(|status| status.members.len() == it.count())
            };
            it.healths().iter().all(Health::is_healthy)
                && (0..it.count()).all(|at| {
                    it.messages(at) == it.messages(0)
                        && it.node(at).groups().all(|id| is_full(at, id))
                })
        })
    }

    /// Checks that the stream has these acknowledged messages at their sequences.
    fn keeps(&self, acked: &[(u64, String)]) -> Result<(), String> {
        let messages = self.messages(0).unwrap_or_default();
        let is_kept =
            |(at, payload): &&(u64, String)| messages.get(at).is_some_and(|it| it == payload);
        acked.iter().find(|it| !is_kept(it)).map_or(Ok(()), |it| Err(format!("{it:?} is lost")))
    }

    /// The response to `jetwake rescue` without a confirmation.
    fn list(&mut self) -> Value {
        let id = self.ask(0, GroupId(0), Request::Rescue { confirm: false, group: None });
        let Answer::Json(list) = &self.answers[&id] else { panic!("no list") };
        serde_json::from_slice(list).unwrap()
    }

    fn snapshots(&self) -> Vec<MemoryDisk> {
        self.servers.iter().map(|it| it.disk.clone()).collect()
    }
}

/// Three running servers, and the one that has the stream.
fn with_only_replica() -> (Servers, usize) {
    let mut servers = Servers::of_shape(Shape::Assigned, 3);
    (0..3).for_each(|at| servers.start(at));
    servers.wait(SECOND * 15);
    servers.create(1);
    servers.serve().unwrap();
    let host = (0..3).find(|at| servers.stream(*at).is_some()).unwrap();
    (servers, host)
}

/// The stopped servers of a case.
fn prepare(shape: Shape, case: &[Disk]) -> Servers {
    let mut servers = Servers::of_shape(shape, case.len());
    (0..case.len()).for_each(|at| servers.start(at));
    servers.serve().unwrap();
    let first = servers.snapshots();
    servers.serve().unwrap();
    let second = servers.snapshots();
    (0..case.len()).filter(|at| case[*at] == Lagging).for_each(|at| servers.stop(at));
    servers.serve().unwrap();
    for (at, kind) in case.iter().enumerate() {
        servers.kill(at);
        let disk = &mut servers.servers[at].disk;
        match kind {
            Intact | Lagging | Absent => {}
            Empty => *disk = MemoryDisk::new(),
            RolledBack => *disk = first[at].clone(),
            Corrupt => {
                let record = disk.generations();
                *disk = second[at].clone();
                disk.perform(Command::StoreGenerations(record));
                servers.damaged.extend(second[at].groups().map(|name| (at, name.clone())));
            }
        }
    }
    servers.wait(SECOND);
    servers.transitions = 0;
    servers
}

fn play(servers: &mut Servers, case: &[Disk]) -> Result<(), String> {
    let count = |kinds: &[Disk]| case.iter().filter(|it| kinds.contains(it)).count();
    let old = std::mem::take(&mut servers.acked);
    // The restored servers connect to each other before any that knows better.
    (0..case.len()).rev().filter(|at| case[*at] != Absent).for_each(|at| servers.start(at));
    if count(&[Empty, Absent]) == case.len() && count(&[Absent]) > 0 {
        // Nothing distinguishes this from a first start, which waits for all founders.
        servers.wait(SECOND * 30);
        require(!servers.publish(), || "empty servers have founded the group again".into())?;
    } else {
        servers.serve()?;
    }
    let absent = || (0..case.len()).filter(|at| case[*at] == Absent);
    absent().for_each(|at| servers.start(at));
    // A restored majority can elect a leader while the only server that knows better is down.
    let missed = servers.crashed_silent.filter(|_| count(&[RolledBack]) * 2 > case.len());
    let has_witness = (0..case.len())
        .any(|at| matches!(case[at], Intact | Lagging | Corrupt) && missed != Some(at));
    if servers.has_rescued && !has_witness {
        // The rescue of a restored disk looks like that of a copy, so the operator may have to choose.
        (0..20).for_each(|_| servers.tick());
        let end = |at: &usize| {
            let group = servers.stream(*at).and_then(|group| servers.node(*at).status(group));
            group.map(|status| status.last.index)
        };
        if let Some(rescued) = (0..case.len()).max_by_key(end).filter(|at| !servers.is_healthy(*at))
        {
            servers.keep(rescued);
        }
    }
    servers.serve()?;
    servers.converge()?;
    servers.serve()?;
    servers.converge()?;

    servers.keeps(&servers.acked)?;
    let kept = match () {
        () if count(&[Intact]) > 0 || has_witness && !servers.has_rescued && case.len() > 1 => 3,
        () if has_witness => 2,
        () if count(&[RolledBack]) > 0 => 1,
        () if count(&[Absent]) > 0 => 3,
        () => 0,
    };
    servers.keeps(&old[..kept])?;
    let reuses = servers.acked.iter().any(|(sequence, _)| *sequence <= old[2].0);
    require(!(has_witness && reuses), || format!("a sequence is used twice: {:?}", servers.acked))?;
    let has_quorum = count(&[Intact, Lagging]) * 2 > case.len();
    require(!(has_quorum && servers.has_rescued), || "a group with a quorum was rescued".into())
}

/// All cases with this many servers, apart from their order. A majority cannot lag.
fn cases(count: usize) -> Vec<Vec<Disk>> {
    let mut cases = vec![Vec::new()];
    for _ in 0..count {
        let extend = |case: Vec<Disk>| {
            let kinds = [Intact, Lagging, Corrupt, Empty, RolledBack, Absent];
            kinds.map(|kind| [&case[..], &[kind]].concat())
        };
        cases = cases.into_iter().flat_map(extend).filter(|it| it.is_sorted()).collect();
    }
    cases.retain(|case| case.iter().filter(|it| **it == Lagging).count() * 2 < count);
    cases
}

fn enumerate(shape: Shape, up_to: usize, crashes_up_to: usize) {
    let crashes_up_to =
        std::env::var("JETWAKE_CRASHES").map_or(crashes_up_to, |it| it.parse().unwrap());
    let only = std::env::var("JETWAKE_CASE").ok();
    let mut failures = Vec::new();
    let mut runs = 0;
    for case in (1..=up_to.max(crashes_up_to)).flat_map(cases) {
        let name: String = case.iter().map(|it| format!("{it:?}").remove(0)).collect();
        if only.as_ref().is_some_and(|it| *it != name) {
            continue;
        }
        // A panic does not name its case.
        println!("case {name}");
        // There is no transition 0, so the first run has no crash.
        for crash_at in 0.. {
            let mut servers = prepare(shape, &case);
            servers.crash_at = Some(crash_at);
            only.iter().for_each(|_| println!("crash {crash_at}"));
            runs += 1;
            if let Err(why) = play(&mut servers, &case) {
                println!("{name}, crash {crash_at}: {why}");
                failures.push(name);
                break;
            }
            if case.len() > crashes_up_to || servers.transitions <= crash_at {
                break;
            }
        }
    }
    println!("{runs} runs");
    assert!(runs > 0 && failures.is_empty(), "{failures:?}");
}

#[test]
fn every_small_case_of_a_configured_stream_ends_in_one_history() {
    enumerate(Shape::Configured, 5, 3);
}

#[test]
fn every_small_case_of_assigned_groups_ends_in_one_history() {
    enumerate(Shape::Assigned, 3, 2);
}

#[test]
fn every_small_case_of_a_plain_group_ends_in_one_history() {
    enumerate(Shape::Plain, 3, 2);
}
