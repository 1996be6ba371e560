//! Decides what a replica does when it meets another history of its group.
//!
//! Invariant: a replica gives up a client's write only with an operator's consent. Without a proof that
//! it has none which the other history lacks, it is in *conflict*, and keeps its data.

use super::facts::Findings;
use super::{Facts, Incarnation, Kind};
use crate::ids::PeerId;
use crate::wire::control::recovery::{Condition, LogPoint, Provenance, Replica};

impl Replica {
    /// Whether it leads its history.
    pub(crate) fn serves(&self) -> bool {
        self.condition == Condition::Intact && self.provenance.leads
    }

    /// Whether its log provably has every client's write that the log of `other` has.
    ///
    /// One election has one leader, which only appends. Two logs that share an election are therefore equal
    /// up to the last record of its term that both have.
    pub(crate) fn continues(&self, other: &Self) -> bool {
        let written = other.provenance.written;
        let is_kept = match (self.elections.of(written.term), other.elections.of(written.term)) {
            (Some((id, _)), Some((theirs, _))) if id != theirs => false,
            (Some((_, Some(next_term))), Some(_)) => written.index < next_term,
            (Some((_, None)), Some(_)) => {
                !self.is_term_assumed
                    && self.last_term == written.term
                    && written.index <= self.last_index
            }
            _ => false,
        };
        is_kept
            || self.elections.share_one_after(&other.elections, written.index)
            || written == LogPoint::default()
    }

    /// Whether its log cannot follow the leader of `other`.
    pub(crate) fn has_parted_from(&self, other: &Self) -> bool {
        self.condition == Condition::Forked
            || Incarnation::of(self.term) < Incarnation::of(other.term)
    }
}

/// Whether the local replica may be set aside for the history of `other`.
///
/// | the replica | why that loses no write |
/// |---|---|
/// | has no client's write in its log, or is in memory | A group in memory promises nothing across such faults. |
/// | has no client's write after the record from which the other history continues | The other has all its writes. A survivor knows that record from its rescue, and a restored server from its log at the start. |
/// | is [continued](Replica::continues) by the log of an intact replica of a later incarnation | The other has all its writes. |
/// | is on a restored disk, and has taken no client's write since the restore | The operator has replaced that replica, and the group did not need it. |
/// | was left behind by a rescue that needs no consent: as one of two members whose partner went on, or after its removal | It has committed nothing alone. |
/// | responded to the census of a rescue that needs no consent, has no later write, and is not forked unless its restore was declared | That rescue loses nothing of its own history, or the declaration is the consent. |
/// | is a consumer that a rescue has left behind | It only delivers messages again. It [waits](Facts::may_be_only_consumer) if it may be the only assigned replica. |
/// | was listed for a rescue that an operator confirmed, and has no later write | The operator has consented. |
pub(crate) fn may_yield(facts: &Facts<'_>, own: &Replica, other: &Replica) -> bool {
    let Provenance { written, is_expendable, .. } = own.provenance;
    let has_nothing = facts.policy.in_memory || written == LogPoint::default();
    let has_consent = is_expendable || other.provenance.overruled.is_some_and(|end| written <= end);
    has_nothing || has_consent || has_no_later_write(facts, own, other)
}

/// Whether the local log proves that no client has written there since the two histories parted.
fn has_no_later_write(facts: &Facts<'_>, own: &Replica, other: &Replica) -> bool {
    let written = own.provenance.written;
    // Records are comparable only up to the point at which one history has left the other.
    let is_kept = |kept: LogPoint| {
        written <= kept && Incarnation::of(written.term) == Incarnation::of(kept.term)
    };
    let is_same_incarnation = Incarnation::of(own.term) == Incarnation::of(other.term);
    let is_rescued_since = other.condition == Condition::Intact
        && Incarnation::of(written.term) < Incarnation::of(other.term);
    match other.provenance.kept {
        _ if is_rescued_since && other.continues(own) => true,
        kept if own.condition == Condition::Forked => {
            facts.disk.is_bypassed && is_same_incarnation && kept.is_some_and(is_kept)
        }
        // A consumer only delivers its messages again.
        _ if facts.kind == Kind::Consumer => true,
        Some(kept) => is_kept(kept),
        None => could_be_left_without_consent(facts, own, other),
    }
}

/// Whether a group goes on without this replica by itself, because that loses no message.
fn could_be_left_without_consent(facts: &Facts<'_>, own: &Replica, other: &Replica) -> bool {
    let is_member = own.members.contains(&facts.me) || own.previous_members.contains(&facts.me);
    // It has committed nothing without its partner, which is in the other history.
    let mut partners =
        own.members.iter().chain(&own.previous_members).filter(|peer| **peer != facts.me);
    let is_one_of_two = own.members.len().max(own.previous_members.len()) == 2
        && partners.all(|partner| other.members.contains(partner));
    let is_moved_off =
        facts.assignment.is_some_and(|assigned| !assigned.servers.contains(&facts.me));
    let has_rescued_meta = facts.cluster.first_update > 0;
    !is_member || is_one_of_two || is_moved_off && !has_rescued_meta
}

/// Whether the local history takes writes, and the newer one of `other` does not.
pub(crate) fn serves_alone(own: &Replica, other: &Replica) -> bool {
    let can_be_stopped = other.condition == Condition::Intact;
    own.condition == Condition::Intact
        && own.provenance.has_served
        && can_be_stopped
        && !other.provenance.has_served
}

/// The server that leads another history than the local replica's, to which that may not yield.
pub(crate) fn rival_leader(facts: &Facts<'_>, found: &Findings<'_>) -> Option<PeerId> {
    let own = found.replicas.get(&facts.me).filter(|own| own.exists())?;
    let is_rival = |other: &Replica| {
        other.serves() && own.has_parted_from(other) && !may_yield(facts, own, other)
    };
    found.replicas.iter().find(|(_, other)| is_rival(other)).map(|(peer, _)| *peer)
}

/// Whether the leader or a quorum of the local replica's history took writes until it met the other.
/// Neither of the two then goes on.
pub(crate) fn has_served_too(facts: &Facts<'_>, found: &Findings<'_>) -> bool {
    let Some(own) = found.replicas.get(&facts.me) else { return false };
    let has_stopped =
        |replica: &Replica| replica.condition != Condition::Intact && replica.provenance.has_served;
    let stopped =
        own.members.iter().filter_map(|peer| found.replicas.get(peer)).filter(|of| has_stopped(of));
    has_stopped(own) && (own.provenance.leads || stopped.count() * 2 > own.members.len())
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use super::*;
    use crate::ids::{Index, Term};
    use crate::internal::cluster_facts::ClusterFacts;
    use crate::recovery::facts::{Disk, Policy};

    /// What distinguishes one meeting from that of an intact stream with a write at index 7, whose
    /// group of three was rescued without it and has no proof.
    type Change = fn(&mut Facts<'_>, &mut Replica, &mut Provenance);

    fn point(index: u64) -> LogPoint {
        LogPoint { term: Term::new(1), index: Index::new(index) }
    }

    fn yields(change: Change) -> bool {
        let members = ["a", "b", "c"].map(PeerId::from_name).to_vec();
        let mut facts = Facts {
            me: members[0],
            kind: Kind::Stream,
            policy: Policy::default(),
            disk: Disk::default(),
            assignment: None,
            is_configured_alone: false,
            is_counted_alone: false,
            has_candidate: false,
            awaits_census: false,
            awaits_learners: false,
            cluster: &ClusterFacts::default(),
        };
        let mut own = Replica {
            condition: Condition::Intact,
            term: Term::new(1),
            members: members.clone(),
            previous_members: members.clone(),
            provenance: Provenance { written: point(7), ..Provenance::default() },
            ..Replica::default()
        };
        let mut proof = Provenance::default();
        change(&mut facts, &mut own, &mut proof);
        let other = Replica { members: vec![members[1]], provenance: proof, ..own.clone() };
        may_yield(&facts, &own, &other)
    }

    #[test]
    fn a_replica_yields_only_with_a_proof_or_consent() {
        let cases: [(&str, bool, Change); 13] = [
            ("no proof", false, |_, _, _| {}),
            ("in memory", true, |facts, _, _| facts.policy.in_memory = true),
            ("no write", true, |_, own, _| own.provenance = Provenance::default()),
            ("the write is kept", true, |_, _, proof| proof.kept = Some(point(7))),
            ("a later write", false, |_, _, proof| proof.kept = Some(point(6))),
            ("listed in a rescue", true, |_, _, proof| proof.overruled = Some(point(7))),
            ("written after that list", false, |_, _, proof| proof.overruled = Some(point(6))),
            ("a consumer", true, |facts, _, _| facts.kind = Kind::Consumer),
            ("a consumer with a later write", true, |facts, _, proof| {
                (facts.kind, proof.kept) = (Kind::Consumer, Some(point(6)));
            }),
            ("one of two", true, |_, own, _| {
                own.members.truncate(2);
                own.previous_members.truncate(2);
            }),
            ("forked, so that records are not comparable", false, |_, own, proof| {
                (own.condition, proof.kept) = (Condition::Forked, Some(point(7)));
            }),
            ("bypassed, and the write is kept", true, |facts, own, proof| {
                facts.disk.is_bypassed = true;
                (own.condition, proof.kept) = (Condition::Forked, Some(point(7)));
            }),
            ("bypassed, with a later write", false, |facts, own, proof| {
                facts.disk.is_bypassed = true;
                (own.condition, proof.kept) = (Condition::Forked, Some(point(6)));
            }),
        ];
        for (name, expected, change) in cases {
            assert_eq!(yields(change), expected, "{name}");
        }
    }

    /// A log whose last write is in a term without an id, and whose next term has this one.
    fn idle_since_upgrade(id: u64) -> Replica {
        let mut replica = Replica::default();
        replica.provenance.written = LogPoint { term: Term::new(1), index: Index::new(7) };
        let election = crate::wire::Election { term: Term::new(2), first: Index::new(8), id };
        replica.elections.extend([election].into_iter());
        replica
    }

    #[test]
    fn a_shared_later_election_proves_a_write_whose_own_is_unknown() {
        assert!(idle_since_upgrade(4).continues(&idle_since_upgrade(4)));
        assert!(!idle_since_upgrade(4).continues(&idle_since_upgrade(6)));
        assert!(!idle_since_upgrade(0).continues(&idle_since_upgrade(0)));
    }
}
