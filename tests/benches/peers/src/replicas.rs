//! Three replicas without a node, whose messages arrive at once and whose writes are durable at once.

use std::collections::VecDeque;

use bytes::Bytes;
use jetwake::command::Destination;
use jetwake::event::Opened;
use jetwake::ids::{GroupName, PeerId, RequestId};
use jetwake::replica::{Config, Input, Output, Replica};
use jetwake::time::Time;

use crate::Cluster;
use crate::ours::Handed;

/// Three replicas of one group.
pub struct ThreeReplicas {
    members: [Member; 3],
    now: Time,
    leader: usize,
    /// The proposals so far, and those that have succeeded.
    proposed: u64,
    committed: u64,
}

struct Member {
    peer: PeerId,
    replica: Replica,
    inbox: VecDeque<Input>,
    handed: Handed,
}

impl ThreeReplicas {
    /// Runs the replicas until no message is left.
    fn deliver(&mut self) {
        loop {
            (0..3).for_each(|at| self.drive(at));
            if self.members.iter().all(|member| member.inbox.is_empty()) {
                return;
            }
        }
    }

    /// Gives a replica its inputs, and performs its outputs.
    fn drive(&mut self, at: usize) {
        let Member { peer, replica, inbox, .. } = &mut self.members[at];
        while let Some(input) = inbox.pop_front() {
            replica.handle(self.now, input);
        }
        let (from, mut written) = (Some(*peer), None);
        while let Some(output) = self.members[at].replica.poll() {
            match output {
                Output::Send { to: Destination::Peers(peers), subject, reply, payload } => {
                    let message = Input::Received { from, subject, reply, payload };
                    let (last, others) = peers.split_last().expect("a message has a recipient");
                    others.iter().for_each(|peer| self.send(*peer, message.clone()));
                    self.send(*last, message);
                }
                Output::Write { id, .. } => written = Some(id),
                Output::Apply { entries, .. } => {
                    entries.iter().for_each(|entry| self.members[at].handed.take(entry));
                }
                Output::Outcome { result, .. } => self.committed += u64::from(result.is_ok()),
                _ => {}
            }
        }
        if let Some(through) = written {
            self.members[at].inbox.push_back(Input::Written(through));
        }
    }

    fn send(&mut self, to: PeerId, message: Input) {
        let member = self.members.iter_mut().find(|member| member.peer == to);
        member.expect("the group has three members").inbox.push_back(message);
    }
}

impl Cluster for ThreeReplicas {
    fn new() -> Self {
        let peers = ["n1", "n2", "n3"].map(PeerId::from_name);
        let members = peers.map(|peer| {
            let config = Config::new(GroupName::new("G").expect("a valid name"), peer, &peers, 1);
            let replica = Replica::start(
                Time::ZERO,
                config,
                Opened { standing: jetwake::event::RecoveryStatus::Whole, ..Opened::default() },
            );
            let replica = replica.expect("the defaults are valid");
            Member { peer, replica, inbox: VecDeque::new(), handed: Handed::default() }
        });
        let mut cluster = Self { members, now: Time::ZERO, leader: 0, proposed: 0, committed: 0 };
        loop {
            cluster.deliver();
            if let Some(leader) = cluster.members.iter().position(|member| member.replica.leads()) {
                return Self { leader, ..cluster };
            }
            let deadlines = cluster.members.iter().filter_map(|member| member.replica.deadline());
            cluster.now = deadlines.min().expect("an election is due");
            for member in &mut cluster.members {
                member.inbox.push_back(Input::DeadlineReached);
            }
        }
    }

    fn commit(&mut self, payload: &Bytes, batch: u64) {
        for _ in 0..batch {
            self.proposed += 1;
            let (id, entry) = (RequestId::new(self.proposed), Bytes::copy_from_slice(payload));
            self.members[self.leader].replica.handle(self.now, Input::Propose { id, entry });
        }
        self.deliver();
        assert_eq!(self.committed, self.proposed);
    }

    fn handed(&self) -> [Handed; 3] {
        self.members.each_ref().map(|member| member.handed)
    }
}
