//! A fixture for the tests of the checkers: three machines with disks but without nodes.

use std::sync::Arc;

use bytes::Bytes;
use jetwake::command::{Command, Destination, LogChange, Place, Report, Role, StoreChange};
use jetwake::event::{StoreMark, TermAndVote};
use jetwake::ids::{GroupId, Index, PeerId, Sequence, StoreId, Term, WriteId};
use jetwake::status::Status;
use jetwake::subject::Subject;
use jetwake::time::Time;

use super::{Checker, Inboxes, Scene, Seen, erased_for_cause};
use crate::dice::Dice;
use crate::disk::{Disk, DiskConditions};
use crate::ledger::Ledger;
use crate::membership::Voters;
use crate::network::Machine;
use crate::records::tests::encode_message;

pub(crate) const GROUP: GroupId = GroupId(0);

pub(crate) struct Stage {
    pub(crate) incarnations: Vec<u32>,
    peers: Vec<PeerId>,
    disks: Vec<Disk>,
    ledger: Ledger,
    inboxes: Inboxes,
    writes: u64,
}

impl Stage {
    pub(crate) fn new() -> Self {
        let mut ledger = Ledger::default();
        ledger.add_group(GROUP, 3, Voters::founders(3));
        let mut inboxes = Inboxes::default();
        inboxes.add_group(GROUP, "group");
        Self {
            incarnations: vec![1; 3],
            peers: ["n1", "n2", "n3"].map(PeerId::from_name).to_vec(),
            disks: (0..3)
                .map(|seed| Disk::new(DiskConditions::default(), Dice::new(seed)))
                .collect(),
            ledger,
            inboxes,
            writes: 0,
        }
    }

    fn show(
        &self,
        checker: &mut dyn Checker,
        machine: usize,
        seen: &Seen<'_>,
    ) -> Result<(), String> {
        let scene = Scene {
            peers: &self.peers,
            disks: &self.disks,
            incarnations: &self.incarnations,
            ledger: &self.ledger,
            inboxes: &self.inboxes,
        };
        if checker.sights().contains(&seen.sight()) {
            checker.see(Machine(machine), seen, &scene)
        } else {
            Ok(())
        }
    }

    /// Shows a command to a checker without performing it.
    pub(crate) fn commanded(
        &mut self,
        checker: &mut dyn Checker,
        machine: usize,
        command: &Command,
    ) -> Result<(), String> {
        self.show(checker, machine, &Seen::Commanded(command))
    }

    pub(crate) fn durable(
        &mut self,
        checker: &mut dyn Checker,
        machine: usize,
        change: &LogChange,
    ) -> Result<(), String> {
        self.show(checker, machine, &Seen::Durable { group: GROUP, change })
    }

    pub(crate) fn stands(
        &mut self,
        checker: &mut dyn Checker,
        machine: usize,
        status: &Status,
    ) -> Result<(), String> {
        self.show(checker, machine, &Seen::Stands { group: GROUP, status })
    }

    pub(crate) fn started(&mut self, checker: &mut dyn Checker, machine: usize) {
        let seen = Seen::Started { group: GROUP };
        self.show(checker, machine, &seen).expect("nothing is wrong with a start");
    }

    pub(crate) fn acknowledged(
        &mut self,
        checker: &mut dyn Checker,
        machine: usize,
        message: &str,
    ) -> Result<(), String> {
        let message = Bytes::copy_from_slice(message.as_bytes());
        self.show(checker, machine, &Seen::Acknowledged { group: GROUP, message: &message })
    }

    /// Performs a log write, and makes it durable.
    pub(crate) fn write(&mut self, machine: usize, command: &Command) {
        let Command::Write { change, .. } = command else { panic!("expected a log write") };
        self.writes += 1;
        let (id, change) = (WriteId::new(self.writes), change.clone());
        self.ledger.asked(GROUP, &change);
        let disk = &mut self.disks[machine];
        let work = disk.write(Time::ZERO, id, GROUP, change).expect("the test keeps the contract");
        let (at, work) = work.expect("nothing else is synced");
        for (group, change) in disk.done(at, work).durable {
            self.ledger.durable(Machine(machine), group, &change);
        }
    }

    /// Loses all data on a machine's disk.
    pub(crate) fn lose(&mut self, machine: usize) {
        self.ledger.lost(Machine(machine), GROUP, Index::new(1), true);
    }

    /// Notes the reply subject of a message.
    pub(crate) fn send(&mut self, machine: usize, command: &Command) {
        let Command::Send { subject, reply, .. } = command else { panic!("expected a message") };
        self.inboxes.learn(Machine(machine), subject, reply.as_ref());
    }

    /// Checks that replicas outside these members may be erased.
    pub(crate) fn lets_go(&self, members: &[Machine]) -> Result<(), String> {
        let scene = (&self.ledger, &self.disks[..]);
        erased_for_cause::check(GROUP, members, scene)
    }

    pub(crate) fn apply(&mut self, machine: usize, through: u64, term: u64) {
        let log = self.disks[machine].log(GROUP).expect("the test wrote the log");
        self.ledger.applied(GROUP, Index::new(through), Term::new(term), log);
    }
}

pub(crate) fn leads(term: u64) -> Command {
    let report = Report::Role { role: Role::Leader, term: Term::new(term), leader: None };
    Command::Report { group: Some(GROUP), report }
}

pub(crate) fn follows(term: u64, leader: &str) -> Command {
    let leader = Some(PeerId::from_name(leader));
    let report = Report::Role { role: Role::Follower, term: Term::new(term), leader };
    Command::Report { group: Some(GROUP), report }
}

pub(crate) fn vote(term: u64, name: &str) -> LogChange {
    let vote = Some(PeerId::from_name(name));
    LogChange::TermAndVote(TermAndVote { term: Term::new(term), vote })
}

fn send(subject: &str, reply: Option<&str>, payload: Vec<u8>) -> Command {
    Command::Send {
        to: Destination::Peers(Arc::from([])),
        subject: Subject::from(subject.to_string()),
        reply: reply.map(|reply| Subject::from(reply.to_string())),
        payload: payload.into(),
    }
}

/// A message without a payload.
pub(crate) fn message_to(subject: &str, reply: Option<&str>) -> Command {
    send(subject, reply, Vec::new())
}

pub(crate) fn vote_request(term: u64, reply: &str) -> Command {
    let payload = [&term.to_le_bytes()[..], &[0; 24]].concat();
    send("$NRG.V.group", Some(reply), payload)
}

pub(crate) fn vote_response(term: u64, inbox: &str) -> Command {
    send(inbox, None, [&term.to_le_bytes()[..], b"peerpeer", &[1]].concat())
}

pub(crate) fn append_response(term: u64, index: u64, success: bool, inbox: &str) -> Command {
    let numbers = [term.to_le_bytes(), index.to_le_bytes()].concat();
    send(inbox, None, [&numbers[..], b"peerpeer", &[u8::from(success)]].concat())
}

/// An append response that is addressed to one machine.
pub(crate) fn append_response_to(
    to: &str,
    term: u64,
    index: u64,
    success: bool,
    inbox: &str,
) -> Command {
    let mut command = append_response(term, index, success, inbox);
    if let Command::Send { to: destination, .. } = &mut command {
        *destination = Destination::Peers(Arc::from([PeerId::from_name(to)]));
    }
    command
}

pub(crate) fn send_record(record: &Bytes, reply: &str) -> Command {
    send("$NRG.AE.group", Some(reply), record.to_vec())
}

/// A record with one normal entry.
pub(crate) fn record(term: u64, previous_term: u64, previous_index: u64, data: &[u8]) -> Bytes {
    let mut record = b"leader!!".to_vec();
    for number in [term, 0, previous_term, previous_index] {
        record.extend(number.to_le_bytes());
    }
    record.extend(1_u16.to_le_bytes());
    record.extend((data.len() as u32 + 1).to_le_bytes());
    record.push(0);
    record.extend(data);
    record.into()
}

/// A record of term 1 that removes a peer.
pub(crate) fn removal(previous_term: u64, index: u64, commit: u64, peer: &str) -> Bytes {
    let mut record =
        record(1, previous_term, index - 1, PeerId::from_name(peer).as_bytes()).to_vec();
    record[16..24].copy_from_slice(&commit.to_le_bytes());
    record[46] = 4;
    record.into()
}

pub(crate) fn write(change: LogChange) -> Command {
    Command::Write { id: WriteId::new(1), group: GROUP, change }
}

pub(crate) fn append(index: u64, record: &Bytes) -> Command {
    write(LogChange::Append { index: Index::new(index), record: record.clone() })
}

pub(crate) fn truncate(last: u64) -> Command {
    write(LogChange::Truncate { last: Index::new(last) })
}

pub(crate) fn reset(last: u64) -> Command {
    write(LogChange::Reset { last: Index::new(last) })
}

pub(crate) fn snapshot(index: u64) -> Command {
    let (index, term) = (Index::new(index), Term::new(1));
    write(LogChange::Snapshot { index, term, file: Bytes::from_static(b"snapshot") })
}

/// A snapshot of a group with these members.
pub(crate) fn snapshot_with(index: u64, members: &[&str]) -> Command {
    let mut file = [1_u64, index].map(u64::to_le_bytes).concat();
    file.extend((8 + 8 * members.len() as u32).to_le_bytes());
    for number in [members.len() as u32; 2] {
        file.extend(number.to_le_bytes());
    }
    file.extend(members.iter().flat_map(|name| *PeerId::from_name(name).as_bytes()));
    write(LogChange::Snapshot { index: Index::new(index), term: Term::new(1), file: file.into() })
}

fn store(change: StoreChange, applied: u64) -> Command {
    let mark = StoreMark { applied: Index::new(applied), ..StoreMark::default() };
    Command::Store { id: StoreId::new(1), group: GROUP, change, mark }
}

pub(crate) fn store_mark(applied: u64) -> Command {
    store(StoreChange::Mark, applied)
}

/// An encoded stream message.
pub(crate) fn message(sequence: u64, id: &str, payload: &[u8]) -> Vec<u8> {
    let header = format!("NATS/1.0\r\nNats-Msg-Id: {id}\r\n\r\n");
    encode_message(sequence, 7, "s.1", &header, payload)
}

pub(crate) fn store_message(sequence: u64, id: &str, payload: &[u8]) -> Command {
    let block = Bytes::from(message(sequence, id, payload));
    let length = block.len() as u32;
    let place = Place { sequence: Sequence::new(sequence), offset: 0, length };
    store(StoreChange::Messages { block, places: vec![place] }, 1)
}
