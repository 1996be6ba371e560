//! Messages between the node that runs a backup or restore and the leaders of other groups.
//!
//! Each goes to all nodes, the sender included, and any may be lost. The sender repeats a request
//! until it sees the effect, so every request is idempotent.

use super::Transfers;
use super::consumers::{install_consumer_state, send_consumer_state};
use super::meta::ask_meta;
use crate::exchange::RestoreStep;
use crate::groups::Groups;
use crate::ids::PeerId;
use crate::jetstream::link::Link;
use crate::wire::ConsumerConfig;
use crate::wire::control::{Channel, Control, Transfer};

/// The id of a transfer, and the name of its stream.
pub(crate) type Topic<'a> = (&'a str, &'a str);

impl Transfers {
    /// Handles a message from another node, or from this one.
    pub(crate) fn handle_exchange(
        &mut self,
        groups: &mut Groups,
        link: &Link,
        sender: PeerId,
        topic: Topic<'_>,
        exchange: Transfer,
    ) {
        let (id, key) = (topic.0, link.stream_key(topic.1));
        let restore = self.restores.get_mut(id);
        match (exchange, restore) {
            (Transfer::Renew, _) => self.renew_lease(groups, &key, id),
            (Transfer::Create(config), _) => {
                if let Ok(config) = ConsumerConfig::decode(&config, &groups.config.limits) {
                    let step = RestoreStep::Consumer { config: config.into(), leader: sender };
                    ask_meta(groups, key, id.into(), step);
                }
            }
            (Transfer::Finish, _) => ask_meta(groups, key, id.into(), RestoreStep::Finish),
            (Transfer::Cancel, _) => ask_meta(groups, key, id.into(), RestoreStep::Cancel),
            (Transfer::Install { consumer, state }, _) => {
                install_consumer_state(groups, link, topic, consumer, &state);
            }
            (Transfer::Query { consumer }, _) => send_consumer_state(groups, link, topic, consumer),
            (Transfer::Refused(why), Some(restore)) => restore.fail(groups.now, &why),
            (Transfer::Installed { consumer }, Some(restore)) => {
                restore.installed(groups.now, &consumer);
            }
            (Transfer::State { consumer, .. }, Some(restore)) => restore.serves(&consumer),
            (Transfer::State { consumer, state, acked }, None) => {
                self.add_consumer_to_backup(groups, link, id, &consumer, &state, acked);
            }
            (Transfer::Refused(_) | Transfer::Installed { .. }, None) => {}
        }
        self.wake();
    }
}

pub(super) fn send_for_transfer(groups: &mut Groups, (id, stream): Topic<'_>, exchange: Transfer) {
    let stream = match groups.out.clients.number {
        0 => stream.into(),
        _ => alloc::format!("{}.{stream}", groups.out.clients.account()),
    };
    let payload = Control::Backup(groups.me, id.into(), stream, exchange).to_bytes();
    groups.out.publish(Channel::Backup.subject(groups.me), None, payload);
}
