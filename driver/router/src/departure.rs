//! The steps of an orderly stop that concern the router.

use crate::Router;

/// A router whose server is about to stop.
///
/// A driver first [withdraws](Self::withdraw_node) the node, and lets it take its remaining events. It
/// then waits for a [`Barrier`](crate::Barrier) before it closes the clients, and for two more before it
/// closes the routes: another server may return a message that no member of a queue group could take.
#[derive(Debug)]
pub struct Departure<'a>(pub &'a mut Router);

impl Departure<'_> {
    /// Ends all subscriptions of this node for good, so that requests go to other servers.
    pub fn withdraw_node(self) {
        let router = self.0;
        router.is_node_withdrawn = true;
        let subscribed = router.table.entries.iter().filter(|(_, entry)| entry.node);
        for id in subscribed.map(|(id, _)| id).collect::<Vec<_>>() {
            router.change_entry(id, |entry| entry.node = false);
        }
        router.sweep();
    }

    /// Drops the events and the accounts of a node that has ended, so that the router can go on without
    /// one. [`Router::reconfigure`] then numbers the accounts anew.
    pub fn forget_node(self) {
        let router = self.0;
        router.run_without_node();
        Departure(router).withdraw_node();
        for number in 0..router.node.len() as u32 {
            router.node[number as usize].held_by.clear();
            // Taking the events resumes the connections that they have stalled.
            while router.node_event(number).is_some() {}
        }
        router.node.truncate(1);
        router.busy_accounts.clear();
        router.identity.accounts.clear();
        router.accounts.forget_numbers();
        router.memory.unlink(&router.limits);
    }

    /// Whether messages wait for the successor of a leader.
    pub const fn has_held_messages(&self) -> bool {
        self.0.holds.has_messages()
    }
}
