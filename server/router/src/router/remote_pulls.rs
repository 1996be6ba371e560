//! Notes the [pulls that leave over a leaf connection](crate::remote_pulls), and ends them with their rights.

use super::Router;
use crate::ConnectionId;
use crate::envelope::{Envelope, RoutingSubject};
use crate::frame::Frame;
use crate::leaves::allow_any_of;
use crate::policy::Policy;
use crate::remote_pulls::{Notice, RemotePull, Source, for_all_acks};
use crate::subjects::{API, SERVICE_REPLY};

impl Router {
    /// Notes a connection's request if it is a pull that may leave the cluster. The connection's permissions have
    /// allowed it under the subject `published`.
    #[inline]
    pub(super) fn note_remote_pull(
        &mut self,
        id: ConnectionId,
        request: &Envelope<'_>,
        published: &[u8],
    ) {
        if self.branches.bytes() == 0 || request.reply.is_empty() || !self.may_leave(request) {
            return;
        }
        let Some(policy) = self.connections.client(id).policy.clone() else { return };
        let Some(notice) = Notice::of_request(request, policy.user.name.as_bytes()) else {
            return;
        };
        let [subject, published] = [notice.subject, published].map(for_all_acks);
        let notice = Notice { subject: &subject, published: &published, ..notice };
        // Otherwise a user could stop the deliveries to a subject that it may not even read.
        let is_own_inbox = notice.inbox.starts_with(SERVICE_REPLY)
            || allow_any_of(&policy.user.permissions.subscribe, notice.inbox);
        let (now, sender) = (self.connections.now(), self.connections.key(id));
        if is_own_inbox && !self.remote_pulls.is_known(now, &notice, sender) {
            self.broadcast(&Frame::RemotePull(notice));
            self.remote_pulls.set(now, notice, Source::Sender(sender));
            self.count_pulls();
        }
    }

    fn may_leave(&self, &Envelope { space, to, .. }: &Envelope<'_>) -> bool {
        let may_cross = !to.starts_with(API)
            || self.identity.leaves.shares_api(self.accounts.public_name(space));
        may_cross && self.table.any(space, to, |entry| !entry.leaves.is_empty())
    }

    /// Whether a client has certainly made a pull that its new policy denies.
    pub(super) fn loses_remote_pull(&self, id: ConnectionId, new: &Policy) -> bool {
        let (client, sender) = (self.connections.client(id), Some(self.connections.key(id)));
        self.remote_pulls.open().any(|pull| {
            pull.sender() == sender
                && pull.is_certain()
                && client.may_publish(&pull.published)
                && !new.allows_publish(&pull.published)
        })
    }

    /// Ends the pulls to a delivery's inbox that could no longer leave over the connection by which it has come.
    #[inline]
    pub(super) fn end_pulls_denied_to_leaf(&mut self, id: ConnectionId, delivery: &Envelope<'_>) {
        let is_denied =
            |pull: &&RemotePull| !self.gate().may_leave(id, RoutingSubject(&pull.subject));
        let open = self.remote_pulls.open_at(delivery.space, &delivery.to);
        self.end_remote_pulls(open.filter(is_denied).cloned().collect());
    }

    /// Ends these pulls on all servers, and has their clients pull again.
    fn end_remote_pulls(&mut self, pulls: Vec<RemotePull>) {
        let now = self.connections.now();
        for pull in pulls {
            let notice = Notice { is_ended: true, is_relayed: false, ..pull.notice(now) };
            self.broadcast(&Frame::RemotePull(notice));
            self.remote_pulls.set(now, notice, Source::Server);
            if pull.is_certain() {
                self.report_ended_pull(pull.space, &pull.inbox);
            }
        }
    }
}
