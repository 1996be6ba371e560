//! Follows how far the state machines of a plain group have applied its log.
//!
//! A replica is *behind* once a committed record has waited `election_min` for its state machine, and
//! until one is applied in less. It then leaves the leadership to the others, unless all are behind or
//! no other can be elected. A move counts only on replicas that have reported the state as applied.

use crate::command::Report;
use crate::event::Call;
use crate::ids::{GroupId, Index, PeerId, Term};
use crate::internal::context::Context;
use crate::internal::sorted::SortedMap;
use crate::raft::Raft;
use crate::time::Time;
use crate::wake::earliest;

/// The campaigns that a replica leaves out while it is behind. It may have the only complete log.
const SKIPPED_CAMPAIGNS: u8 = 3;
/// The heartbeats for which a follower's report counts.
const REPORT_LIFE: u32 = 3;

#[derive(Debug, Default)]
pub(crate) struct Lag {
    /// Whether the driver has promised to report its state machine's progress.
    pub(super) is_watched: bool,
    /// An unapplied record, and the time by which it is due.
    mark: Option<(Index, Time)>,
    pub(crate) is_behind: bool,
    /// Whether a query has waited as long. It may block the state machine while no record does.
    pub(crate) is_blocked: bool,
    /// The term in which this follower reports, or this leader looks for a successor, and the next time.
    next: Option<(Term, Time)>,
    /// Each follower's last report to this leader, and when it arrived.
    reports: SortedMap<PeerId, (Option<Index>, Time)>,
    /// The stage of a change of members, and the commit index at its beginning.
    stage: (Stage, Index),
}

/// The term, the number of members, and the peer that waits for its admission.
type Stage = (Term, usize, Option<(PeerId, Time)>);

impl Lag {
    pub(super) fn deadline(&self) -> Option<Time> {
        let due = self.mark.filter(|_| !self.is_behind).map(|(_, due)| due);
        earliest!(due, self.next.map(|(_, time)| time))
    }

    /// Takes a follower's report.
    pub(super) fn note(&mut self, now: Time, from: PeerId, applied: Option<Index>) {
        self.reports.insert(from, (applied, now));
    }

    /// Runs after each step of the group. `is_resizing` is whether its assignment adds this replica or
    /// drops any.
    pub(super) fn settle(
        &mut self,
        context: &mut Context<'_>,
        (group, raft): (GroupId, &mut Raft),
        is_resizing: bool,
    ) {
        let was_behind = self.is_behind;
        self.measure(context, raft);
        if self.is_behind != was_behind && !raft.is_halted() {
            context.out.report(group, Report::Behind(self.is_behind));
        }
        if self.is_behind != was_behind || raft.leader().is_some() {
            raft.lagging.skipped_campaigns = u8::from(self.is_behind) * SKIPPED_CAMPAIGNS;
        }
        let (now, term, heartbeat) = (context.now, raft.term(), context.timers.heartbeat);
        let stage = (term, if is_resizing { raft.members().size() } else { 0 }, raft.held_back());
        if stage != self.stage.0 || !raft.leads() {
            self.stage = (stage, raft.log().commit());
        }
        raft.lagging.followers.clear();
        if !self.reports.is_empty() {
            self.reports.retain(|_, (_, at)| now.since(*at) < heartbeat * REPORT_LIFE);
            let behind = self.reports.iter().filter(|(_, (applied, _))| applied.is_none());
            raft.lagging.followers.extend(behind.map(|(peer, _)| *peer));
        }

        let due = self.next.take().filter(|(of, _)| *of == term).map(|(_, due)| due);
        let next = match raft.leader() {
            Some(leader)
                if leader != raft.me() && (self.is_behind || was_behind || is_resizing) =>
            {
                due.filter(|due| now < *due && self.is_behind == was_behind).unwrap_or_else(|| {
                    let (from, applied) = (raft.me(), self.applied(raft));
                    raft.call_leader(context, &Call::Progress { from, term, applied });
                    now + heartbeat / 4
                })
            }
            // The first wait lets the followers report that they are just as slow.
            Some(_) if self.is_behind => due.filter(|due| now < *due).unwrap_or_else(|| {
                if due.is_some() {
                    hand_over(context, raft);
                }
                now + heartbeat
            }),
            _ => return,
        };
        self.next = Some((term, next));
    }

    fn measure(&mut self, context: &Context<'_>, raft: &Raft) {
        let (applied, commit) = (raft.applies().processed(), raft.log().commit());
        if !self.is_watched || raft.is_opening() || raft.is_halted() || applied >= commit {
            return (self.mark, self.is_behind) = (None, self.is_blocked && !raft.is_halted());
        }
        let is_late = self.mark.is_some_and(|(_, due)| due <= context.now);
        let is_reached = self.mark.take_if(|(index, _)| *index <= applied).is_some();
        self.is_behind = is_late || self.is_blocked || self.is_behind && !is_reached;
        self.mark.get_or_insert((commit, context.now + context.timers.election_min));
    }

    fn applied(&self, raft: &Raft) -> Option<Index> {
        let applied =
            if self.is_watched { raft.applies().processed() } else { raft.handed().index };
        (!self.is_behind && !raft.applies().paused() && !raft.restore_pending()).then_some(applied)
    }

    /// Whether a replica has applied what was committed before the current change of members.
    pub(super) fn has_state(&self, raft: &Raft, peer: PeerId) -> bool {
        let applied = match self.reports.get(&peer) {
            _ if peer == raft.me() => self.applied(raft),
            Some((applied, _)) => *applied,
            None => return false,
        };
        applied >= Some(self.stage.1)
    }
}

/// Transfers the leadership to the fittest member that keeps up, if there is one.
fn hand_over(context: &mut Context<'_>, raft: &mut Raft) {
    let fitness = &context.common.fitness;
    let able = raft.others().iter().copied().filter(|peer| {
        raft.keeps_up(context, *peer)
            && fitness.is_responsive(*peer)
            && !raft.lagging.followers.contains(peer)
    });
    if let Some(to) = able.min_by_key(|peer| fitness.of(*peer)) {
        raft.transfer(context, Some(to));
    }
}
