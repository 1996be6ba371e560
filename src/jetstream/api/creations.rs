//! Ensures that a committed creation gets its response. A consumer's update counts as a creation.
//!
//! Only the group's leader can respond, and it may not hold the request: it followed a leader that
//! never served, or has the assignment from a snapshot. The server that proposed the entry therefore
//! sends reminders, until a leader announces its response. It never responds in the leader's place,
//! because it may have missed that announcement.

use alloc::vec::Vec;

use crate::cluster::committed::{Committed, Operation};
use crate::groups::Groups;
use crate::internal::sorted::{SortedMap, SortedSet};
use crate::jetstream::link::send_notice;
use crate::time::{Duration, Time};
use crate::wire::control::{EntryId, Notice, Reminder};

/// The time after which a change is no longer reported, because its client has given up.
pub(super) const LIFETIME: Duration = Duration::from_secs(30);
/// The time before each reminder.
const INTERVAL: Duration = Duration::from_secs(1);
/// The most creations that each collection holds.
const MAX_CREATIONS: usize = 16_384;

/// The recent creations.
#[derive(Debug, Default)]
pub(super) struct Creations {
    awaited: SortedMap<EntryId, Awaited>,
    /// Those with a response, since `rotated` and in the period before. An announcement can arrive
    /// before its entry is applied, and a reminder after the response.
    reported: [SortedSet<EntryId>; 2],
    rotated: Time,
}

/// A creation that this server has proposed, and that has no response yet.
#[derive(Debug)]
struct Awaited {
    reminder: Reminder,
    since: Time,
    reminded: Time,
}

/// Whether a client waits.
fn is_tracked(change: &Committed) -> bool {
    !change.reply.is_empty()
}

impl Creations {
    pub(super) fn is_idle(&self) -> bool {
        self.awaited.is_empty()
    }

    fn is_reported(&self, id: EntryId) -> bool {
        self.reported.iter().any(|ids| ids.contains(&id))
    }

    /// Awaits the response to a creation that this server has proposed.
    pub(super) fn await_response(&mut self, groups: &Groups, change: &Committed) {
        let (id, now) = (change.entry, groups.now);
        if is_tracked(change) && !self.is_reported(id) && self.awaited.len() < MAX_CREATIONS {
            let reminder = Reminder::of(change.clone());
            self.awaited.insert(id, Awaited { reminder, since: now, reminded: now });
        }
    }

    /// Announces this server's response. Returns false if the creation already has one.
    pub(super) fn claim(&mut self, groups: &mut Groups, change: &Committed) -> bool {
        let id = change.entry;
        let is_first = !self.is_reported(id);
        if is_first && !change.reply.is_empty() {
            self.note_reported(groups.now, id);
        }
        if is_tracked(change) {
            send_notice(groups, Notice::Reported(id));
        }
        is_first
    }

    pub(super) fn note_reported(&mut self, now: Time, id: EntryId) {
        let [newer, older] = &mut self.reported;
        if newer.len() >= MAX_CREATIONS || now.since(self.rotated) >= LIFETIME {
            (*older, self.rotated) = (core::mem::take(newer), now);
        }
        newer.insert(id);
        self.awaited.remove(&id);
    }

    /// Returns the reminders that are due, and forgets those that are too old.
    pub(super) fn take_due(&mut self, now: Time) -> Vec<Reminder> {
        self.awaited.retain(|_, it| now.since(it.since) < LIFETIME);
        let mut due = Vec::new();
        for awaited in self.awaited.values_mut().filter(|it| now.since(it.reminded) >= INTERVAL) {
            awaited.reminded = now;
            due.push(awaited.reminder.clone());
        }
        due
    }
}

impl Reminder {
    fn of(change: Committed) -> Self {
        let Committed { entry, stream, consumer, group, operation, reply, .. } = change;
        Self { entry, stream, consumer, group, is_new: operation == Operation::Create, reply }
    }

    pub(super) fn into_change(self, account: &str) -> Committed {
        let Self { entry, stream, consumer, group, is_new, reply } = self;
        let operation = match consumer {
            _ if is_new => Operation::Create,
            Some(_) => Operation::Update,
            None => Operation::Repeat,
        };
        let (account, is_member, is_own) = (account.into(), true, false);
        Committed { entry, account, stream, consumer, group, operation, reply, is_member, is_own }
    }
}
