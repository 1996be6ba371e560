//! Sends the control messages between nodes, and admits those that arrive.

use alloc::format;
use alloc::sync::Arc;

use super::Groups;
use crate::command::{Command, Destination, Report};
use crate::exchange::PeerMessage;
use crate::ids::{GroupId, PeerId};
use crate::wire::control::{Channel, Control};

/// The owner of the subscriptions that belong to no group. No group has this id.
pub(crate) const NO_GROUP: GroupId = GroupId(u32::MAX);

impl Groups {
    /// The owner of a channel's subscription; `None` if the channel needs a missing meta group.
    const fn owner(&self, channel: Channel) -> Option<GroupId> {
        match channel {
            Channel::Service | Channel::Backup | Channel::Pulse | Channel::Recovery => {
                Some(NO_GROUP)
            }
            Channel::Source | Channel::MetaRead | Channel::Server => self.meta,
        }
    }

    /// Starts to receive a channel's messages, unless another account has done so.
    pub(crate) fn listen(&mut self, channel: Channel) {
        let subject = channel.subject(self.me);
        if let Some(owner) = self.owner(channel).filter(|_| self.out.subscriber(&subject).is_none())
        {
            self.out.subscribe(owner, subject);
        }
    }

    /// Sends a message to another node.
    pub(crate) fn send_control(&mut self, to: PeerId, control: &Control) {
        let (subject, payload) = (control.channel().subject(to), control.to_bytes());
        let to = Destination::Peers(Arc::from([to]));
        self.out.push(Command::Send { to, subject, reply: None, payload });
    }

    /// Sends a message of a channel whose subject is the same for all nodes.
    pub(crate) fn broadcast_control(&mut self, to: Destination, control: &Control) {
        let (subject, payload) = (control.channel().subject(self.me), control.to_bytes());
        self.out.push(Command::Send { to, subject, reply: None, payload });
    }

    /// Whether a message for the subscriber `id` is within the size limit. If not, it is reported.
    #[inline(always)]
    pub(crate) fn admit_size(&mut self, id: GroupId, message: &PeerMessage) -> bool {
        let (found, limit) = (message.payload.len() as u64, self.config.limits.peer_message.get());
        if found > limit {
            let why = format!(
                "{}: message of {found} bytes exceeds the limit of {limit}",
                message.subject
            );
            self.out.report(id, Report::Refused { from: message.from, why });
        }
        found <= limit
    }

    /// Decodes a message, and returns it if it is from this cluster and for this node. Other
    /// clusters may use the same NATS server for their peers.
    pub(crate) fn admit_control(
        &mut self,
        channel: Channel,
        &PeerMessage { from, ref subject, ref payload, .. }: &PeerMessage,
    ) -> Option<Control> {
        let group = self.owner(channel).filter(|owner| *owner != NO_GROUP);
        let mut refuse = |why| {
            self.out.push(Command::Report { group, report: Report::Refused { from, why } });
        };
        let decoded = Control::decode(channel, payload);
        let control = decoded.map_err(|error| refuse(format!("{subject}: {error}"))).ok()?;
        let sender = control.sender();
        if from.is_some_and(|from| from != sender) {
            if channel == Channel::Server {
                refuse(format!(
                    "{subject}: found a report about {sender}, expected one about its sender"
                ));
            }
            return None;
        }
        let is_known = || self.peers.contains_key(&sender);
        let is_member = || match &self.view.meta {
            Some(meta) => meta.presence.members.contains(&sender),
            None => self.meta.and_then(|id| self.group_at(id)).is_some_and(|it| it.has(sender)),
        };
        let admitted = match control {
            Control::Service(..) | Control::Line(..) | Control::Recovery(..) => {
                sender != self.me && is_known()
            }
            // Only the pulse of a watched peer has an effect.
            Control::Pulse(..) | Control::Vitals(..) => true,
            Control::Backup(..) => is_known(),
            Control::Source(..) | Control::Server(_) => sender != self.me && is_member(),
            Control::MetaRead(_, to, _) => to == self.me && is_member(),
        };
        admitted.then_some(control)
    }
}
