//! Performs the commands of nodes on the simulated network, disks and state machines.

use jetwake::command::{
    Answer, Command, Destination, LogChange, Misuse, PageOperation, Report, Role, StoreChange,
};
use jetwake::config::GroupKind;
use jetwake::event::{Event, StateMachineEvent};
use jetwake::ids::{GroupId, Index, PeerId, RequestId, Term};
use jetwake::status::Unfit;
use jetwake::time::Time;
use jetwake::wire::{RetentionPolicy, SnapshotTransfer};

use super::bounded::Refusal;
use super::crowding::refusal_in;
use super::{Cluster, Due, Requester};
use crate::checkers::{Seen, committed_stays::touched};
use crate::client::{Told, told};
use crate::disk::DiskWork;
use crate::network::{Envelope, Machine, Passage, is_literal};
use crate::record::Kind;
use crate::story::Detail;
use crate::wording;

pub(super) const CONTRACT: &str = "the contract of commands";

impl Cluster {
    pub(super) fn perform(&mut self, machine: Machine, command: Command) {
        let Some(command) = self.offer_to_application(machine, command) else { return };
        self.submit_to_engine(machine, &command);
        let now = self.now;
        match command {
            Command::Send { to, subject, reply, payload } => {
                let envelope = Envelope { from: machine, to: machine, subject, reply, payload };
                self.send(&to, envelope);
            }
            Command::Subscribe(subject) => {
                let done = self.processes[machine.0].subscriptions.add(&subject);
                self.keep_contract(machine, done);
            }
            Command::Unsubscribe(subject) => {
                let done = self.processes[machine.0].subscriptions.remove(&subject);
                self.keep_contract(machine, done);
            }
            Command::Write { id, group, change } => {
                self.cover_change(machine, group, &change);
                self.ledger.asked(group, &change);
                if let (Some(jetstream), LogChange::Append { record, .. }) =
                    (&mut self.jetstream, &change)
                {
                    jetstream.promises.append(group, record);
                }
                if matches!(change, LogChange::Standing(_)) {
                    self.note_corrupt_records(machine);
                }
                let work = self.disks[machine.0].write(now, id, group, change);
                if let Some(Some(work)) = self.keep_contract(machine, work) {
                    self.disk_works(machine, group, work);
                }
            }
            Command::Load { id, group, first, last, bytes } => {
                let work = self.disks[machine.0].load(now, id, group, (first, last), bytes);
                self.try_disk(machine, group, work);
            }
            Command::Store { id, group, change, mark } => {
                self.applies(machine, group, touched(&mark));
                let is_followed = self.is_followed(machine, group);
                if let Some(jetstream) = &mut self.jetstream {
                    jetstream.promises.store(group, &change, is_followed);
                }
                if matches!(change, StoreChange::Erase(_) | StoreChange::EraseRanges(_)) {
                    self.request_compaction(machine, group);
                }
                let logged = self.record.keeps(Detail::Messages);
                if let Some(what) = logged.then(|| wording::store_change(&change, &mark)).flatten()
                {
                    self.log_at(Detail::Messages, Some(machine), Some(group), |_| {
                        Kind::Applied(what)
                    });
                }
                let work = self.disks[machine.0].take(now, id, group, change, mark);
                self.try_disk(machine, group, work);
            }
            Command::SyncStore { group, through } => {
                let work = self.disks[machine.0].sync_store(now, group, through);
                self.try_disk(machine, group, work);
            }
            Command::Read { id, group, first, last, messages, bytes }
            | Command::ReadSummaries { id, group, first, last, messages, bytes } => {
                let most = (messages, bytes);
                let work = self.disks[machine.0].read(now, id, group, (first, last), most);
                self.try_disk(machine, group, work);
            }
            Command::Page { group, ref operation } => {
                let stream =
                    self.histories.get(group.0 as usize).and_then(|it| it.reference.as_ref());
                if let (PageOperation::Read { .. }, Some(stream)) = (operation, stream) {
                    self.coverage.count(match stream.config().retention {
                        RetentionPolicy::WorkQueue => "pages of work queues read",
                        RetentionPolicy::Interest => "pages of interest streams read",
                        _ if stream.config().max_msgs_per_subject > 0 => "pages of buckets read",
                        _ => "pages of other streams read",
                    });
                }
                self.perform_page(machine, command);
            }
            Command::Pin { group, pin, operation } => {
                self.perform_pin(machine, group, pin, operation)
            }
            Command::Answer { id, answer } => self.answer(machine, id, answer),
            Command::Relayed { id, result } => self.relayed(machine, id, result),
            Command::Outcome { id, outcome, .. } => self.outcome(machine, id, outcome),
            Command::Apply { group, index, entries } => {
                self.applies(machine, group, index);
                if !entries.is_empty() {
                    self.reader.changes.insert((group, index.get()));
                    self.log_at(Detail::Messages, Some(machine), Some(group), |_| {
                        let told: Vec<_> =
                            entries.iter().map(|entry| wording::text(entry)).collect();
                        Kind::Applied(format!("applies {index} {}", told.join(", ")))
                    });
                }
                let plain = self.processes[machine.0].machines.entry(group).or_default();
                let applied = plain.apply(index, &entries);
                self.plain_applies(machine, group, applied);
            }
            Command::ApplySnapshot { group, index, data } => {
                self.log_at(Detail::Messages, Some(machine), Some(group), |_| {
                    Kind::Applied(format!("restores the snapshot through {index}"))
                });
                let plain = self.processes[machine.0].machines.entry(group).or_default();
                let applied = plain.install(index, &data);
                self.plain_applies(machine, group, applied);
            }
            Command::ApplySnapshotPart { group, index, offset, part, last } => {
                self.coverage.count("parts of snapshots applied");
                self.log_at(Detail::Messages, Some(machine), Some(group), |_| {
                    let bytes = part.len();
                    Kind::Applied(if last {
                        format!("restores the snapshot through {index}")
                    } else {
                        format!("receives {bytes} bytes of the snapshot through {index}")
                    })
                });
                let plain = self.processes[machine.0].machines.entry(group).or_default();
                let taken = plain.take_part(index, offset, &part, last);
                let through = offset + part.len() as u64;
                self.plain_takes(machine, group, taken, (!last).then_some((index, through)));
            }
            Command::LoadSnapshot { id, group, file, offset, bytes } => {
                let range = (offset, bytes);
                let work = self.disks[machine.0].load_snapshot(now, id, group, file, range);
                self.try_disk(machine, group, work);
            }
            Command::Checkpoint { group, news } => self.update_checkpoint(machine, group, news),
            Command::Report { group, report } => self.report(machine, group, report),
            Command::OpenGroup { group, storage, .. } => {
                self.processes[machine.0].open.insert(group);
                self.open_group(machine, group, storage);
            }
            Command::StoreGenerations(record) => {
                let at = now + self.disks[machine.0].takes(|conditions| &conditions.sync);
                let incarnation = self.incarnations[machine.0];
                self.agenda.put(at, Due::Generations { machine, incarnation, record });
            }
            Command::SetAside(group) => self.set_aside(machine, group),
            Command::CutStream { name, after } => self.cut_stream(machine, name, after),
            Command::SetAsideIfWritten { name, since } => {
                self.set_aside_if_written(machine, name, since)
            }
            Command::SetAsideUnassigned { assigned } => {
                self.set_aside_unassigned(machine, &assigned)
            }
            Command::ListCopies => self.list_copies(machine),
            Command::Reinstate(copy) => self.reinstate(machine, &copy),
            Command::Reopen(group) => {
                self.coverage.count("halted replicas reopened");
                self.note_corrupt_records(machine);
                self.begin_reopening(machine, group);
            }
            Command::CloseGroup(group) => {
                self.processes[machine.0].open.remove(&group);
                self.close_group(machine, group);
            }
            Command::EraseGroup(name) => {
                let open = &self.processes[machine.0].open;
                if self.numbers.find(&name).is_some_and(|group| open.contains(&group)) {
                    self.violate(CONTRACT, format!("{machine} erases {name}, which is open"));
                }
                self.erase_group(machine, &name);
            }
            other => panic!("the simulator does not support the command {other:?}"),
        }
    }

    /// Records an error as a violation of the contract of commands.
    fn keep_contract<T>(&mut self, machine: Machine, done: Result<T, String>) -> Option<T> {
        done.map_err(|what| self.violate(CONTRACT, format!("{machine} {what}"))).ok()
    }

    pub(super) fn try_disk(
        &mut self,
        machine: Machine,
        group: GroupId,
        work: Result<(Time, DiskWork), String>,
    ) {
        if let Some(work) = self.keep_contract(machine, work) {
            self.disk_works(machine, group, work);
        }
    }

    fn disk_works(&mut self, machine: Machine, group: GroupId, (at, work): (Time, DiskWork)) {
        if self.has_engines() {
            return;
        }
        let incarnation = self.incarnations[machine.0];
        let in_memory = self.disks[machine.0].in_memory.contains(&group).then_some(group);
        self.agenda.put(at, Due::Disk { machine, incarnation, work, in_memory });
    }

    fn send(&mut self, to: &Destination, mut envelope: Envelope) {
        let from = envelope.from;
        let reply_is_literal = envelope.reply.as_ref().is_none_or(|r| is_literal(r.as_bytes()));
        if !is_literal(envelope.subject.as_bytes()) || !reply_is_literal {
            let (subject, reply) = (&envelope.subject, &envelope.reply);
            let what = format!("{from} sends to {subject} with the reply {reply:?}");
            return self.violate(CONTRACT, what);
        }
        self.inboxes.learn(from, &envelope.subject, envelope.reply.as_ref());
        if SnapshotTransfer::is_one(&envelope.payload) {
            self.coverage.count("messages about snapshots in parts");
        }
        let syncs = envelope.subject.as_bytes().starts_with(b"$JSC.SYNC.");
        self.coverage.add("syncs asked for", u64::from(syncs));
        match to {
            Destination::Peers(peers) => {
                for peer in &**peers {
                    if let Some(to) = self.peers.iter().position(|known| known == peer) {
                        self.send_to(Machine(to), &mut envelope);
                    }
                }
            }
            Destination::Subscribers => {
                for to in (0..self.setup.machines).map(Machine).filter(|to| *to != from) {
                    if self.processes[to.0].subscriptions.hear(&envelope.subject) {
                        self.send_to(to, &mut envelope);
                    }
                }
            }
        }
    }

    fn send_to(&mut self, to: Machine, envelope: &mut Envelope) {
        let from = envelope.from;
        if to == from {
            let what = format!("{from} sends {} to itself", envelope.subject);
            return self.violate(CONTRACT, what);
        }
        let passage = if self.network.mutes(from, &envelope.subject) {
            Passage { dropped: true, ..Passage::default() }
        } else {
            self.network.pass(self.now, from, to, envelope.payload.len())
        };
        self.coverage.add("messages dropped", u64::from(passage.dropped));
        let doubled = passage.arrivals.len().saturating_sub(1);
        self.coverage.add("messages doubled", doubled as u64);
        self.log_message(envelope, to, &passage);
        envelope.to = to;
        self.network.remember(envelope);
        for at in passage.arrivals {
            self.agenda.put(at, Due::Arrival(envelope.clone()));
        }
    }

    pub(super) fn answer(&mut self, machine: Machine, id: RequestId, answer: Answer) {
        let incarnation = self.incarnations[machine.0];
        let Some(pending) = self.requests.remove(&id) else {
            let what = format!("{machine} answers request {id}, which is not pending");
            return self.violate(CONTRACT, what);
        };
        if (pending.machine, pending.incarnation) != (machine, incarnation) {
            let what = format!("{machine} answers request {id}, which it did not receive");
            return self.violate(CONTRACT, what);
        }
        self.log_at(Detail::Messages, Some(machine), Some(pending.group), |cluster| {
            let asked = cluster.spell(&pending.asked);
            Kind::Answered { asked, answer: wording::told(&told(&answer)) }
        });
        if let Told::Refused { text, .. } = told(&answer) {
            refusal_in(&text).into_iter().for_each(|state| self.coverage.count(state));
        }
        match pending.requester {
            Requester::Test => {
                self.answers.insert(id, answer);
            }
            Requester::Client(client) => {
                let told = told(&answer);
                if let Told::Refused { code, text } = &told {
                    let (code, text) = (*code, text.clone());
                    let group = pending.group;
                    self.refusals.push(Refusal { group, client, request: id, code, text });
                }
                self.check_acknowledgement(machine, pending.group, client, id, &told);
                self.send_response(client, id, told);
            }
        }
    }

    fn check_acknowledgement(
        &mut self,
        machine: Machine,
        group: GroupId,
        client: usize,
        id: RequestId,
        told: &Told,
    ) {
        if !matches!(told, Told::Acknowledged { .. } | Told::Committed(_)) {
            return;
        }
        let history = &self.histories[group.0 as usize];
        let numbers = self.clients[client].publications_asked(id, history);
        let ids: Vec<_> = numbers
            .iter()
            .filter_map(|at| Some(history.publications().get(*at)?.id.clone()))
            .collect();
        if let Some(last) = numbers.last() {
            self.raise_floor(group, *last, told);
        }
        for message in &ids {
            self.observe(machine, &Seen::Acknowledged { group, message });
        }
    }

    /// Notes that records are committed, because a process applies them: in its term or an earlier
    /// one.
    pub(super) fn applies(&mut self, machine: Machine, group: GroupId, through: Index) {
        let role = self.processes[machine.0].roles.get(&group);
        let term = role.map_or(Term::MAX, |(_, term, _)| *term);
        if let Some(log) =
            self.disks[machine.0].log(group).filter(|_| self.is_followed(machine, group))
        {
            if self.ledger.group(group).is_some_and(|known| known.is_superseded_at(through)) {
                return self.coverage.count(crate::coverage::waived::UNREPORTED_RESCUE);
            }
            self.ledger.applied(group, through, term, log);
        }
    }

    fn plain_applies(&mut self, machine: Machine, group: GroupId, applied: Result<(), String>) {
        if !self.setup.applied_together {
            return self.plain_takes(machine, group, applied, None);
        }
        self.keep_contract(machine, applied);
        if self.processes[machine.0].telling.insert(group) {
            let at = self.draw_applied_at();
            let incarnation = self.incarnations[machine.0];
            self.agenda.put(at, Due::Applied { machine, incarnation, group });
        }
    }

    /// Reports to a node how far the state machine of a plain group has applied.
    pub(super) fn report_applied(&mut self, machine: Machine, group: GroupId) {
        let process = &mut self.processes[machine.0];
        process.telling.remove(&group);
        let through = process.machines.entry(group).or_default().applied();
        self.deliver(machine, Event::Applied { group, through });
    }

    /// Schedules a plain state machine's report of its progress. `part` is the snapshot index and
    /// the byte offset that it has reached, if it is receiving a snapshot in parts.
    fn plain_takes(
        &mut self,
        machine: Machine,
        group: GroupId,
        taken: Result<(), String>,
        part: Option<(Index, u64)>,
    ) {
        self.keep_contract(machine, taken);
        let through = self.processes[machine.0].machines.entry(group).or_default().applied();
        let at = self.draw_applied_at();
        let event = match part {
            None => Event::Applied { group, through },
            Some((index, through)) => {
                Event::Machine { group, says: StateMachineEvent::TookPart { index, through } }
            }
        };
        self.schedule_event(at, machine, event);
    }

    fn cover_change(&mut self, machine: Machine, group: GroupId, change: &LogChange) {
        self.coverage.count(match change {
            LogChange::Append { .. } => "records appended",
            LogChange::Truncate { .. } => "truncations",
            LogChange::Compact { .. } => "compactions",
            LogChange::Reset { .. } => "resets",
            LogChange::TermAndVote(_) => "terms and votes written",
            LogChange::Snapshot { .. } => "snapshots written",
            LogChange::SnapshotPart { .. } => "parts of snapshots written",
            LogChange::PlaceSnapshot { .. } => "snapshots written in parts",
            LogChange::DropSnapshotParts => "snapshots in parts given up",
            LogChange::Standing(_) => "recovery states written",
            _ => "other changes of a log",
        });
        let detail = match change {
            LogChange::Append { .. } | LogChange::SnapshotPart { .. } => Detail::Messages,
            _ => Detail::Events,
        };
        self.log_at(detail, Some(machine), Some(group), |cluster| {
            Kind::Wrote(cluster.spell(&wording::log_change(change)))
        });
    }

    fn report(&mut self, machine: Machine, group: Option<GroupId>, report: Report) {
        self.log(machine, group, |cluster| cluster.reported(&report));
        let what = match &report {
            Report::Role { role: Role::Leader, .. } => "elections won",
            Report::Role { role: Role::Candidate, .. } => "candidacies",
            Report::Role { .. } => "changes of role",
            Report::Refused { .. } => "messages refused",
            Report::Catchup(phase) => match phase {
                _ if phase.starts_with("requested the records after") => "catchups of logs",
                _ if phase.starts_with("log catchup is waiting for the local disk") => {
                    "catchups of logs that waited for their own disk"
                }
                _ if phase.contains("retrying in") => "catchups of streams that asked again",
                _ if phase.starts_with("caught up to the snapshot") => "catchups of streams",
                _ if phase.contains("in chunks of") => "snapshots that came in parts",
                _ if phase.contains("resuming snapshot") => "snapshots in parts resumed",
                _ if phase.contains("abandoned snapshot") => "snapshots in parts cut short",
                _ => "other phases of catchups",
            },
            Report::Snapshot { installed: true, .. } => "snapshots installed",
            Report::Snapshot { installed: false, .. } => "snapshots taken",
            Report::Fitness(Some(Unfit::FailedDisk)) => {
                self.failed_disks.insert((machine, self.incarnations[machine.0]));
                "other reports"
            }
            Report::StoodAside(_) => {
                self.processes[machine.0].told_aside = true;
                "groups halted"
            }
            Report::Members { members, committed } => {
                self.count_members(machine, group, members, *committed)
            }
            Report::Behind(true) => "state machines that are behind",
            Report::Impaired(_) => "members impaired",
            Report::Repaired { .. } => "members repaired",
            Report::Damaged(_) => "damage without acknowledged loss",
            Report::Differs { wrong, .. } if wrong.is_empty() => "differences without a majority",
            Report::Differs { .. } => "differences between replicas",
            // A closed group has no id on its node.
            Report::Misuse(Misuse::UnknownGroup(GroupId(u32::MAX))) => "other reports",
            Report::Misuse(misuse) => {
                return self.violate(CONTRACT, format!("{machine}: {misuse}"));
            }
            _ => "other reports",
        };
        self.coverage.count(what);
        if let (Some(GroupKind::Meta(_)), Report::Snapshot { installed, .. }) =
            (group.and_then(|group| self.groups.get(group.0 as usize)), &report)
        {
            self.coverage.count(if *installed {
                "snapshots of the meta group installed"
            } else {
                "snapshots of the meta group taken"
            });
        }
        if let (Some(group), Report::Role { role, term, leader }) = (group, report) {
            self.processes[machine.0].roles.insert(group, (role, term, leader));
        }
    }

    /// Records a membership report, and returns the state that it reaches.
    fn count_members(
        &mut self,
        machine: Machine,
        group: Option<GroupId>,
        members: &[PeerId],
        committed: bool,
    ) -> &'static str {
        let Some(group) = group else { return "other reports" };
        let told = self.processes[machine.0].members.insert(group, (members.to_vec(), committed));
        match told {
            Some((before, false)) if committed && before == members => {
                "changes of members committed"
            }
            Some((before, false)) if committed && before != members => "changes taken back",
            Some((before, _)) if before.len() < members.len() => "members added",
            Some((before, _)) if before.len() > members.len() => "members removed",
            _ => "members reported",
        }
    }

    fn reported(&self, report: &Report) -> Kind {
        match report {
            Report::Role { role, term, leader } => {
                let leader = leader.and_then(|leader| self.machine_of(leader));
                Kind::Role { role: *role, term: *term, leader }
            }
            Report::Refused { from, why } => {
                let of = from.map_or(String::new(), |from| format!(" of {from}"));
                Kind::Refused(self.spell(&format!("refuses a message{of}: {why}")))
            }
            Report::Catchup(phase) => Kind::Catchup(self.spell(phase)),
            Report::Snapshot { index, installed } => {
                Kind::Snapshot { index: *index, installed: *installed }
            }
            Report::StoodAside(why) => Kind::StoodAside(self.spell(why)),
            Report::Members { members, committed } => {
                Kind::Members { members: self.machines_of(members), committed: *committed }
            }
            other => Kind::Reported(self.spell(&wording::report(other))),
        }
    }

    pub(super) fn log_event(&mut self, machine: Machine, event: &Event) {
        let reach =
            |peer, reaches| self.machine_of(peer).map(|other| Kind::Reach { other, reaches });
        let kind = match event {
            Event::WriteFailed { failure, .. } | Event::StoreFailed { failure, .. } => {
                Some(Kind::DiskFailed(failure.to_string()))
            }
            Event::LoadFailed { load, failure } => {
                Some(Kind::DiskFailed(format!("load {load}: {failure}")))
            }
            Event::MessagesLost { load, lost } => {
                Some(Kind::DiskFailed(format!("load {load}: {}", lost.damage)))
            }
            Event::Corrupt { damaged, .. } => Some(Kind::DiskFailed(damaged.damage().to_string())),
            Event::DiskFull(_) | Event::DiskExhausted(_) => {
                Some(Kind::Fault(format!("its disk reports {event:?}")))
            }
            Event::Connected(peer) => reach(*peer, true),
            Event::Disconnected(peer) => reach(*peer, false),
            _ => None,
        };
        if let Some(kind) = kind {
            self.log(machine, None, |_| kind);
        }
    }

    fn log_message(&mut self, envelope: &Envelope, to: Machine, passage: &Passage) {
        self.log_at(Detail::Messages, Some(envelope.from), None, |cluster| Kind::Sent {
            to,
            said: cluster.said(envelope, to),
            arrivals: passage.arrivals.to_vec(),
        });
    }

    /// Describes a message as its receiver sees it.
    pub(super) fn said(&self, envelope: &Envelope, to: Machine) -> wording::Said {
        let group = self.inboxes.of_entries(&envelope.subject);
        let role = group.and_then(|group| self.processes[to.0].roles.get(&group));
        let asks = envelope.reply.is_some();
        let term = role.map(|(_, term, _)| *term);
        let mut said = wording::message(&envelope.subject, &envelope.payload, asks, term);
        said.words = self.spell(&said.words);
        said
    }
}
