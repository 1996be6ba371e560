//! The replicas of an application's state machine, compared with a reference that applies each
//! committed entry once and never restores a snapshot.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::rc::Rc;

use bytes::Bytes;
use jetwake::command::{Command, Success};
use jetwake::event::Event;
use jetwake::ids::{Index, RequestId};
use jetwake::limits::Limits;
use jetwake::machine::{Adapter, Reply, StateMachine};

use super::{DETERMINISTIC, Invariant, REPLIES, RESTORES, Simulation, Workload};
use crate::cluster::application::{Broken, GROUP, Replicas};
use crate::dice::{Dice, PerMillion};
use crate::network::Machine;
use crate::record::Kind;
use crate::wording;

/// The share of requests that are linearizable reads.
const READS: PerMillion = 100_000;
/// Maximum characters of a state or output in a description.
const SHOWN: usize = 600;

pub(super) struct Checked<M: StateMachine> {
    new_machine: Rc<dyn Fn() -> M>,
    workload: Workload<M>,
    invariants: Vec<Invariant<M>>,
    limits: Limits,
    adapters: BTreeMap<Machine, Adapter<M>>,
    reference: M,
    /// The committed entries by record and position, with the reference's outputs.
    log: BTreeMap<(Index, usize), (Bytes, M::Output)>,
    /// The last record whose proposer has its reply.
    acknowledged: Index,
    pending: BTreeMap<RequestId, Pending>,
}

enum Pending {
    /// `position` is that in the record, once the entry is committed.
    Proposal { entry: Bytes, position: usize },
    /// A read that must see this record.
    Read(Index),
}

impl<M> Checked<M>
where
    M: StateMachine<Output: PartialEq + Debug> + PartialEq + Debug + 'static,
{
    pub(super) fn boxed(simulation: &Simulation<M>, limits: &Limits) -> Box<dyn Replicas> {
        Box::new(Self {
            new_machine: simulation.new_machine.clone(),
            workload: simulation.workload.clone(),
            invariants: simulation.invariants.clone(),
            limits: limits.clone(),
            adapters: BTreeMap::new(),
            reference: (simulation.new_machine)(),
            log: BTreeMap::new(),
            acknowledged: Index::ZERO,
            pending: BTreeMap::new(),
        })
    }

    fn adapter(&mut self, machine: Machine) -> &mut Adapter<M> {
        let new = || Adapter::new(GROUP, (self.new_machine)(), &self.limits);
        self.adapters.entry(machine).or_insert_with(new)
    }

    fn last(&self) -> Index {
        self.log.last_key_value().map_or(Index::ZERO, |((index, _), _)| *index)
    }

    /// Applies a record to the reference, and checks the invariants after each entry.
    fn commit(&mut self, index: Index, entries: &[Bytes]) -> Result<(), Broken> {
        for (position, entry) in entries.iter().enumerate() {
            let output = self.reference.apply(index, entry);
            self.log.insert((index, position), (entry.clone(), output));
            if let Some((rule, _)) = self.invariants.iter().find(|it| !it.1(&self.reference)) {
                let (entry, state) = (wording::text(entry), show(&self.reference));
                return Err((
                    rule,
                    format!("applies {entry} in record {index}, which gives {state}"),
                ));
            }
        }
        Ok(())
    }

    /// Compares a replica with the reference. One that lags is compared only after a restore, which
    /// takes a replay of the log.
    fn check_state(&self, machine: Machine, restored: bool) -> Result<(), Broken> {
        let adapter = &self.adapters[&machine];
        let (index, state) = (adapter.applied(), adapter.state());
        let mut replayed;
        let expected = if index >= self.last() {
            &self.reference
        } else if restored {
            replayed = (self.new_machine)();
            for ((index, _), (entry, _)) in self.log.range(..(index.next(), 0)) {
                replayed.apply(*index, entry);
            }
            &replayed
        } else {
            return Ok(());
        };
        if state == expected {
            return Ok(());
        }
        let (rule, verb) =
            if restored { (RESTORES, "restoring") } else { (DETERMINISTIC, "applying") };
        let (state, expected) = (show(state), show(expected));
        Err((rule, format!("has {state} after {verb} {index}, expected {expected}")))
    }

    fn check_replies(
        &mut self,
        machine: Machine,
        mut story: Option<&mut Vec<Kind>>,
    ) -> Result<(), Broken> {
        let Some(adapter) = self.adapters.get_mut(&machine) else { return Ok(()) };
        let applied = adapter.applied();
        while let Some((id, reply)) = adapter.poll_reply() {
            let answer = match (self.pending.remove(&id), reply) {
                (Some(_), Err(error)) => error.to_string(),
                (Some(Pending::Read(floor)), Ok(Reply::Read(_))) if applied >= floor => {
                    format!("the state at {applied}")
                }
                (
                    Some(Pending::Proposal { entry, position }),
                    Ok(Reply::Applied { index, output }),
                ) => {
                    let committed = self.log.get(&(index, position)).filter(|it| it.0 == entry);
                    let Some((_, expected)) = committed else {
                        return Err((
                            REPLIES,
                            format!("answers request {id} with another entry's result"),
                        ));
                    };
                    if output != *expected {
                        let (entry, output) = (wording::text(&entry), show(&output));
                        let what =
                            format!("returns {output} for {entry}, expected {}", show(expected));
                        return Err((DETERMINISTIC, what));
                    }
                    self.acknowledged = self.acknowledged.max(index);
                    if story.is_some() { show(&output) } else { continue }
                }
                _ => {
                    return Err((
                        REPLIES,
                        format!("gives request {id} a stale or unrequested reply"),
                    ));
                }
            };
            if let Some(story) = &mut story {
                story.push(Kind::Answered { asked: format!("request {id}"), answer });
            }
        }
        Ok(())
    }
}

impl<M> Replicas for Checked<M>
where
    M: StateMachine<Output: PartialEq + Debug> + PartialEq + Debug + 'static,
{
    fn reset(&mut self, machine: Machine) {
        self.adapters.remove(&machine);
    }

    fn perform(
        &mut self,
        machine: Machine,
        command: Command,
        mut story: Option<&mut Vec<Kind>>,
    ) -> Result<Option<Command>, Broken> {
        let mut tell = |what: &dyn Fn() -> String| {
            story.iter_mut().for_each(|story| story.push(Kind::Applied(what())));
        };
        let (mut applies, mut restores) = (false, false);
        match &command {
            Command::Apply { index, entries, .. } => {
                let texts = || entries.iter().map(|entry| wording::text(entry)).collect::<Vec<_>>();
                tell(&|| format!("applies {index} {}", texts().join(", ")));
                if *index > self.last() {
                    self.commit(*index, entries)?;
                }
                applies = true;
            }
            Command::ApplySnapshot { index, .. }
            | Command::ApplySnapshotPart { index, last: true, .. } => {
                tell(&|| format!("restores the snapshot of {index}"));
                restores = true;
            }
            Command::Outcome {
                id, outcome: Ok(Success::Committed { position: at, .. }), ..
            } => {
                if let Some(Pending::Proposal { position, .. }) = self.pending.get_mut(id) {
                    *position = *at;
                }
            }
            _ => {}
        }
        let adapter = self.adapter(machine);
        if let Some(other) = adapter.perform(command) {
            return Ok(Some(other));
        }
        if let Some(error) = adapter.failure() {
            return Err((RESTORES, format!("cannot restore a snapshot: {error}")));
        }
        if applies || restores {
            self.check_state(machine, restores)?;
        }
        self.check_replies(machine, story).map(|()| None)
    }

    fn take_snapshot(&mut self, machine: Machine) {
        self.adapter(machine).take_snapshot();
    }

    fn poll(&mut self, machine: Machine) -> Option<Event> {
        self.adapters.get_mut(&machine)?.poll()
    }

    fn request(&mut self, machine: Machine, id: RequestId, dice: &mut Dice) -> (Event, String) {
        if dice.chance(READS) {
            self.pending.insert(id, Pending::Read(self.acknowledged));
            return (self.adapter(machine).read(id), format!("request {id}: read"));
        }
        let workload = self.workload.clone();
        let entry = Bytes::from(workload(dice, self.adapter(machine).state()));
        let asked = format!("request {id}: propose {}", wording::text(&entry));
        self.pending.insert(id, Pending::Proposal { entry: entry.clone(), position: 0 });
        (self.adapter(machine).propose(id, entry), asked)
    }

    fn is_current(&self, machine: Machine) -> bool {
        self.adapters.get(&machine).map_or(Index::ZERO, Adapter::applied) >= self.last()
    }
}

fn show(value: &dyn Debug) -> String {
    let mut text = format!("{value:?}");
    if let Some((end, _)) = text.char_indices().nth(SHOWN) {
        text.replace_range(end.., "…");
    }
    text
}
