//! Subscribes to the [reply subjects](crate::replies) of the requests that cross, for as long as those are open.

use jetwake::ledger::Part;

use super::Subscriptions;
use crate::accounts::Space;
use crate::envelope::RoutingSubject;
use crate::imports::Passage;
use crate::replies::{RequestId, Terms};
use crate::subjects::ACK;
use crate::table::{Entry, Key};

/// The memory that one account's open requests may take. Beyond it, the oldest are forgotten.
const MAX_BYTES: usize = 64 << 20;
/// The same while the memory budget has no room for subscriptions.
const MAX_BYTES_WITHOUT_ROOM: usize = 1 << 20;

impl Subscriptions<'_> {
    /// Subscribes to the responses to this server's requests in an account, for as long as the router runs.
    pub(crate) fn listen_for_responses(&mut self, responder: Space) {
        self.set_takes_replies(self.replies.subscription(responder), true);
    }

    fn set_takes_replies(&mut self, key: Key, takes_replies: bool) {
        let entry = self.table.entry(key);
        self.change(entry, |entry| entry.links.takes_replies = takes_replies);
    }

    /// Notes a request that crosses. Returns the reply subject for the other account, unless it stays as it is.
    pub(crate) fn open_request(
        &mut self,
        reply: &[u8],
        terms: Terms,
        passage: impl FnOnce() -> Option<Passage>,
    ) -> Option<Vec<u8>> {
        // A consumer's ack subject crosses unchanged. The account imports it as a service.
        if reply.is_empty() || reply.starts_with(ACK) {
            return None;
        }
        let Terms { requester, responder, is_pull, .. } = terms;
        if is_pull && !self.table.any(requester, RoutingSubject(reply), Entry::has_clients) {
            return Some(self.replies.unheard_subject(requester));
        }
        let subject = self.replies.open(self.connections.now(), reply, terms, passage()?);
        if is_pull {
            self.set_takes_replies(Key::new(responder, &subject, b""), true);
        }
        self.count_memory();
        let has_room = !self.connections.memory.ledger.is_over(Part::Subscriptions);
        let most = if has_room { MAX_BYTES } else { MAX_BYTES_WITHOUT_ROOM };
        while let Some(oldest) = self.replies.oldest_beyond(requester, most) {
            self.close_request(oldest);
        }
        Some(subject)
    }

    pub(crate) fn close_request(&mut self, id: RequestId) {
        if let Some(key) = self.replies.close(id) {
            self.set_takes_replies(key, false);
        }
        self.count_memory();
    }

    /// Forgets a request that has reached nobody. A pull may share its reply subject with earlier ones.
    pub(crate) fn withdraw_request(&mut self, subject: &[u8]) {
        if let Some(request) = self.replies.find(subject).filter(|request| !request.terms.is_pull) {
            self.close_request(request.id);
        }
    }

    /// Ends the pulls that had no other subscriber than this key's, which has lost its last one.
    pub(super) fn close_unheard_pulls(&mut self, key: &Key) {
        let pulls = self.replies.pulls_matching(key);
        let unheard =
            pulls.filter(|(inbox, _)| !self.table.any(key.space, *inbox, Entry::has_clients));
        for id in Vec::from_iter(unheard.map(|(_, id)| id)) {
            self.close_request(id);
        }
    }
}
