//! Moves replicas off the servers that have left the meta group.
//!
//! Invariant: the proposals are derived from the assignments and the members, so a new meta leader
//! continues where the previous one stopped. A stream for which no server is free keeps its
//! assignment until one joins. A stream without a replica on any member is left alone, because no
//! server could supply its messages.
//!
//! Upstream: `processRemovePeer` and `processAddPeer` in `server/jetstream_cluster.go`.

use alloc::vec::Vec;

use super::Groups;
use super::group::{Group, StateMachine};
use crate::cluster::assignments::StreamKey;
use crate::cluster::requests::Asked;
use crate::context::Context;
use crate::ids::{PeerId, RequestId, Term};
use crate::time::Time;
use crate::wire::GoTime;

/// The meta leader's progress in moving replicas.
#[derive(Debug, Default)]
pub(super) struct Evacuation {
    /// The leadership and the members for which `streams` was collected.
    scanned: Option<(Term, Vec<PeerId>)>,
    /// The streams with a replica on a server that is not a member.
    streams: Vec<StreamKey>,
    /// The time at which to scan again, because a stream could not be moved.
    retry_at: Option<Time>,
    /// The time until which servers may still join again after a rescue, and keep their replicas.
    pub(super) paused_until: Time,
    /// Whether this server has been a member, and whether it has left since.
    was_member: bool,
    has_left: bool,
}

impl Group {
    /// Proposes new servers for the streams that have a replica on a former member.
    pub(super) fn evacuate(&mut self, context: &mut Context<'_>) {
        let (StateMachine::Meta(meta), Some(term)) = (&mut self.machine, self.leading) else {
            return;
        };
        let (current, state) = (self.raft.members(), &mut self.evacuation);
        let same = |(scanned, members): &(Term, Vec<PeerId>)| {
            *scanned == term && current.iter().eq(members.iter().copied())
        };
        let retry = state.retry_at.take_if(|due| *due <= context.now).is_some();
        if retry || !state.scanned.as_ref().is_some_and(same) {
            if context.now < state.paused_until || self.raft.status().change.is_some() {
                meta.set_stranded(&[], current);
                return state.scanned = None;
            }
            let stranded = meta.assignments().streams().filter(|(_, stream)| {
                let peers = stream.assignment.group.staying(stream.assignment.config.num_replicas);
                let members = peers.iter().filter(|peer| current.contains(peer)).count();
                stream.offline().is_none() && (1..peers.len()).contains(&members)
            });
            state.streams = stranded.map(|(key, _)| key.clone()).collect();
            meta.set_stranded(&state.streams, current);
            state.scanned = Some((term, current.iter().collect()));
        }
        if state.streams.is_empty() {
            return;
        }
        let members: Vec<_> = current.iter().collect();
        let servers = self.servers(context.now, context.timers);
        let asked = Asked {
            request: RequestId::ZERO,
            client: &None,
            subject: "",
            members: &members,
            servers: &servers,
            leader: None,
            now: GoTime::from_time(context.wall_time()),
        };
        while let Some(meta) = self.meta().filter(|meta| meta.may_remap())
            && let Some(key) = self.evacuation.streams.last()
        {
            let decided = meta.evacuate(key, asked, context.random);
            self.evacuation.streams.pop();
            // The stream may have further replicas to move, and a free server may come online.
            self.evacuation.retry_at = Some(context.now + context.timers.lost_quorum);
            if let Some(decided) = decided
                && self.propose_assignment(context, &decided.to_bytes()).is_ok()
                && let StateMachine::Meta(meta) = &mut self.machine
            {
                meta.follows(decided);
            }
        }
    }
}

impl Groups {
    /// Makes a server that has left the meta group an observer in its replicated streams and
    /// consumers. It no longer learns their assignments, so as their leader it would never move them.
    pub(super) fn follow_meta_membership(&mut self) {
        let Some(meta) = self.meta_group() else { return };
        let (id, is_member, state) = (meta.id, meta.has(self.me), &meta.evacuation);
        let has_left = state.was_member && !is_member;
        let toggles = has_left != state.has_left;
        if meta.raft.is_opening() || !toggles && (state.was_member || !is_member) {
            return;
        }
        self.with(id, |meta, _| {
            (meta.evacuation.was_member, meta.evacuation.has_left) = (true, has_left);
        });
        let assigned = |id: &_| {
            self.assigned.stream_of(*id).is_some() || self.assigned.consumer_of(*id).is_some()
        };
        let groups = self.names.values().copied().filter(|id| toggles && assigned(id));
        for id in groups.collect::<Vec<_>>() {
            self.with(id, |group, context| {
                group.raft.set_observer(context, has_left && !group.raft.others().is_empty());
            });
        }
    }
}
