//! Moves replicas off the servers that have left the meta group, and watches off those that are gone.
//!
//! Invariant: the proposals are derived from the assignments and the members, so a new meta leader
//! continues where the previous one stopped. A stream for which no server is free keeps its
//! assignment until one joins. A stream without a replica on any member or learner is left alone,
//! because no server could supply its messages.
//!
//! Upstream: `processRemovePeer` and `processAddPeer` in `server/jetstream_cluster.go`.

use alloc::vec::Vec;

use crate::cluster::assignments::StreamKey;
use crate::cluster::watches::Absence;
use crate::groups::group::{Group, StateMachine};
use crate::ids::{PeerId, RequestId, Term};
use crate::internal::context::Context;
use crate::internal::sorted::SortedMap;
use crate::jetstream::api::rules::requests::Asked;
use crate::raft::Status;
use crate::time::Time;
use crate::wire::GoTime;

/// The meta leader's progress in moving replicas.
#[derive(Debug, Default)]
pub(super) struct Evacuation {
    scanned: Option<Scan>,
    /// The streams with a replica on a server that is not a member.
    streams: Vec<StreamKey>,
    /// The time at which to scan again, because a stream could not be moved.
    retry_at: Option<Time>,
}

/// The leadership and the servers for which the streams were collected.
#[derive(Debug, PartialEq, Eq)]
struct Scan {
    term: Term,
    members: Vec<PeerId>,
    /// The removed servers that run, and still have replicas.
    learners: Vec<PeerId>,
}

/// The servers that can deliver nothing for now.
fn gone_servers(group: &Group, context: &Context<'_>) -> SortedMap<PeerId, Absence> {
    let fitness = &context.common.fitness;
    let absence = |peer: PeerId| match fitness.has_exited(peer) {
        true => (peer, Absence::Exited),
        false => (peer, Absence::Unresponsive),
    };
    // A server that has been down since this one started has no fitness.
    let gone = group.member.raft.others().iter().copied().filter(|peer| !fitness.is_alive(*peer));
    let mut gone: SortedMap<_, _> = gone.map(absence).collect();
    if gone.keys().any(|peer| !fitness.has_pulsed(*peer)) {
        let servers = group.servers(context.now, context.timers);
        gone.retain(|peer, _| fitness.has_pulsed(*peer) || servers.is_lost(peer));
    }
    gone
}

impl Evacuation {
    /// Runs after each step of the meta leader. It also moves consumers to their streams' servers. A
    /// proposal that does not fit now is retried later.
    pub(super) fn follow(&mut self, group: &mut Group, context: &mut Context<'_>) {
        self.evacuate(group, context);
        let gone = gone_servers(group, context);
        if let Some(meta) = group.meta_mut() {
            meta.set_gone(gone);
        }
        while let Some(decided) = group.meta_mut().and_then(|it| it.next_to_follow(context.random))
            && group.propose_assignment(context, &decided.to_bytes()).is_ok()
            && let Some(meta) = group.meta_mut()
        {
            meta.follows(decided);
        }
    }

    /// Proposes new servers for the streams that have a replica on a former member.
    fn evacuate(&mut self, group: &mut Group, context: &mut Context<'_>) {
        let (StateMachine::Meta(meta), Some(term)) = (&mut group.machine, group.leading) else {
            return;
        };
        let current = group.member.raft.members();
        let Status { members, learners, change, .. } = group.member.raft.status();
        let scan = Scan { term, members, learners };
        let retry = self.retry_at.take_if(|due| *due <= context.now).is_some();
        if retry || self.scanned.as_ref() != Some(&scan) {
            if context.now < group.member.rejoins_until || change.is_some() {
                meta.set_stranded(&[], current);
                return self.scanned = None;
            }
            let stranded = meta.assignments().streams().filter(|(_, stream)| {
                let group = &stream.assignment.group;
                let staying = group.staying(stream.assignment.config.num_replicas);
                let follows = |peer| current.contains(peer) || scan.learners.contains(peer);
                stream.offline().is_none()
                    && staying.iter().any(|peer| !current.contains(peer))
                    && group.peers.iter().any(follows)
            });
            self.streams = stranded.map(|(key, _)| key.clone()).collect();
            meta.set_stranded(&self.streams, current);
            self.scanned = Some(scan);
        }
        if self.streams.is_empty() {
            return;
        }
        let members: Vec<_> = current.iter().collect();
        let servers = group.servers(context.now, context.timers);
        let asked = Asked {
            request: RequestId::ZERO,
            client: &None,
            subject: "",
            members: &members,
            servers: &servers,
            leader: None,
            now: GoTime::from_time(context.wall_time()),
        };
        while let Some(meta) = group.meta().filter(|meta| meta.may_remap())
            && let Some(key) = self.streams.last()
        {
            let decided = meta.evacuate(key, asked, context.random);
            self.streams.pop();
            // The stream may have further replicas to move, and a free server may come online.
            self.retry_at = Some(context.now + context.timers.lost_quorum);
            if let Some(decided) = decided
                && group.propose_assignment(context, &decided.to_bytes()).is_ok()
                && let StateMachine::Meta(meta) = &mut group.machine
            {
                meta.follows(decided);
            }
        }
    }
}
