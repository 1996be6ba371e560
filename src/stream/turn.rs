//! What a catchup, a restore and a scrub borrow from their replica while they handle one input.

use alloc::string::String;
use alloc::sync::Arc;

use bytes::Bytes;

use super::contents::Contents;
use crate::command::{Command, Destination, Report};
use crate::ids::PeerId;
use crate::internal::context::Context;
use crate::subject::{self, Subject};
use crate::wire::SyncRequest;

/// A replica's view of its group.
#[derive(Debug)]
pub(crate) struct Peers {
    pub(crate) me: PeerId,
    pub(crate) leader: Option<PeerId>,
    /// The other members, including former members that the log still names.
    pub(crate) others: Arc<[PeerId]>,
    /// The other current members.
    pub(crate) members: Arc<[PeerId]>,
    /// Whether none of them can be a nats-server.
    pub(crate) are_jetwake_nodes: bool,
}

impl Peers {
    pub(crate) fn new(me: PeerId, others: &[PeerId]) -> Self {
        Self {
            me,
            leader: None,
            others: others.into(),
            members: others.into(),
            are_jetwake_nodes: false,
        }
    }
}

/// The node and the replica, borrowed for one input.
pub(crate) struct Turn<'a, 'b> {
    pub(crate) context: &'a mut Context<'b>,
    pub(crate) contents: &'a mut Contents,
    pub(crate) peers: &'a Peers,
}

impl Turn<'_, '_> {
    /// Reports the progress of a catchup or a repair.
    pub(crate) fn report(&mut self, what: String) {
        self.context.out.report(self.contents.group, Report::Catchup(what));
    }

    /// Sends a message that needs no response.
    pub(crate) fn send(&mut self, to: PeerId, subject: Subject, payload: Bytes) {
        let to = Destination::Peers(Arc::from([to]));
        self.context.out.push(Command::Send { to, subject, reply: None, payload });
    }

    /// Sends a request, and returns the new inbox for its responses. The caller unsubscribes.
    pub(super) fn ask(&mut self, to: Arc<[PeerId]>, subject: Subject, payload: Bytes) -> Subject {
        let inbox = subject::inboxes::sync_reply_subject(self.context.random);
        self.context.out.subscribe(self.contents.group, inbox.clone());
        let (to, reply) = (Destination::Peers(to), Some(inbox.clone()));
        self.context.out.push(Command::Send { to, subject, reply, payload });
        inbox
    }

    /// Like [`ask`](Self::ask), for a range of messages and the server's final state.
    pub(super) fn request_sync(&mut self, server: PeerId, request: SyncRequest) -> Subject {
        self.ask(Arc::from([server]), self.contents.sync.clone(), self.encode_sync(server, request))
    }

    pub(super) fn encode_sync(&self, server: PeerId, request: SyncRequest) -> Bytes {
        let (peer, of) = (Some(self.peers.me), Some(server));
        SyncRequest { peer, of, delete_ranges: true, state: true, ..request }.to_bytes()
    }
}
