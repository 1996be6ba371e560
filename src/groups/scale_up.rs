//! Admits the second member of a stream's group once it has the stream's messages.
//!
//! A single member is its own quorum, but a group of two needs both. If the second member had only
//! the log, and not the messages that a snapshot covers, all acknowledged messages would depend on
//! how long it takes to fetch them.
//!
//! A stream that is self-managed, or that a self-managed meta group assigned, applies the rule to
//! every new member. A jetwake node is admitted only on proof; a nats-server cannot give one, and is
//! admitted once it has stopped requesting messages.
//!
//! A placed plain group waits likewise, until the new replica has applied the state.
//!
//! nats-server counts a peer as soon as it has the log.

use super::group::{Group, StateMachine};
use crate::internal::context::Context;

impl Group {
    /// Asks a joining peer which messages it has, and admits it once it has all.
    pub(super) fn admit_joining(&mut self, context: &mut Context<'_>) {
        let Some((peer, since)) = self.member.raft.held_back() else { return };
        if let StateMachine::Plain(plain) = &self.machine
            && plain.lag.has_state(&self.member.raft, peer)
        {
            self.member.raft.admit(context, peer);
        }
        let StateMachine::Stream(stream) = &mut self.machine else { return };
        if stream.serves(peer) {
            let lag = stream.catchup_peers().lag(peer);
            return self.member.raft.hold_on(context.now, lag);
        }
        // A nats-server does not respond to this request. It keeps requesting catchups while it is
        // missing messages, and pauses no longer than this between them.
        let max_silence = context.timers.catchup_silence + context.timers.lost_quorum;
        let silent = context.now.since(since) >= max_silence;
        let proven = stream.has_all(peer, self.member.raft.snapshot_sent(peer));
        if proven || silent {
            stream.stop_asking(context, peer);
            return match proven || stream.may_be_nats_server(peer, self.member.raft.name()) {
                true => self.member.raft.admit(context, peer),
                false => self.member.raft.stop_adding(),
            };
        }
        stream.ask_for_all(context, &[self.member.raft.lacked_by(peer)]);
    }
}
