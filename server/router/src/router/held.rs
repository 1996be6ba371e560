//! Holds messages while a leader hands its group over, and has the clients pull again from the successor.

use bytes::Bytes;
use jetwake::event::ClientEvent;

use super::Router;
use crate::accounts::Space;
use crate::client::publish_violation;
use crate::connection::ConnectionKey;
use crate::connections::Wait;
use crate::frame::Frame;
use crate::gate::{Held, Obstacle};
use crate::protocol::Message;
use crate::pulls::{LEADERSHIP_CHANGE, Pull};
use crate::subjects::without_domain;

impl Router {
    /// Whether messages wait for the successor of a leader.
    pub const fn has_held_messages(&self) -> bool {
        self.holds.bytes() > 0
    }

    /// Performs [`ClientCommand::Hold`](jetwake::command::ClientCommand::Hold).
    pub(super) fn hold_everywhere(&mut self, space: Space, name: &str, subjects: &[Bytes]) {
        let local = |subject: &Bytes| {
            without_domain(&self.identity.domain, subject).unwrap_or_else(|| subject.to_vec())
        };
        let subjects = &subjects.iter().map(local).collect::<Vec<_>>().join(&b' ');
        self.holds.begin(self.connections.now(), space, name.as_bytes(), subjects);
        self.broadcast(&Frame::Hold { space, name: name.as_bytes(), subjects });
        let barrier = self.send_barrier();
        self.holds.await_barrier(barrier, space, name);
        self.confirm_holds();
    }

    /// Tells the node of its holds that have begun on all servers.
    pub(super) fn confirm_holds(&mut self) {
        for (space, name) in
            self.holds.take_confirmed(|barrier| self.connections.has_passed(barrier))
        {
            self.send_to_node(space, |queue| queue.push(ClientEvent::Held(name), 0));
        }
    }

    /// Sends held messages to JetStream, as far as the gate still clears them and no other hold covers them.
    pub(super) fn release(&mut self, messages: Vec<Held>) {
        for message in messages {
            self.release_one(message);
        }
        self.connections.resume(Wait::Holds);
    }

    pub(super) fn release_one(&mut self, held: Held) {
        if let Some(hold) = self.holds.covering(&held.envelope()) {
            return self.holds.keep(hold, held);
        }
        let obstacle = match self.gate().clear_held(&held) {
            Ok(message) if self.forwarding().forward(&message) => return,
            Ok(_) => Obstacle::NoWay,
            Err(obstacle) => obstacle,
        };
        self.stop_held(held, obstacle);
    }

    /// Tells the sender of a held message why that does not go on, or keeps it until that is decided.
    pub(super) fn stop_held(&mut self, held: Held, obstacle: Obstacle) {
        let envelope = held.envelope();
        let sender = held.publisher().filter(|key| self.connections.open_by_key(*key).is_some());
        match (obstacle, sender) {
            (Obstacle::Undecided, Some(sender)) => self.holds.keep_undecided(sender, held),
            (Obstacle::Denied, Some(sender)) => {
                self.connections.deny(
                    &self.accounts,
                    sender.id,
                    &publish_violation(held.published_subject()),
                );
                self.subscriptions().withdraw_request(envelope.reply);
            }
            (Obstacle::NoWay, Some(sender)) => {
                self.report_no_responders(
                    sender.id,
                    held.published_subject(),
                    held.published_reply(),
                );
                self.subscriptions().withdraw_request(envelope.reply);
            }
            (Obstacle::RevokedPull, _) => self.report_ended_pull(envelope.space, envelope.reply),
            (_, None) => {}
        }
    }

    /// Tells the local clients that their pulls to a subject have ended.
    pub(super) fn end_pulls(&mut self, space: Space, subject: &[u8]) {
        for Pull { client, inbox, .. } in self.pulls.take(space, subject) {
            // A pull that has crossed has this server's reply subject.
            let original = self.replies.original(&inbox);
            self.ask_to_pull_again(client, original.as_deref().unwrap_or(&inbox));
        }
        self.count_pulls();
    }

    /// Tells whoever subscribes to the inbox of a pull that it has ended.
    pub(super) fn report_ended_pull(&mut self, space: Space, inbox: &[u8]) {
        let status = Message { subject: inbox, header: LEADERSHIP_CHANGE, ..Message::default() };
        self.send_own(space, status);
    }

    pub(super) fn ask_to_pull_again(&mut self, client: ConnectionKey, inbox: &[u8]) {
        if self.connections.open_by_key(client).is_some() {
            self.answer(client.id, inbox, LEADERSHIP_CHANGE, b"");
        }
    }
}
