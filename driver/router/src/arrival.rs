//! The start of a node beside a router that may have clients already.

use jetwake::event::ClientEvent;

use crate::Router;
use crate::table::Key;

/// A router whose server is about to start a node.
#[derive(Debug)]
pub struct Arrival<'a>(pub &'a mut Router);

impl Arrival<'_> {
    /// Keeps events for a new node from now on. The first ones describe the current subscribers.
    pub fn admit_node(self) {
        let router = self.0;
        (router.has_node, router.is_node_withdrawn) = (true, false);
        let subscribed = router.table.entries.iter().filter(|(_, entry)| entry.has_clients());
        let subscribed: Vec<_> = subscribed.map(|(_, it)| (it.key.clone(), it.strain)).collect();
        for (key, strain) in subscribed {
            let Key { space, subject, queue } = key.clone();
            router.send_to_node(space, |events| events.push_interest(key, true));
            if strain.everywhere {
                let (subject, queue) = (subject.clone(), queue.clone());
                let alert = ClientEvent::InterestCongested { subject, queue, congested: true };
                router.alert_node(space, alert);
            }
            if strain.blocked {
                let alert = ClientEvent::InterestBlocked { subject, queue, blocked: true };
                router.alert_node(space, alert);
            }
        }
    }
}
