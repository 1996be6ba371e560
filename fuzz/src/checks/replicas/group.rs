//! A group of replicas, and the rules that they must keep.
//!
//! The rules are judged by the messages, the writes and the applied entries that the harness sees.

use std::collections::{BTreeMap, VecDeque};

use jetwake::bytes::Bytes;
use jetwake::command::{Destination, LogChange, Report, Role};
use jetwake::ids::{GroupName, Index, PeerId, RequestId, Term};
use jetwake::replica::{Config, Input, MemoryStorage, Output, Refusal, Replica};
use jetwake::time::{Duration, Time};
use jetwake::wire::{AppendResponse, VoteResponse};

/// The time within which a healed group must serve again.
const PATIENCE: Duration = Duration::from_secs(180);
/// The most messages on their way. Older ones are lost.
const MAX_FLYING: usize = 512;

/// One replica, with its storage and its state machine.
#[derive(Debug)]
pub struct Machine {
    config: Config,
    /// `None` while it is down.
    pub replica: Option<Replica>,
    /// Its storage.
    pub storage: MemoryStorage,
    /// The state machine: the numbers of the applied entries.
    pub state: Vec<u64>,
    /// What the replica has reported.
    pub reports: Vec<Report>,
    applied: Index,
    written: Promises,
    durable: Promises,
    is_cut_off: bool,
}

/// How far a storage has come.
#[derive(Clone, Copy, Debug, Default)]
struct Promises {
    term: Term,
    last: Index,
}

#[derive(Debug)]
enum Request {
    Proposal(Vec<u64>),
    /// A read that began when this many entries were acknowledged.
    Read(usize),
    Change,
}

/// Replicas on a network.
#[derive(Debug)]
pub struct Group {
    /// The founders come first.
    pub machines: Vec<Machine>,
    /// The result of each request that has ended.
    pub outcomes: BTreeMap<RequestId, Result<Index, Refusal>>,
    /// Whether an operator has allowed the group to give up entries.
    pub has_consent: bool,
    /// The time.
    pub now: Time,
    flying: VecDeque<(usize, Input)>,
    requests: BTreeMap<RequestId, (usize, Request)>,
    numbered: u64,
    leaders: BTreeMap<Term, usize>,
    /// The longest state that any replica has had, and the length of its acknowledged part.
    history: Vec<u64>,
    acknowledged: usize,
}

fn number_of(entry: &[u8]) -> u64 {
    u64::from_le_bytes(entry.try_into().expect("an entry that was proposed"))
}

impl Promises {
    fn follow(&mut self, change: &LogChange) {
        match *change {
            LogChange::Append { index: last, .. }
            | LogChange::Truncate { last }
            | LogChange::Reset { last } => {
                self.last = last;
            }
            LogChange::TermAndVote(vote) => self.term = vote.term,
            _ => {}
        }
    }
}

impl Group {
    /// Starts `count` replicas, of which the first are the group's `founders`.
    pub fn new(founders: usize, count: usize, seed: u64, configure: impl Fn(&mut Config)) -> Self {
        let peers: Vec<_> = (0..count).map(|at| PeerId::from_name(&format!("r{at}"))).collect();
        let machine = |me: &PeerId| {
            let name = GroupName::new("LOG").expect("a valid name");
            let mut config = Config::new(name, *me, &peers[..founders], seed << 32);
            configure(&mut config);
            let (storage, state, reports, applied, written, durable) = Default::default();
            Machine {
                config,
                replica: None,
                storage,
                state,
                reports,
                applied,
                written,
                durable,
                is_cut_off: false,
            }
        };
        let mut group = Self {
            machines: peers.iter().map(machine).collect(),
            outcomes: BTreeMap::new(),
            has_consent: false,
            now: Time::ZERO,
            flying: VecDeque::new(),
            requests: BTreeMap::new(),
            numbered: 0,
            leaders: BTreeMap::new(),
            history: Vec::new(),
            acknowledged: 0,
        };
        group.heal();
        group
    }

    /// The number of machines.
    pub(super) const fn len(&self) -> usize {
        self.machines.len()
    }

    /// The replica that leads the newest term.
    pub fn leader(&self) -> Option<usize> {
        let leads = |at: &usize| self.machines[*at].replica.as_ref().is_some_and(Replica::leads);
        self.leaders.values().rev().copied().find(leads)
    }

    /// Starts a machine that is down.
    pub fn start(&mut self, at: usize) {
        let machine = &mut self.machines[at];
        if machine.replica.is_none() {
            machine.config.seed += 1;
            let stored = machine.storage.open();
            machine.written = machine.durable;
            machine.replica = Replica::start(self.now, machine.config.clone(), stored).ok();
            self.drain(at);
        }
    }

    /// Stops a machine, which loses its state machine and its unsynced writes.
    pub fn crash(&mut self, at: usize) {
        let machine = &mut self.machines[at];
        machine.replica = None;
        machine.state.clear();
        machine.applied = Index::ZERO;
        self.requests.retain(|_, (asked, _)| *asked != at);
    }

    /// Stops a machine, and empties its storage.
    pub fn wipe(&mut self, at: usize) {
        self.crash(at);
        self.machines[at].storage = MemoryStorage::default();
        self.machines[at].durable = Promises::default();
    }

    /// Sets whether a machine's messages are lost.
    pub fn cut_off(&mut self, at: usize, is_cut_off: bool) {
        self.machines[at].is_cut_off = is_cut_off;
    }

    /// Connects and starts every machine.
    pub fn heal(&mut self) {
        for at in 0..self.len() {
            self.cut_off(at, false);
            self.start(at);
        }
    }

    /// Gives a replica an input, if it runs.
    pub fn handle(&mut self, at: usize, input: Input) {
        if let Some(replica) = &mut self.machines[at].replica {
            replica.handle(self.now, input);
            self.drain(at);
        }
    }

    fn ask(
        &mut self,
        at: usize,
        request: Request,
        input: impl FnOnce(RequestId) -> Input,
    ) -> RequestId {
        self.numbered += 1;
        let id = RequestId::new(self.numbered);
        if self.machines[at].replica.is_some() {
            self.requests.insert(id, (at, request));
        }
        self.handle(at, input(id));
        id
    }

    /// Proposes this many new entries together.
    pub fn propose(&mut self, at: usize, count: usize) -> RequestId {
        let numbers: Vec<_> = (0..count as u64).map(|place| self.numbered << 16 | place).collect();
        let mut entries: Vec<_> =
            numbers.iter().map(|number| Bytes::from(number.to_le_bytes().to_vec())).collect();
        self.ask(at, Request::Proposal(numbers), |id| match entries.len() {
            1 => Input::Propose { id, entry: entries.remove(0) },
            _ => Input::ProposeBatch { id, entries },
        })
    }

    /// Begins a linearizable read.
    pub fn read(&mut self, at: usize) -> RequestId {
        self.ask(at, Request::Read(self.acknowledged), Input::Read)
    }

    /// Asks a replica to add or remove a member.
    pub fn change(&mut self, at: usize, member: usize, adds: bool) -> RequestId {
        let peer = self.machines[member].config.me;
        let change = if adds { Input::AddMember } else { Input::RemoveMember };
        self.ask(at, Request::Change, |id| change(id, peer))
    }

    /// Saves a machine's state.
    pub fn snapshot(&mut self, at: usize) {
        let Machine { state, applied, .. } = &self.machines[at];
        let state = state.iter().flat_map(|number| number.to_le_bytes()).collect();
        self.handle(at, Input::Snapshot { index: *applied, state });
    }

    /// Delivers one of the messages on their way, which stays if it `is_repeated`.
    pub fn deliver(&mut self, place: usize, is_repeated: bool) {
        let place = place % self.flying.len().max(1);
        let message =
            if is_repeated { self.flying.get(place).cloned() } else { self.flying.remove(place) };
        if let Some((to, input)) = message {
            self.handle(to, input);
        }
    }

    /// Loses one of the messages on their way.
    pub fn lose(&mut self, place: usize) {
        self.flying.remove(place % self.flying.len().max(1));
    }

    /// Completes a machine's loads, and makes its writes durable.
    pub fn sync(&mut self, at: usize) {
        while self.machines[at].replica.is_some() {
            let machine = &mut self.machines[at];
            let Some(input) = machine.storage.poll().or_else(|| {
                machine.durable = machine.written;
                machine.storage.sync()
            }) else {
                return;
            };
            self.handle(at, input);
        }
    }

    fn deadline(&self, at: usize) -> Option<Time> {
        self.machines[at].replica.as_ref()?.deadline()
    }

    /// Lets one replica reach its deadline, while the others stand still.
    pub fn wake(&mut self, at: usize) {
        if let Some(deadline) = self.deadline(at) {
            self.now = self.now.max(deadline);
            self.handle(at, Input::DeadlineReached);
            assert!(
                self.deadline(at) != Some(deadline) || deadline == self.now,
                "a deadline stays"
            );
        }
    }

    /// Lets time pass, in which the network and the storage lose and delay nothing.
    pub fn run_for(&mut self, time: Duration) {
        let end = self.now + time;
        for _ in 0..1_000_000 {
            (0..self.len()).for_each(|at| self.sync(at));
            if !self.flying.is_empty() {
                self.deliver(0, false);
                continue;
            }
            match (0..self.len()).filter_map(|at| Some((self.deadline(at)?, at))).min() {
                Some((deadline, at)) if deadline <= end => self.wake(at),
                _ => return self.now = self.now.max(end),
            }
        }
        panic!("the replicas do not come to rest");
    }

    /// Waits until a new entry is committed, all members have it, and every request has ended.
    pub fn converge(&mut self) {
        let end = self.now + PATIENCE;
        let mut last = None;
        loop {
            self.run_for(Duration::from_secs(1));
            assert!(self.now < end, "the group does not serve again: {:#?}", self.statuses());
            let Some(leader) = self.leader() else { continue };
            if !last.is_some_and(|id| self.outcomes.get(&id).is_some_and(Result::is_ok)) {
                last = Some(self.propose(leader, 1));
                continue;
            }
            let members = self.statuses().swap_remove(leader).expect("it runs").members;
            let is_member = |machine: &&Machine| members.contains(&machine.config.me);
            let mut states = self.machines.iter().filter(is_member).map(|machine| &machine.state);
            if self.requests.is_empty() && states.all(|state| *state == self.machines[leader].state)
            {
                return;
            }
        }
    }

    /// The status of each replica that runs.
    pub fn statuses(&self) -> Vec<Option<jetwake::status::Status>> {
        self.machines.iter().map(|machine| machine.replica.as_ref().map(Replica::status)).collect()
    }

    fn drain(&mut self, at: usize) {
        let mut wants_snapshot = false;
        while let Some(output) = self.machines[at].replica.as_mut().and_then(Replica::poll) {
            let machine = &mut self.machines[at];
            if let Output::Write { change, .. } = &output {
                machine.written.follow(change);
            }
            match machine.storage.perform(output) {
                Some(Output::Send { to, subject, reply, payload }) => {
                    check_durable(machine, &payload);
                    let from = (!machine.config.has_nats_servers).then_some(machine.config.me);
                    self.send(at, &to, &Input::Received { from, subject, reply, payload });
                }
                Some(Output::Apply { index, entries }) => {
                    machine.state.extend(entries.iter().map(|entry| number_of(entry)));
                    self.check_applied(at, index);
                }
                Some(Output::Restore { index, state }) => {
                    machine.state = state.chunks(8).map(number_of).collect();
                    self.check_applied(at, index);
                }
                Some(Output::SetAside) => {
                    assert!(self.has_consent, "replica {at} is set aside without consent");
                    machine.state.clear();
                    machine.applied = Index::ZERO;
                    machine.written = Promises::default();
                }
                Some(Output::SnapshotWanted) => wants_snapshot = true,
                Some(Output::Outcome { id, result }) => self.check_outcome(at, id, result),
                Some(Output::Report(report)) => {
                    if let Report::Role { role: Role::Leader, term, .. } = report {
                        assert_eq!(
                            *self.leaders.entry(term).or_insert(at),
                            at,
                            "two leaders of term {term}"
                        );
                    }
                    machine.reports.push(report);
                }
                _ => {}
            }
        }
        if wants_snapshot {
            self.snapshot(at);
        }
    }

    fn send(&mut self, from: usize, to: &Destination, message: &Input) {
        for (at, machine) in self.machines.iter().enumerate() {
            let is_meant = match to {
                Destination::Peers(peers) => peers.contains(&machine.config.me),
                Destination::Subscribers => at != from,
            };
            if is_meant && !machine.is_cut_off && !self.machines[from].is_cut_off {
                self.flying.push_back((at, message.clone()));
            }
        }
        self.flying.drain(..self.flying.len().saturating_sub(MAX_FLYING));
    }

    /// All replicas apply the same entries in the same order.
    fn check_applied(&mut self, at: usize, index: Index) {
        let Machine { state, applied, .. } = &mut self.machines[at];
        assert!(core::mem::replace(applied, index) <= index, "replica {at} goes back to {index}");
        if !self.has_consent {
            let common = state.len().min(self.history.len());
            assert_eq!(state[..common], self.history[..common], "replica {at} at record {index}");
            self.history.extend(&state[common..]);
        }
    }

    fn check_outcome(&mut self, at: usize, id: RequestId, result: Result<Index, Refusal>) {
        let (_, request) = self.requests.remove(&id).expect("a request has one outcome");
        let Machine { state, applied, .. } = &self.machines[at];
        match (request, &result) {
            (Request::Proposal(numbers), Ok(index)) => {
                assert_eq!(index, applied, "an outcome follows its record");
                assert!(
                    state.windows(numbers.len()).rev().any(|run| run == numbers),
                    "{id} is not applied"
                );
                self.acknowledged = self.acknowledged.max(state.len());
            }
            (Request::Read(floor), Ok(_)) => {
                assert!(self.has_consent || state.len() >= floor, "read {id} is stale");
                self.acknowledged = self.acknowledged.max(state.len());
            }
            _ => {}
        }
        self.outcomes.insert(id, result);
    }
}

/// No vote or acknowledgement leaves before what it promises is durable.
fn check_durable(machine: &Machine, payload: &Bytes) {
    let (me, durable) = (machine.config.me, machine.durable);
    if let Ok(ack) = AppendResponse::decode(payload)
        && ack.peer == me
        && ack.success
    {
        assert!(ack.index <= durable.last, "{me} acknowledges {}, and has {durable:?}", ack.index);
    } else if let Ok(vote) = VoteResponse::decode(payload)
        && vote.peer == me
        && vote.granted
        && *payload == vote.to_bytes()
    {
        assert!(vote.term <= durable.term, "{me} votes in term {}, and has {durable:?}", vote.term);
    }
}
