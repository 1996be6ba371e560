//! Three replicas agree on a list of words, and go on after their leader has crashed.

use std::collections::VecDeque;
use std::error::Error;

use jetwake::command::Destination;
use jetwake::ids::{GroupName, Index, PeerId, RequestId};
use jetwake::replica::{Config, Input, MemoryStorage, Output, Replica};
use jetwake::time::Time;

/// One machine. A real one has a socket, a file and a clock of its own.
struct Machine {
    peer: PeerId,
    /// `None` while it is down.
    replica: Option<Replica>,
    storage: MemoryStorage,
    inbox: VecDeque<Input>,
    /// The state machine, and the last record that it has applied.
    words: String,
    applied: Index,
}

struct Cluster {
    machines: Vec<Machine>,
    now: Time,
    starts: u64,
}

impl Cluster {
    fn start(&mut self, at: usize) -> Result<(), Box<dyn Error>> {
        let members: Vec<_> = self.machines.iter().map(|machine| machine.peer).collect();
        self.starts += 1;
        let config = Config::new(GroupName::new("WORDS")?, members[at], &members, self.starts);
        let machine = &mut self.machines[at];
        machine.replica = Some(Replica::start(self.now, config, machine.storage.open())?);
        machine.inbox.clear();
        machine.words.clear();
        machine.applied = Index::ZERO;
        Ok(())
    }

    /// Gives a replica its inputs, and performs its outputs. Returns whether it had any.
    fn drive(&mut self, at: usize) -> bool {
        let machine = &mut self.machines[at];
        let Some(replica) = &mut machine.replica else { return false };
        let (mut sent, mut was_busy) = (Vec::new(), false);
        // One sync covers all earlier writes.
        machine.inbox.extend(machine.storage.sync());
        while let Some(input) = machine.storage.poll().or_else(|| machine.inbox.pop_front()) {
            replica.handle(self.now, input);
        }
        while let Some(output) = replica.poll() {
            was_busy = true;
            match machine.storage.perform(output) {
                Some(Output::Send { to, subject, reply, payload }) => {
                    sent.push((
                        to,
                        Input::Received { from: Some(machine.peer), subject, reply, payload },
                    ));
                }
                Some(Output::Apply { index, entries }) => {
                    machine
                        .words
                        .extend(entries.iter().map(|entry| String::from_utf8_lossy(entry)));
                    machine.applied = index;
                }
                Some(Output::SnapshotWanted) => {
                    let state = machine.words.clone().into();
                    machine.inbox.push_back(Input::Snapshot { index: machine.applied, state });
                }
                Some(Output::Restore { index, state }) => {
                    machine.words = String::from_utf8_lossy(&state).into();
                    machine.applied = index;
                }
                Some(Output::SetAside) => {
                    machine.words.clear();
                    machine.applied = Index::ZERO;
                }
                Some(Output::Outcome { id, result }) => println!("request {id}: {result:?}"),
                _ => {}
            }
        }
        for (to, message) in sent {
            for (other, machine) in self.machines.iter_mut().enumerate() {
                let is_meant = match &to {
                    Destination::Peers(peers) => peers.contains(&machine.peer),
                    Destination::Subscribers => other != at,
                };
                machine.inbox.extend(is_meant.then(|| message.clone()));
            }
        }
        was_busy
    }

    /// Runs all machines until a condition holds. Time passes only when they are idle.
    fn run_until(&mut self, holds: impl Fn(&Self) -> bool) {
        while !holds(self) {
            if (0..self.machines.len()).filter(|at| self.drive(*at)).count() == 0 {
                let deadlines =
                    self.machines.iter().filter_map(|machine| machine.replica.as_ref()?.deadline());
                self.now =
                    self.now.max(deadlines.min().expect("a heartbeat or an election is due"));
                for machine in &mut self.machines {
                    machine.inbox.push_back(Input::DeadlineReached);
                }
            }
        }
    }

    fn leader(&self) -> Option<usize> {
        self.machines
            .iter()
            .position(|machine| machine.replica.as_ref().is_some_and(Replica::leads))
    }

    /// Appends a word through the leader, which it returns.
    fn append(&mut self, id: u64, word: &'static str) -> usize {
        self.run_until(|cluster| cluster.leader().is_some());
        let leader = self.leader().expect("one was elected");
        let proposal = Input::Propose { id: RequestId::new(id), entry: word.into() };
        self.machines[leader].inbox.push_back(proposal);
        self.run_until(|cluster| cluster.machines[leader].words.ends_with(word));
        leader
    }
}

pub(crate) fn main() -> Result<(), Box<dyn Error>> {
    let machine = |name| Machine {
        peer: PeerId::from_name(name),
        replica: None,
        storage: MemoryStorage::default(),
        inbox: VecDeque::new(),
        words: String::new(),
        applied: Index::ZERO,
    };
    let mut cluster =
        Cluster { machines: ["a", "b", "c"].map(machine).into(), now: Time::ZERO, starts: 0 };
    for at in 0..3 {
        cluster.start(at)?;
    }

    let first_leader = cluster.append(1, "hello");
    cluster.machines[first_leader].replica = None;
    cluster.append(2, " again");
    cluster.start(first_leader)?;
    cluster
        .run_until(|cluster| cluster.machines.iter().all(|machine| machine.words == "hello again"));
    println!("all three replicas have {:?}", cluster.machines[0].words);
    Ok(())
}
