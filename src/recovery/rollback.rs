//! Decides what it means for a replica that its own disk, or a peer's, went back in time.
//!
//! A restored server can have voted and acknowledged only towards its *partners*: the peers that it
//! heard before any told it of the rollback.

use super::Facts;
use super::facts::Disk;
use crate::ids::{PeerId, Term};
use crate::internal::cluster_facts::Rollback;
use crate::wire::control::generation::Origin;

/// Whether a replica has known a leader since it opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Leadership {
    NoneYet,
    /// It follows this server. If that is its own, it has a quorum without the restored server's side.
    Current(PeerId),
    Lost,
}

/// The impairment that a rollback causes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Taint {
    /// The log is an earlier state of the group's, which a leader can complete.
    RolledBack,
    /// The log may differ from the group's at equal terms and indexes.
    Forked,
}

/// Decides for one replica. The first row that applies counts, and any other replica goes on.
///
/// | server | its replica in files | becomes |
/// |---|---|---|
/// | the restored one | whose log names no other member | forked, because it leads without asking |
/// | the restored one, on a disk that another copy has replaced since, also if it is restored a second time | any | forked |
/// | the restored one, if it and its partners are a majority of the meta group by its own members, but not by the witness's | any | forked, because they have run a second cluster |
/// | the restored one | in which it and its partners are no quorum | rolled back |
/// | the restored one, in its first run since the restore | that has known no leader yet | rolled back |
/// | the restored one, if it and its partners are a minority of the servers | of whose assigned servers they are no majority any longer | forked. Until its server has caught up with the meta group, the replica cannot tell, and so serves nothing. |
/// | a witness of a server with partners | of whose members such servers are a quorum | forked |
/// | a witness of a server with partners | that follows that server, or a partner unless each disk lacks a generation that the other knows | forked |
/// | a witness of a server with partners | that knows no leader, if that server and its partners are a quorum, or a partner was a member | forked |
/// | a witness of a server with partners | that is alone or knows no other leader, if that server is no member, but is assigned or, in a configured group, was one | forked |
pub(crate) fn after_rollback(
    facts: &Facts<'_>,
    leadership: Leadership,
    rollback: &Rollback,
) -> Option<Taint> {
    let disk = &facts.disk;
    // An empty replica that is intact claims never to have voted or acknowledged.
    let claims_nothing = !disk.is_intact && !disk.has_records && disk.term == Term::ZERO;
    if facts.policy.in_memory || claims_nothing {
        None
    } else if rollback.server == facts.me {
        after_own_rollback(facts, leadership, rollback)
    } else {
        (disk.has_records && may_be_bypassed(facts, leadership, rollback)).then_some(Taint::Forked)
    }
}

/// Whether a replica on a restored disk has acknowledged no client's write since the restore.
pub(crate) fn is_unused(facts: &Facts<'_>, rollback: &Rollback) -> bool {
    let disk = &facts.disk;
    let is_partner = |peer| rollback.partners.contains(peer);
    let may_have_committed = disk.is_alone || disk.others_ever.iter().any(is_partner);
    !may_have_committed || rollback.is_first_run && !disk.has_new_writes
}

/// Whether a replica that [`after_rollback`] leaves intact must first learn its current assignment. It
/// has a quorum of the members in its log, but the rest of the cluster may have changed those.
pub(crate) fn needs_assignment(facts: &Facts<'_>, rollback: &Rollback) -> bool {
    rollback.server == facts.me
        && facts.assignment.is_some()
        && facts.disk.has_records
        && !facts.policy.in_memory
        && !facts.cluster.knows_assignments
        && is_minority(facts, rollback)
}

/// Whether a restored server and its partners are a majority of the meta group only by their `own`
/// members, and not by those that a witness has `known`. They have then run a second cluster.
pub(crate) fn is_former_majority(
    is_involved: impl Fn(PeerId) -> bool,
    own: &[PeerId],
    known: &[PeerId],
) -> bool {
    is_majority_of(own, &is_involved) && !known.is_empty() && !is_majority_of(known, &is_involved)
}

fn is_majority_of(members: &[PeerId], counts: impl Fn(PeerId) -> bool) -> bool {
    members.iter().filter(|it| counts(**it)).count() * 2 > members.len()
}

/// Whether the restored server and its partners are at most half of the known servers.
const fn is_minority(facts: &Facts<'_>, rollback: &Rollback) -> bool {
    (rollback.partners.len() + 1) * 2 <= facts.cluster.servers.len() + 1
}

/// Whether the replicas without an assignment may be forked. They are closed, and so cannot decide.
pub(crate) const fn taints_unassigned(rollback: &Rollback) -> bool {
    matches!(rollback.origin, Origin::Forked | Origin::Abandoned)
}

fn after_own_rollback(
    facts: &Facts<'_>,
    leadership: Leadership,
    rollback: &Rollback,
) -> Option<Taint> {
    let disk = &facts.disk;
    // An only member leads without asking anyone, although the group may have grown.
    if disk.is_alone || rollback.origin == Origin::Abandoned {
        return Some(Taint::Forked);
    }
    if rollback.origin == Origin::RolledBack || !has_quorum(facts, rollback) {
        return Some(Taint::RolledBack);
    }
    // What it has helped to commit since the rollback must stay.
    let has_had_no_leader = rollback.is_of_this_run && leadership == Leadership::NoneYet;
    if has_had_no_leader {
        return Some(Taint::RolledBack);
    }
    // The group has grown or moved since, so it has a quorum without these servers.
    let is_informed = is_minority(facts, rollback) && facts.cluster.knows_assignments;
    let assignment = facts.assignment.filter(|_| is_informed);
    let is_outnumbered =
        assignment.is_some_and(|it| !is_majority_of(it.target, |at| rollback.involves(at)));
    is_outnumbered.then_some(Taint::Forked)
}

/// Whether the restored server and its partners are a quorum of the members, or may have been one.
fn has_quorum(facts: &Facts<'_>, rollback: &Rollback) -> bool {
    let Disk { others, others_ever, .. } = facts.disk;
    let involved = others.iter().filter(|it| rollback.involves(**it)).count();
    let is_restored = rollback.server == facts.me;
    let has_left = |it| others_ever.contains(it) && !others.contains(it);
    (involved + usize::from(is_restored)) * 2 > others.len() + 1
        || !is_restored && rollback.partners.iter().any(has_left)
}

/// Whether a restored peer may have been in a quorum that committed records without this replica.
fn may_be_bypassed(facts: &Facts<'_>, leadership: Leadership, rollback: &Rollback) -> bool {
    let Facts { disk, cluster, .. } = facts;
    let server = rollback.server;
    let is_led =
        matches!(leadership, Leadership::Current(it) if it == facts.me || !rollback.distrusts(it));
    if !disk.others.contains(&server) {
        // Its disk may be from before its removal.
        let named = facts.assignment.map_or(disk.others_ever, |it| it.servers);
        return named.contains(&server) && (disk.is_alone || !is_led);
    }
    let restored = cluster.rollbacks.iter().filter(|it| disk.others.contains(&it.server)).count();
    let are_quorum = restored * 2 > disk.others.len() + 1;
    let may_have_elected =
        has_quorum(facts, rollback) || matches!(leadership, Leadership::Current(_));
    are_quorum || may_have_elected && !is_led
}
