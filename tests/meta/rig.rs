//! Servers with a meta group on all of them: real nodes, whose messages arrive and whose disks
//! write at once. A test stops and starts servers, sends requests, and lets time pass.

pub(crate) mod nats;
mod steps;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use jetwake::command::{
    Answer, ClientCommand, Command, LogChange, PageOperation, Report, Role, StoreChange,
};
use jetwake::config::{GroupKind, MetaConfig};
use jetwake::event::{AsideCopy, ConsumerAction, Damage, Event, Failure, LostMessages, Request};
use jetwake::ids::{ByteCount, GroupId, GroupName, Index, RequestId};
use jetwake::internals::cluster::{Resources, Server};
use jetwake::internals::wire::control::{Channel, Control};
use jetwake::limits::Limits;
use jetwake::memory::{Log, MemoryDisk};
use jetwake::time::{Duration, Time};
use jetwake::wire::{
    AppendEntry, ConsumerAssignment, EntryKind, MetaSnapshot, RaftSnapshot, StreamAssignment,
};
use serde_json::Value;

use crate::cluster::{Cluster, Hooks};
use crate::key;

pub(crate) use crate::cluster::server_name;
pub(crate) use steps::{code, consumer_request, ok, stream_config};

/// The meta group, on every server.
pub(crate) const META: GroupId = GroupId(0);

pub(crate) type Servers = Cluster<Rig>;

/// The faults that a test has switched on, and what the nodes have reported.
#[derive(Default)]
pub(crate) struct Rig {
    /// Whether the messages of stream catchups are lost. Raft's messages still arrive.
    pub(crate) loses_catchups: bool,
    /// The servers that get no catchup messages, although requests and control messages arrive.
    pub(crate) loses_sync_replies: BTreeSet<usize>,
    /// Whether append entries that add a member are lost.
    pub(crate) loses_additions: bool,
    /// Whether the responses to flow control with which links acknowledge are lost, and their heartbeats.
    pub(crate) loses_confirmations: bool,
    /// The messages between servers that contain this text are lost.
    pub(crate) loses_text: Option<&'static str>,
    /// Those whose subject starts with this text are lost.
    pub(crate) loses_subject: Option<&'static str>,
    /// Servers that neither send nor receive messages of the meta group.
    pub(crate) behind: BTreeSet<usize>,
    /// Servers that receive no messages, and servers that receive none from outside their set.
    pub(crate) deaf: BTreeSet<usize>,
    pub(crate) island: BTreeSet<usize>,
    /// The time that a server's log writes take.
    pub(crate) write_times: BTreeMap<usize, Duration>,
    /// A replica whose log writes do not wait for those of other groups.
    pub(crate) writes_ahead: Option<(usize, GroupId)>,
    /// Servers whose vitals arrive with the revision of an earlier release: 0 for 0.3.0, and 6 for 0.4.0.
    pub(crate) revisions: BTreeMap<usize, u8>,
    /// The number of elections that each server has won.
    pub(crate) elections: BTreeMap<usize, usize>,
    /// The erasures that each server has passed to its disk.
    pub(crate) erasures: BTreeMap<usize, Vec<StoreChange>>,
    /// A server that can read no log but the meta group's.
    pub(crate) unreadable: Option<usize>,
    /// A server whose stores cannot read message 1 until it is repaired.
    pub(crate) corrupt: Option<usize>,
    /// A record that a server cannot read from a group's log, until it writes that record again.
    pub(crate) corrupt_record: Option<(usize, GroupName, Index)>,
    /// A server that dies, and the number of commands that it performs first.
    pub(crate) dies: Option<(usize, usize)>,
    /// Reports that a group has halted or refused something.
    pub(crate) complaints: Vec<String>,
    /// The number of reports that the servers have sent about themselves.
    pub(crate) server_reports: usize,
    /// The causes that stuck groups have logged.
    pub(crate) stuck: Vec<String>,
    /// The number of snapshots of the meta group that were refused.
    pub(crate) refused_snapshots: usize,
    /// The messages whose index a stream keeps in memory, from a server's next start on.
    pub(crate) resident: Option<u64>,
    /// The number of pages that were read, and whether the next one is corrupt.
    pub(crate) pages_read: usize,
    pub(crate) corrupts_page: bool,
    /// The servers that have become the leader of a group.
    pub(crate) elected: BTreeSet<usize>,
    /// The number of messages in each assigned replica that was set aside.
    pub(crate) set_aside: Vec<usize>,
    /// The number of messages in each replica that was cut.
    pub(crate) cut: Vec<usize>,
    /// The writes to the assigned groups on each server, if a test records them.
    pub(crate) journal: Option<Vec<(usize, GroupName, Command)>>,
    /// The number of reports that a reader has gone back.
    pub(crate) went_back: usize,
    /// The size of the last membership that each server has reported as committed.
    pub(crate) reported_members: BTreeMap<usize, usize>,
    /// The inboxes for which the nodes have asked for credit.
    pub(crate) asked: Vec<Bytes>,
    /// The responses to resets of consumers that have reached each server.
    pub(crate) reset_responses: Vec<(usize, Event)>,
    /// A server whose messages of the meta group are delayed, and those messages.
    late: Option<(usize, VecDeque<Event>)>,
    /// A server whose log writes do not complete yet, and their completions.
    slow_disk: Option<(usize, Vec<Event>)>,
    cut_off: BTreeSet<usize>,
    groups: Vec<Groups>,
    /// The number of copies of groups that each server has erased.
    erased: Vec<usize>,
    nats: Option<nats::Nats>,
}

/// The groups of a running node.
#[derive(Clone, Default)]
struct Groups {
    /// The assigned groups that are open.
    open: BTreeMap<GroupId, GroupName>,
    /// The assigned groups that the node has ever opened.
    opened: BTreeSet<GroupName>,
    roles: BTreeMap<GroupId, Role>,
}

impl Hooks for Rig {
    fn intercept(servers: &mut Servers, at: usize, command: Command) -> Option<Command> {
        match &mut servers.dies {
            Some((dies, 0)) if *dies == at => {
                servers.dies = None;
                servers.stop(at);
                return None;
            }
            Some((dies, left)) if *dies == at => *left -= 1,
            _ => {}
        }
        if let Command::OpenGroup { name, .. } | Command::EraseGroup(name) = &command {
            assert!(!servers.groups[at].open.values().any(|open| open == name), "{name} is open");
        }
        if let Command::Write { group, .. } | Command::Store { group, .. } = &command
            && servers.journal.is_some()
            && let Some(name) = servers.groups[at].open.get(group).cloned()
        {
            servers.journal.get_or_insert_default().push((at, name, command.clone()));
        }
        match &command {
            Command::Load { id, group, .. } if servers.unreadable == Some(at) && *group != META => {
                let damage = Damage { file: "log".into(), offset: None, what: "no answer".into() };
                servers.queue(at, Event::LoadFailed { load: *id, failure: Failure::Io(damage) });
                return None;
            }
            &Command::Read { id, first, .. } if servers.corrupt == Some(at) && first.get() == 1 => {
                let damage = Damage { file: "store".into(), offset: None, what: "corrupt".into() };
                let lost = LostMessages { first, last: first, count: Some(1), damage };
                servers.queue(at, Event::MessagesLost { load: id, lost });
                return None;
            }
            &Command::Write { id, group, .. } if servers.writes_ahead == Some((at, group)) => {
                servers.queue(at, Event::WrittenAhead(id));
            }
            Command::Store { change: StoreChange::Mend(_), .. } => {
                _ = servers.corrupt.take_if(|it| *it == at)
            }
            Command::Page { operation: PageOperation::Read { id, .. }, .. } => {
                servers.pages_read += 1;
                if std::mem::take(&mut servers.corrupts_page) {
                    servers.queue(at, Event::PageRead { load: *id, page: vec![0; 100].into() });
                    return None;
                }
            }
            Command::OpenGroup { group, name, .. } => {
                servers.groups[at].open.insert(*group, name.clone());
                servers.groups[at].opened.insert(name.clone());
            }
            Command::Send { subject, .. } if subject.as_bytes() == "$JSC.SERVER" => {
                servers.server_reports += 1
            }
            Command::SetAside(group) => {
                servers.groups[at].roles.remove(group);
                let name = servers.groups[at].open.get(group);
                let count = name.and_then(|it| Some(servers.disk(at).store(it)?.messages.len()));
                servers.set_aside.extend(count);
            }
            Command::ListCopies => {
                let (disk, open) = (servers.disk(at), &servers.groups[at].open);
                let closed = disk.groups().filter(|name| !open.values().any(|open| open == *name));
                let copy = |name: &GroupName| {
                    let messages = &disk.store(name)?.messages;
                    let (count, last) = (messages.len() as u64, *messages.keys().last()?);
                    Some(AsideCopy::new(name.clone(), name.to_string(), count, last))
                };
                servers.queue(at, Event::Copies(closed.filter_map(copy).collect()));
                return None;
            }
            Command::CutStream { name, .. } => {
                let count = servers.disk(at).store(name).map(|store| store.messages.len());
                servers.cut.extend(count);
            }
            Command::Store {
                change: change @ (StoreChange::Erase(_) | StoreChange::EraseRanges(_)),
                ..
            } => {
                servers.erasures.entry(at).or_default().push(change.clone());
            }
            Command::CloseGroup(group) => {
                servers.groups[at].open.remove(group).expect("the group is open");
                servers.groups[at].roles.remove(group);
            }
            Command::EraseGroup(name) if servers.servers[at].disk.log(name).is_some() => {
                servers.erased[at] += 1;
            }
            _ => {}
        }
        servers.hide_corrupt_record(at, command)
    }

    fn perform(servers: &mut Servers, at: usize, command: Command) {
        match command {
            Command::Report { group, report } => servers.note(at, group, &report),
            Command::Client(ClientCommand::AskForCredit(inbox, _)) => servers.asked.push(inbox),
            Command::Client(command) => servers.perform_client_command(at, command),
            other => panic!("unexpected {other:?}"),
        }
    }

    fn route(servers: &mut Servers, from: usize, to: usize, mut event: Event) {
        if let Event::Received { subject, payload, .. } = &mut event
            && let Some(&revision) = servers.revisions.get(&from)
            && subject.as_bytes().starts_with(b"$JSC.PULSE.")
            && let shorter = payload.slice(..payload.len() - 1)
            && Control::decode(Channel::Pulse, &shorter).is_ok()
        {
            *payload = shorter.iter().copied().chain((revision > 0).then_some(revision)).collect();
        }
        if let Event::Received { subject, payload, .. } = &event {
            // A server that has restarted takes no other message before this comparison.
            let compares = subject.as_bytes().starts_with(b"$JSC.GENERATION.");
            let of_meta = subject.as_bytes().ends_with(b"._meta_");
            let either = |set: &BTreeSet<usize>| set.contains(&from) || set.contains(&to);
            let has = |text: &str| payload.windows(text.len()).any(|it| it == text.as_bytes());
            if either(&servers.cut_off)
                || servers.loses_confirmations && has("Nats-Last-Consumer")
                || servers.loses_text.is_some_and(has)
                || servers
                    .loses_subject
                    .is_some_and(|it| subject.as_bytes().starts_with(it.as_bytes()))
                || servers.deaf.contains(&to)
                || servers.island.contains(&from) != servers.island.contains(&to)
                || of_meta && either(&servers.behind)
                || servers.loses_catchups && subject.as_bytes().starts_with(b"$JSC.") && !compares
                || servers.loses_sync_replies.contains(&to)
                    && subject.as_bytes().starts_with(b"$JSC.R.")
                || servers.loses_additions && adds_a_peer(payload)
            {
                return;
            }
            if subject.as_bytes().starts_with(b"$JSC.SERVICE") && has("reset_seq") {
                servers.reset_responses.push((to, event.clone()));
            }
            if let Some((_, late)) = servers.late.as_mut().filter(|late| of_meta && late.0 == to) {
                return late.push_back(event);
            }
        }
        if let (Event::Written { .. }, Some(&time)) = (&event, servers.write_times.get(&to)) {
            return servers.queue_after(time, to, event);
        }
        match &mut servers.slow_disk {
            Some((slow, held)) if *slow == to && matches!(event, Event::Written { .. }) => {
                held.push(event)
            }
            _ => servers.queue(to, event),
        }
    }
}

impl Rig {
    fn note(&mut self, at: usize, group: Option<GroupId>, report: &Report) {
        match (group, report) {
            (Some(group), Report::Role { role, .. }) => {
                *self.elections.entry(at).or_default() += usize::from(*role == Role::Leader);
                self.elected.extend((*role == Role::Leader).then_some(at));
                _ = self.groups[at].roles.insert(group, *role)
            }
            (_, Report::Members { members, committed: true }) => {
                self.reported_members.insert(at, members.len());
            }
            (Some(META), Report::SnapshotRefused(_)) => self.refused_snapshots += 1,
            (_, Report::Stuck(why)) => self.stuck.push(why.to_string()),
            (_, Report::WentBack { .. }) => self.went_back += 1,
            (_, Report::Differs { .. }) => panic!("{group:?}: {report:?}"),
            // A removed member may respond once more.
            (_, Report::StoodAside(_) | Report::Refused { .. })
                if !format!("{report:?}").contains("is not a member") =>
            {
                self.complaints.push(format!("{} {group:?}: {report:?}", server_name(at)));
            }
            _ => {}
        }
    }
}

impl Servers {
    /// Ends a load before the corrupt record, or fails it.
    fn hide_corrupt_record(&mut self, at: usize, mut command: Command) -> Option<Command> {
        let Some((_, name, corrupt)) = self.corrupt_record.clone().filter(|it| it.0 == at) else {
            return Some(command);
        };
        let is_hit = |group: &GroupId| self.groups[at].open.get(group) == Some(&name);
        match &mut command {
            Command::Load { id, group, first, .. } if is_hit(group) && *first == corrupt => {
                let damage = Damage { file: "log".into(), offset: None, what: "corrupt".into() };
                self.queue(at, Event::LoadFailed { load: *id, failure: Failure::Damaged(damage) });
                return None;
            }
            Command::Load { group, first, last, .. } if is_hit(group) && *first < corrupt => {
                *last = corrupt.previous().min(*last);
            }
            Command::Write { group, change: LogChange::Append { index, .. }, .. }
                if is_hit(group) && *index == corrupt =>
            {
                self.corrupt_record = None;
            }
            _ => {}
        }
        Some(command)
    }
}

fn adds_a_peer(payload: &Bytes) -> bool {
    let entry = AppendEntry::decode(payload).ok();
    entry.is_some_and(|entry| entry.entries.iter().any(|part| part.kind == EntryKind::AddPeer))
}

fn meta_name() -> GroupName {
    GroupName::new("_meta_").expect("a valid name")
}

/// Starting, stopping and the network.
impl Servers {
    /// Creates stopped servers in the cluster `C`.
    fn with_meta(count: usize, meta: MetaConfig) -> Self {
        let meta = GroupKind::Meta(MetaConfig { cluster: "C".into(), ..meta });
        let mut servers = Self::stopped(count, [(meta_name().to_string(), meta)]);
        servers.now = Time::from_nanos(1_767_225_600_000_000_000);
        (servers.groups, servers.erased) = (vec![Groups::default(); count], vec![0; count]);
        // Replicas are compared during every test.
        for server in &mut servers.servers {
            server.config.timers.comparison_rest = Duration::from_secs(2);
        }
        servers
    }

    /// Starts servers, and waits for a meta leader.
    pub(crate) fn led(count: usize) -> Self {
        Self::led_with(count, MetaConfig::default())
    }

    pub(crate) fn led_with(count: usize, meta: MetaConfig) -> Self {
        let mut servers = Self::with_meta(count, meta);
        servers.start_each(0..count);
        servers.await_leader();
        servers
    }

    /// Like [`led`](Self::led), with a meta group that may have nats-servers as members.
    pub(crate) fn led_shared(count: usize) -> Self {
        let mut servers = Self::with_meta(count, MetaConfig::default());
        for server in &mut servers.servers {
            server.setup.shared.push(jetwake::node::SharedGroup { group: META, sync: None });
        }
        servers.start_each(0..count);
        servers.await_leader();
        servers
    }

    pub(crate) fn start(&mut self, at: usize) {
        self.start_without_disk(at);
        self.open_disk(at);
        self.run();
    }

    pub(crate) fn start_without_disk(&mut self, at: usize) {
        self.servers[at].config.seed += 100;
        if let Some(resident) = self.resident {
            self.servers[at].setup.options.resident_messages = resident;
        }
        self.create_node(at);
        self.start_serving(at);
    }

    /// Kills a server's process. Its disk stays.
    pub(crate) fn stop(&mut self, at: usize) {
        self.kill(at);
        self.groups[at] = Groups::default();
        self.close_connection(at);
    }

    pub(crate) fn start_each(&mut self, servers: impl IntoIterator<Item = usize>) {
        servers.into_iter().for_each(|at| self.start(at));
    }

    pub(crate) fn stop_each(&mut self, servers: impl IntoIterator<Item = usize>) {
        servers.into_iter().for_each(|at| self.stop(at));
    }

    /// Stops these servers and starts them again, without letting time pass.
    pub(crate) fn restart_each(&mut self, servers: impl IntoIterator<Item = usize> + Clone) {
        self.stop_each(servers.clone());
        self.start_each(servers);
    }

    /// Restarts every server after a snapshot of the meta group.
    pub(crate) fn restart(&mut self) {
        self.snapshot_meta(0..self.count());
        self.restart_as_they_are();
    }

    /// Restarts every server without a snapshot.
    pub(crate) fn restart_as_they_are(&mut self) {
        self.restart_each(0..self.count());
        self.await_leader();
        self.wait(Duration::from_secs(3));
    }

    /// Restarts every server with these limits.
    pub(crate) fn restart_within(&mut self, limits: &Limits) {
        self.servers.iter_mut().for_each(|server| server.config.limits = limits.clone());
        self.restart_as_they_are();
    }

    /// Restarts every server with limits that its disk exceeds, and checks that none leads.
    pub(crate) fn restart_in_vain(&mut self, limits: &Limits) {
        self.servers.iter_mut().for_each(|server| server.config.limits = limits.clone());
        self.restart_each(0..self.count());
        self.wait(Duration::from_secs(60));
        assert_eq!(self.leader(), None);
    }

    /// Partitions a server from the others, or ends that.
    pub(crate) fn cut_off(&mut self, at: usize, cut_off: bool) {
        _ = if cut_off { self.cut_off.insert(at) } else { self.cut_off.remove(&at) };
    }

    /// Runs `meanwhile`, and only then completes the log writes that a server has begun.
    pub(crate) fn with_slow_disk(&mut self, at: usize, meanwhile: impl FnOnce(&mut Self)) {
        self.slow_disk = Some((at, Vec::new()));
        meanwhile(self);
        let held = self.slow_disk.take().into_iter().flat_map(|(_, held)| held);
        held.for_each(|event| self.queue(at, event));
        self.run();
    }

    /// Runs `meanwhile` while a server's process is paused. The messages to it are lost.
    pub(crate) fn with_pause(&mut self, at: usize, meanwhile: impl FnOnce(&mut Self)) {
        let (node, groups) = (self.servers[at].node.take(), std::mem::take(&mut self.groups[at]));
        meanwhile(self);
        (self.servers[at].node, self.groups[at]) = (node, groups);
    }

    /// The number of groups that a server leads.
    pub(crate) fn leaderships(&self, at: usize) -> usize {
        self.groups[at].roles.values().filter(|role| **role == Role::Leader).count()
    }

    /// Delays the messages of the meta group to a server from now on.
    pub(crate) fn delay_meta(&mut self, at: usize) {
        self.late = Some((at, VecDeque::new()));
    }

    /// Delivers the delayed messages one by one, and ends the delay.
    pub(crate) fn let_meta_arrive(&mut self) {
        let (at, messages) = self.late.take().expect("messages are delayed");
        messages.into_iter().for_each(|message| self.handle(at, message));
    }

    /// Delivers the first delayed message.
    pub(crate) fn let_one_of_meta_arrive(&mut self) {
        let (at, messages) = self.late.as_mut().expect("messages are delayed");
        let (at, message) = (*at, messages.pop_front().expect("a delayed message"));
        self.handle(at, message);
    }

    #[track_caller]
    pub(crate) fn wait_for(&mut self, what: &str, holds: impl Fn(&Self) -> bool) {
        let held = self.wait_within(Duration::from_secs(60), holds);
        assert!(held, "a minute passed before {what}; {:?}", self.complaints);
    }

    /// Gives a server these tags, and reports that to every server at once.
    pub(crate) fn tag(&mut self, at: usize, tags: &[&str]) {
        let setup = &mut self.servers[at].setup;
        if setup.shared.is_empty() {
            let server = setup.options.server.get_or_insert_default();
            server.tags = tags.iter().map(|tag| (*tag).into()).collect();
            let event = jetwake::event::ClientEvent::Capacity(server.clone().into());
            self.queue(at, Event::Client(event));
        }
        self.tag_in(at, "C", tags);
    }

    /// Reports to every server that one is in this cluster and has these tags.
    pub(crate) fn tag_in(&mut self, at: usize, cluster: &str, tags: &[&str]) {
        let (peer, room) = (self.peer(at), ByteCount::new(1 << 40));
        let server = Box::new(Server {
            name: server_name(at),
            cluster: cluster.into(),
            tags: tags.iter().map(|tag| (*tag).into()).collect(),
            resources: Some(Resources { memory: room, disk: room, replicated_assets: 0 }),
            ..Server::default()
        });
        for to in 0..self.count() {
            self.queue(to, Event::ServerTold { peer, server: server.clone() });
        }
        self.run();
    }
}

/// Leaders, members and assignments.
impl Servers {
    /// The first server that leads the group which `group` finds on it.
    fn leader_of(&self, group: impl Fn(usize) -> Option<GroupId>) -> Option<(usize, GroupId)> {
        let mut members = (0..self.count()).filter_map(|at| Some((at, group(at)?)));
        members.find(|(at, group)| self.groups[*at].roles.get(group) == Some(&Role::Leader))
    }

    #[track_caller]
    fn await_leader_of(
        &mut self,
        group: impl Fn(&Self, usize) -> Option<GroupId>,
    ) -> (usize, GroupId) {
        let leader = |servers: &Self| servers.leader_of(|at| group(servers, at));
        self.wait_for("a leader", |servers| leader(servers).is_some());
        leader(self).expect("a leader")
    }

    /// The number of members in a leader's group; `None` during a membership change.
    fn members(&self, (at, group): (usize, GroupId)) -> Option<usize> {
        let status = self.node(at).status(group)?;
        status.change.is_none().then_some(status.members.len())
    }

    /// The meta leader, if there is one.
    pub(crate) fn leader(&self) -> Option<usize> {
        Some(self.leader_of(|_| Some(META))?.0)
    }

    #[track_caller]
    pub(crate) fn meta_leader(&self) -> usize {
        self.leader().expect("the meta group has a leader")
    }

    #[track_caller]
    pub(crate) fn await_leader(&mut self) -> usize {
        self.await_leader_of(|_, _| Some(META)).0
    }

    /// A stream's group on a server, if it runs there.
    pub(crate) fn group(&self, at: usize, stream: &str) -> Option<GroupId> {
        self.servers[at].node.as_ref()?.assigned_stream(&key(stream))
    }

    pub(crate) fn stream_leader(&self, stream: &str) -> Option<usize> {
        Some(self.leader_of(|at| self.group(at, stream))?.0)
    }

    #[track_caller]
    pub(crate) fn await_stream_leader(&mut self, stream: &str) -> (usize, GroupId) {
        self.await_leader_of(|servers, at| servers.group(at, stream))
    }

    pub(crate) fn members_of_stream(&self, stream: &str) -> Option<usize> {
        self.members(self.leader_of(|at| self.group(at, stream))?)
    }

    /// A consumer's group on a server, if it runs there.
    pub(crate) fn consumer_group(&self, at: usize, stream: &str, name: &str) -> Option<GroupId> {
        self.servers[at].node.as_ref()?.assigned_consumer(&key(stream), name)
    }

    pub(crate) fn consumer_runs(&self, at: usize, stream: &str, name: &str) -> bool {
        self.consumer_group(at, stream, name).is_some()
    }

    pub(crate) fn consumer_leader(&self, stream: &str, name: &str) -> Option<usize> {
        Some(self.leader_of(|at| self.consumer_group(at, stream, name))?.0)
    }

    #[track_caller]
    pub(crate) fn await_consumer_leader(&mut self, stream: &str, name: &str) -> (usize, GroupId) {
        self.await_leader_of(|servers, at| servers.consumer_group(at, stream, name))
    }

    pub(crate) fn members_of_consumer(&self, stream: &str, name: &str) -> Option<usize> {
        self.members(self.leader_of(|at| self.consumer_group(at, stream, name))?)
    }

    /// A stream's assignment, as a server knows it.
    pub(crate) fn assigned(&self, at: usize, stream: &str) -> Option<StreamAssignment> {
        let assignments = self.servers[at].node.as_ref()?.assignments()?;
        Some(assignments.stream(&key(stream))?.assignment.clone())
    }

    /// The servers in a stream's assignment, in its order.
    pub(crate) fn assigned_servers(&self, at: usize, stream: &str) -> Vec<usize> {
        let peers = self.assigned(at, stream).map(|there| there.group.peers).unwrap_or_default();
        peers.into_iter().filter_map(|peer| self.index_of(peer)).collect()
    }

    /// A consumer's assignment, as a server knows it.
    pub(crate) fn assigned_consumer(
        &self,
        at: usize,
        stream: &str,
        name: &str,
    ) -> Option<ConsumerAssignment> {
        let assignments = self.servers[at].node.as_ref()?.assignments()?;
        Some(assignments.stream(&key(stream))?.consumer(name)?.assignment.clone())
    }

    /// Whether all groups on a server are healthy.
    pub(crate) fn healthy(&self, at: usize) -> bool {
        let health = |group: &GroupId| self.node(at).health(*group, self.now);
        let mut groups = self.groups[at].open.keys().chain([&META]);
        groups.all(|group| health(group).is_some_and(|health| health.is_healthy()))
    }
}

/// Requests.
impl Servers {
    /// Takes the answer to a request, if it has arrived.
    pub(crate) fn answer(&mut self, id: RequestId) -> Option<Value> {
        match self.answers.remove(&id)? {
            Answer::Json(json) => Some(serde_json::from_slice(&json).expect("JSON")),
            other => panic!("{other:?}"),
        }
    }

    /// Passes a request to a group on a server, and waits for the answer.
    pub(crate) fn call(&mut self, (at, group): (usize, GroupId), request: Request) -> Value {
        let id = self.ask(at, group, request);
        self.wait_for("an answer", |servers| servers.answers.contains_key(&id));
        self.answer(id).expect("an answer")
    }

    /// Sends a request below `$JS.API.` to the meta leader.
    pub(crate) fn api(&mut self, subject: &str, payload: &str) -> Value {
        self.api_of("$G", subject, payload)
    }

    pub(crate) fn api_of(&mut self, account: &str, subject: &str, payload: &str) -> Value {
        self.call((self.meta_leader(), META), api_of(account, subject, payload))
    }

    /// Like [`api`](Self::api), but returns only the error code.
    pub(crate) fn refused(&mut self, subject: &str, payload: &str) -> Option<u64> {
        code(&self.api(subject, payload))
    }

    /// Proposes a raw entry of the meta group, as a server of another version would.
    pub(crate) fn propose(&mut self, entry: Bytes) {
        let done = self.call((self.meta_leader(), META), Request::Forward { payload: entry });
        assert_eq!(done["success"], true, "{done}");
        self.wait(Duration::from_secs(2));
    }

    pub(crate) fn publish(&mut self, stream: &str, subject: &str, payload: &str) -> Value {
        self.ask_stream(stream, published(subject, payload))
    }

    /// Sends a request to a stream's leader.
    pub(crate) fn ask_stream(&mut self, stream: &str, request: Request) -> Value {
        let leader = self.await_stream_leader(stream);
        self.call(leader, request)
    }

    /// The info of a server's replica of a stream.
    pub(crate) fn stream_info(&mut self, at: usize, stream: &str) -> Value {
        self.call((at, self.group(at, stream).expect("a replica")), Request::Info)
    }

    /// The info of a consumer's leader.
    pub(crate) fn consumer_info(&mut self, stream: &str, name: &str) -> Value {
        let leader = self.await_consumer_leader(stream, name);
        self.call(leader, Request::Info)
    }

    /// Sends an action to a consumer's leader.
    pub(crate) fn step(&mut self, stream: &str, name: &str, action: ConsumerAction) -> Value {
        let leader = self.await_consumer_leader(stream, name);
        self.call(leader, Request::Consumer(action))
    }

    /// Makes a server's replica of a consumer take a snapshot.
    pub(crate) fn snapshot_consumer(&mut self, at: usize, stream: &str, name: &str) {
        let group = self.consumer_group(at, stream, name).expect("a replica");
        let done = self.call((at, group), Request::Snapshot);
        assert!(done["compacted"].as_u64().is_some_and(|through| through > 0), "{done}");
    }
}

/// Disks.
impl Servers {
    pub(crate) fn disk(&self, at: usize) -> &MemoryDisk {
        &self.servers[at].disk
    }

    /// Replaces a stopped server's disk by the meta group's part of another disk.
    pub(crate) fn restore_meta(&mut self, at: usize, mut disk: MemoryDisk) {
        assert!(self.servers[at].node.is_none(), "the server is stopped");
        let others: Vec<_> = disk.groups().filter(|name| **name != meta_name()).cloned().collect();
        others.into_iter().for_each(|name| _ = disk.perform(Command::EraseGroup(name)));
        self.servers[at].disk = disk;
    }

    /// Empties a stopped server's disk.
    pub(crate) fn lose_disk(&mut self, at: usize) {
        self.restore_meta(at, MemoryDisk::new());
    }

    /// Removes all but the meta group from a stopped server's disk.
    pub(crate) fn keep_meta_alone(&mut self, at: usize) {
        self.restore_meta(at, self.disk(at).clone());
    }

    /// The number of messages on a server's disk, if the stream runs there.
    pub(crate) fn stored(&self, at: usize, stream: &str) -> Option<usize> {
        let name = self.groups[at].open.get(&self.group(at, stream)?)?;
        Some(self.disk(at).store(name)?.messages.len())
    }

    /// The groups on a server's disk, without the meta group.
    pub(crate) fn on_disk(&self, at: usize) -> Vec<String> {
        let others = self.disk(at).groups().filter(|name| **name != meta_name());
        others.map(GroupName::to_string).collect()
    }

    pub(crate) fn erased(&self, at: usize) -> usize {
        self.erased[at]
    }

    /// The open groups of a server in the order of their names, without the meta group.
    pub(crate) fn open_groups(&self, at: usize) -> Vec<String> {
        let names: BTreeSet<_> = self.groups[at].open.values().map(GroupName::to_string).collect();
        names.into_iter().collect()
    }

    /// The groups that a server has opened since it started, without the meta group.
    pub(crate) fn opened(&self, at: usize) -> Vec<String> {
        self.groups[at].opened.iter().map(GroupName::to_string).collect()
    }

    pub(crate) fn has_meta_snapshot(&self, at: usize) -> bool {
        self.disk(at).log(&meta_name()).is_some_and(|log| log.snapshot.is_some())
    }

    /// Makes the meta leader take a snapshot, and reads it from its disk.
    pub(crate) fn meta_snapshot(&mut self) -> MetaSnapshot {
        let (leader, name) = (self.meta_leader(), meta_name());
        self.snapshot_meta([leader]);
        let Some(Log { snapshot: Some(snapshot), .. }) = self.disk(leader).log(&name) else {
            panic!("the meta leader has no snapshot")
        };
        let snapshot = RaftSnapshot::decode(&snapshot.file, &name).expect("an intact file");
        MetaSnapshot::decode(&snapshot.data, &Limits::default()).expect("a valid snapshot")
    }
}

fn bytes(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

/// A request to publish a message without a header.
pub(crate) fn published(subject: &str, payload: &str) -> Request {
    Request::Publish { subject: bytes(subject), header: Bytes::new(), payload: bytes(payload) }
}

/// A request below `$JS.API.` in the global account.
pub(crate) fn api(subject: &str, payload: &str) -> Request {
    api_of("$G", subject, payload)
}

fn api_of(account: &str, subject: &str, payload: &str) -> Request {
    let client = format!(r#"{{"acc":"{account}","cluster":"C"}}"#).into();
    Request::Api { client, subject: format!("$JS.API.{subject}").into(), payload: bytes(payload) }
}

impl Servers {
    /// Restarts the servers on disks without generations. A replica that halts there stays halted.
    pub(crate) fn restart_without_generations(&mut self) {
        self.servers.iter_mut().for_each(|server| server.setup.disk.generations = false);
        self.restart_as_they_are();
        self.wait(Duration::from_secs(30));
    }
}
