//! How a group stands, as people and tests are told.

use alloc::string::String;
use alloc::vec::Vec;

use super::{Catchup, Position, Raft, State};
use crate::command::Role;
use crate::event::{Damage, Standing};
use crate::ids::{ByteCount, Index, LogSize, PeerId, Term};
use crate::time::Time;

/// How a group stands, for people and tests.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Status {
    /// The role; none while the disk is being read or the group stands aside.
    pub role: Option<Role>,
    /// Why the group stands aside, if it does.
    pub aside: Option<String>,
    /// Whether the member has all that it ever promised; it takes part in no quorum before.
    pub standing: Standing,
    /// What a member that does not have it waits for.
    pub repair: Option<String>,
    /// What was found damaged when this process started, whether it is repaired by now or not.
    pub found: Vec<Damage>,
    /// The newest term.
    pub term: Term,
    /// Who leads, as far as is known.
    pub leader: Option<PeerId>,
    /// Since when this member leads, if it does.
    pub leader_since: Option<Time>,
    /// The last record of the log.
    pub last: Position,
    /// The last record that is on disk.
    pub durable: Index,
    /// The first record that was not compacted.
    pub first: Index,
    /// The last record that a quorum has.
    pub commit: Index,
    /// The last record that the machine was handed.
    pub applied: Index,
    /// The last record that the machine has taken in, with all before it. Upstream: `processed`.
    pub processed: Index,
    /// The last record that the machine's state contains, with all before it: a snapshot covers no
    /// more. Upstream: `applied`.
    pub machine_applied: Index,
    /// Whether the machine takes nothing for now.
    pub paused: bool,
    /// All records that were not compacted. Upstream: `Size`.
    pub size: LogSize,
    /// Those that a snapshot of what the machine has applied would free. Upstream: what `Applied`
    /// returns.
    pub compactable: LogSize,
    /// Bytes of records that are in memory: the newest, up to
    /// [`Limits::log_cache`](crate::limits::Limits::log_cache), and those that the machine needs next,
    /// up to [`Limits::load`](crate::limits::Limits::load). Either may be one record more.
    pub cached: ByteCount,
    /// Bytes of live records that wait in memory for the end of a catchup, up to
    /// [`Limits::follower_held`](crate::limits::Limits::follower_held).
    pub held: ByteCount,
    /// What the newest durable snapshot covers, if there is one.
    pub snapshot: Option<Position>,
    /// When a leader last heard a quorum, itself included; none of other members.
    pub quorum_heard: Option<Time>,
    /// Whether a catchup of the log is under way here.
    pub catching_up: bool,
    /// What is done about what the log lacks.
    pub catchup: Catchup,
    /// The other members, as a leader sees them.
    pub peers: Vec<PeerStatus>,
    /// The members, as the log says.
    pub members: Vec<PeerId>,
    /// How many members the quorum is counted from.
    pub cluster_size: usize,
    /// The record of a change of the members that is not committed yet.
    pub change: Option<Index>,
    /// The peer that gets what it lacks, to be added then.
    pub joining: Option<PeerId>,
    /// Whether this member never asks for votes.
    pub observer: bool,
}

/// Another member, as a leader sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerStatus {
    /// Who.
    pub peer: PeerId,
    /// The last record that it is known to have on disk.
    pub last: Index,
    /// When it was last heard; none if never in this leadership.
    pub heard: Option<Time>,
}

impl Raft {
    /// How the group stands.
    pub fn status(&self) -> Status {
        let role = match &self.state {
            State::Startup(_) | State::Halted(_) => None,
            State::Follower(_) => Some(self.follower_role()),
            State::Candidate(_) => Some(Role::Candidate),
            State::Leader(_) => Some(Role::Leader),
        };
        Status {
            role,
            aside: match &self.state {
                State::Halted(why) => Some(why.clone()),
                _ => None,
            },
            standing: self.standing(),
            repair: self.repair(),
            found: self.found.clone(),
            term: self.term,
            leader: self.leader(),
            leader_since: match &self.state {
                State::Leader(leader) => Some(leader.since),
                _ => None,
            },
            last: self.log.last(),
            durable: self.log.durable(),
            first: self.log.first(),
            commit: self.commit,
            applied: self.dispatched,
            processed: self.processed(),
            machine_applied: self.machine_applied(),
            paused: self.paused(),
            size: self.log.size(),
            compactable: self.compactable(),
            cached: self.log.cached(),
            held: match &self.state {
                State::Follower(follower) => follower.held(),
                _ => ByteCount::ZERO,
            },
            snapshot: self.snapshot.as_ref().map(|snapshot| snapshot.position),
            quorum_heard: match &self.state {
                State::Leader(leader) => leader.quorum_heard(self.members(), self.me),
                _ => None,
            },
            catching_up: matches!(&self.state, State::Follower(f) if f.catching_up()),
            catchup: self.catchup(),
            peers: match &self.state {
                State::Leader(leader) => leader.peers(&self.others),
                _ => Vec::new(),
            },
            members: self.members().iter().collect(),
            cluster_size: self.members().size(),
            change: self.membership.pending(self.commit),
            joining: self.joining(),
            observer: self.observer,
        }
    }
}
