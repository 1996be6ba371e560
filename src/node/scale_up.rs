//! Lets the second member of a group in once it has the stream's messages.
//!
//! The rule: whoever is alone needs nobody. From its second member on, a group does nothing without that one, so
//! it must not be one that has only the log, and lacks the messages that a snapshot stands for: all that was
//! acknowledged would hang on how long it takes to get them.
//!
//! A self-managed stream applies the rule to every new member. A jetwake node is admitted only on
//! proof; a nats-server cannot give one, and is admitted once it has stopped requesting messages.
//!
//! Upstream counts a peer from the moment that it has the log.

use super::group::{Group, StateMachine};
use crate::context::Context;

impl Group {
    /// Asks a peer that is held back for what it has, and admits it when that is all.
    pub(super) fn admit_joining(&mut self, context: &mut Context<'_>) {
        let Some((peer, since)) = self.raft.held_back() else { return };
        let StateMachine::Stream(stream) = &mut self.machine else { return };
        if stream.serves(peer) {
            let lag = stream.catchup_peers().lag(peer);
            return self.raft.hold_on(context.now, lag);
        }
        // A nats-server does not answer what is asked here. It is served as long as it lacks something, and rests for
        // no longer than this in between.
        let max_silence = context.timers.catchup_silence + context.timers.lost_quorum;
        let silent = context.now.since(since) >= max_silence;
        let proven = stream.has_all(peer, self.raft.snapshot_sent(peer));
        if proven || silent {
            stream.stop_asking(context, peer);
            return match proven || stream.may_be_nats_server(peer, self.raft.name()) {
                true => self.raft.admit(context, peer),
                false => self.raft.stop_adding(),
            };
        }
        if !stream.asked_lately(context, peer) {
            stream.ask_for_all(context, &[self.raft.lacked_by(peer)]);
        }
    }
}
