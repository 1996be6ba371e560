//! Decides from the state of its replicas how a group without a leader can go on.
//!
//! `docs/design/recovery.md` has the arguments.

use alloc::collections::{BTreeMap, BTreeSet};

use crate::ids::{Index, PeerId, Term};
use crate::raft::{Incarnation, Position};
use crate::wire::control::recovery::{Condition, Replica};

/// The state of a group's replicas at one time, and what the local server knows besides.
pub(super) struct View<'a> {
    pub(super) me: PeerId,
    /// The servers that respond, including this one.
    pub(super) replicas: &'a BTreeMap<PeerId, Replica>,
    /// The servers that may be members although no surviving log names them.
    pub(super) servers: &'a [PeerId],
    /// The members that the meta group wants; `None` for a configured group.
    pub(super) target: Option<&'a [PeerId]>,
    pub(super) in_memory: bool,
}

/// A way to go on that needs no operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Remedy {
    /// This member's log, which ends here, has every committed record.
    Elect(PeerId, Position),
    /// The local log is right in naming no other member.
    Alone,
    /// The survivor starts a new incarnation, because no operator could do better.
    Continue,
}

/// The result for a group in which no replica knows a leader or is busy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Verdict {
    /// The replica from which a rescue would continue.
    pub(super) survivor: PeerId,
    /// Whether the replicas that respond may still elect a leader.
    pub(super) may_elect: bool,
    /// Whether every server that could have a replica has described it.
    pub(super) is_complete: bool,
    pub(super) remedy: Option<Remedy>,
}

impl Replica {
    const fn end(&self) -> (Term, Index) {
        (self.last_term, self.last_index)
    }

    pub(super) const fn exists(&self) -> bool {
        use Condition::{Empty, Impaired, Intact, New};
        matches!(self.condition, New | Empty | Impaired | Intact)
    }

    pub(super) fn has_records(&self) -> bool {
        self.last_index > Index::ZERO
    }
}

impl View<'_> {
    fn existing(&self) -> impl Iterator<Item = (PeerId, &Replica)> {
        self.replicas.iter().filter(|(_, it)| it.exists()).map(|(peer, it)| (*peer, it))
    }

    fn condition(&self, peer: &PeerId) -> Condition {
        self.replicas.get(peer).map(|it| it.condition).unwrap_or_default()
    }

    fn intact(&self, members: &[PeerId]) -> usize {
        members.iter().filter(|peer| self.condition(peer) == Condition::Intact).count()
    }

    /// The intact replica with the newest log among those that `admits` accepts.
    fn best_intact(&self, admits: impl Fn(&PeerId) -> bool) -> Option<(PeerId, &Replica)> {
        let intact = |(peer, it): &(_, &Replica)| it.condition == Condition::Intact && admits(peer);
        self.existing().filter(intact).max_by_key(|(_, it)| (it.end(), it.is_complete))
    }

    /// The servers that may have voted or acknowledged.
    pub(super) fn electorate(&self) -> BTreeSet<PeerId> {
        let newest = self.existing().max_by_key(|(_, it)| it.end());
        let logs = newest.into_iter().chain(self.best_intact(|_| true));
        let named = logs.flat_map(|(_, it)| it.members.iter().chain(&it.previous_members));
        named.chain(self.servers).copied().chain([self.me]).collect()
    }

    /// The replica that has most. A log does not show the messages that a catchup has yet to fetch.
    fn survivor(&self) -> Option<PeerId> {
        let by_messages = self.existing().any(|(_, it)| it.stream.is_some_and(|it| it.catches_up));
        let rank = |(_, it): &(PeerId, &Replica)| {
            let stored = it.stream.filter(|_| by_messages).map(|it| (it.count > 0, it.last));
            // An assumed term must not outrank a readable log that is as long.
            let is_as_long =
                |other: &&Replica| it.is_term_assumed && other.last_index >= it.last_index;
            let terms = self.replicas.values().filter(is_as_long).map(|other| other.last_term);
            let end = (terms.min().unwrap_or(it.last_term), it.last_index, !it.is_term_assumed);
            (stored, end, it.is_complete, it.condition == Condition::Intact)
        };
        self.existing().filter(|(_, it)| it.takes_part).max_by_key(rank).map(|(peer, _)| peer)
    }

    /// A member with every committed record, if each quorum that may have committed one has an
    /// intact member.
    fn safe_candidate(&self) -> Option<Remedy> {
        let (_, best) = self.best_intact(|_| true)?;
        let (members, previous) = (&best.members, &best.previous_members);
        let lost = |members: &[PeerId]| members.len() - self.intact(members);
        // The lost logs may have held one more change of members.
        let may_be_added = |(peer, it): (PeerId, &Replica)| {
            it.condition != Condition::Intact && !members.contains(&peer)
        };
        let may_be_removed = |peer: &PeerId| {
            self.condition(peer) == Condition::Intact
                && self.target.is_some_and(|target| !target.contains(peer))
        };
        let (size, lost_now) = (members.len(), lost(members));
        let is_unsafe = lost_now >= quorum(size)
            || lost(previous) >= quorum(previous.len())
            || self.existing().any(may_be_added) && lost_now + 1 >= quorum(size + 1)
            || members.iter().any(may_be_removed) && lost_now >= quorum(size - 1)
            || self.existing().any(|(_, it)| Incarnation::of(it.term) > Incarnation::of(best.term));
        let (peer, it) = self.best_intact(|it| members.contains(it) || previous.contains(it))?;
        let end = Position { index: it.last_index, term: it.last_term };
        (!is_unsafe).then_some(Remedy::Elect(peer, end))
    }

    /// Whether the local replica is in every quorum and can read everything, so that it has every
    /// committed record. `ignores` accepts the servers that cannot have become members meanwhile.
    pub(super) fn has_everything(&self, ignores: impl Fn(&Replica) -> bool) -> bool {
        let Some(own) = self.replicas.get(&self.me) else { return false };
        let needs_me = |members: &[PeerId]| members.len() <= 2 && members.contains(&self.me);
        let is_known =
            |it: &PeerId| own.members.contains(it) || self.replicas.get(it).is_some_and(&ignores);
        own.condition == Condition::Intact
            && own.is_complete
            && needs_me(&own.members)
            && needs_me(&own.previous_members)
            && self.target.is_some_and(|target| target.contains(&self.me))
            && self.electorate().iter().all(is_known)
    }

    /// Whether no other server can be a member, given that the local log names none.
    fn is_alone(&self) -> bool {
        let is_behind = |own: &Replica, (peer, it): (PeerId, &Replica)| {
            peer == self.me || it.condition == Condition::Intact && it.end() <= own.end()
        };
        self.replicas.get(&self.me).is_some_and(|own| {
            own.members == [self.me] && self.existing().all(|other| is_behind(own, other))
        })
    }

    /// Returns `None` if the group has a leader, or a replica's state is about to change.
    pub(super) fn judge(&self) -> Option<Verdict> {
        if self.replicas.values().any(|it| it.has_leader || it.condition == Condition::Busy) {
            return None;
        }
        let is_complete = self.electorate().iter().all(|peer| match self.replicas.get(peer) {
            Some(replica) if replica.condition == Condition::NoReplica => {
                self.target.is_none() || !self.servers.contains(peer)
            }
            replica => replica.is_some_and(Replica::exists),
        });
        let any = |condition| self.existing().any(|(_, it)| it.condition == condition);
        let holders = self.existing().filter(|(_, it)| it.has_records()).count();
        let is_empty = holders == 0 && !any(Condition::Impaired);
        if is_empty && !any(Condition::Empty) && (is_complete || self.target.is_none()) {
            // The group is being founded.
            return None;
        }
        let has_quorum = self.existing().any(|(_, it)| {
            let is_newest = |(_, best): (_, &Replica)| best.end() == it.end();
            self.intact(&it.members) >= quorum(it.members.len())
                && self.best_intact(|peer| it.members.contains(peer)).is_some_and(is_newest)
        });
        let candidate = self.safe_candidate().filter(|_| is_complete);
        let can_lead = |(_, it): (_, &Replica)| it.is_complete && it.condition == Condition::Intact;
        let may_elect =
            (has_quorum || candidate.is_some()) && (holders > 1 || self.existing().any(can_lead));
        let remedy = match () {
            () if !is_complete => None,
            () if may_elect => candidate,
            () if self.in_memory || is_empty => Some(Remedy::Continue),
            () => (self.target.is_none() && self.is_alone()).then_some(Remedy::Alone),
        };
        Some(Verdict { survivor: self.survivor()?, may_elect, is_complete, remedy })
    }
}

const fn quorum(size: usize) -> usize {
    size / 2 + 1
}

#[cfg(test)]
mod tests {
    use alloc::string::ToString;
    use alloc::vec::Vec;

    use super::*;

    /// Each character is an assigned server: a digit is an intact log of that length, `e` an emptied
    /// disk, and `-` a server that is down. The logs name the first `members`, and the meta group
    /// wants the last `wanted`.
    fn judge(servers: &str, members: usize, wanted: usize, in_memory: bool) -> &'static str {
        let peers: Vec<_> = (0..servers.len()).map(|n| PeerId::from_name(&n.to_string())).collect();
        let replica = |state: char| Replica {
            condition: if state == 'e' { Condition::Empty } else { Condition::Intact },
            last_index: Index::new(state.to_digit(10).unwrap_or(0).into()),
            members: peers[..members].to_vec(),
            previous_members: peers[..members].to_vec(),
            takes_part: true,
            is_complete: true,
            ..Replica::default()
        };
        let present = peers.iter().zip(servers.chars()).filter(|(_, state)| *state != '-');
        let replicas = &present.map(|(peer, state)| (*peer, replica(state))).collect();
        let target = Some(&peers[peers.len() - wanted..]);
        let view = View { me: peers[0], replicas, servers: &peers, target, in_memory };
        let verdict = view.judge().expect("no leader is known");
        let longest = replicas.values().map(|it| it.last_index).max();
        assert_eq!(Some(replicas[&verdict.survivor].last_index), longest);
        match verdict.remedy {
            Some(Remedy::Elect(_, end)) if Some(end.index) == longest => "elect",
            Some(Remedy::Continue) => "continue",
            None if !verdict.may_elect => "stuck",
            _ => "other",
        }
    }

    #[test]
    fn a_short_log_whose_last_record_is_corrupt_is_not_the_best_survivor() {
        let peers = ["a", "b"].map(PeerId::from_name);
        let log = |term, index, is_term_assumed| Replica {
            condition: Condition::Impaired,
            last_term: Term::new(term),
            last_index: Index::new(index),
            is_term_assumed,
            takes_part: true,
            ..Replica::default()
        };
        for (other, best) in [
            (log(9, 2, true), 0),
            (log(9, 6, true), 0),
            (log(9, 7, true), 1),
            (log(9, 2, false), 1),
        ] {
            let replicas = &peers.into_iter().zip([log(1, 6, false), other]).collect();
            let view =
                View { me: peers[0], replicas, servers: &peers, target: None, in_memory: false };
            assert_eq!(view.survivor(), Some(peers[best]), "{replicas:?}");
        }
    }

    #[test]
    fn a_group_goes_on_by_itself_only_if_no_committed_record_can_be_missing() {
        for (servers, members, wanted, in_files, in_memory) in [
            ("5e", 2, 2, "elect", "elect"),
            ("5-", 2, 2, "stuck", "stuck"),
            ("5ee", 3, 3, "stuck", "continue"),
            ("5e-", 3, 3, "stuck", "stuck"),
            ("e35e", 4, 4, "elect", "elect"),
            ("e35-", 4, 4, "stuck", "stuck"),
            ("e35ee", 5, 5, "stuck", "continue"),
            ("eee", 3, 3, "continue", "continue"),
            // The second server may have added the third, or removed the first.
            ("5ee", 2, 3, "stuck", "continue"),
            ("5e", 2, 1, "stuck", "continue"),
            ("e5", 2, 1, "elect", "elect"),
        ] {
            let found = [false, true].map(|memory| judge(servers, members, wanted, memory));
            assert_eq!(found, [in_files, in_memory], "{servers}, {members} to {wanted}");
        }
    }
}
