//! Decides from the state of its replicas how a group without a leader can go on.
//!
//! `docs/design/recovery.md` has the arguments.

use super::Incarnation;
use crate::ids::{Index, PeerId, Term};
use crate::internal::sorted::{SortedMap, SortedSet};
use crate::wire::control::recovery::{Condition, Replica};

/// The state of a group's replicas at one time, and what the local server knows besides.
pub(crate) struct View<'a> {
    pub(crate) me: PeerId,
    /// The servers that respond, including this one.
    pub(crate) replicas: &'a SortedMap<PeerId, Replica>,
    /// The servers that may be members although no surviving log names them.
    pub(crate) servers: &'a [PeerId],
    /// The members that the meta group wants; `None` for a configured group.
    pub(crate) target: Option<&'a [PeerId]>,
    /// The members of the meta group; empty if they are unknown.
    pub(crate) meta_members: &'a [PeerId],
    pub(crate) in_memory: bool,
    /// Whether the local server has started from a declared restore.
    pub(crate) was_declared: bool,
    /// The last term in which the local replica is known to have led.
    pub(crate) led: Option<Term>,
}

/// A way to go on that needs no operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Remedy {
    /// This member's log has every committed record.
    Elect(PeerId),
    /// The local log is right in naming no other member.
    Alone,
    /// The survivor starts a new incarnation, because no operator could do better.
    Continue,
    /// The survivor starts a new incarnation, because an operator has declared the restore.
    Restore,
}

/// The result for a group in which no replica knows a leader or is busy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Verdict {
    /// The replica from which a rescue would continue.
    pub(crate) survivor: PeerId,
    /// Whether the replicas that respond may still elect a leader.
    pub(crate) may_elect: bool,
    /// Whether every server that could have a replica has described it.
    pub(crate) is_complete: bool,
    /// Whether all servers respond, but one does not know its assignments yet.
    pub(crate) awaits_meta_group: bool,
    pub(crate) remedy: Option<Remedy>,
    /// Whether the group waits only because no restored log provably continues all the others.
    pub(crate) is_in_doubt: bool,
}

impl Replica {
    pub(super) const fn end(&self) -> (Term, Index) {
        (self.last_term, self.last_index)
    }

    pub(crate) const fn exists(&self) -> bool {
        self.has_lost() || matches!(self.condition, Condition::New | Condition::Intact)
    }

    /// Whether it may have lost votes or acknowledged records.
    pub(super) const fn has_lost(&self) -> bool {
        self.is_displaced()
            || matches!(
                self.condition,
                Condition::Empty | Condition::Impaired | Condition::SetAside
            )
    }

    /// Whether its own disk or another member's went back in time.
    pub(crate) const fn is_displaced(&self) -> bool {
        matches!(self.condition, Condition::RolledBack | Condition::Forked)
    }

    pub(crate) fn has_records(&self) -> bool {
        self.last_index > Index::ZERO
    }

    /// Whether it looks like the replica of a server that was assigned, but never added.
    pub(crate) const fn is_unused(&self) -> bool {
        matches!(self.condition, Condition::New | Condition::Empty)
    }

    /// Whether this replica has the state up to a record that `other` cannot read. A record that
    /// is not known to be committed may be a deposed leader's.
    fn fills_gap_of(&self, other: &Self) -> bool {
        let readable = self.gap.map_or(self.last_index, Index::previous);
        let is_same_log = other.is_term_assumed || self.last_term == other.last_term;
        !self.stream.is_some_and(|it| it.catches_up)
            && other.gap.is_some_and(|gap| gap <= readable && (gap <= self.commit || is_same_log))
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
    pub(crate) fn electorate(&self) -> SortedSet<PeerId> {
        let newest = self.existing().max_by_key(|(_, it)| it.end());
        let logs = newest.into_iter().chain(self.best_intact(|_| true));
        let named = logs.flat_map(|(_, it)| it.members.iter().chain(&it.previous_members));
        named.chain(self.servers).copied().chain([self.me]).collect()
    }

    /// Whether the log on this server provably has every client's write of all other replicas.
    fn continues_all(&self, server: PeerId) -> bool {
        self.replicas.get(&server).is_some_and(|own| {
            self.existing().all(|(peer, other)| peer == server || own.continues(other))
        })
    }

    /// Whether a replica may diverge from a member that comes first, whatever the ends of the two logs are.
    fn is_outranked(&self, replica: &Replica) -> bool {
        let (past, is_forked) = (replica.provenance, replica.condition == Condition::Forked);
        let outranks = |(peer, other): (PeerId, &Replica)| {
            let is_intact = other.condition == Condition::Intact;
            let is_unrestored =
                other.condition == Condition::Forked && !other.provenance.is_restored;
            let is_whole_member = other.has_records()
                && other.is_complete
                && other.takes_part
                && other.members.contains(&peer);
            // The terms of a restored or forked log say nothing about another history.
            let is_preferred = is_intact && (is_forked || past.is_declared)
                || is_unrestored && past.is_restored && (is_forked || past.is_declared);
            is_whole_member && is_preferred && !replica.continues(other)
        };
        self.existing().any(outranks)
    }

    /// The replica that has most. A log does not show the messages that a catchup has yet to fetch.
    fn survivor(&self) -> Option<PeerId> {
        let by_messages = self.existing().any(|(_, it)| it.stream.is_some_and(|it| it.catches_up));
        let has_whole = self
            .existing()
            .any(|(_, it)| it.has_records() && it.stream.is_some_and(|it| !it.catches_up));
        let is_restored =
            self.existing().any(|(_, it)| it.is_displaced() || it.provenance.is_declared);
        let rank = |(peer, it): &(PeerId, &Replica)| {
            // A copy may be of another history, so its sequences do not outrank a whole replica.
            let is_copy = it.condition == Condition::SetAside;
            let stored = it.stream.filter(|_| by_messages && !(is_copy && has_whole));
            let stored = stored.map(|it| (it.count > 0, it.last, !is_copy));
            // An assumed term must not outrank a readable log that is as long.
            let is_as_long =
                |other: &&Replica| it.is_term_assumed && other.last_index >= it.last_index;
            let terms = self.replicas.values().filter(is_as_long).map(|other| other.last_term);
            let end = match it.provenance {
                // An election on restored disks has added a newer term, and nothing else.
                past if it.is_displaced() && !past.is_declared && !it.is_term_assumed => {
                    (past.written.term, past.written.index, true)
                }
                _ => (terms.min().unwrap_or(it.last_term), it.last_index, !it.is_term_assumed),
            };
            // Among equals, the survivor of an interrupted rescue goes on.
            let tie = (it.stream.map(|it| it.count), Incarnation::of(it.term), it.end());
            let has_all = is_restored && self.continues_all(*peer);
            // Of two logs with all writes, a forked one may lack the group's last members.
            let is_trusted = has_all && it.condition != Condition::Forked;
            (
                stored,
                has_all,
                is_trusted,
                end,
                it.is_complete,
                it.condition == Condition::Intact,
                tie,
            )
        };
        // An emptied member that was added at run time is named only in the logs of others.
        let is_named = |peer: &PeerId, it: &Replica| {
            it.has_lost()
                && self.target.is_none()
                && self.existing().any(|(_, other)| other.members.contains(peer))
        };
        let eligible = || {
            self.existing().filter(|(peer, it)| {
                (it.takes_part || is_named(peer, it)) && !self.is_outranked(it)
            })
        };
        // A state without its last records has existed once, unlike one with a gap.
        let is_bettered = |it: &Replica| eligible().any(|(_, other)| other.fills_gap_of(it));
        eligible().filter(|(_, it)| !is_bettered(it)).max_by_key(rank).map(|(peer, _)| peer)
    }

    /// A member with every committed record, if each quorum that may have committed one has an
    /// intact member that `counts` accepts.
    fn safe_candidate(&self, counts: impl Fn(&Replica) -> bool) -> Option<Remedy> {
        let is_witness = |peer: &PeerId| {
            self.replicas
                .get(peer)
                .is_some_and(|it| it.condition == Condition::Intact && counts(it))
        };
        let (_, best) = self.best_intact(is_witness)?;
        let has_committed = |(_, it): (_, &Replica)| {
            it.last_term == best.last_term && !it.is_term_assumed && it.commit >= best.last_index
        };
        let members = &best.members;
        let previous =
            if self.existing().any(has_committed) { members } else { &best.previous_members };
        let lost = |members: &[PeerId]| members.iter().filter(|it| !is_witness(it)).count();
        // The lost logs may have held one more change of members.
        let may_be_added = |(peer, _)| !is_witness(&peer) && !members.contains(&peer);
        let may_be_removed = |peer: &PeerId| {
            let has_left = !self.meta_members.is_empty() && !self.meta_members.contains(peer);
            // A leader removes a wanted member that has left the cluster, unless it is one of two.
            let may_go =
                |target: &[PeerId]| !target.contains(peer) || has_left && members.len() > 2;
            is_witness(peer) && self.target.is_some_and(may_go)
        };
        let (size, lost_now) = (members.len(), lost(members));
        let may_have_changed = self.existing().any(may_be_added)
            && lost_now + 1 >= quorum(size + 1)
            || members.iter().any(may_be_removed) && lost_now >= quorum(size - 1);
        let is_unsafe = lost_now >= quorum(size)
            || lost(previous) >= quorum(previous.len())
            // A leader commits a record before it changes the members.
            || may_have_changed && self.existing().any(|(_, it)| it.has_records())
            || self.existing().any(|(_, it)| it.commit > best.last_index)
            || self.existing().any(|(_, it)| Incarnation::of(it.term) > Incarnation::of(best.term));
        let (peer, _) = self
            .best_intact(|it| is_witness(it) && (members.contains(it) || previous.contains(it)))?;
        (!is_unsafe).then_some(Remedy::Elect(peer))
    }

    /// Whether the local replica is in every quorum and can read everything, so that it has every
    /// committed record. `ignores` accepts the servers that cannot have become members meanwhile.
    pub(crate) fn has_everything(&self, ignores: impl Fn(&Replica) -> bool) -> bool {
        let Some(own) = self.replicas.get(&self.me) else { return false };
        let needs_me = |members: &[PeerId]| members.len() <= 2 && members.contains(&self.me);
        let is_known =
            |it: &PeerId| own.members.contains(it) || self.replicas.get(it).is_some_and(&ignores);
        own.condition == Condition::Intact
            && own.is_complete
            && needs_me(&own.members)
            && needs_me(&own.previous_members)
            && self.target.is_some_and(|target| target.contains(&self.me))
            // Another leader must commit a record, which needs this member, before it adds a server.
            && (self.led == Some(own.last_term) || self.electorate().iter().all(is_known))
    }

    /// Whether `member` shares a configured stream with one other member, which has lost records.
    /// Those records may have removed `member`, and no assignment would show that.
    fn may_have_been_left(&self, member: &PeerId) -> bool {
        let Some(own) = self.replicas.get(member) else { return false };
        let has_lost = |it| self.replicas.get(it).is_some_and(Replica::has_lost);
        // During a change of members, a quorum need not include this one.
        let is_pair = own.members.len() == 2
            && own.members.contains(member)
            && own.previous_members.len() <= 2
            && self.existing().all(|(_, it)| it.end() < own.end() || it.members == own.members);
        self.target.is_none()
            && own.stream.is_some()
            && own.is_complete
            && own.has_records()
            && is_pair
            && own.members.iter().any(has_lost)
    }

    /// Whether no other server can be a member, given that the log of `member` names none.
    fn is_alone(&self, member: PeerId) -> bool {
        let is_behind = |own: &Replica, (peer, it): (PeerId, &Replica)| {
            peer == member || it.condition == Condition::Intact && it.end() <= own.end()
        };
        self.replicas.get(&member).is_some_and(|own| {
            own.members == [member] && self.existing().all(|other| is_behind(own, other))
        })
    }

    /// The restored only member of a configured group, if a learner has records. Those may be of the
    /// history that it has lost, at the same terms and indexes as its own.
    fn restored_beside_learner(&self) -> Option<&Replica> {
        let has_learner =
            |member| self.existing().any(|(it, log)| it != member && log.has_records());
        let is_meant = |(peer, it): &(PeerId, &Replica)| {
            it.is_displaced() && self.is_alone(*peer) && has_learner(*peer)
        };
        self.existing().find(is_meant).filter(|_| self.target.is_none()).map(|(_, it)| it)
    }

    /// Whether a declared restore accounts for all that the replicas may have lost.
    fn is_declared(&self, is_empty: bool) -> bool {
        let is_accounted_for = |(_, replica): (_, &Replica)| {
            let is_sound = replica.condition == Condition::Intact && replica.is_complete;
            replica.provenance.is_declared || is_sound || replica.is_unused()
        };
        let has_mark = self.existing().any(|(_, replica)| replica.provenance.is_declared);
        // The group may be newer than the snapshots of its servers.
        has_mark && self.existing().all(is_accounted_for) || is_empty && self.was_declared
    }

    /// Decides how the group goes on. Returns `None` if it has a leader, or a replica's state is about to change.
    ///
    /// | all servers respond, and | remedy |
    /// |---|---|
    /// | one of the two members of a configured stream is impaired | The intact one continues, because the other may have removed it and assigned sequences alone. |
    /// | every quorum has an intact member | The others vote by the end of the best intact log. |
    /// | the group is in memory | The best survivor continues. |
    /// | a declared restore accounts for every loss | The best survivor continues if its log provably continues all the others. |
    /// | every replica is empty | The best survivor continues. |
    /// | the only member of a configured group was restored, and a learner has records | It continues if it has taken no write since. The learner's records may be of the lost history. |
    /// | no other server is a member of a configured group | This one goes on alone. |
    pub(crate) fn judge(&self) -> Option<Verdict> {
        if self.replicas.values().any(|it| it.has_leader || it.condition == Condition::Busy) {
            return None;
        }
        let is_complete = self.electorate().iter().all(|peer| match self.replicas.get(peer) {
            Some(replica) if replica.condition == Condition::NoReplica => {
                self.target.is_none() || !self.servers.contains(peer)
            }
            replica => replica.is_some_and(Replica::exists),
        });
        let condition_of =
            |peer| self.replicas.get(peer).map(|it| it.condition).unwrap_or_default();
        let electorate = self.electorate();
        let has = |condition| electorate.iter().any(|peer| condition_of(peer) == condition);
        let awaits_meta_group = has(Condition::AwaitsMetaGroup) && !has(Condition::Unreachable);
        let any = |condition| self.existing().any(|(_, it)| it.condition == condition);
        let holders = self.existing().filter(|(_, it)| it.has_records()).count();
        let is_restored = self.existing().any(|(_, it)| it.is_displaced());
        let is_empty = holders == 0 && !any(Condition::Impaired) && !is_restored;
        // An assignment drops a founder only after the group has run.
        let has_founders = self.electorate().iter().all(|peer| self.servers.contains(peer));
        if is_empty
            && !any(Condition::Empty)
            && (is_complete && has_founders || self.target.is_none())
        {
            // The group is being founded.
            return None;
        }
        let has_quorum = self.existing().any(|(_, it)| {
            let is_newest = |(_, best): (_, &Replica)| best.end() == it.end();
            self.intact(&it.members) >= quorum(it.members.len())
                && self.best_intact(|peer| it.members.contains(peer)).is_some_and(is_newest)
        });
        // A replica that cannot lead may have the longest log, with records that were never committed.
        let candidate = self.safe_candidate(|it| it.is_complete);
        let candidate = candidate.or_else(|| self.safe_candidate(|_| true)).filter(|_| is_complete);
        let can_lead = |(_, it): (_, &Replica)| it.is_complete && it.condition == Condition::Intact;
        if let Some(Remedy::Elect(survivor)) = candidate
            && self.may_have_been_left(&survivor)
        {
            let remedy = Some(Remedy::Continue);
            return Some(Verdict {
                survivor,
                may_elect: false,
                is_complete,
                awaits_meta_group,
                remedy,
                is_in_doubt: false,
            });
        }
        let may_elect =
            (has_quorum || candidate.is_some()) && (holders > 1 || self.existing().any(can_lead));
        let survivor = self.survivor()?;
        let is_declared =
            is_complete && !may_elect && !self.in_memory && self.is_declared(is_empty);
        let is_in_doubt = is_declared && !self.continues_all(survivor);
        let remedy = match () {
            () if !is_complete || is_in_doubt => None,
            () if may_elect => candidate,
            () if self.in_memory => Some(Remedy::Continue),
            () if is_declared => Some(Remedy::Restore),
            () if is_empty => Some(Remedy::Continue),
            () if let Some(only) = self.restored_beside_learner() => {
                (only.is_complete && only.provenance.is_expendable).then_some(Remedy::Continue)
            }
            () => (self.target.is_none() && self.is_alone(self.me)).then_some(Remedy::Alone),
        };
        Some(Verdict { survivor, may_elect, is_complete, awaits_meta_group, remedy, is_in_doubt })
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
    use crate::wire::control::recovery::{LogPoint, Provenance};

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
        let view = View {
            me: peers[0],
            replicas,
            servers: &peers,
            target,
            in_memory,
            was_declared: false,
            led: None,
            meta_members: &[],
        };
        let verdict = view.judge().expect("no leader is known");
        let longest = replicas.values().map(|it| it.last_index).max();
        assert_eq!(Some(replicas[&verdict.survivor].last_index), longest);
        match verdict.remedy {
            Some(Remedy::Elect(peer)) if Some(replicas[&peer].last_index) == longest => "elect",
            Some(Remedy::Continue) => "continue",
            None if !verdict.may_elect => "stuck",
            _ => "other",
        }
    }

    fn pair() -> [PeerId; 2] {
        ["a", "b"].map(PeerId::from_name)
    }

    /// An intact member of the pair.
    fn log(term: u64, last: u64, commit: u64) -> Replica {
        let written = LogPoint { term: Term::new(term), index: Index::new(last) };
        Replica {
            condition: Condition::Intact,
            last_term: Term::new(term),
            last_index: Index::new(last),
            commit: Index::new(commit),
            provenance: Provenance { written, ..Provenance::default() },
            members: pair().to_vec(),
            previous_members: pair().to_vec(),
            takes_part: true,
            is_complete: true,
            ..Replica::default()
        }
    }

    fn corrupt_at(index: u64, log: Replica) -> Replica {
        Replica { gap: Some(Index::new(index)), is_complete: false, ..log }
    }

    fn judge_pair(replicas: [Replica; 2]) -> Verdict {
        let (servers, replicas) = (&pair(), &pair().into_iter().zip(replicas).collect());
        let view = View {
            me: servers[0],
            replicas,
            servers,
            target: None,
            in_memory: false,
            was_declared: false,
            led: None,
            meta_members: &[],
        };
        view.judge().expect("no leader is known")
    }

    #[test]
    fn the_best_survivor_is_judged_by_what_it_can_read() {
        let assumed = |log| Replica { is_term_assumed: true, ..log };
        for (other, best) in [
            (assumed(log(9, 2, 0)), 0),
            (assumed(log(9, 6, 0)), 0),
            (assumed(log(9, 7, 0)), 1),
            (log(9, 2, 0), 1),
            (corrupt_at(6, assumed(log(9, 8, 0))), 0),
            (corrupt_at(6, log(1, 8, 0)), 0),
            (corrupt_at(7, log(1, 8, 0)), 1),
            (corrupt_at(4, log(2, 8, 0)), 0),
            (corrupt_at(5, log(2, 8, 0)), 1),
        ] {
            assert_eq!(
                judge_pair([log(1, 6, 4), other.clone()]).survivor,
                pair()[best],
                "{other:?}"
            );
        }
    }

    #[test]
    fn an_abandoned_rescue_does_not_outrank_an_intact_replica() {
        let copy = Replica { condition: Condition::Forked, ..log(260 << 40, 260 << 40, 260 << 40) };
        let verdict = judge_pair([log(258 << 40, 258 << 40, 258 << 40), copy]);
        assert_eq!(verdict.survivor, pair()[0]);
    }

    #[test]
    fn an_emptied_only_member_is_the_survivor_if_a_removed_replica_names_it() {
        let removed = Replica { members: pair()[..1].to_vec(), takes_part: false, ..log(1, 6, 6) };
        for condition in [Condition::Empty, Condition::Impaired] {
            let emptied = Replica { condition, ..Replica::default() };
            assert_eq!(judge_pair([emptied, removed.clone()]).survivor, pair()[0]);
        }
    }

    #[test]
    fn the_intact_one_of_a_pair_is_elected_unless_the_other_may_have_committed_alone() {
        let impaired = |log| Replica { condition: Condition::Impaired, ..log };
        let added = Replica { previous_members: pair()[1..].to_vec(), ..log(1, 6, 5) };
        for (replicas, is_elected) in [
            ([log(1, 6, 5), corrupt_at(7, log(1, 8, 6))], true),
            ([log(1, 6, 5), corrupt_at(7, log(1, 8, 7))], false),
            ([log(1, 6, 5), impaired(log(1, 8, 7))], false),
            ([added.clone(), impaired(log(1, 7, 6))], true),
            ([added, impaired(log(1, 7, 5))], false),
        ] {
            let remedy = judge_pair(replicas.clone()).remedy;
            let found = matches!(remedy, Some(Remedy::Elect(peer)) if peer == pair()[0]);
            assert_eq!(found, is_elected, "{replicas:?}");
        }
    }

    #[test]
    fn a_configured_stream_starts_an_incarnation_if_its_partner_may_have_gone_on_alone() {
        let intact = Replica { stream: Some(Default::default()), ..log(1, 6, 5) };
        let emptied = Replica { condition: Condition::Empty, ..log(0, 0, 0) };
        for partner in [emptied, Replica { condition: Condition::Impaired, ..log(1, 7, 5) }] {
            let verdict = judge_pair([intact.clone(), partner]);
            assert_eq!((verdict.survivor, verdict.remedy), (pair()[0], Some(Remedy::Continue)));
        }
    }

    #[test]
    fn a_configured_stream_that_is_shrinking_to_a_pair_starts_no_incarnation() {
        let servers = &["a", "b", "c"].map(PeerId::from_name);
        let (stream, previous_members) = (Some(Default::default()), servers.to_vec());
        let intact = Replica { stream, previous_members, ..log(1, 6, 5) };
        let impaired = Replica { condition: Condition::Impaired, ..intact.clone() };
        for last in [5, 7] {
            let leaving = Replica { last_index: Index::new(last), ..intact.clone() };
            let replicas =
                &servers.iter().copied().zip([intact.clone(), impaired.clone(), leaving]).collect();
            let view = View {
                me: servers[2],
                replicas,
                servers,
                target: None,
                in_memory: false,
                was_declared: false,
                led: None,
                meta_members: &[],
            };
            assert!(matches!(view.judge().unwrap().remedy, Some(Remedy::Elect(..))));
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
            ("0ee", 2, 3, "elect", "elect"),
            ("5e", 2, 1, "stuck", "continue"),
            ("e5", 2, 1, "elect", "elect"),
        ] {
            let found = [false, true].map(|memory| judge(servers, members, wanted, memory));
            assert_eq!(found, [in_files, in_memory], "{servers}, {members} to {wanted}");
        }
    }
}
