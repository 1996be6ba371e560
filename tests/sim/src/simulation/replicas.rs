//! The replicas of an application's state machine, compared with a reference that applies each
//! committed entry once and never restores a snapshot.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::rc::Rc;

use bytes::Bytes;
use jetwake::command::{Command, Relayed, RequestError, Success};
use jetwake::event::{Address, Event, Routed, Task};
use jetwake::ids::{ByteCount, Index, RequestId};
use jetwake::limits::Limits;
use jetwake::machine::{Adapter, DurableMachine, Reply, SessionId};

use super::diff::diff;
use super::{DETERMINISTIC, Invariant, REOPENS, REPLIES, RESTORES, Reopen, Simulation, Workload};
use crate::cluster::application::{Broken, GROUP, Replicas};
use crate::dice::{Dice, PerMillion};
use crate::faults::Fault;
use crate::network::Machine;
use crate::record::Kind;
use crate::wording;

/// The share of requests that are linearizable reads.
const READS: PerMillion = 200_000;
/// The share of requests that any replica takes. Only a leader takes the others.
const ROUTED: PerMillion = 800_000;
/// The share of those proposals that are relayed, and of the others that are batches.
const RELAYED: PerMillion = 300_000;
const BATCHES: PerMillion = 500_000;
/// Maximum characters of a state or output in a description.
const SHOWN: usize = 600;

pub(super) struct Checked<M: DurableMachine> {
    new_machine: Rc<dyn Fn() -> M>,
    reopen: Option<Reopen<M>>,
    workload: Workload<M>,
    invariants: Vec<Invariant<M>>,
    limits: Limits,
    may_fail: bool,
    may_stall: bool,
    adapters: BTreeMap<Machine, Adapter<M>>,
    reference: M,
    /// The committed entries by record and position, with the reference's outputs.
    log: BTreeMap<(Index, usize), (Bytes, M::Output)>,
    /// For each entry, the proposals that were neither refused nor committed.
    open: BTreeMap<Bytes, usize>,
    /// The last record that a reply has shown.
    acknowledged: Index,
    pending: BTreeMap<RequestId, Pending>,
}

enum Pending {
    /// `position` is that of the first entry in the record, once it is committed.
    Proposal { entries: Vec<Bytes>, position: usize },
    /// A read that must see this record.
    Read(Index),
}

impl<M> Checked<M>
where
    M: DurableMachine<Output: PartialEq + Debug> + PartialEq + Debug + 'static,
{
    pub(super) fn boxed(simulation: &Simulation<M>, limits: &Limits) -> Box<dyn Replicas> {
        Box::new(Self {
            new_machine: simulation.new_machine.clone(),
            reopen: simulation.reopen.clone(),
            workload: simulation.workload.clone(),
            invariants: simulation.invariants.clone(),
            limits: limits.clone(),
            may_fail: simulation.options.faults.contains(&Fault::Crash),
            may_stall: simulation.options.faults.contains(&Fault::SlowDisk),
            adapters: BTreeMap::new(),
            reference: (simulation.new_machine)(),
            log: BTreeMap::new(),
            open: BTreeMap::new(),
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
            SessionId::as_proposed(entry).map_or(Ok(()), |it| close(&mut self.open, &it))?;
            let output = apply(&mut self.reference, index, entry)?;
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

    /// Compares a replica with the reference. One that lags is compared only after a restore or a
    /// restart, which takes a replay of the log.
    fn check_state(&self, machine: Machine, rule: &'static str) -> Result<(), Broken> {
        let adapter = &self.adapters[&machine];
        let (index, state) = (adapter.applied(), adapter.state());
        let mut replayed;
        let expected = if index >= self.last() {
            &self.reference
        } else if rule != DETERMINISTIC {
            replayed = (self.new_machine)();
            for ((index, _), (entry, _)) in self.log.range(..(index.next(), 0)) {
                apply(&mut replayed, *index, entry)?;
            }
            &replayed
        } else {
            return Ok(());
        };
        if state == expected {
            return Ok(());
        }
        let verb = match rule {
            RESTORES => "restoring",
            REOPENS => "reopening at",
            _ => "applying",
        };
        let diff = diff(expected, state);
        Err((rule, format!("has another state (+) than expected (-) after {verb} {index}:{diff}")))
    }

    fn check_replies(
        &mut self,
        machine: Machine,
        mut story: Option<&mut Vec<Kind>>,
    ) -> Result<(), Broken> {
        while let Some(adapter) = self.adapters.get_mut(&machine)
            && let applied = adapter.applied()
            && let Some((id, reply)) = adapter.poll_reply()
        {
            let result = reply.map(|reply| match reply {
                Reply::Applied { index, output } => (index, vec![output]),
                Reply::AppliedBatch { index, outputs } => (index, outputs),
                _ => (applied, Vec::new()),
            });
            if let Some(story) = &mut story {
                story
                    .push(Kind::Answered { asked: format!("request {id}"), answer: show(&result) });
            }
            self.check_reply(id, result)?;
        }
        Ok(())
    }

    /// Checks a request's error, or its record and its outputs.
    fn check_reply(
        &mut self,
        id: RequestId,
        result: Result<(Index, Vec<M::Output>), RequestError>,
    ) -> Result<(), Broken> {
        let shown = match (self.pending.remove(&id), result) {
            (Some(Pending::Proposal { entries, .. }), Err(error))
                if error != RequestError::Unknown =>
            {
                return entries.iter().try_for_each(|entry| close(&mut self.open, entry));
            }
            (Some(_), Err(_)) => return Ok(()),
            (Some(Pending::Read(floor)), Ok((applied, _))) if applied >= floor => applied,
            (Some(Pending::Proposal { entries, position }), Ok((index, outputs)))
                if entries.len() == outputs.len() =>
            {
                for ((entry, output), position) in entries.iter().zip(outputs).zip(position..) {
                    let committed = self
                        .log
                        .get(&(index, position))
                        .filter(|it| SessionId::as_proposed(&it.0).as_ref() == Some(entry));
                    let Some((_, expected)) = committed else {
                        return Err((
                            REPLIES,
                            format!("answers request {id} with another entry's result"),
                        ));
                    };
                    if output != *expected {
                        let (entry, output) = (wording::text(entry), show(&output));
                        let what =
                            format!("returns {output} for {entry}, expected {}", show(expected));
                        return Err((DETERMINISTIC, what));
                    }
                }
                index
            }
            _ => return Err((REPLIES, format!("gives request {id} a stale or unrequested reply"))),
        };
        self.acknowledged = self.acknowledged.max(shown);
        Ok(())
    }

    /// Checks the result of a relayed proposal, which has an output only if that has a codec.
    fn check_relayed(
        &mut self,
        id: RequestId,
        result: Result<Relayed, RequestError>,
    ) -> Result<(), Broken> {
        let Ok(Relayed::Applied { index, output }) = result else {
            return self.check_reply(id, result.map(|_| Default::default()));
        };
        let output = M::output_codec().map(|codec| codec.decode(&output?));
        let output = output
            .transpose()
            .map_err(|why| (REPLIES, format!("cannot decode an output: {why}")))?;
        let pending = self.pending.remove(&id);
        let is_meant = |(entry, expected): &(Bytes, M::Output)| {
            matches!(&pending, Some(Pending::Proposal { entries, .. }) if entries[..] == *SessionId::as_proposed(entry).as_slice())
                && output.as_ref().is_none_or(|output| output == expected)
        };
        if !self.log.range((index, 0)..(index.next(), 0)).any(|(_, it)| is_meant(it)) {
            return Err((
                REPLIES,
                format!("relays {} for request {id}, which record {index} lacks", show(&output)),
            ));
        }
        self.acknowledged = self.acknowledged.max(index);
        Ok(())
    }
}

impl<M> Replicas for Checked<M>
where
    M: DurableMachine<Output: PartialEq + Debug> + PartialEq + Debug + 'static,
{
    fn restart(&mut self, machine: Machine, dice: &mut Dice) -> Result<Event, Broken> {
        if let Some((crashed, reopen)) = self.adapters.remove(&machine).zip(self.reopen.as_ref()) {
            let state = reopen(dice, crashed.into_state());
            self.adapters.insert(machine, Adapter::new(GROUP, state, &self.limits));
            self.check_state(machine, REOPENS)?;
        }
        Ok(self.adapter(machine).started(ByteCount::new(1 << dice.below(23))))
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
            Command::Relayed { id, result } => {
                tell(&|| format!("answers request {id}: {}", show(result)));
                return self.check_relayed(*id, result.clone()).map(|()| None);
            }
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
                id,
                outcome:
                    Ok(
                        Success::Committed { position: at, .. }
                        | Success::CommittedBatch { position: at, .. },
                    ),
                ..
            } => {
                if let Some(Pending::Proposal { position, .. }) = self.pending.get_mut(id) {
                    *position = *at;
                }
            }
            _ => {}
        }
        let had_failed = self.has_failed(machine);
        let adapter = self.adapter(machine);
        if let Some(other) = adapter.perform(command) {
            return Ok(Some(other));
        }
        if had_failed {
            return self.check_replies(machine, story).map(|()| None);
        }
        if let Some(error) = adapter.failure() {
            return Err(if applies {
                (DETERMINISTIC, format!("cannot apply a record: {error}"))
            } else {
                (RESTORES, format!("cannot restore a snapshot: {error}"))
            });
        }
        if applies || restores {
            self.check_state(machine, if restores { RESTORES } else { DETERMINISTIC })?;
        }
        self.check_replies(machine, story).map(|()| None)
    }

    fn fail(&mut self, machine: Machine) -> bool {
        if self.may_fail {
            self.adapter(machine).fail("an injected error".into());
        }
        self.may_fail
    }

    fn has_failed(&self, machine: Machine) -> bool {
        self.adapters.get(&machine).is_some_and(|adapter| adapter.failure().is_some())
    }

    fn may_stall(&self) -> bool {
        self.may_stall
    }

    fn take_snapshot(&mut self, machine: Machine) {
        self.adapter(machine).take_snapshot();
    }

    fn poll(&mut self, machine: Machine) -> Option<Event> {
        self.adapters.get_mut(&machine)?.poll()
    }

    fn request(&mut self, machine: Machine, id: RequestId, dice: &mut Dice) -> (Event, String) {
        let is_routed = dice.chance(ROUTED);
        if dice.chance(READS) {
            self.pending.insert(id, Pending::Read(self.acknowledged));
            let adapter = self.adapter(machine);
            let event =
                if is_routed { adapter.routed(id, Routed::Barrier) } else { adapter.read(id) };
            return (event, format!("request {id}: read"));
        }
        let workload = self.workload.clone();
        let count = if !is_routed && dice.chance(BATCHES) { 2 + dice.place(2) } else { 1 };
        let entries: Vec<_> = (0..count)
            .map(|_| Bytes::from(workload(dice, self.adapter(machine).state())))
            .collect();
        let texts: Vec<_> = entries.iter().map(|entry| wording::text(entry)).collect();
        entries.iter().for_each(|entry| *self.open.entry(entry.clone()).or_default() += 1);
        self.pending.insert(id, Pending::Proposal { entries: entries.clone(), position: 0 });
        let (adapter, entry) = (self.adapter(machine), entries[0].clone());
        let event = match (is_routed, count) {
            (true, _) if dice.chance(RELAYED) => {
                Event::Relay { id, to: Address::Configured(GROUP), task: Task::Propose(entry) }
            }
            (true, _) => adapter.routed(id, Routed::Propose { entry }),
            (false, 1) => adapter.propose(id, entry),
            (false, _) => adapter.propose_batch(id, entries),
        };
        (event, format!("request {id}: propose {}", texts.join(", ")))
    }

    fn is_current(&self, machine: Machine) -> bool {
        self.adapters.get(&machine).map_or(Index::ZERO, Adapter::applied) >= self.last()
    }
}

/// Notes that a proposal of an entry was committed or refused.
fn close(open: &mut BTreeMap<Bytes, usize>, entry: &Bytes) -> Result<(), Broken> {
    let count = open.get_mut(entry).filter(|count| **count > 0).ok_or_else(|| {
        (REPLIES, format!("commits {} twice, or also refuses it", wording::text(entry)))
    })?;
    *count -= 1;
    Ok(())
}

/// Applies one entry, so that the invariants see every state.
fn apply<M: DurableMachine>(
    state: &mut M,
    index: Index,
    entry: &Bytes,
) -> Result<M::Output, Broken> {
    let outputs = state.apply_record(index, std::slice::from_ref(entry));
    let output = outputs.and_then(|mut all| all.pop().ok_or_else(|| "no output".into()));
    output.map_err(|error| (DETERMINISTIC, format!("cannot apply a record: {error}")))
}

fn show(value: &dyn Debug) -> String {
    let mut text = format!("{value:?}");
    if let Some((end, _)) = text.char_indices().nth(SHOWN) {
        text.replace_range(end.., "…");
    }
    text
}
