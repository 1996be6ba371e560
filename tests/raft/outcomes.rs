//! Typed outcomes, linearizable reads, and the contract with the driver. The tests deliver every
//! message themselves, so that they can delay and repeat it.

use bytes::Bytes;
use jetwake::command::{
    Answer, Command, Leadership, Misuse, Outcome, Report, RequestError, Success,
};
use jetwake::config::GroupKind;
use jetwake::event::{Event, Opened, Query, Request, StateMachineEvent};
use jetwake::ids::{GroupId, Index, LoadId, PeerId, RequestId, StoreId, WriteId};
use jetwake::node::Node;
use jetwake::options::Options;
use jetwake::status::{AwaitedCommand, Health};
use jetwake::time::{Duration, Time};
use jetwake::wire::ApiError;
use jetwake_sim::internals::lone::{Append, GROUP, LoneDisk, config};
use jetwake_sim::internals::setup::stream;

use crate::cluster::{Cluster, Hooks};
use crate::common::plain_member;

const NAMES: [&str; 3] = ["n1", "n2", "n3"];
const BARRIER: Request = Request::Linearizable(Query::Barrier);

/// Three members of a plain group with equal seeds, whose writes are durable at once.
type Trio = Cluster<Mail>;

#[derive(Default)]
struct Mail {
    /// Undelivered messages, with their recipients.
    mail: Vec<(usize, Event)>,
    /// Every polled command, with its node.
    polled: Vec<(usize, Command)>,
}

impl Hooks for Mail {
    fn intercept(trio: &mut Trio, at: usize, command: Command) -> Option<Command> {
        trio.polled.push((at, command.clone()));
        Some(command)
    }

    fn route(trio: &mut Trio, _: usize, to: usize, event: Event) {
        match event {
            Event::Received { .. } => trio.mail.push((to, event)),
            _ => trio.queue(to, event),
        }
    }
}

/// A node that has not opened its group, and has no commands left.
fn node(at: usize, kind: GroupKind) -> Node {
    let mut config = config(&NAMES, kind);
    config.name = NAMES[at].into();
    let mut node = Node::start(Time::ZERO, config, &jetwake_sim::internals::lone::setup()).unwrap();
    drain(&mut node);
    node
}

fn peer(at: usize) -> PeerId {
    PeerId::from_name(NAMES[at])
}

fn opened() -> Event {
    Event::Opened { group: GROUP, disk: LoneDisk::default().opened() }
}

fn drain(node: &mut Node) -> Vec<Command> {
    std::iter::from_fn(|| node.poll()).collect()
}

fn propose(entry: &'static str) -> Request {
    Request::Propose { entry: entry.into() }
}

impl Trio {
    /// Starts the members, and makes `n1` their leader.
    fn led() -> Self {
        let mut trio = Self::stopped(3, [("LONE".into(), GroupKind::Plain)]);
        let mut options = Options::default();
        (options.leadership_changes, options.linearizable_reads) = (true, 3);
        for at in 0..3 {
            (trio.servers[at].config.seed, trio.servers[at].setup.options) = (1, options.clone());
            trio.start_empty(at);
            // It stores its first generation.
            trio.queue(at, Event::DeadlineReached);
            trio.run();
        }
        trio.deliver(&[0, 1, 2]);
        trio.submit(0, [Request::Campaign]);
        trio.deliver(&[0, 1, 2]);
        assert!(trio.leadership(0).takes_proposals);
        trio
    }

    fn leadership(&self, at: usize) -> Leadership {
        self.node(at).leadership(GROUP).expect("the group exists")
    }

    /// Delivers messages to these nodes until they have none.
    fn deliver(&mut self, to: &[usize]) {
        while let Some(place) = self.mail.iter().position(|(at, _)| to.contains(at)) {
            let (at, event) = self.mail.remove(place);
            self.handle(at, event);
        }
    }

    /// Submits requests that arrive together.
    fn submit<const N: usize>(&mut self, at: usize, requests: [Request; N]) -> [RequestId; N] {
        let ids = requests.map(|request| {
            let (id, now) = (self.next_request(), self.now);
            self.node_mut(at).handle(now, Event::Submit { id, group: GROUP, request });
            id
        });
        self.poll(at);
        self.run();
        ids
    }

    fn outcome(&self, wanted: RequestId) -> Option<Outcome> {
        let mut outcomes = self.polled.iter().filter_map(|(_, command)| match command {
            Command::Outcome { id, outcome, .. } if *id == wanted => Some(outcome.clone()),
            _ => None,
        });
        let first = outcomes.next();
        assert_eq!(outcomes.next(), None, "request {wanted} has two outcomes");
        first
    }

    /// Makes `n2` the leader without the knowledge of `n1`.
    fn depose(&mut self) {
        self.now = self.now + Duration::from_secs(5);
        self.submit(1, [Request::Campaign]);
        self.deliver(&[1, 2]);
        self.mail.clear();
        assert!(self.leadership(0).takes_proposals && self.leadership(1).takes_proposals);
    }
}

#[test]
fn a_committed_outcome_names_the_entry_before_it_is_applied() {
    let mut trio = Trio::led();
    let forward = Request::Forward { payload: "forwarded".into() };
    let [first, _, last] = trio.submit(0, [propose("first"), forward, propose("last")]);
    let id = RequestId::new(99);
    trio.handle(0, Event::Request { id, group: GROUP, request: propose("untyped") });
    trio.polled.clear();
    trio.deliver(&[0, 1]);
    let (group, index) = (GROUP, Index::new(2));
    let committed = |id, position| Command::Outcome {
        id,
        group,
        outcome: Ok(Success::Committed { index, position }),
    };
    let expected = [
        committed(first, 0),
        committed(last, 2),
        Command::Apply {
            group,
            index,
            entries: ["first", "forwarded", "last"].map(Bytes::from).into(),
        },
        Command::Answer { id, answer: Answer::Json("{\"index\":3}".into()) },
        Command::Apply { group, index: index.next(), entries: vec!["untyped".into()] },
    ];
    trio.polled.retain(|(at, command)| *at == 0 && !matches!(command, Command::Send { .. }));
    assert_eq!(trio.polled, expected.map(|command| (0, command)));
}

#[test]
fn only_a_request_that_was_never_proposed_fails_for_certain() {
    let mut trio = Trio::led();
    let [redirected] = trio.submit(1, [propose("at a follower")]);
    assert_eq!(
        trio.outcome(redirected),
        Some(Err(RequestError::NotLeader { leader: Some(peer(0)) }))
    );
    let last = Request::Linearizable(Query::Last { filter: Bytes::new() });
    let [refused] = trio.submit(0, [last]);
    assert_eq!(trio.outcome(refused), Some(Err(RequestError::Refused(ApiError::BAD_REQUEST))));

    // The leader steps down with an entry and a removal in its log, and both commit later.
    let [entry, removal] = trio.submit(0, [propose("late"), Request::RemovePeer { peer: peer(2) }]);
    trio.submit(0, [Request::StepDown { to: Some(peer(1)) }]);
    assert_eq!(
        [entry, removal].map(|id| trio.outcome(id)),
        [0; 2].map(|_| Some(Err(RequestError::Unknown)))
    );
    trio.deliver(&[0, 1]);
    let late = |(_, command): &(usize, Command)| matches!(command, Command::Apply { entries, .. } if entries == &["late"]);
    assert!(trio.polled.iter().any(late));
    assert_eq!(trio.node(1).status(GROUP).expect("the group exists").members.len(), 2);

    for (_, command) in &trio.polled {
        let bytes = postcard::to_vec(command).expect("a command can be encoded");
        assert_eq!(postcard::from_bytes::<Command>(&bytes).as_ref(), Ok(command));
    }
}

#[test]
fn a_new_leader_announces_when_it_takes_proposals() {
    let mut trio = Trio::led();
    trio.now = trio.now + Duration::from_secs(5);
    trio.polled.clear();
    trio.submit(1, [Request::Campaign]);
    trio.deliver(&[2]);
    trio.deliver(&[1]);
    let [early, read] = trio.submit(1, [propose("early"), BARRIER]);
    for id in [early, read] {
        assert_eq!(trio.outcome(id), Some(Err(RequestError::NotLeader { leader: None })));
    }
    trio.deliver(&[1, 2]);
    let announced = trio.polled.iter().filter_map(|polled| match polled {
        (1, Command::Leadership { leadership: now, .. }) => {
            Some((now.term.get(), now.leader, now.takes_proposals))
        }
        _ => None,
    });
    let me = Some(peer(1));
    assert_eq!(announced.collect::<Vec<_>>(), [(2, None, false), (2, me, false), (2, me, true)]);
}

#[test]
fn reads_that_arrive_together_share_one_round_and_write_nothing() {
    let mut trio = Trio::led();
    trio.submit(0, [propose("a")]);
    trio.deliver(&[0, 1, 2]);
    trio.polled.clear();
    let [reads @ .., excess] = trio.submit(0, [BARRIER; 4]);
    let refused = Err(RequestError::Refused(ApiError::INSUFFICIENT_RESOURCES));
    assert_eq!((trio.outcome(excess), trio.outcome(reads[0])), (Some(refused), None));
    assert_eq!(trio.mail.len(), 2, "one heartbeat for each follower");
    trio.deliver(&[0, 1]);
    for read in reads {
        assert_eq!(trio.outcome(read), Some(Ok(Success::Readable { index: Index::new(2) })));
    }
    assert!(!trio.polled.iter().any(|(_, command)| matches!(command, Command::Write { .. })));
}

#[test]
fn a_lost_round_is_repeated_by_the_next_heartbeat() {
    let mut trio = Trio::led();
    let [read] = trio.submit(0, [BARRIER]);
    trio.mail.clear();
    trio.now = trio.now + Duration::from_secs(1);
    trio.handle(0, Event::DeadlineReached);
    trio.deliver(&[0, 2]);
    assert_eq!(trio.outcome(read), Some(Ok(Success::Readable { index: Index::ZERO })));
}

#[test]
fn delayed_and_repeated_responses_do_not_confirm_a_later_read() {
    let mut trio = Trio::led();
    // The responses to a record and to a read's round are held up.
    trio.submit(0, [propose("old")]);
    let [earlier] = trio.submit(0, [BARRIER]);
    trio.deliver(&[1, 2]);
    let delayed = std::mem::take(&mut trio.mail);
    trio.depose();
    trio.submit(1, [propose("new")]);
    trio.deliver(&[1, 2]);
    trio.mail.clear();

    let [stale] = trio.submit(0, [BARRIER]);
    trio.mail.extend([delayed.clone(), delayed].concat());
    trio.deliver(&[0]);
    assert!(matches!(trio.outcome(earlier), Some(Ok(_))), "it began before the new term");
    assert_eq!(trio.outcome(stale), None);
    trio.deliver(&[0, 1, 2]);
    assert!(matches!(trio.outcome(stale), Some(Err(RequestError::NotLeader { .. }))));
}

#[test]
fn nodes_with_equal_seeds_time_out_at_different_times() {
    let deadlines = [0, 1, 2].map(|at| {
        let mut node = node(at, GroupKind::Plain);
        node.handle(Time::ZERO, opened());
        drain(&mut node);
        let mut now = Time::ZERO;
        while node.status(GROUP).unwrap().role != Some(jetwake::command::Role::Candidate) {
            (now, _) = node.deadline().expect("an election is due");
            node.handle(now, Event::DeadlineReached);
            drain(&mut node);
        }
        now
    });
    assert_eq!(std::collections::BTreeSet::from(deadlines).len(), 3);
}

#[test]
fn health_names_a_command_that_the_driver_dropped() {
    let mut trio = Trio::led();
    trio.now = trio.now + Duration::from_millis(10);
    trio.submit(0, [propose("a")]);
    trio.deliver(&[0, 1, 2]);
    let (since, node) = (trio.now, trio.node_mut(0));
    let awaited = |node: &Node| -> Vec<_> {
        node.awaited(GROUP).iter().map(|awaited| (awaited.command, awaited.since)).collect()
    };
    let health = |node: &Node, seconds| {
        node.health(GROUP, since + Duration::from_secs(seconds)).expect("the group exists")
    };
    let apply = (AwaitedCommand::Apply(Index::new(2)), since);
    assert_eq!(awaited(node), [apply]);
    assert!(!matches!(health(node, 29), Health::Overdue { .. }));
    let text = "overdue: applying record 2 has waited 30 s for the event Applied";
    assert_eq!(health(node, 30).to_string(), text);

    let later = since + Duration::from_secs(1);
    node.handle(later, Event::Submit { id: RequestId::MAX, group: GROUP, request: propose("b") });
    let write = drain(node).into_iter().find_map(|command| match command {
        Command::Write { id, .. } => Some(id),
        _ => None,
    });
    let write = write.expect("the entry is written");
    assert_eq!(awaited(node), [apply, (AwaitedCommand::Write(write), later)]);
    node.handle(later, Event::Applied { group: GROUP, through: Index::new(2) });
    let overdue =
        Health::Overdue { command: AwaitedCommand::Write(write), waited: Duration::from_secs(39) };
    assert_eq!(health(node, 40), overdue);
    node.handle(later, Event::Written { through: write });
    assert_eq!(awaited(node), []);
}

#[test]
fn a_backlog_of_applies_takes_bounded_memory_and_is_not_forgotten() {
    let mut trio = Trio::led();
    for _ in 0..100 {
        trio.submit(0, [propose("a")]);
        trio.deliver(&[0, 1, 2]);
    }
    assert_eq!(trio.node(0).awaited(GROUP).len(), 64);
    trio.handle(0, Event::Applied { group: GROUP, through: Index::new(100) });
    let left: Vec<_> = trio.node(0).awaited(GROUP).iter().map(|left| left.command).collect();
    assert_eq!(left, [AwaitedCommand::Apply(Index::new(101))]);
}

#[test]
fn health_names_a_group_that_is_never_opened() {
    let mut node = node(0, GroupKind::Plain);
    node.handle(Time::ZERO, Event::DeadlineReached);
    let waited = Duration::from_secs(31);
    let overdue = Health::Overdue { command: AwaitedCommand::OpenGroup, waited };
    assert_eq!(node.health(GROUP, Time::ZERO + waited), Some(overdue));
}

/// Asserts that an event causes this report and no other command.
#[track_caller]
fn assert_misuse(node: &mut Node, event: Event, misuse: Misuse) {
    assert_eq!(node.check_event(&event), Err(misuse));
    node.handle(Time::ZERO, event);
    assert_eq!(drain(node), [Command::Report { group: None, report: Report::Misuse(misuse) }]);
}

#[test]
fn misuse_is_reported_and_changes_nothing() {
    let (group, absent, load) = (GROUP, GroupId(7), LoadId::new(5));
    let applied = |group, through| Event::Applied { group, through: Index::new(through) };
    assert_misuse(&mut node(0, GroupKind::Plain), applied(group, 0), Misuse::NotOpened(group));
    let paused = Event::Machine { group, says: StateMachineEvent::Paused };
    assert_misuse(&mut node(0, stream("S")), paused, Misuse::NotPlain(group));

    let mut trio = Trio::led();
    let [id] = trio.submit(0, [BARRIER]);
    let (found, dispatched) = (Index::new(2), Index::new(1));
    let before = trio.node(0).status(group);
    let cases = [
        (opened(), Misuse::OpenedTwice(group)),
        (Event::Opened { group: absent, disk: Opened::default() }, Misuse::UnknownGroup(absent)),
        (applied(absent, 1), Misuse::UnknownGroup(absent)),
        (applied(group, 2), Misuse::NotDispatched { group, found, dispatched }),
        (Event::Loaded { load, records: Vec::new() }, Misuse::UnknownLoad(load)),
        (
            Event::Stored { through: StoreId::new(1) },
            Misuse::StoreNotIssued { found: StoreId::new(1), issued: StoreId::ZERO },
        ),
        (Event::Submit { id, group, request: Request::Info }, Misuse::RepeatedRequest(id)),
        (Event::Request { id, group, request: Request::Info }, Misuse::RepeatedRequest(id)),
    ];
    for (event, misuse) in cases {
        assert_misuse(trio.node_mut(0), event, misuse);
    }
    assert_eq!(trio.node(0).status(group), before);
    trio.deliver(&[0, 1]);
    assert!(matches!(trio.outcome(id), Some(Ok(Success::Readable { .. }))));
}

#[test]
fn a_group_halts_if_its_disk_claims_generations_and_sends_none() {
    for kind in [GroupKind::Plain, GroupKind::Meta(Default::default())] {
        let mut node = Node::start(Time::ZERO, config(&NAMES, kind), &Default::default()).unwrap();
        node.handle(Time::ZERO, opened());
        let report = Report::Misuse(Misuse::NoGenerations(GROUP));
        assert!(drain(&mut node).contains(&Command::Report { group: None, report }));
        let halted = node.status(GROUP).unwrap().aside.expect("the group has halted");
        assert!(halted.contains("Setup::disk.generations"), "{halted}");
        let id = jetwake::RequestId::new(1);
        node.handle(Time::ZERO, Event::Submit { id, group: GROUP, request: BARRIER });
        let is_refusal =
            |command: &Command| matches!(command, Command::Outcome { outcome: Err(_), .. });
        assert!(drain(&mut node).iter().any(is_refusal));
    }
}

#[test]
fn an_empty_disk_claims_nothing_by_default() {
    let mut node = node(0, GroupKind::Plain);
    node.handle(Time::ZERO, Event::Opened { group: GROUP, disk: Opened::default() });
    assert_eq!(node.status(GROUP).unwrap().standing, jetwake::event::RecoveryStatus::Unknown);
}

#[test]
fn a_load_stays_awaited_until_the_right_event_completes_it_once() {
    let mut follower = plain_member(&NAMES);
    follower.hear(&Append::by("n2", 1).entry("a"));
    let mut node = node(0, GroupKind::Plain);
    node.handle(Time::ZERO, Event::Opened { group: GROUP, disk: follower.disk.opened() });
    drain(&mut node);
    let awaited = node.awaited(GROUP);
    let AwaitedCommand::Load(load) = awaited[0].command else { panic!("{awaited:?}") };
    let read = Event::Read { load, messages: Vec::new(), next: None };
    assert_misuse(&mut node, read, Misuse::WrongCompletion(load));
    assert_eq!(node.awaited(GROUP), awaited);
    let empty = Event::Loaded { load, records: Vec::new() };
    assert_eq!(node.check_event(&empty), Err(Misuse::EmptyLoad(load)));
    node.handle(Time::ZERO, empty.clone());
    drain(&mut node);
    assert_misuse(&mut node, empty, Misuse::UnknownLoad(load));
}

#[test]
fn a_write_reported_in_advance_does_not_release_a_vote() {
    let mut node = node(0, GroupKind::Plain);
    node.handle(Time::ZERO, opened());
    drain(&mut node);
    let (found, issued) = (WriteId::MAX, WriteId::ZERO);
    assert_misuse(
        &mut node,
        Event::Written { through: found },
        Misuse::WriteNotIssued { found, issued },
    );
    node.handle(
        Time::ZERO,
        Event::Request { id: RequestId::ZERO, group: GROUP, request: Request::Campaign },
    );
    let commands = drain(&mut node);
    assert!(commands.iter().any(|command| matches!(command, Command::Write { .. })));
    assert!(
        !commands.iter().any(|command| matches!(command, Command::Send { .. })),
        "{commands:?}"
    );
}
