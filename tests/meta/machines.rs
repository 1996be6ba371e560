//! Placed state machines and the relay, on nodes from `Node::start`.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use jetwake::command::{Relayed, Report, RequestError, Success};
use jetwake::config::MetaConfig;
use jetwake::event::{Address, ClientEvent, GroupChange, GroupPlacement, Routed, Task};
use jetwake::ids::{ByteCount, GroupName, Index};
use jetwake::internals::health::Checkup;
use jetwake::internals::names::Names;
use jetwake::machine::{Adapter, OutputCodec, RestoreError, StateMachine, kind_tag};
use jetwake::machine::{SessionId, SessionOutput, Sessions};
use jetwake::time::Duration;
use jetwake::{Command, Event, GroupId, GroupKind, Node, Request, RequestId, Setup, Timers};
use jetwake_sim::Dice;

use crate::cluster::{Cluster, Hooks, server_name};
use crate::rig::{META, api, published};

const SECOND: Duration = Duration::from_secs(1);

/// The concatenation of all entries.
struct Tape(Vec<u8>);

impl StateMachine for Tape {
    type Output = usize;

    fn apply(&mut self, _: Index, entry: &[u8]) -> usize {
        self.0.extend(entry);
        self.0.len()
    }

    fn snapshot(&self) -> Vec<u8> {
        self.0.clone()
    }

    fn restore(&mut self, snapshot: &[u8]) -> Result<(), RestoreError> {
        self.0 = snapshot.into();
        Ok(())
    }

    fn answer_query(&self, _: &[u8]) -> Result<Vec<u8>, RestoreError> {
        Ok(self.0.clone())
    }
}

#[derive(Default)]
struct Hosts {
    asked_for_restart: Vec<usize>,
    /// Each server's replica of the only placed group.
    adapters: BTreeMap<usize, Adapter<Sessions<Tape>>>,
    /// The capacity of the sessions that are opened next.
    capacity: usize,
    stalled: BTreeMap<usize, Vec<Command>>,
    results: BTreeMap<RequestId, Result<Relayed, RequestError>>,
    /// Loses, repeats and delays the relay's messages.
    dice: Option<Dice>,
    /// Servers that reach only each other.
    island: BTreeSet<usize>,
    /// The server that is killed when it is about to open a group.
    doomed: Option<usize>,
}

type Servers = Cluster<Hosts>;

impl Hooks for Hosts {
    fn intercept(servers: &mut Servers, at: usize, command: Command) -> Option<Command> {
        if matches!(command, Command::OpenGroup { .. })
            && servers.doomed.take_if(|it| *it == at).is_some()
        {
            servers.kill(at);
            return None;
        }
        if let Command::OpenGroup { group, .. } = command
            && servers.node(at).placed_as(group).is_some()
        {
            let sessions = Sessions::new(Tape(Vec::new()), servers.capacity);
            let adapter = Adapter::new(group, sessions, &servers.node(at).config().limits);
            servers.queue(at, adapter.started(ByteCount::new(1 << 20)));
            servers.adapters.insert(at, adapter);
        }
        Some(command)
    }

    fn perform(servers: &mut Servers, at: usize, command: Command) {
        if let Command::Report { report: Report::NeedsRestart, .. } = command {
            servers.asked_for_restart.push(at);
        } else if let Command::Relayed { id, result } = command {
            assert_eq!(servers.results.insert(id, result), None);
        } else if let Some(held) = servers.stalled.get_mut(&at) {
            held.push(command);
        } else if let Some(adapter) = servers.adapters.get_mut(&at) {
            adapter.perform(command);
            let events: Vec<_> = std::iter::from_fn(|| adapter.poll()).collect();
            events.into_iter().for_each(|event| servers.queue(at, event));
        }
    }

    fn route(servers: &mut Servers, from: usize, to: usize, event: Event) {
        if servers.island.contains(&from) != servers.island.contains(&to) {
            return;
        }
        let is_relay = matches!(&event, Event::Received { subject, .. } if subject.as_bytes().starts_with(b"$JSC.RELAY."));
        let Some(dice) = servers.dice.as_mut().filter(|_| is_relay) else {
            return servers.queue(to, event);
        };
        let copies = [(950_000, SECOND / 50), (300_000, SECOND * 20)].map(|(chance, most)| {
            dice.chance(chance).then(|| dice.duration(&(Duration::ZERO..most)))
        });
        copies
            .into_iter()
            .flatten()
            .for_each(|delay| servers.queue_after(delay, to, event.clone()));
    }
}

fn tape() -> Address {
    Address::Placed("tape".into(), "a".into())
}

fn on(at: usize) -> GroupPlacement {
    GroupPlacement::replicas(1).tag(server_name(at))
}

impl Servers {
    fn with_tape(count: usize, placement: GroupPlacement) -> Self {
        let mut servers = Self::stopped(
            count,
            [(
                "_meta_".into(),
                GroupKind::Meta(MetaConfig { cluster: "C".into(), ..MetaConfig::default() }),
            )],
        );
        servers.wait(SECOND);
        (0..count).for_each(|at| servers.start(at));
        servers.wait(SECOND * 15);
        servers.manage(GroupChange::Create(placement));
        servers.wait(SECOND * 2);
        servers
    }

    /// Starts or restarts a server, always with the same seed.
    fn start(&mut self, at: usize) {
        self.kill(at);
        let mut setup = Setup::default();
        setup.sharding.count = self.servers[at].shards;
        setup.options.clients = Some(Default::default());
        setup.options.server.get_or_insert_default().tags = vec![kind_tag("tape"), server_name(at)];
        self.servers[at].node =
            Some(Node::start(self.now, self.servers[at].config.clone(), &setup).unwrap());
        self.queue(at, Event::Client(ClientEvent::Connected { max_payload: 1 << 20 }));
        self.open_disk(at);
    }

    fn relay(&mut self, at: usize, to: Address, task: Task) -> Result<Relayed, RequestError> {
        let id = self.next_request();
        self.handle(at, Event::Relay { id, to, task });
        self.wait_within(Timers::default().lost_quorum, |it| it.results.contains_key(&id));
        self.results.remove(&id).expect("a result in time")
    }

    fn try_manage(&mut self, change: GroupChange) -> Result<Relayed, RequestError> {
        let change = Routed::Manage { kind: "tape".into(), name: "a".into(), change };
        self.relay(0, Address::Meta, Task::Request(Request::Routed(change)))
    }

    fn manage(&mut self, change: GroupChange) {
        self.try_manage(change).unwrap();
    }

    fn propose(
        &mut self,
        at: usize,
        entry: impl Into<Bytes>,
    ) -> Result<SessionOutput<usize>, RequestError> {
        match self.relay(at, tape(), Task::Propose(entry.into()))? {
            Relayed::Applied { output, .. } => {
                Ok(OutputCodec::serde().decode(&output.unwrap()).unwrap())
            }
            other => panic!("{other:?}"),
        }
    }

    fn open_session(&mut self) -> SessionId {
        let Ok(SessionOutput::Opened(session)) = self.propose(0, SessionId::OPEN) else {
            panic!("no session")
        };
        session
    }

    fn replicas(&self) -> impl Iterator<Item = (usize, GroupId)> {
        (0..self.count())
            .filter_map(|at| Some((at, self.servers[at].node.as_ref()?.replica(&tape())?)))
    }

    fn hosts(&self) -> Vec<usize> {
        self.replicas().map(|(at, _)| at).collect()
    }

    fn leader(&self) -> (usize, GroupId) {
        self.replicas()
            .find(|(at, it)| self.node(*at).leadership(*it).unwrap().takes_proposals)
            .expect("a leader")
    }

    fn resume(&mut self, at: usize) {
        self.stalled.remove(&at).into_iter().flatten().for_each(|it| Hosts::perform(self, at, it));
    }
}

#[test]
fn a_session_depends_only_on_the_log_of_its_own_group() {
    let mut servers = Servers::with_tape(3, GroupPlacement::replicas(3));
    let (evicted, kept) = (servers.open_session(), servers.open_session());
    assert_eq!(servers.propose(1, evicted.entry(1, b"x")), Ok(SessionOutput::Expired));
    servers.capacity = 9;
    (0..3).for_each(|at| servers.start(at));
    servers.wait(SECOND * 20);
    servers.open_session();
    assert_eq!(servers.propose(1, kept.entry(1, b"x")), Ok(SessionOutput::Applied(1)));

    servers.manage(GroupChange::Delete);
    assert!(matches!(servers.propose(1, "x"), Err(RequestError::Refused(_))));
    servers.manage(GroupChange::Create(on(2)));
    let _ = [servers.open_session(), servers.open_session()];
    assert_eq!(servers.propose(1, kept.entry(2, b"x")), Ok(SessionOutput::Expired));
}

#[test]
fn an_emptied_only_replica_waits_for_a_rescue() {
    let mut servers = Servers::with_tape(3, on(2));
    servers.open_session();
    servers.servers[2].disk = Default::default();
    servers.start(2);
    servers.wait(SECOND * 60);
    assert!(servers.propose(0, SessionId::OPEN).is_err());
    servers.ask(0, META, Request::Rescue { confirm: true, group: None });
    servers.wait(SECOND * 5);
    servers.open_session();
}

#[test]
fn a_kill_during_the_creation_of_an_only_replica_needs_no_rescue() {
    let mut servers = Servers::with_tape(3, on(0));
    servers.manage(GroupChange::Delete);
    servers.doomed = Some(2);
    _ = servers.try_manage(GroupChange::Create(on(2)));
    servers.wait(SECOND * 15);
    assert_eq!(servers.doomed, None);
    servers.start(2);
    servers.wait(SECOND * 15);
    servers.open_session();
}

#[test]
fn a_session_opens_while_a_member_is_down() {
    let mut servers = Servers::with_tape(3, GroupPlacement::replicas(3));
    servers.kill(2);
    (0..2).for_each(|at| servers.start(at));
    servers.wait(SECOND * 30);
    assert!(servers.open_session().0 >= 1 << 51);
}

#[test]
fn a_stalled_replica_neither_keeps_nor_wins_the_leadership() {
    let mut servers = Servers::with_tape(3, GroupPlacement::replicas(3));
    let (slow, _) = servers.leader();
    servers.stalled.insert(slow, Vec::new());
    assert_eq!(servers.propose(slow, "x"), Err(RequestError::Unknown));
    for length in 2..12 {
        let (leader, group) = servers.leader();
        match length % 2 {
            0 => _ = servers.ask(leader, group, Request::StepDown { to: Some(servers.peer(slow)) }),
            _ => servers.start(leader),
        }
        assert!(!servers.wait_within(SECOND * 15, |it| {
            it.replicas().any(|(at, group)| {
                it.node(at).leadership(group).unwrap().leader == Some(it.peer(slow))
            })
        }));
        assert_eq!(servers.propose(slow, "x"), Ok(SessionOutput::Applied(length)));
    }
    servers.resume(slow);
    let (leader, group) = servers.leader();
    servers.wait(SECOND);
    servers.ask(leader, group, Request::StepDown { to: Some(servers.peer(slow)) });
    assert_eq!(servers.leader().0, slow);
}

#[test]
fn replicas_that_are_all_stalled_keep_their_leader() {
    let mut servers = Servers::with_tape(3, GroupPlacement::replicas(3));
    let (leader, group) = servers.leader();
    let before = servers.node(leader).leadership(group);
    servers.stalled.extend((0..3).map(|at| (at, Vec::new())));
    assert_eq!(servers.propose(0, "x"), Err(RequestError::Unknown));
    servers.wait(SECOND * 30);
    assert_eq!(servers.node(leader).leadership(group), before);
}

#[test]
fn a_move_waits_for_the_applied_state_and_can_be_cancelled_or_redirected() {
    use GroupChange::{CancelMove, Update};
    for (changes, host) in [
        (vec![], 1),
        (vec![CancelMove], 0),
        (vec![Update(on(0))], 0),
        (vec![Update(on(2))], 2),
        (vec![Update(on(2)), CancelMove], 0),
    ] {
        let mut servers = Servers::with_tape(3, on(0));
        servers.propose(0, "x").unwrap();
        servers.stalled.insert(1, Vec::new());
        servers.manage(Update(on(1)));
        servers.wait(SECOND * 60);
        assert_eq!(servers.hosts(), [0, 1]);
        assert_eq!(servers.node(0).status(servers.leader().1).unwrap().members, [servers.peer(0)]);
        assert_eq!(servers.propose(1, "x"), Ok(SessionOutput::Applied(2)));
        // Each change is repeated before it can complete.
        for change in changes.iter().chain(&changes).cloned() {
            let change = Routed::Manage { kind: "tape".into(), name: "a".into(), change };
            servers.queue_request(0, META, Request::Routed(change));
        }
        servers.wait(SECOND);
        servers.resume(1);
        servers.wait(SECOND * 30);
        assert_eq!(servers.hosts(), [host], "{changes:?}");
        assert_eq!(servers.propose(1, "x"), Ok(SessionOutput::Applied(3)));
    }
}

#[test]
fn scaling_down_waits_for_a_replica_that_has_applied_the_state() {
    let mut servers = Servers::with_tape(3, GroupPlacement::replicas(3));
    servers.stalled.extend((0..3).map(|at| (at, Vec::new())));
    servers.propose(0, "x").unwrap_err();
    servers.manage(GroupChange::Update(GroupPlacement::replicas(1)));
    servers.wait(SECOND * 30);
    assert_eq!(servers.hosts().len(), 3);
    (0..3).for_each(|at| servers.resume(at));
    assert!(servers.wait_within(SECOND * 30, |it| it.hosts().len() == 1));
}

#[test]
fn scaling_down_keeps_the_leader_and_drops_a_failed_replica() {
    for place in 0..3 {
        let mut servers = Servers::with_tape(5, GroupPlacement::replicas(3));
        let (hosts, (leader, group)) = (servers.hosts(), servers.leader());
        let (kept, failed) = (hosts[place], hosts[(place + 1) % 3]);
        if leader != kept {
            servers.ask(leader, group, Request::StepDown { to: Some(servers.peer(kept)) });
        }
        let to = (0..5).find(|at| !hosts.contains(at)).map(|at| servers.peer(at));
        hosts.iter().for_each(|at| _ = servers.ask(*at, META, Request::StepDown { to }));
        servers.adapters.get_mut(&failed).unwrap().fail("full".into());
        servers.propose(0, "x").unwrap();
        servers.wait(SECOND * 5);
        servers.manage(GroupChange::Update(GroupPlacement::replicas(1)));
        servers.wait(SECOND * 30);
        assert_eq!(servers.hosts(), [kept]);
    }
}

#[test]
fn the_health_of_a_halted_replica_names_the_restart_that_it_needs() {
    let mut servers = Servers::with_tape(3, GroupPlacement::replicas(3));
    let (leader, _) = servers.leader();
    let (failed, group) = servers.replicas().find(|(at, _)| *at != leader).unwrap();
    servers.adapters.get_mut(&failed).unwrap().fail("full".into());
    servers.propose(leader, "x").unwrap();
    servers.wait(SECOND * 5);
    let (node, mut names) = (servers.node(failed), Names::new(servers.node(failed)));
    names.opened(node, group, &GroupName::new("P").unwrap());
    let findings = Checkup::new(node, &names, servers.now).findings();
    let names_it = |it: &String| it.contains("halted") && it.ends_with(": restart the server");
    assert!(findings.iter().any(names_it), "{findings:?}");
    assert_eq!(servers.asked_for_restart, [failed]);
}

#[test]
fn a_leader_that_stalls_in_a_query_hands_over() {
    let mut servers = Servers::with_tape(3, GroupPlacement::replicas(3));
    let (slow, group) = servers.leader();
    servers.stalled.insert(slow, Vec::new());
    assert_eq!(
        servers.relay(slow, tape(), Task::Query(Bytes::new())),
        Ok(Relayed::Answer(Bytes::new()))
    );
    assert!(!servers.node(slow).keeps_up(group));
    servers.resume(slow);
    servers.run();
    assert!(servers.node(slow).keeps_up(group));
}

#[test]
fn a_replica_that_waits_for_its_turn_to_join_does_not_keep_up() {
    let mut servers = Servers::with_tape(3, GroupPlacement::replicas(1));
    let (first, _) = servers.leader();
    servers.propose(first, "x").unwrap();
    servers.stalled.extend((0..3).filter(|at| *at != first).map(|at| (at, Vec::new())));
    servers.manage(GroupChange::Update(GroupPlacement::replicas(3)));
    servers.wait(SECOND * 8);
    assert!(
        servers.replicas().all(|(at, group)| servers.node(at).keeps_up(group) == (at == first))
    );
}

/// The numbers that must be stored, and those that may be.
#[derive(Default)]
struct Expected(BTreeSet<u8>, BTreeSet<u8>);

impl Expected {
    fn note<T>(&mut self, number: u8, result: &Result<T, RequestError>) {
        self.0.extend(result.is_ok().then_some(number));
        self.1.extend(matches!(result, Ok(_) | Err(RequestError::Unknown)).then_some(number));
    }

    fn check(&self, stored: &[u8]) {
        let distinct = BTreeSet::from_iter(stored.iter().copied());
        assert!(
            distinct.len() == stored.len()
                && distinct.is_superset(&self.0)
                && distinct.is_subset(&self.1),
            "{stored:?}"
        );
    }
}

#[test]
fn relayed_tasks_take_effect_at_most_once_through_moves_restarts_and_an_unreliable_network() {
    let (stream, consumer) =
        (|| Address::Stream("S".into()), || Address::Consumer("S".into(), "C".into()));
    for seed in 0..4 {
        let (mut servers, mut dice) =
            (Servers::with_tape(4, GroupPlacement::replicas(1 + seed as u8 % 3)), Dice::new(seed));
        let call = |servers: &mut Servers, subject, body| {
            servers.relay(0, Address::Meta, Task::Request(api(subject, body)))
        };
        call(&mut servers, "STREAM.CREATE.S", r#"{"name":"S"}"#).unwrap();
        let config = r#"{"stream_name":"S","config":{"durable_name":"C","ack_policy":"explicit"}}"#;
        call(&mut servers, "CONSUMER.CREATE.S.C", config).unwrap();
        servers.dice = Some(dice.fork());
        let (mut entries, mut messages, mut acked) =
            (Expected::default(), Expected::default(), BTreeSet::new());
        for number in 0..100 {
            match dice.below(20) {
                0 => servers.start(dice.place(4)),
                1 | 2 => _ = servers.try_manage(GroupChange::MoveOff(server_name(dice.place(4)))),
                3 => _ = call(&mut servers, "ACCOUNT.STREAM.MOVE.$G.S", "{}"),
                _ => {}
            }
            entries.note(number, &servers.propose(dice.place(4), vec![number]));
            if let Ok(Relayed::Answer(stored)) =
                servers.relay(dice.place(4), tape(), Task::Query(Bytes::new()))
            {
                entries.check(&stored);
            }
            let publish = Task::Request(published("S", &char::from(number).to_string()));
            messages.note(number, &servers.relay(dice.place(4), stream(), publish));
            let pull = Task::Pull { batch: 3, max_bytes: 0, wait: SECOND };
            let Ok(Relayed::Replies(replies)) = servers.relay(dice.place(4), consumer(), pull)
            else {
                continue;
            };
            for delivery in replies.into_iter().filter(|it| !it.reply.is_empty()) {
                assert!(!acked.contains(&delivery.payload), "seed {seed}: {delivery:?}");
                let ack = Task::Ack { subject: delivery.reply, body: "+ACK".into() };
                acked.extend(
                    servers.relay(dice.place(4), consumer(), ack).map(|_| delivery.payload),
                );
            }
        }
        servers.dice = None;
        servers.wait(SECOND * 30);
        let read = Request::Read {
            first: Default::default(),
            max_messages: 999,
            bytes: ByteCount::new(1 << 20),
        };
        let Ok(Relayed::Done(Success::Messages { messages: stored, .. })) =
            servers.relay(0, stream(), Task::Request(read))
        else {
            panic!("seed {seed}: no messages");
        };
        messages.check(&Vec::from_iter(stored.iter().map(|it| it.payload[0])));
        let counts = [entries.0.len(), messages.0.len(), acked.len()];
        assert!(counts.iter().all(|it| (60..100).contains(it)), "seed {seed}: {counts:?}");
    }
}

#[test]
fn a_deleted_group_serves_nothing_beside_its_successor() {
    for (count, replicas, cut) in [(3, 1, 1), (5, 3, 2)] {
        let elsewhere = GroupPlacement::replicas(replicas).tag(format!("!{}", server_name(0)));
        let mut servers = Servers::with_tape(count, elsewhere);
        assert_eq!(servers.propose(0, "old"), Ok(SessionOutput::Applied(3)));
        let (leader, group) = servers.leader();
        let mut island = servers.hosts();
        island.sort_by_key(|at| *at != leader);
        island.truncate(cut);
        servers.island.extend(&island);
        servers.wait(SECOND * 3);
        servers.manage(GroupChange::Delete);
        servers.manage(GroupChange::Create(on(0)));
        assert_eq!(servers.propose(0, "n"), Ok(SessionOutput::Applied(1)));

        let end = |it: &Servers| it.node(leader).status(group).unwrap().last.index;
        let before = end(&servers);
        for &at in &island {
            let group = servers.node(at).replica(&tape()).unwrap();
            servers.ask(at, group, Request::Propose { entry: "x".into() });
            servers.ask(at, group, Request::ProposeBatch { entries: vec!["x".into()] });
            servers.ask(at, group, Request::Forward { payload: "x".into() });
        }
        for at in island {
            assert!(servers.propose(at, "x").is_err());
            let query = Request::Linearizable(jetwake::event::Query::Barrier);
            for read in [Request::Routed(Routed::Barrier), query] {
                assert!(servers.relay(at, tape(), Task::Request(read)).is_err());
            }
        }
        assert_eq!(end(&servers), before);
    }
}

#[test]
fn a_group_leaves_servers_that_are_removed_in_a_row() {
    let elsewhere = GroupPlacement::replicas(3).tag(format!("!{}", server_name(0)));
    let mut servers = Servers::with_tape(7, elsewhere);
    assert_eq!(servers.propose(0, "x"), Ok(SessionOutput::Applied(1)));
    let (hosts, free): (Vec<_>, Vec<_>) = (1..7).partition(|at| servers.hosts().contains(at));
    servers.stalled.extend(free.iter().map(|at| (*at, Vec::new())));
    for host in hosts {
        let removal = Request::Routed(Routed::RemoveMember(servers.peer(host)));
        servers.relay(0, Address::Meta, Task::Request(removal)).unwrap();
        servers.wait(SECOND / 10);
    }
    free.iter().for_each(|at| servers.resume(*at));
    assert!(servers.wait_within(SECOND * 60, |it| it.hosts() == free), "{:?}", servers.hosts());
    assert_eq!(servers.propose(0, "x"), Ok(SessionOutput::Applied(2)));
}

#[test]
fn a_member_of_a_configured_group_learns_of_the_removal_that_it_missed() {
    let group = GroupId(0);
    let mut servers = Servers::stopped(3, [("plain".into(), GroupKind::Plain)]);
    (0..3).for_each(|at| servers.start(at));
    servers.wait(SECOND * 15);
    servers.kill(2);
    servers.wait(SECOND * 15);
    servers.ask(0, group, Request::Routed(Routed::RemoveMember(servers.peer(2))));
    servers.wait(SECOND * 15);
    let status = |it: &Servers, at| it.node(at).status(group).unwrap();
    let term = status(&servers, 0).term;
    servers.start(2);
    assert!(servers.wait_within(SECOND * 20, |it| status(it, 2).members.len() == 2));
    servers.wait(SECOND * 30);
    assert_eq!(status(&servers, 2).role, Some(jetwake::command::Role::Follower));
    assert_eq!(status(&servers, 0).term, term, "the leader is not disturbed");
}
