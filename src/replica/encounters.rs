//! Handles the messages that other replicas send for their census.

use alloc::string::String;
use alloc::sync::Arc;
use alloc::{format, vec};

use super::{Member, Surroundings};
use crate::command::{Command, Destination};
use crate::event::{Damage, Impairment};
use crate::ids::{PeerId, Term};
use crate::internal::cluster_facts::ClusterFacts;
use crate::internal::context::Context;
use crate::internal::outbox::Outbox;
use crate::limits::{Limits, Timers};
use crate::raft::{LostState, Position};
use crate::recovery::Incarnation;
use crate::recovery::decide::{Encounter, meet};
use crate::time::Time;
use crate::wire::Elections;
use crate::wire::control::recovery::{Poll, Replica, Step};
use crate::wire::control::{Channel, Control, RecoveryMessage};

const FORKED: &str = "the state machine may have applied records that the group has replaced: delete \
    its own data, if it has any, and restart this server";

/// Another replica's response to a poll.
#[derive(Debug)]
pub(crate) struct Response {
    pub(crate) sender: PeerId,
    pub(crate) nonce: u64,
    pub(crate) replica: Replica,
}

/// What a member does about a response.
#[derive(Debug)]
pub(crate) enum Reaction {
    /// Apply the log up to this committed record.
    Apply(Position),
    /// Become impaired, but keep the data.
    Fence(LostState, Damage),
    Halt,
    /// Tell the sender's history, which is in this term, to stop.
    Contest(PeerId, Term),
    /// The owner sets the data aside, and opens an empty replica in this incarnation.
    SetAside(Incarnation),
}

pub(crate) fn send(out: &mut Outbox, me: PeerId, to: PeerId, step: Step) {
    out.push(Command::Send {
        to: Destination::Peers(Arc::from([to])),
        subject: Channel::Recovery.subject(to),
        reply: None,
        payload: Control::Recovery(me, RecoveryMessage(step)).to_bytes(),
    });
}

impl Replica {
    /// Whether it names no more members and elections than a group may have.
    pub(crate) fn fits(&self, limits: &Limits) -> bool {
        self.members.len().max(self.previous_members.len()) <= limits.members
            && self.elections.len() <= Elections::MAX
    }
}

impl Poll {
    /// Whether its sender asks to be added again to the incarnation of the replica that responds.
    pub(crate) fn rejoins_with(&self, own: &Replica) -> bool {
        let incarnation = Incarnation::of(own.term);
        incarnation > Incarnation::default()
            && self.rejoins.map(Incarnation::of) == Some(incarnation)
    }
}

impl Member {
    /// Notes another replica's poll, so that this one's census begins too.
    pub(crate) fn note_poll(&mut self, now: Time) {
        if let Some(census) = &mut self.census {
            census.join_in(now);
        }
    }

    /// Handles a server's claim that the group is in a newer incarnation.
    pub(crate) fn verify_claim(&mut self, context: &mut Context<'_>, sender: PeerId, term: Term) {
        if Incarnation::of(term) > Incarnation::of(self.raft.term()) {
            self.start_census(context).verify(context, Some(sender));
        }
    }

    /// Records a response. Most need no reaction, and so no further step.
    pub(crate) fn take_response(
        &mut self,
        around: &Surroundings<'_>,
        cluster: &ClusterFacts,
        (now, timers): (Time, &Timers),
        Response { sender, nonce, replica }: Response,
    ) -> Option<Reaction> {
        let (me, term, census) = (self.raft.me(), replica.term, self.census()?);
        let is_chosen = census.findings(now, timers).is_chosen;
        let own = self.describe_to(around, me, now, timers);
        let encounter = meet(&self.facts(around, cluster), &own, &replica);

        let census = self.census.as_mut()?;
        let is_named = replica.members.contains(&me);
        census.was_named |= replica.has_records() && is_named;
        if !census.admit(now, sender, nonce) {
            return None;
        }
        // A log has every earlier record of the term in which it ends.
        let index = replica.commit.min(replica.last_index).min(self.raft.last_index());
        let committed = Position { index, term: replica.last_term };
        let committed = (!replica.is_term_assumed && is_named).then_some(committed);
        let has_leader = replica.has_leader;
        census.record(now, sender, replica);
        self.raft.sightings().note_response(sender, has_leader);
        if has_leader {
            self.get_unstuck();
        }
        match encounter {
            Encounter::Ignore => None,
            Encounter::Halt | Encounter::SetAside(_) if is_chosen => None,
            Encounter::Apply => self.raft.committed_alone().or(committed).map(Reaction::Apply),
            Encounter::Fence => {
                let what = format!("{sender} knows of a rescue without this replica");
                Some(Reaction::Fence(LostState::Records, Damage::of_replica("log", what)))
            }
            Encounter::Fork => {
                let what =
                    format!("this server founded the group again, which {sender} already had");
                let fork = Damage::of_replica(Impairment::FORKED, what);
                Some(Reaction::Fence(LostState::Everything, fork))
            }
            Encounter::Halt => Some(Reaction::Halt),
            Encounter::Contest => Some(Reaction::Contest(sender, term)),
            Encounter::SetAside(incarnation) => Some(Reaction::SetAside(incarnation)),
        }
    }

    /// Performs any reaction but [`Reaction::SetAside`].
    pub(crate) fn react(
        &mut self,
        context: &mut Context<'_>,
        around: &Surroundings<'_>,
        reaction: Reaction,
    ) {
        match reaction {
            Reaction::Apply(committed) => self.raft.learn_committed(committed),
            Reaction::Fence(lost, damage) => self.fence(context, around, lost, vec![damage]),
            Reaction::Halt => self.raft.stop(context, String::from(FORKED)),
            Reaction::Contest(peer, term) => self.contest(context.out, peer, term),
            Reaction::SetAside(_) => {}
        }
    }

    /// Tells a peer that the replicas of this term's incarnation must stop.
    pub(crate) fn contest(&self, out: &mut Outbox, peer: PeerId, term: Term) {
        send(
            out,
            self.raft.me(),
            peer,
            Step::Contest { group: self.raft.name().as_str().into(), term },
        );
    }
}
