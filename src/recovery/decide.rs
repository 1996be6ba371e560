//! The rules of recovery. In each function, the first row that applies decides.
//!
//! Invariant: only [`Action::Rescue`], [`rescues_itself`] and the steps of [`alone`](super::alone) give
//! up committed records.

use super::conflict::{may_yield, serves_alone};
use super::facts::{Findings, Vacancy};
use super::verdict::{Remedy, Verdict};
use super::{Company, Facts, Incarnation, Kind, Phase};
use crate::ids::{PeerId, Term};
use crate::time::Time;
use crate::wire::control::recovery::{Condition, LogPoint, Replica};

/// What a replica does after a census.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    /// Poll again.
    Wait,
    /// Vote by the end of this member's log, which has every committed record.
    VoteFor(PeerId),
    /// Vote for the other member of a pair, whatever its log.
    VoteForPartner,
    /// Act as if only the members in the local log can have the group.
    GoOnAlone,
    /// Start a new incarnation.
    Rescue,
    /// Exchange the replica for its copy that was set aside, which then starts one.
    Reinstate,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Decision {
    pub(crate) action: Action,
    /// Whether the replica asks for an operator.
    pub(crate) is_stuck: bool,
    pub(crate) verdict: Verdict,
}

/// Decides on a census. Returns `None` if the group has a leader, or a replica's state is about to change.
///
/// | finding | result |
/// |---|---|
/// | An operator has chosen this replica | It starts a new incarnation. |
/// | An operator has consented, or [none is needed](needs_no_consent) | The best survivor starts a new incarnation. |
/// | [The verdict](super::verdict::View::judge) has a remedy | The replica votes as that says, or goes on alone. |
/// | No leader can be elected, for `lost_quorum` | The group is stuck. |
/// | One could be, but nothing has changed for `catchup_silence` + 2 × `lost_quorum` | The group is stuck too, for example because no replica has all messages. |
pub(crate) fn decide(phase: Phase, facts: &Facts<'_>, found: &Findings<'_>) -> Option<Decision> {
    let Some(verdict) = facts.view(found.replicas).judge() else {
        return found_blindly(facts, found);
    };
    if found.is_chosen {
        let verdict = Verdict { survivor: facts.me, remedy: None, ..verdict };
        return Some(Decision { action: Action::Rescue, is_stuck: phase == Phase::Stuck, verdict });
    }
    let timers = found.timers;
    // Replicas that can elect a leader may first have to fetch messages from each other.
    let is_overdue = match verdict.may_elect {
        true => found.unchanged_for >= timers.catchup_silence + timers.lost_quorum * 2,
        false => found.leaderless_for >= timers.lost_quorum,
    };
    let is_informed = (facts.assignment.is_none() || facts.cluster.knows_assignments)
        && !found.any(|it| it.condition == Condition::AwaitsMetaGroup)
        && !facts.may_be_needed_again()
        && (verdict.remedy != Some(Remedy::Restore) || has_asked_holders(facts, found));
    // A replica does not call an operator while the group helps itself.
    let quietly = |action| Some(Decision { action, is_stuck: phase == Phase::Stuck, verdict });

    let has_consent = is_overdue && found.has_consent;
    if is_informed && (has_consent || needs_no_consent(facts, found, verdict, is_overdue)) {
        return quietly(match found.replicas.get(&facts.me).map(|it| it.condition) {
            _ if verdict.survivor != facts.me => Action::Wait,
            Some(Condition::SetAside) => Action::Reinstate,
            _ => Action::Rescue,
        });
    }
    if is_overdue && !facts.is_counted_alone && facts.disk.is_alone && facts.disk.is_intact {
        // No former member has supplied the messages that this one cannot read.
        return quietly(Action::GoOnAlone);
    }
    let action = match verdict.remedy {
        Some(Remedy::Elect(candidate)) if is_informed => Action::VoteFor(candidate),
        Some(Remedy::Alone) if is_informed => Action::GoOnAlone,
        _ if has_silent_partner(facts, found) => Action::VoteForPartner,
        _ => Action::Wait,
    };
    Some(Decision { action, is_stuck: is_overdue, verdict })
}

/// Whether the servers that may have a replica without an assignment have responded, or have had time to.
fn has_asked_holders(facts: &Facts<'_>, found: &Findings<'_>) -> bool {
    facts.forgotten_holders().all(|server| found.replicas.contains_key(&server))
        || found.leaderless_for >= found.timers.lost_quorum
}

/// Whether no operator could do better than a rescue.
///
/// | finding | needs consent |
/// |---|---|
/// | The survivor is a copy that was set aside | yes |
/// | A declared restore | no |
/// | All replicas in files are empty, and the assignment may be outdated | yes |
/// | Only servers that have left the meta group are missing, and [the group can do without them](outlives_removed_servers) | no, after `lost_quorum`, or at once if they have stopped and nothing is lost |
/// | A plain group in files | yes |
/// | The verdict is to continue | no, unless the survivor of a configured group has found corruption |
/// | All servers respond, and the group is in memory, or is a stream or consumer with one replica | no, once it would be stuck |
fn needs_no_consent(
    facts: &Facts<'_>,
    found: &Findings<'_>,
    verdict: Verdict,
    is_overdue: bool,
) -> bool {
    let in_memory = facts.policy.in_memory;
    if found.replicas.get(&verdict.survivor).is_some_and(|it| it.condition == Condition::SetAside) {
        // A copy brings back the messages that were deleted since.
        return false;
    }
    if verdict.remedy == Some(Remedy::Restore) {
        return true;
    }
    if !in_memory && facts.may_be_outdated() && !found.any(Replica::has_records) {
        // The stream may have moved to servers that a rescued meta group does not know of.
        return false;
    }
    if found.is_deserted && outlives_removed_servers(facts, found) && loses_nothing(facts, found) {
        return true;
    }
    let is_new = !found.any(|it| it.exists() && it.condition != Condition::New);
    if facts.kind == Kind::Plain && !in_memory && !is_new {
        // Only the application knows what a lost record meant.
        return is_overdue && outlives_removed_servers(facts, found);
    }
    // A rescue gives up the records that it cannot read.
    let has_corrupt_log = facts.assignment.is_none() && facts.disk.is_corrupt;
    let is_last = facts.company() == Company::Nobody && facts.kind.tolerates_gaps();
    verdict.remedy == Some(Remedy::Continue) && !has_corrupt_log
        || is_overdue && verdict.is_complete && (in_memory || is_last)
        || is_overdue && outlives_removed_servers(facts, found)
}

/// Whether an assigned group waits only for servers that have left the cluster, and can do without
/// them: it loses nothing, is in memory, or is a consumer that the meta group has moved off them.
/// The meta group's rescue also ends memberships, but is no consent to a stream's loss.
fn outlives_removed_servers(facts: &Facts<'_>, found: &Findings<'_>) -> bool {
    let view = facts.view_of_members(found.replicas);
    let mut missing = view.electorate();
    missing.retain(|peer| !found.replicas.contains_key(peer));
    let Some(target) = view.target else { return false };
    if missing.is_empty() {
        return outlives_impaired_partner(facts, found);
    }
    let is_moved_consumer =
        facts.kind == Kind::Consumer && !target.iter().any(|peer| missing.contains(peer));
    missing.iter().all(|peer| facts.cluster.has_left(*peer))
        && !found.any(|it| it.condition == Condition::Halted)
        && (facts.policy.in_memory && !facts.may_be_outdated()
            || is_moved_consumer
            || loses_nothing(facts, found))
}

/// Whether the other member of a pair has left the cluster, and responds without its records. That must
/// be no worse than its silence.
fn outlives_impaired_partner(facts: &Facts<'_>, found: &Findings<'_>) -> bool {
    let [partner] = facts.disk.others else { return false };
    let adds_nothing = |it: &Replica| it.has_lost() && it.commit <= facts.disk.last_index;
    facts.cluster.has_left(*partner)
        && found.replicas.get(partner).is_some_and(adds_nothing)
        && loses_nothing(facts, found)
}

/// Whether this replica has every committed record, provided that the missing servers have left.
fn loses_nothing(facts: &Facts<'_>, found: &Findings<'_>) -> bool {
    facts.knows_target() && facts.view_of_members(found.replicas).has_everything(Replica::is_unused)
}

/// Whether the other member of a pair in memory may take no census, because it runs an earlier
/// release. It campaigns only if it is intact, and then has everything.
fn has_silent_partner(facts: &Facts<'_>, found: &Findings<'_>) -> bool {
    facts.assignment.is_some_and(|it| it.servers.len() == 2 && it.target.len() == 2)
        && facts.policy.in_memory
        && facts.cluster.knows_assignments
        && found.replicas.len() == 1
}

/// Whether a server that has left the cluster must campaign, because no member on a remaining server
/// could win an election against its log.
pub(crate) fn needs_outsider(facts: &Facts<'_>, found: &Findings<'_>) -> bool {
    let Some(own) = found.replicas.get(&facts.me) else { return false };
    let can_lead =
        |it: &Replica| it.condition == Condition::Intact && it.is_complete && it.end() >= own.end();
    let mut remaining = facts.disk.others.iter().filter(|peer| facts.cluster.is_left_to(peer));
    !remaining.any(|peer| found.replicas.get(peer).is_some_and(can_lead))
}

/// Whether an only replica starts a new incarnation without a census. Otherwise its records would mix
/// with those of another data directory, or of members that are assigned again. A declared stream does take
/// a census, because those members may have more.
#[inline]
pub(crate) fn rescues_itself(facts: &Facts<'_>) -> bool {
    let awaits_holders = facts.disk.is_declared && facts.kind == Kind::Stream;
    facts.cluster.knows_assignments
        && (facts.is_overtaken() || facts.may_have_grown() && !awaits_holders)
}

/// The start of a new incarnation.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Rescue {
    /// `None` if the group has used up its incarnations.
    pub(crate) incarnation: Option<Incarnation>,
    /// Whether it keeps every committed record, so that a stream skips no sequence.
    pub(crate) is_lossless: bool,
}

/// Plans a rescue from this replica. `draw` returns a random number.
pub(crate) fn plan_rescue(
    facts: &Facts<'_>,
    found: &Findings<'_>,
    now: Time,
    draw: impl FnOnce() -> u16,
) -> Rescue {
    let highest = Incarnation::of(found.highest_term());
    let recorded = facts.recorded_incarnation();
    // Replicas that are all empty cannot know which incarnations the group has had.
    let has_forgotten = !found.any(Replica::has_records) && highest == Incarnation::default();
    // Jumps from a recorded incarnation add up, so they are shorter.
    let spread = if recorded > highest { 16 } else { 4096 };
    let rescues = 1 + if has_forgotten { draw() % spread } else { 0 };
    let is_replacement = outlives_removed_servers(facts, found);
    let view = facts.view_of_members(found.replicas);
    let holders = || found.replicas.values().filter(|replica| replica.has_records());
    let has_fork = holders().any(|replica| replica.condition == Condition::Forked)
        && (found.is_chosen || holders().count() > 1);
    let has_rival = has_fork || facts.view(found.replicas).judge().is_some_and(|it| it.is_in_doubt);
    let next = highest.max(recorded).after(rescues, rank(facts, found, now));
    Rescue {
        incarnation: next.map(|next| if has_rival { next.replacing_history() } else { next }),
        is_lossless: recorded <= highest
            && facts.knows_target()
            && view.has_everything(|it| is_replacement && it.is_unused()),
    }
}

/// The rank that tells this server's rescue from others with the same count.
///
/// It is usually the server's position among the known ones. A disk that has lost data may have
/// forgotten a rescue with that rank, so it takes a higher one that no other server uses. The clock
/// picks it, because a configured seed would draw the same number again.
fn rank(facts: &Facts<'_>, found: &Findings<'_>, now: Time) -> u8 {
    let others = || facts.cluster.servers.iter().filter(|server| **server != facts.me);
    let position = others().filter(|server| **server < facts.me).count() as u64;
    let servers = others().count() as u64 + 1;
    let is_intact =
        found.replicas.get(&facts.me).is_some_and(|it| it.condition == Condition::Intact);
    let higher_ranks = if is_intact {
        0
    } else {
        u64::from(Incarnation::MAX_RANK).saturating_sub(position) / servers
    };
    let milliseconds = now.as_nanos() / 1_000_000;
    let step = milliseconds.checked_rem(higher_ranks).map_or(0, |it| it + 1);
    (position + step * servers) as u8
}

/// What a replica does about the state of one other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Encounter {
    Ignore,
    /// Apply the records that are known to be committed. The other replica may need their messages.
    Apply,
    /// Become impaired, but keep the data: the survivor of a rescue may lack it, or be lost too.
    Fence,
    /// Set the data aside, and start empty in this incarnation.
    SetAside(Incarnation),
    /// Halt, because an application's state machine has applied records that the group has replaced.
    Halt,
    /// Keep the data, which is of another history than the group's.
    Fork,
    /// Go on serving, and tell the other replica to stop.
    Contest,
}

/// Decides on one response to a census. A replica of another history that may not yield acts as follows.
///
/// | finding | result |
/// |---|---|
/// | Its own history has removed it, and the meta group's rescue cannot have undone that | It sets its data aside once the other history has a leader. |
/// | The other history has a leader | The replica is in *conflict*. It reports `Report::Conflict`, fails its health check, and keeps its data. The other history goes on. |
/// | The same, but the replica's own leader or quorum took writes until they met | It tells the other history to stop, so neither serves. The group is stuck. A stream with one replica does not stop. |
/// | The replica's history takes writes, and a newer incarnation does not | It goes on, and tells the other to stop. |
/// | No history has a leader | The census decides. |
/// | The replica is its group's only member | It goes on as such. |
pub(crate) fn meet(facts: &Facts<'_>, own: &Replica, other: &Replica) -> Encounter {
    let own_incarnation = Incarnation::of(facts.disk.term);
    let incarnation = Incarnation::of(other.term);
    if facts.disk.is_halted {
        return Encounter::Ignore;
    }
    if other.condition == Condition::Forked {
        // Neither its commits nor its rescue need be the group's.
        return Encounter::Ignore;
    }
    let may_yield = may_yield(facts, own, other);
    if facts.disk.is_forked && incarnation <= own_incarnation {
        let is_informed = facts.assignment.is_none() || facts.cluster.knows_assignments;
        return match facts.kind {
            _ if !other.serves() || !may_yield || facts.disk.is_survivor => Encounter::Ignore,
            _ if !is_informed && !facts.cluster.is_meta_forked => Encounter::Ignore,
            Kind::Plain if facts.disk.has_applied => Encounter::Halt,
            _ => Encounter::SetAside(incarnation),
        };
    }
    if incarnation == own_incarnation && has_founded_again(facts, other) {
        let is_unused = own.provenance.written == LogPoint::default();
        return if is_unused { Encounter::SetAside(incarnation) } else { Encounter::Fork };
    }
    if incarnation <= own_incarnation || facts.disk.is_opening {
        return if other.has_leader { Encounter::Ignore } else { Encounter::Apply };
    }
    let was_removed_before = facts.recorded_incarnation() <= own_incarnation;
    if facts.may_be_needed_again() && was_removed_before && !facts.may_be_outdated() {
        // Its own history has removed it, but the new incarnation may lack these messages.
        return if other.serves() { Encounter::SetAside(incarnation) } else { Encounter::Ignore };
    }
    // A replica that is impaired or in a catchup may need this one's messages, whichever leader it remembers.
    let is_whole =
        other.condition == Condition::Intact && !other.stream.is_some_and(|it| it.catches_up);
    // A declared replica counts in the census of a history that cannot elect a leader.
    let may_be_needed = facts.disk.is_declared && !facts.has_candidate;
    let has_state = other.last_index >= incarnation.first_index()
        && (other.serves() || is_whole && !may_be_needed);
    if has_state && may_yield && !facts.may_be_only_consumer() {
        Encounter::SetAside(incarnation)
    } else if !may_yield && serves_alone(own, other) {
        Encounter::Contest
    } else if facts.disk.is_intact {
        Encounter::Fence
    } else {
        Encounter::Ignore
    }
}

/// Whether this only founder has begun its group again on an empty disk, while `other` was out of reach.
/// Nothing happens in a group without its only member, so `other` can know nothing that it does not.
fn has_founded_again(facts: &Facts<'_>, other: &Replica) -> bool {
    let disk = &facts.disk;
    let is_only_founder = facts.assignment.is_none()
        && facts.is_configured_alone
        && matches!(facts.kind, Kind::Stream | Kind::Consumer)
        && Incarnation::of(disk.term) == Incarnation::default()
        && disk.is_alone
        && disk.others_ever.is_empty();
    let has_grown = other.has_records() && other.previous_members.len() > 1;
    let knows_more = other.commit > disk.last_index
        || other.last_term > disk.term && !other.is_term_assumed
        || has_grown && !disk.is_compacted;
    is_only_founder && disk.is_intact && !disk.is_opening && knows_more
}

/// What becomes of a replica whose log ends before its removal from the group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fate {
    Wait,
    SetAside,
    Erase,
}

/// Decides for a replica that was removed in this incarnation. Positions are comparable only within one
/// history, so only a replica of that history is known to have nothing that its group needs.
pub(crate) fn fate_of_removed(facts: &Facts<'_>, removed_in: Incarnation) -> Fate {
    let disk = &facts.disk;
    let is_left_behind = Incarnation::of(disk.term) < removed_in;
    let may_conflict = (disk.is_forked || is_left_behind && disk.is_member) && !disk.is_expendable;
    if !disk.is_intact && !facts.cluster.knows_assignments {
        // The records that it has lost may have added it back.
        Fate::Wait
    } else if !facts.policy.takes_census {
        Fate::Erase
    } else if disk.owes_review || facts.cluster.is_meta_forked {
        Fate::Wait
    } else if may_conflict && disk.has_records && !facts.policy.in_memory {
        // Its census decides whether it yields.
        Fate::Wait
    } else if disk.went_back || is_left_behind {
        Fate::SetAside
    } else {
        Fate::Erase
    }
}

/// Whether a configured group is new, or has grown beyond its emptied founders.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Founding {
    New,
    /// This server has records of the group, or has had some.
    ExistsOn(PeerId),
}

/// Decides for a founder with an empty disk; `None` while that is open, and for any other replica.
pub(crate) fn found_group(facts: &Facts<'_>, found: &Findings<'_>) -> Option<Founding> {
    if !is_empty_founder(facts, found) {
        return None;
    }
    // A replica that has lost its records may still have the term of the leader that sent them.
    let has_served = |it: &Replica| it.has_records() || it.has_lost() && it.term > Term::ZERO;
    if let Some((peer, _)) = found.replicas.iter().find(|(_, it)| has_served(it)) {
        return Some(Founding::ExistsOn(*peer));
    }
    let have_responded = found.replicas.len() > facts.cluster.servers.len();
    let has_waited = !found.is_verifying && found.leaderless_for >= found.timers.heartbeat * 2;
    let is_new = !found.any(|it| it.condition == Condition::Busy)
        && (have_responded || has_waited && hears_enough(facts, found));
    is_new.then_some(Founding::New)
}

fn is_empty_founder(facts: &Facts<'_>, found: &Findings<'_>) -> bool {
    facts.company() == Company::AnyServer
        && found.replicas.get(&facts.me).is_some_and(|it| it.condition == Condition::New)
}

/// Whether founders may do without the servers that are silent. A plain group needs a majority of the
/// known servers, because its state machine could not be taken back from a second history.
fn hears_enough(facts: &Facts<'_>, found: &Findings<'_>) -> bool {
    facts.kind != Kind::Plain || found.replicas.len() * 2 > facts.cluster.servers.len() + 1
}

/// Founders that hear too few of the known servers found their group only with consent.
fn found_blindly(facts: &Facts<'_>, found: &Findings<'_>) -> Option<Decision> {
    let is_stuck = is_empty_founder(facts, found)
        && facts.disk.others.iter().all(|it| found.replicas.contains_key(it))
        && !hears_enough(facts, found)
        && found.leaderless_for >= found.timers.lost_quorum;
    let action = if found.has_consent { Action::GoOnAlone } else { Action::Wait };
    let verdict = Verdict {
        awaits_meta_group: false,
        survivor: facts.me,
        may_elect: false,
        is_complete: false,
        remedy: None,
        is_in_doubt: false,
    };
    is_stuck.then_some(Decision { action, is_stuck, verdict })
}

/// Whether an empty replica of an assigned group may have had data before its server started, and
/// it matters if all replicas are empty. A stream in files must not repeat its sequences, a plain
/// group its indexes, and a replicated group its terms.
pub(crate) fn has_lost_replica(facts: &Facts<'_>, vacancy: Vacancy) -> bool {
    let Some(assignment) = facts.assignment.filter(|_| !vacancy.is_new_to_disk) else {
        return false;
    };
    let is_replicated = assignment.servers.len() > 1;
    if facts.policy.in_memory {
        return is_replicated || vacancy.was_replicated;
    }
    if facts.kind == Kind::Plain && vacancy.is_of_this_disk && !vacancy.was_meta_impaired {
        // The server has stopped during the creation. A stream can afford the doubt, and skips sequences.
        return false;
    }
    // An emptied server may have stopped just after it recovered the meta group's log. Only another
    // replica would still show that.
    let may_be_emptied = vacancy.was_meta_impaired || !is_replicated && vacancy.is_meta_replicated;
    let matters = is_replicated
        || match facts.kind {
            // A rescued meta group may have lost a move, and another server then has the consumer's terms.
            Kind::Consumer => facts.may_have_moved(),
            // A restore may state an earlier time of creation, and no client has seen its stream.
            _ => !vacancy.is_from_backup,
        };
    // On an emptied server, a wrong clock must not let a plain group start empty.
    matters && may_be_emptied && (!vacancy.is_of_this_run || facts.kind == Kind::Plain)
}
