//! Requests with typed outcomes, and a client that checks linearizable reads with them.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use jetwake::command::{Outcome, RequestError, Role, Success};
use jetwake::config::GroupKind;
use jetwake::event::{Event, Query, Request};
use jetwake::ids::{ByteCount, GroupId, RequestId, Sequence, Term};
use jetwake::time::{Duration, Time};

use super::{Cluster, Due};
use crate::bounds;
use crate::checkers::linearizable::{Floor, RULE};
use crate::client::{ClientPlan, Told};
use crate::dice::Dice;
use crate::network::Machine;
use crate::record::Kind;
use crate::story::Detail;

/// The mean time between two reads, as a fraction of the heartbeat interval.
const READS_PER_HEARTBEAT: u32 = 4;
/// Maximum reads that wait for one machine, which may be paused for long.
const MAX_PENDING: usize = 32;

/// The reads in progress, and what they must reflect.
#[derive(Debug, Default)]
pub(super) struct Reader {
    /// `None` unless the cluster has a reading client.
    dice: Option<Dice>,
    floors: BTreeMap<GroupId, Floor>,
    /// The applied records of plain groups that have entries. A snapshot may end with another.
    pub(super) changes: BTreeSet<(GroupId, u64)>,
    pending: BTreeMap<RequestId, Read>,
    /// Reads of streams with the sequence that each found. They are checked at the client's next
    /// turn, when the model of the stream's limits has caught up with the node that answered.
    answered: Vec<(Read, u64)>,
    /// The time by which every read must be answered, once the faults are over.
    deadline: Option<Time>,
    /// The outcomes of other submitted requests.
    outcomes: BTreeMap<RequestId, Outcome>,
}

#[derive(Debug)]
struct Read {
    machine: Machine,
    incarnation: u32,
    group: GroupId,
    /// The group's floor when the read began.
    floor: Floor,
    /// Whether the floor's message had been removed by then.
    removed: bool,
    /// The history in which it began; see [`Cluster::followed_since`].
    history: Option<Term>,
}

impl Reader {
    /// Forgets what a group has shown before it recovered from a loss.
    pub(super) fn forget(&mut self, group: GroupId) {
        self.floors.remove(&group);
        self.changes.retain(|(of, _)| *of != group);
    }
}

impl Cluster {
    /// Sends a request with [`Event::Submit`] to one of the configured groups.
    pub fn submit(&mut self, machine: Machine, group: GroupId, request: Request) -> RequestId {
        let id = self.next_request();
        self.deliver(machine, Event::Submit { id, group, request });
        id
    }

    /// The outcome of a submitted request, once it has one.
    pub fn outcome_of(&self, id: RequestId) -> Option<&Outcome> {
        self.reader.outcomes.get(&id)
    }

    /// Starts a client that sends linearizable reads, until the faults are over, to every machine that
    /// believes it leads a plain group or a stream.
    ///
    /// The first group also gets a slow writer that never waits for answers. Other clients may be
    /// stuck at a deposed leader, and a read can be stale only after a write to its successor.
    pub fn add_reader(&mut self, dice: Dice) {
        let writable = match &self.setup.groups[0] {
            GroupKind::Stream(config) => !bounds::is_bounded(config),
            kind => *kind == GroupKind::Plain,
        };
        if writable {
            let interval = self.setup.timers.heartbeat;
            self.add_client(ClientPlan { interval, ..ClientPlan::default() });
        }
        self.reader.dice = Some(dice);
        self.agenda.put(self.now, Due::ReaderActs);
    }

    /// Whether [`add_reader`](Self::add_reader) was called.
    pub(crate) const fn has_reader(&self) -> bool {
        self.reader.dice.is_some()
    }

    pub(super) fn reader_acts(&mut self) {
        for (read, found) in std::mem::take(&mut self.reader.answered) {
            let at = Sequence::new(read.floor.position);
            if !self.disks[read.machine.0].was_falsified(read.group, at, at) {
                let checked =
                    read.floor.check_message(found, read.removed, self.history(read.group));
                self.judge(&read, checked);
            }
        }
        let incarnations = &self.incarnations;
        self.reader.pending.retain(|_, read| incarnations[read.machine.0] == read.incarnation);
        let Some(mut dice) = self.reader.dice.take() else { return };
        if self.healed {
            let Some((id, read)) = self.reader.pending.first_key_value() else { return };
            let (id, machine, limit) = (*id, read.machine, self.after(self.patience()));
            if self.now > *self.reader.deadline.get_or_insert(limit) {
                return self.violate(RULE, format!("{machine} never answers the read {id}"));
            }
        } else {
            let group = GroupId(dice.place(self.setup.groups.len()) as u32);
            for machine in self.machines() {
                self.read_if_leading(machine, group, &mut dice);
            }
        }
        let mean =
            (self.setup.timers.heartbeat / READS_PER_HEARTBEAT).max(self.setup.client_interval);
        self.agenda.put(self.now + dice.duration(&(Duration::ZERO..mean * 2)), Due::ReaderActs);
        self.reader.dice = Some(dice);
    }

    fn read_if_leading(&mut self, machine: Machine, group: GroupId, dice: &mut Dice) {
        let leads = matches!(self.processes[machine.0].roles.get(&group), Some((Role::Leader, ..)));
        let waiting = self.reader.pending.values().filter(|read| read.machine == machine);
        if !leads || waiting.count() >= MAX_PENDING {
            return;
        }
        let floor = self.reader.floors.get(&group).cloned().unwrap_or_default();
        let first = Sequence::new(floor.position);
        let query = match self.setup.groups[group.0 as usize] {
            GroupKind::Plain => Query::Barrier,
            GroupKind::Stream(_) if dice.chance(500_000) => Query::Last { filter: Bytes::new() },
            GroupKind::Stream(_) => {
                Query::Messages { first, max_messages: 1, bytes: ByteCount::new(1) }
            }
            _ => return,
        };
        let removed = floor.position > 0 && self.history(group).must_be_gone(first, &floor.subject);
        let (id, incarnation) = (self.next_request(), self.incarnations[machine.0]);
        self.log_at(Detail::Messages, Some(machine), Some(group), |_| {
            Kind::Asked(format!("for the linearizable read {id}"))
        });
        let history = self.followed_since(group);
        self.reader
            .pending
            .insert(id, Read { machine, incarnation, group, floor, removed, history });
        self.deliver(machine, Event::Submit { id, group, request: Request::Linearizable(query) });
    }

    /// Performs [`Command::Outcome`](jetwake::command::Command::Outcome).
    pub(super) fn outcome(&mut self, machine: Machine, id: RequestId, outcome: Outcome) {
        let Some(read) = self.reader.pending.remove(&id) else {
            if self.reader.outcomes.insert(id, outcome).is_some() {
                self.violate(super::perform::CONTRACT, format!("{machine} answers {id} twice"));
            }
            return;
        };
        // A read of another history shows nothing about this one.
        let (is_followed, mut unused) = (self.is_of_followed_history(&read), Floor::default());
        let floor = if is_followed {
            self.reader.floors.entry(read.group).or_default()
        } else {
            &mut unused
        };
        match outcome {
            Ok(Success::Readable { index }) => {
                let state = self.processes[machine.0].machines.get(&read.group);
                let applied = state.map_or(0, |state| state.applied().get());
                let mut seen = self.reader.changes.range((read.group, 0)..=(read.group, applied));
                floor.raise(seen.next_back().map_or(0, |(_, index)| *index), &Bytes::new());
                let checked = if applied >= index.get() {
                    read.floor.check_state(applied)
                } else {
                    Err(format!("is answered before record {index} is dispatched"))
                };
                self.judge(&read, checked);
            }
            Ok(Success::Messages { messages, .. }) => {
                let found = messages.first().map_or(0, |message| {
                    floor.raise(message.sequence.get(), &message.subject);
                    message.sequence.get()
                });
                self.reader.answered.push((read, found));
            }
            Err(RequestError::NotLeader { .. } | RequestError::Refused(_)) => {
                self.coverage.count("linearizable reads refused");
            }
            other => self.judge(&read, Err(format!("has the outcome {other:?}"))),
        }
    }

    fn is_of_followed_history(&self, read: &Read) -> bool {
        read.history.is_some() && read.history == self.followed_since(read.group)
    }

    fn judge(&mut self, read: &Read, checked: Result<(), String>) {
        self.coverage.count("linearizable reads");
        if let Err(what) = checked
            && self.is_of_followed_history(read)
        {
            self.violate(
                RULE,
                format!("a read of group {} at {} {what}", read.group, read.machine),
            );
        }
    }

    /// Notes that a node acknowledges a publication: every later read must reflect it.
    pub(super) fn raise_floor(&mut self, group: GroupId, publication: usize, told: &Told) {
        let position = match told {
            Told::Acknowledged { sequence, .. } => sequence.get(),
            Told::Committed(index) => index.get(),
            _ => return,
        };
        if let Some(message) = self.histories[group.0 as usize].publications().get(publication) {
            self.reader.floors.entry(group).or_default().raise(position, &message.subject);
        }
    }
}
