//! Simulates the checkpoints of plain state machines. Each is built in steps from the previous
//! snapshot and the records after it, while the group keeps running. Some are abandoned.

use bytes::Bytes;
use jetwake::command::{CheckpointUpdate, SnapshotRefusal};
use jetwake::event::{CheckpointStep, Event, StateMachineEvent};
use jetwake::ids::{CheckpointId, GroupId, Index};
use jetwake::time::{Duration, Time};

use super::Cluster;
use super::perform::CONTRACT;
use crate::network::Machine;
use crate::plain::PlainMachine;

/// The chance per million that a checkpoint is abandoned instead of finished.
const GIVES_UP: u32 = 100_000;

/// A checkpoint in progress.
#[derive(Clone, Debug)]
pub struct Making {
    id: CheckpointId,
    /// The last record that it covers.
    index: Index,
    /// The last record that the previous snapshot covers.
    before: Index,
    state: PlainMachine,
    /// The parts of the previous snapshot that were loaded so far.
    last: Vec<u8>,
    /// The bytes that remain to be written.
    left: Bytes,
    /// The bytes that were passed to the node, and how many of them are on disk.
    handed: u64,
    pub(super) written: u64,
    /// The size of one write, and the limit on unwritten bytes.
    step: usize,
    most: u64,
    gives_up: bool,
    /// The time of the last scheduled step, which keeps the steps in order.
    until: Time,
}

impl Cluster {
    /// Starts a checkpoint in the state machine of a plain group.
    pub fn begin_checkpoint(&mut self, machine: Machine, group: GroupId, force: bool) {
        if self.is_up(machine) {
            self.coverage.count("checkpoints asked for");
            if !self.snapshot_application(machine) {
                self.schedule_checkpoint_step(machine, group, CheckpointStep::Begin { force });
            }
        }
    }

    /// Schedules a step after a random delay.
    fn schedule_checkpoint_step(&mut self, machine: Machine, group: GroupId, step: CheckpointStep) {
        let at = self.draw_applied_at();
        self.schedule_event(
            at,
            machine,
            Event::Machine { group, says: StateMachineEvent::Checkpoint(step) },
        );
    }

    pub(super) fn update_checkpoint(
        &mut self,
        machine: Machine,
        group: GroupId,
        news: CheckpointUpdate,
    ) {
        match news {
            CheckpointUpdate::Wanted { .. } => {
                self.coverage.count("checkpoints wanted");
                self.schedule_checkpoint_step(
                    machine,
                    group,
                    CheckpointStep::Begin { force: false },
                );
            }
            CheckpointUpdate::Begun { id, index, before, .. } => {
                self.coverage.count("checkpoints begun");
                let part = self.setup.limits.snapshot_part.get() as usize;
                let making = Making {
                    id,
                    index,
                    before,
                    state: PlainMachine::default(),
                    last: Vec::new(),
                    left: Bytes::new(),
                    handed: 0,
                    written: 0,
                    step: 1 + self.dice.place(part),
                    most: self.setup.limits.snapshot_parts_in_flight.get(),
                    gives_up: self.dice.chance(GIVES_UP),
                    until: self.now,
                };
                self.processes[machine.0].makings.insert(group, making);
                self.schedule_checkpoint_step(machine, group, CheckpointStep::LoadSnapshot(id));
            }
            CheckpointUpdate::Snapshot { id, data } => {
                self.continue_checkpoint(machine, group, id, |making| {
                    making.state = PlainMachine::default();
                    match data {
                        Some(data) => making.state.install(making.before, &data)?,
                        None if making.before == Index::ZERO => {}
                        None => return Err("has no snapshot before its checkpoint".into()),
                    }
                    let first = making.before.next();
                    Ok(vec![CheckpointStep::LoadRecords { id, first }])
                });
            }
            CheckpointUpdate::SnapshotPart { id, part, last } => {
                self.coverage.count("parts of snapshots read for a checkpoint");
                self.continue_checkpoint(machine, group, id, |making| {
                    making.last.extend_from_slice(&part);
                    if !last {
                        return Ok(vec![CheckpointStep::NextPart(id)]);
                    }
                    making.state.install(making.before, &std::mem::take(&mut making.last))?;
                    let first = making.before.next();
                    Ok(vec![CheckpointStep::LoadRecords { id, first }])
                });
            }
            CheckpointUpdate::Written { id, bytes } => {
                self.continue_checkpoint(machine, group, id, |making| {
                    if bytes <= making.written || bytes > making.handed {
                        let handed = making.handed;
                        return Err(format!(
                            "receives a report that {bytes} of {handed} bytes are written"
                        ));
                    }
                    making.written = bytes;
                    Ok(making.writes())
                });
            }
            CheckpointUpdate::Records { id, records, next } => {
                self.continue_checkpoint(machine, group, id, |making| {
                    for (index, entries) in &records {
                        making.state.apply(*index, entries)?;
                    }
                    making.steps(next)
                });
            }
            CheckpointUpdate::Durable { id, index, .. } => {
                self.coverage.count("checkpoints made durable");
                let made = self.processes[machine.0].makings.remove(&group);
                if made.is_none_or(|making| (making.id, making.index) != (id, index)) {
                    let what =
                        format!("{machine} receives a report of a checkpoint that it did not make");
                    self.violate(CONTRACT, what);
                }
            }
            CheckpointUpdate::Ended { id, why } => {
                self.coverage.count("checkpoints ended");
                if let SnapshotRefusal::TooFast { .. } = why {
                    let what = format!("{machine} did not wait for its disk: {why}");
                    self.violate(CONTRACT, what);
                }
                let makings = &mut self.processes[machine.0].makings;
                if makings.get(&group).is_some_and(|making| making.id == id) {
                    makings.remove(&group);
                }
            }
            CheckpointUpdate::Refused(_) => self.coverage.count("snapshots refused"),
            other => panic!("the simulator does not know {other:?}"),
        }
    }

    fn continue_checkpoint(
        &mut self,
        machine: Machine,
        group: GroupId,
        id: CheckpointId,
        step: impl FnOnce(&mut Making) -> Result<Vec<CheckpointStep>, String>,
    ) {
        let making = self.processes[machine.0].makings.get_mut(&group);
        let Some(making) = making.filter(|making| making.id == id) else { return };
        match step(making) {
            Ok(steps) => {
                let at = self.now + self.dice.duration(&(Duration::ZERO..self.setup.applying));
                let at = at.max(making.until);
                making.until = at;
                for step in steps {
                    let event = Event::Machine { group, says: StateMachineEvent::Checkpoint(step) };
                    self.schedule_event(at, machine, event);
                }
            }
            Err(what) => self.violate(CONTRACT, format!("{machine} {what}")),
        }
    }
}

impl Making {
    fn steps(&mut self, next: Option<Index>) -> Result<Vec<CheckpointStep>, String> {
        let id = self.id;
        if let Some(first) = next {
            return Ok(vec![CheckpointStep::LoadRecords { id, first }]);
        }
        if self.state.applied() != self.index {
            let (made, index) = (self.state.applied(), self.index);
            return Err(format!("gets records up to {made} for a checkpoint of {index}"));
        }
        self.left = self.state.snapshot();
        Ok(self.writes())
    }

    /// The writes that fit into the window, followed by the final step once all is written.
    fn writes(&mut self) -> Vec<CheckpointStep> {
        let id = self.id;
        let mut steps = Vec::new();
        let begun = !self.left.is_empty();
        while !self.left.is_empty() {
            let part = self.left.slice(..self.step.min(self.left.len()));
            if self.handed + part.len() as u64 > self.written + self.most {
                return steps;
            }
            self.handed += part.len() as u64;
            self.left = self.left.slice(part.len()..);
            steps.push(CheckpointStep::Write { id, part });
        }
        if begun {
            steps.push(if self.gives_up {
                CheckpointStep::Abandon(id)
            } else {
                CheckpointStep::Finish(id)
            });
        }
        steps
    }
}
