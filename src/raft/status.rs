//! The status of a group, for operators and tests.

use alloc::string::String;
use alloc::vec::Vec;

use super::{Catchup, Follower, Position, Raft, State, view};
use crate::command::Role;
use crate::event::{Damage, RecoveryStatus};
use crate::ids::{ByteCount, Index, LogSize, PeerId, Term};
use crate::time::Time;

/// The status of a group, for operators and tests.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Status {
    /// The role; `None` while the disk is being read and after the member has halted.
    pub role: Option<Role>,
    /// The reason why the member halted, if it did.
    pub aside: Option<String>,
    /// The recovery state. The member counts towards a quorum only while it holds all its votes and
    /// acknowledged records.
    pub standing: RecoveryStatus,
    /// A description of what a recovering member is waiting for.
    pub repair: Option<String>,
    /// The damage found when this process started, whether or not it has been repaired.
    pub found: Vec<Damage>,
    /// The current term.
    pub term: Term,
    /// The current leader, if known.
    pub leader: Option<PeerId>,
    /// The time at which this member became leader, if it is the leader.
    pub leader_since: Option<Time>,
    /// The last record of the log.
    pub last: Position,
    /// The last record that is on disk.
    pub durable: Index,
    /// The first record that was not compacted.
    pub first: Index,
    /// The commit index.
    pub commit: Index,
    /// The last record dispatched to the state machine.
    pub applied: Index,
    /// The last record that the state machine has processed, with all earlier ones. Upstream:
    /// `processed`.
    pub processed: Index,
    /// The last record that the state machine's state contains, with all earlier ones. A snapshot
    /// covers no more than this. Upstream: `applied`.
    pub machine_applied: Index,
    /// Whether dispatching to the state machine is paused.
    pub paused: bool,
    /// The size of all uncompacted records. Upstream: `Size`.
    pub size: LogSize,
    /// The size that a snapshot of the applied state would free. Upstream: the result of `Applied`.
    pub compactable: LogSize,
    /// Bytes of records in memory: the newest, up to
    /// [`Limits::log_cache`](crate::limits::Limits::log_cache), and those that the state machine
    /// needs next, up to [`Limits::load`](crate::limits::Limits::load). Each limit may be exceeded
    /// by one record.
    pub cached: ByteCount,
    /// Bytes of live records buffered until a catchup ends, up to
    /// [`Limits::follower_held`](crate::limits::Limits::follower_held).
    pub held: ByteCount,
    /// The last record that the newest durable snapshot covers, if there is one.
    pub snapshot: Option<Position>,
    /// The time of the leader's last contact with a quorum, including itself. `None` on other
    /// members.
    pub quorum_heard: Option<Time>,
    /// Whether this member's log is catching up.
    pub catching_up: bool,
    /// The status of the log catchup.
    pub catchup: Catchup,
    /// The other members, as a leader sees them.
    pub peers: Vec<PeerStatus>,
    /// The members according to the log.
    pub members: Vec<PeerId>,
    /// The cluster size from which the quorum is computed.
    pub cluster_size: usize,
    /// The index of an uncommitted membership change.
    pub change: Option<Index>,
    /// The peer that is catching up in order to be added.
    pub joining: Option<PeerId>,
    /// Whether this member is an observer, which never campaigns.
    pub observer: bool,
    /// The learners that a leader sends to. Empty on other members.
    pub learners: Vec<PeerId>,
    /// Whether the member sleeps: see [`Setup::silence`](crate::Setup::silence).
    pub asleep: bool,
}

/// Another member, as a leader sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerStatus {
    /// The member's id.
    pub peer: PeerId,
    /// The last record that it is known to have on disk.
    pub last: Index,
    /// The time of the last contact; `None` if there was none during this leadership.
    pub heard: Option<Time>,
}

impl Raft {
    /// Returns the status of the group.
    pub(crate) fn status(&self) -> Status {
        let role = match &self.state {
            State::Startup(_) | State::Halted(_) => None,
            State::Follower(_) => Some(self.follower_role()),
            State::Candidate(_) => Some(Role::Candidate),
            State::Leader(_) => Some(Role::Leader),
        };
        let leader = self.state.leader();
        Status {
            role,
            aside: match &self.state {
                State::Halted(why) => Some(why.clone()),
                _ => None,
            },
            standing: self.recovery.status(self.terms.promised()),
            repair: self.recovery.describe(view!(self), self.leader()),
            found: self.recovery.found().to_vec(),
            term: self.term(),
            leader: self.leader(),
            leader_since: leader.map(|leader| leader.since),
            last: self.log.last(),
            durable: self.log.durable(),
            first: self.log.first(),
            commit: self.log.commit(),
            applied: self.applies.dispatched(),
            processed: self.applies.processed(),
            machine_applied: self.applies.applied(),
            paused: self.applies.paused(),
            size: self.log.size(),
            compactable: self.compactable(),
            cached: self.log.cached(),
            held: self.state.follower().map_or(ByteCount::ZERO, Follower::held),
            snapshot: self.snapshots.covered(),
            quorum_heard: leader.and_then(|leader| leader.quorum_heard(self.members(), self.me)),
            catching_up: self.state.catchup().is_some(),
            catchup: self.catchup(),
            peers: leader.map(|leader| leader.peers(self.others())).unwrap_or_default(),
            members: self.members().iter().collect(),
            cluster_size: self.members().size(),
            change: self.membership.pending(self.log.commit()),
            joining: self.joining(),
            observer: self.observer,
            learners: leader.map(|leader| leader.learners(self.members())).unwrap_or_default(),
            asleep: self.is_asleep(),
        }
    }
}
