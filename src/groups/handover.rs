//! Transfers the leaderships of an unfit server to fitter members, a limited number at each tick.
//!
//! Invariant: a leader steps down only for a member that has its log and can be elected. One that
//! declines all the same, as an observer does, is not asked again for a long time.

use alloc::vec::Vec;

use super::Groups;
use super::group::Group;
use super::succession::{Goal, Succession};
use crate::ids::{GroupId, PeerId, Term};
use crate::internal::context::Context;
use crate::internal::sorted::SortedMap;
use crate::replica::Member;
use crate::time::{Duration, Time};
use crate::wire::control::Unfit;

/// Maximum groups that one tick tries to transfer, so that their elections do not delay each other.
const GROUPS_PER_TICK: usize = 1024;
/// The time after which a member that has declined is asked again.
const RETRY_AFTER: Duration = Duration::from_secs(300);

/// The transfers since this server became unfit.
#[derive(Debug, Default)]
pub(crate) struct Handover {
    /// The last group that was tried.
    cursor: Option<GroupId>,
    offers: SortedMap<(GroupId, PeerId), Offer>,
}

/// The last transfer of a group to one member.
#[derive(Debug)]
struct Offer {
    term: Term,
    at: Time,
    is_declined: bool,
}

impl Handover {
    pub(crate) fn tick(&mut self, groups: &mut Groups) {
        let fitness = &groups.common.fitness;
        if fitness.own.unfit.is_none() {
            return *self = Self::default();
        }
        self.offers.retain(|_, offer| groups.now.since(offer.at) < RETRY_AFTER);
        let led = groups.slots.iter().filter(
            |Group { id, member: Member { raft, .. }, succession, .. }| {
                Some(*id) > self.cursor
                    && succession.is_none()
                    && raft.leader() == Some(groups.me)
                    && fitness.yields_to_any(raft.others())
            },
        );
        let led: Vec<_> = led.map(|group| group.id).take(GROUPS_PER_TICK).collect();
        self.cursor = led.get(GROUPS_PER_TICK - 1).copied();
        for id in led {
            groups.with(id, |group, context| self.transfer(group, context));
        }
    }

    fn transfer(&mut self, group: &mut Group, context: &mut Context<'_>) {
        let (raft, fitness, term) =
            (&group.member.raft, &context.common.fitness, group.member.raft.term());
        let others = raft.others().iter().copied();
        let mut peers: Vec<_> = others.filter(|it| fitness.is_responsive(*it)).collect();
        // A leader with a hung disk can neither vote nor catch a follower up, so it counts on the
        // votes of lagging followers too.
        let can_vote = group.in_memory || fitness.own.unfit < Some(Unfit::HungDisk);
        let responsive = peers.len();
        peers.retain(|it| raft.keeps_up(context, *it));
        let voters = if can_vote { peers.len() + 1 } else { responsive };
        if voters < raft.members().quorum() {
            return;
        }
        peers.retain(|peer| {
            let has_declined = self.offers.get_mut(&(group.id, *peer)).is_some_and(|offer| {
                // A member that accepts campaigns in the next term.
                offer.is_declined |= offer.term.next() == term;
                offer.is_declined
            });
            let lacks_messages = group.stream().is_some_and(|stream| stream.serves(*peer));
            let is_behind = lacks_messages || raft.lagging.followers.contains(peer);
            fitness.is_fitter(*peer) && !has_declined && !is_behind
        });
        context.random.shuffle(&mut peers);
        if let Some(to) = peers.into_iter().min_by_key(|peer| fitness.of(*peer)) {
            self.offers.insert((group.id, to), Offer { term, at: context.now, is_declined: false });
            Succession::begin(group, context, Goal::Transfer(to));
        }
    }
}
