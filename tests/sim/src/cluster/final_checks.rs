//! Checks the replicas of a settled cluster against each other, and against the responses that
//! clients received.

use std::fmt;

use bytes::Bytes;
use jetwake::command::Answer;
use jetwake::config::GroupKind;
use jetwake::consumer::Consumer;
use jetwake::event::Request;
use jetwake::ids::{ByteCount, GroupId, GroupName, Index, Sequence};
use jetwake::time::Duration;
use jetwake::wire::{ConsumerConfig, ConsumerState, RaftSnapshot};
use serde_json::Value;

use super::losses::Harm;
use super::wait::PROGRESS;
use super::{BUDGET, Cluster, bounded};
use crate::checkers::acked_kept::{self, Contents};
use crate::checkers::replicas_identical::{self, Replica};
use crate::checkers::{
    as_the_log_says, batches_whole, budget_at_zero, dedupe_kept, deletes_identical, no_duplicates,
};
use crate::client::told;
use crate::coverage::waived;
use crate::history::History;
use crate::network::Machine;
use crate::plain::PlainMachine;
use crate::records::StreamMessage;

/// The rule that a stream has every message that it acknowledged.
pub(super) const KEPT: &str = "acknowledged messages are kept";

/// The maximum number of snapshot requests until a snapshot covers everything applied.
const SNAPSHOTS: usize = 5;
/// The maximum number of attempts to snapshot all replicas of a consumer at one index.
const CONSUMER_ROUNDS: usize = 3;
/// The number of acknowledged messages that are published again to each leader at the end.
const KNOWN: usize = 5;

/// The snapshot of one replica of a consumer.
struct ConsumerReplica {
    machine: Machine,
    index: Option<Index>,
    state: ConsumerState,
}

impl fmt::Display for ConsumerReplica {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} has {:?} at {:?}", self.machine, self.state, self.index)
    }
}

impl Cluster {
    pub(super) fn check_end(&mut self) {
        for group in self.groups() {
            let checked = match self.groups[group.0 as usize].clone() {
                GroupKind::Plain => self.check_plain(group),
                GroupKind::Stream(_) => self.check_stream(group),
                GroupKind::Consumer(config) => self.check_consumer(group, &config),
                GroupKind::Meta(_) => self.check_assigned(),
            };
            if let Err((rule, what)) = checked {
                self.violate(rule, what);
            }
        }
        // The leader changes above may have started catchups.
        let patience = self.patience();
        self.wait_for("every catchup ends", patience, |cluster| {
            let nodes = cluster.processes.iter().filter_map(|process| process.node.as_deref());
            nodes.map(crate::numbers::Member::catchup_bytes).all(|bytes| bytes == 0)
        });
        for machine in self.machines() {
            let Some(node) = &self.processes[machine.0].node else { continue };
            if let Err(what) = budget_at_zero::check_end(machine, node.catchup_bytes()) {
                self.violate(BUDGET, what);
            }
        }
    }

    fn check_plain(&self, group: GroupId) -> Result<(), (&'static str, String)> {
        let none = PlainMachine::default();
        let machine = |at: Machine| self.processes[at.0].machines.get(&group).unwrap_or(&none);
        let members = self.members_of(group);
        for at in members.iter().copied() {
            let held = machine(at).entries();
            self.check_served(at, group, &Contents::new())?;
            for publication in self.histories[group.0 as usize].committed() {
                if !held.contains_key(&publication.id[..]) {
                    let id = publication.id.escape_ascii();
                    let what = format!("{at} is missing {id} of {group}, which was acknowledged");
                    return Err(("acknowledged entries are kept", what));
                }
            }
            if held != machine(members[0]).entries() {
                let what = format!("{at} has applied other entries of {group} than {}", members[0]);
                return Err(("replicas are identical", what));
            }
        }
        Ok(())
    }

    fn check_stream(&mut self, group: GroupId) -> Result<(), (&'static str, String)> {
        if self.is_lossy(group) {
            self.outlive(group);
            self.wait_for("the replicas agree", self.patience(), |it| {
                it.all_is_committed(group) && it.replicas_agree(group)
            });
        } else if self.reference(group).is_some() {
            self.check_bounded(group);
            // A message that expires between the reads would make the replicas differ.
            self.outlive(group);
            self.check_bounded(group);
        }
        let mut replicas = Vec::new();
        for machine in self.members_of(group) {
            let contents = self.read_all(machine, group).map_err(|what| (PROGRESS, what))?;
            let state = self.read_state(machine, group).map_err(|what| (PROGRESS, what))?;
            let (state, digest) = state;
            self.check_custody(machine, group, &contents)?;
            self.check_served(machine, group, &contents)?;
            if replicas.is_empty() {
                self.count_releases(group, &contents);
            }
            if let Some(reference) = self.reference(group).filter(|_| !self.is_exempt(group)) {
                as_the_log_says::check_read(machine, &contents, reference)
                    .map_err(|what| (bounded::RULE, format!("{group}: {what}")))?;
                as_the_log_says::check_last(machine, &state, reference)
                    .map_err(|what| (bounded::RULE, what))?;
            }
            replicas.push(Replica { machine, contents, state, digest });
        }
        let may_be_lossy = self.copies_lossy_stream(group);
        self.coverage.add(waived::REPEATED_COPIES, may_be_lossy.into());
        for replica in &replicas {
            let history = &self.histories[group.0 as usize];
            let knows_sequences = self.harm(group) < Harm::Forgotten || !self.is_exempt(group);
            // JetStream clients keep their own history.
            if self.jetstream.is_none() && knows_sequences {
                acked_kept::check(replica.machine, &replica.contents, history)
                    .map_err(|what| (KEPT, what))?;
            }
            let contents = self.without_destroyed(group, &replica.contents);
            let went_back = &self.losses[group.0 as usize].copied_again_after;
            no_duplicates::check(replica.machine, &contents, may_be_lossy.then_some(went_back))
                .map_err(|what| ("no message is held twice", what))?;
            check_batches(replica, history).map_err(|what| ("batches are whole", what))?;
        }
        replicas_identical::check(&replicas).map_err(|what| ("replicas are identical", what))?;
        self.check_snapshots(group, &replicas).map_err(|what| ("deletes are identical", what))?;
        self.check_dedupe(group).map_err(|what| ("acknowledged ids are known", what))
    }

    /// Checks that all replicas of a consumer have the same state at the same index, and that this
    /// state includes every confirmed delivery and ack.
    pub(super) fn check_consumer(
        &mut self,
        group: GroupId,
        config: &ConsumerConfig,
    ) -> Result<(), (&'static str, String)> {
        self.stop_workers();
        // A client replaces its watch until then.
        if self.assigned.gone.contains(&group) {
            return Ok(());
        }
        let replicas = at_one_index(|| {
            self.wait_for("the replicas of a consumer agree", self.patience(), |cluster| {
                cluster.agrees(group)
                    && cluster.all_is_committed(group)
                    && cluster.replicas_agree(group)
            });
            let members = self.members_of(group).into_iter();
            members.map(|machine| self.snapshot_consumer(machine, group, config)).collect()
        })?;
        let differ = |pair: &&[ConsumerReplica]| {
            (pair[0].index, &pair[0].state) != (pair[1].index, &pair[1].state)
        };
        match replicas.windows(2).find(differ) {
            Some([one, other]) => {
                Err(("replicas are identical", format!("{group}: {one}, but {other}")))
            }
            _ => Ok(()),
        }
    }

    /// Takes a snapshot of a consumer's replica, and checks it against the responses to clients.
    fn snapshot_consumer(
        &mut self,
        machine: Machine,
        group: GroupId,
        config: &ConsumerConfig,
    ) -> Result<ConsumerReplica, (&'static str, String)> {
        let file = self.newest_snapshot(machine, group).map_err(|what| (PROGRESS, what))?;
        let state = match file {
            Some(file) => read_consumer(&file, &self.numbers.name(group), config)
                .map_err(|what| (PROGRESS, format!("{machine} of {group}: {what}")))?,
            None => ConsumerState::default(),
        };
        if !self.is_lossy(group) {
            let confirmed = &self.histories[group.0 as usize].deliveries;
            confirmed
                .check(config, &state)
                .map_err(|what| ("deliveries are kept", format!("{machine} of {group}: {what}")))?;
        }
        let snapshot = self.disks[machine.0].log(group).and_then(|log| log.snapshot());
        Ok(ConsumerReplica { machine, index: snapshot.map(|it| it.index), state })
    }

    /// Takes a snapshot on each replica, and checks it against that replica's messages.
    fn check_snapshots(&mut self, group: GroupId, replicas: &[Replica]) -> Result<(), String> {
        let name = self.numbers.name(group);
        for Replica { machine, contents, .. } in replicas {
            // Giving up unreadable messages adds no record, so the last snapshot may still count them.
            if self.is_lossy(group)
                && self.disks[machine.0].store(group).is_some_and(|it| it.unreadable() > 0)
            {
                self.coverage.count("snapshots left unchecked");
                continue;
            }
            // A stream that has applied nothing has no snapshot.
            if let Some(file) = self.newest_snapshot(*machine, group)? {
                deletes_identical::check(*machine, &file, &name, contents)?;
            }
        }
        Ok(())
    }

    /// Returns the file of a snapshot that covers everything that a replica has applied.
    fn newest_snapshot(
        &mut self,
        machine: Machine,
        group: GroupId,
    ) -> Result<Option<Bytes>, String> {
        let applied = self.status(machine, group).map(|status| status.applied).unwrap_or_default();
        let mut answer = None;
        // A request during an older snapshot is answered with that one.
        for _ in 0..SNAPSHOTS {
            let snapshot = self.disks[machine.0].log(group).and_then(|log| log.snapshot());
            match snapshot {
                Some(snapshot) if snapshot.index >= applied => {
                    return Ok(Some(snapshot.file.clone()));
                }
                None if applied == Index::ZERO => return Ok(None),
                _ => {}
            }
            answer = self.call(machine, group, Request::Snapshot, Duration::from_secs(10));
        }
        Err(format!("{machine} does not snapshot record {applied}, and answers {answer:?}"))
    }

    /// Transfers leadership to each member in turn, and checks that it detects duplicate publishes.
    fn check_dedupe(&mut self, group: GroupId) -> Result<(), String> {
        let history = &self.histories[group.0 as usize];
        let known: Vec<_> = history.kept().collect();
        let step = (known.len() / KNOWN).max(1);
        let some: Vec<_> = known.into_iter().step_by(step).take(KNOWN).collect();
        if some.is_empty() {
            return Ok(());
        }
        for machine in self.members_of(group) {
            self.step_down(group, Some(machine));
            let patience = self.patience();
            self.wait_for("a leader is found after a transfer", patience, |c| c.agrees(group));
            let Some(leader) = self.leader(group) else { continue };
            self.coverage.add("leaders that hand over well", u64::from(leader == machine));
            for (number, place) in &some {
                let Some(message) = self.histories[group.0 as usize].publications().get(*number)
                else {
                    continue;
                };
                let id = message.id.escape_ascii().to_string();
                let request = Request::Publish {
                    subject: message.subject.clone(),
                    header: message.plain_header(),
                    payload: message.payload.clone(),
                };
                let answer = self.call(leader, group, request, Duration::from_secs(10));
                let told = answer.as_ref().map(told).ok_or_else(|| {
                    format!("{leader} does not answer when {id} is published once more")
                })?;
                self.coverage.count("known ids published once more");
                dedupe_kept::check(leader, &id, &told, *place)?;
            }
        }
        Ok(())
    }

    /// Reads a whole stream from one replica, page by page, as a client would.
    ///
    /// # Errors
    /// The replica does not answer with messages.
    pub fn read_all(&mut self, machine: Machine, group: GroupId) -> Result<Contents, String> {
        let mut contents = Contents::new();
        let mut first = Some(Sequence::new(1));
        while let Some(from) = first {
            let request =
                Request::Read { first: from, max_messages: 1_000, bytes: ByteCount::new(1 << 20) };
            let answer = self.call(machine, group, request, Duration::from_secs(10));
            let Some(Answer::Messages { messages, next }) = answer else {
                return Err(format!("{machine} answers a read from {from} with {answer:?}"));
            };
            for message in messages {
                let held = StreamMessage {
                    sequence: message.sequence,
                    timestamp: message.time.as_timestamp(),
                    subject: message.subject,
                    header: message.header,
                    payload: message.payload,
                };
                contents.insert(message.sequence, held);
            }
            if next.is_some_and(|next| next <= from) {
                return Err(format!("{machine} continues a read at {next:?} after {from}"));
            }
            first = next;
        }
        Ok(contents)
    }

    /// Returns the `state` of a replica's stream info, and its digest.
    ///
    /// # Errors
    /// The replica does not answer, or its answer does not have these fields.
    pub fn read_state(
        &mut self,
        machine: Machine,
        group: GroupId,
    ) -> Result<(Value, Value), String> {
        let answer = self.call(machine, group, Request::Info, Duration::from_secs(10));
        let Some(Answer::Json(json)) = &answer else {
            return Err(format!("{machine} answers an info request with {answer:?}"));
        };
        let info: Value = serde_json::from_slice(json).map_err(|error| {
            format!("{machine} answers an info request with invalid JSON: {error}")
        })?;
        match (info.get("state"), info.pointer("/jetwake/digest")) {
            (Some(state), Some(digest)) => Ok((state.clone(), digest.clone())),
            _ => Err(format!("{machine} answers an info request without a state: {info}")),
        }
    }
}

/// Takes the snapshots of a consumer's replicas until they have one index. An idle leader still
/// removes the inboxes of expired pulls from its log, and may do so between two snapshots.
fn at_one_index<E>(
    mut take: impl FnMut() -> Result<Vec<ConsumerReplica>, E>,
) -> Result<Vec<ConsumerReplica>, E> {
    for _ in 1..CONSUMER_ROUNDS {
        let replicas = take()?;
        if replicas.windows(2).all(|pair| pair[0].index == pair[1].index) {
            return Ok(replicas);
        }
    }
    take()
}

fn read_consumer(
    file: &Bytes,
    name: &GroupName,
    config: &ConsumerConfig,
) -> Result<ConsumerState, String> {
    let snapshot = RaftSnapshot::decode(file, name).map_err(|error| error.to_string())?;
    // In a work queue, a list of acknowledged messages may precede the state.
    let mut consumer = Consumer::new(config.clone());
    consumer.install(Index::ZERO, &snapshot.data).map_err(|error| error.to_string())?;
    Ok(consumer.state().clone())
}

/// Checks that every batch is complete, except for messages that clients asked to remove.
fn check_batches(replica: &Replica, history: &History) -> Result<(), String> {
    let held = replica.contents.iter();
    let ids = held.filter_map(|(sequence, held)| Some((*sequence, held.message_id()?))).collect();
    let known = Sequence::ZERO..=Sequence::MAX;
    batches_whole::check(&ids, &known, |at, id| history.may_lack(at, id))
        .map_err(|what| format!("{}: {what}", replica.machine))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn consumers_are_compared_at_one_index_although_the_leader_removes_inboxes() {
        let replica = |index| ConsumerReplica {
            machine: Machine(0),
            index: Some(Index::new(index)),
            state: ConsumerState::default(),
        };
        // Replicas that differ in every round are returned as they are, for the caller to report.
        for (rounds, compared) in [([[4, 5], [5, 5], [6, 7]], [5, 5]), ([[1, 2]; 3], [1, 2])] {
            let mut rounds = rounds.into_iter();
            let taken = at_one_index(|| rounds.next().map(|it| it.map(replica).into()).ok_or(()));
            let indexes: Vec<_> = taken.unwrap().iter().map(|replica| replica.index).collect();
            assert_eq!(indexes, compared.map(|index| Some(Index::new(index))));
        }
    }
}
