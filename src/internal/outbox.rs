//! A queue of commands waiting to be polled, and the ids assigned to them.
//!
//! The coordinator and each shard have one. Its commands leave in the order in which they were
//! issued, and their ids increase across its groups.

mod clients;

use alloc::collections::VecDeque;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::{Bytes, BytesMut};

use super::client_link::{ClientLink, Route};
use super::hashed::HashMap;
use crate::command::{Command, Destination, LogChange, Report, SnapshotFile, StoreChange};
use crate::event::StoreMark;
use crate::ids::{ByteCount, GroupId, Index, LoadId, RequestId, Sequence, StoreId, WriteId};
use crate::internal::response::Response;
use crate::internal::sorted::{SortedMap, SortedSet};
use crate::internal::submitted::Submitted;
use crate::subject::Subject;

/// A first-in, first-out queue of commands.
#[derive(Debug, Default)]
pub struct Outbox {
    pub(crate) commands: VecDeque<Command>,
    last_write: WriteId,
    last_store: StoreId,
    last_load: LoadId,
    subscriptions: HashMap<Subject, GroupId>,
    /// The subscriptions by group, so that closing one group does not scan those of all others.
    listening: SortedMap<GroupId, Vec<Subject>>,
    /// Messages published to subjects that this node itself subscribes to.
    loopback: VecDeque<(Subject, Option<Subject>, Bytes)>,
    /// Messages to which the other part of the node may subscribe.
    pub(crate) for_other_part: VecDeque<(Subject, Option<Subject>, Bytes)>,
    loads: SortedMap<LoadId, GroupId>,
    /// For each read that was held back: the id that the driver knows, and the one that its reader does.
    renumbered: SortedMap<LoadId, LoadId>,
    /// Writes whose completion has not been reported yet, with their groups.
    writing: VecDeque<(WriteId, GroupId)>,
    storing: VecDeque<(StoreId, GroupId)>,
    /// The requests that get a typed outcome.
    pub(crate) submitted: Submitted,
    /// Only in the coordinator: the responses to the requests that a shard has passed on.
    pub(crate) for_shard: Option<VecDeque<(RequestId, Response)>>,
    /// The buffer that the publish acks of all streams share.
    pub(crate) publish_acks: BytesMut,
    /// The NATS connection of the selected account's clients.
    pub(crate) clients: ClientLink,
    /// Those of all accounts by their numbers, if there are several. The selected one's is a blank.
    parked: Vec<ClientLink>,
    /// The numbers of the further accounts.
    accounts: SortedMap<String, usize>,
    /// The accounts that have got answers while another was selected.
    pub(crate) answered: Vec<usize>,
    /// The streams that serve direct gets, in any account.
    pub(crate) direct_gets: SortedSet<GroupId>,
    /// See [`TrafficAccount`](crate::event::ClientEvent::TrafficAccount).
    pub(crate) traffic_account: alloc::string::String,
    /// See [`SystemAccount`](crate::event::ClientEvent::SystemAccount).
    pub(crate) has_system_account: bool,
    /// See [`ClientEvent::CanHold`](crate::event::ClientEvent::CanHold).
    pub(crate) can_hold: bool,
    /// Whether the home shard keeps the subscriptions for clients, also while there is no connection.
    pub(crate) is_of_worker: bool,
    /// The injected bug, for code that has no access to `Limits`.
    #[cfg(feature = "canaries")]
    pub(crate) canary: Option<crate::canary::Canary>,
}

impl Outbox {
    /// Gives back the capacity that a burst has left in the queues.
    pub(crate) fn release_memory(&mut self) {
        const KEPT: usize = 256;
        self.commands.shrink_to(KEPT.max(2 * self.commands.len()));
        self.clients.answers.shrink_to(KEPT.max(2 * self.clients.answers.len()));
    }

    /// Creates an empty outbox. The first id of each kind is 1.
    pub fn new() -> Self {
        Self::default()
    }

    /// Makes this the coordinator's outbox.
    pub(crate) fn serve_coordinator(&mut self) {
        self.submitted = Submitted::of_coordinator();
        self.for_shard = Some(VecDeque::new());
    }

    /// Whether this bug is enabled.
    #[cfg(feature = "canaries")]
    pub(crate) fn planted(&self, canary: crate::canary::Canary) -> bool {
        self.canary == Some(canary)
    }

    /// Queues a command that needs no id.
    pub fn push(&mut self, command: Command) {
        self.commands.push_back(command);
    }

    /// Takes the oldest command.
    pub fn pop(&mut self) -> Option<Command> {
        self.commands.pop_front()
    }

    /// The number of queued commands.
    pub fn len(&self) -> usize {
        self.commands.len()
    }

    /// Whether no command is queued.
    pub fn is_empty(&self) -> bool {
        self.commands.is_empty()
    }

    /// Subscribes to a subject on behalf of a group.
    pub fn subscribe(&mut self, group: GroupId, subject: Subject) {
        if let Some(before) = self.subscriptions.insert(subject.clone(), group) {
            self.remove_listener(before, &subject);
        }
        self.listening.entry(group).or_default().push(subject.clone());
        self.push(Command::Subscribe(subject));
    }

    /// Unsubscribes from a subject.
    pub fn unsubscribe(&mut self, subject: &Subject) {
        if let Some(group) = self.subscriptions.remove(subject) {
            self.remove_listener(group, subject);
            self.push(Command::Unsubscribe(subject.clone()));
        }
    }

    fn remove_listener(&mut self, group: GroupId, subject: &Subject) {
        if let Some(subjects) = self.listening.get_mut(&group) {
            subjects.retain(|other| other != subject);
        }
    }

    /// Publishes to all subscribers of a subject. If this node is one, the message is also looped
    /// back here, because drivers do not echo a node's own messages.
    pub fn publish(&mut self, subject: Subject, reply: Option<Subject>, payload: Bytes) {
        if self.subscriber(&subject).is_some() {
            self.loopback.push_back((subject.clone(), reply.clone(), payload.clone()));
        }
        let to = Destination::Subscribers;
        self.push(Command::Send { to, subject, reply, payload });
    }

    /// Like [`publish`](Self::publish), for a subject of the coordinator in a shard, or the reverse.
    pub(crate) fn publish_across(
        &mut self,
        subject: Subject,
        reply: Option<Subject>,
        payload: Bytes,
    ) {
        self.for_other_part.push_back((subject.clone(), reply.clone(), payload.clone()));
        self.publish(subject, reply, payload);
    }

    /// Skips the ids that another outbox has used, so that one driver can serve both.
    pub(crate) fn number_after(&mut self, other: &Self) {
        self.last_write = self.last_write.max(other.last_write);
        self.last_load = self.last_load.max(other.last_load);
    }

    /// Whether a write to a group's log or store is incomplete.
    pub(crate) fn is_writing(&self, group: GroupId) -> bool {
        self.writing.iter().any(|(_, of)| *of == group)
            || self.storing.iter().any(|(_, of)| *of == group)
    }

    pub(crate) fn awaits_load(&self, id: LoadId) -> bool {
        self.loads.contains_key(&id)
    }

    pub(crate) fn awaits_write(&self, through: WriteId) -> bool {
        self.writing.front().is_some_and(|(id, _)| *id <= through)
    }

    /// Takes the next message that the node published to itself.
    pub fn next_own(&mut self) -> Option<(Subject, Option<Subject>, Bytes)> {
        self.loopback.pop_front()
    }

    /// Drops a closed group's subscriptions, and discards the results of its pending loads.
    pub fn forget(&mut self, group: GroupId) {
        let mut subjects = self.listening.remove(&group).unwrap_or_default();
        subjects.sort_unstable();
        for subject in subjects {
            self.unsubscribe(&subject);
        }
        self.forget_client_subscriptions(group);
        self.loads.retain(|_, of| *of != group);
    }

    /// The group subscribed to a subject, either exactly or with `*` as the last token.
    pub fn subscriber(&self, subject: &Subject) -> Option<GroupId> {
        let exact = self.subscriptions.get(subject).copied();
        exact.or_else(|| self.subscriptions.get(&subject.with_last_wildcard()?).copied())
    }

    /// The groups that have subscribed to peers' messages, or subscribe to those of clients.
    pub(crate) fn subscribers(&self) -> impl Iterator<Item = GroupId> {
        let routes =
            self.links().flat_map(|link| link.subscriptions.keys()).filter_map(
                |route| match *route {
                    Route::Publish(id)
                    | Route::DirectGet(id)
                    | Route::Consumer(id)
                    | Route::Source(id) => Some(id),
                    Route::Api | Route::Transfer | Route::Worker(_) => None,
                },
            );
        self.listening.keys().copied().chain(routes)
    }

    /// Completes a load or read and returns the group that requested it; `None` if it is no longer
    /// pending.
    pub fn take_load(&mut self, id: LoadId) -> Option<GroupId> {
        self.loads.remove(&id)
    }

    /// Takes the next group with log writes up to `through`. Each is returned at least once.
    pub fn next_written(&mut self, through: WriteId) -> Option<GroupId> {
        next_through(&mut self.writing, through)
    }

    /// Takes the next group with store writes up to `through`. Each is returned at least once.
    pub fn next_stored(&mut self, through: StoreId) -> Option<GroupId> {
        next_through(&mut self.storing, through)
    }

    /// Completes one log write, and returns its group if it was pending.
    pub(crate) fn take_write(&mut self, id: WriteId) -> Option<GroupId> {
        remove_sorted(&mut self.writing, id, |it| it.0).map(|(_, group)| group)
    }

    /// Completes one store write, and returns its group if it was pending.
    pub(crate) fn take_store(&mut self, id: StoreId) -> Option<GroupId> {
        remove_sorted(&mut self.storing, id, |it| it.0).map(|(_, group)| group)
    }

    /// Requests a change to a group's log.
    pub fn write(&mut self, group: GroupId, change: LogChange) -> WriteId {
        let id = self.unused_write();
        self.writing.push_back((id, group));
        self.push(Command::Write { id, group, change });
        id
    }

    /// The id of the last change to any log.
    pub(crate) const fn last_write(&self) -> WriteId {
        self.last_write
    }

    /// Requests a change to a group's store; `mark` is the store's position after the change.
    pub fn store(&mut self, group: GroupId, change: StoreChange, mark: StoreMark) -> StoreId {
        let id = self.unused_store();
        self.storing.push_back((id, group));
        self.push(Command::Store { id, group, change, mark });
        id
    }

    /// Requests an fsync of the group's store writes up to `through`.
    pub fn sync_store(&mut self, group: GroupId, through: StoreId) {
        self.push(Command::SyncStore { group, through });
    }

    /// Requests log records `first..=last`, limited to `bytes` but at least one record.
    pub fn load(&mut self, group: GroupId, first: Index, last: Index, bytes: ByteCount) -> LoadId {
        let id = self.next_load(group);
        self.push(Command::Load { id, group, first, last, bytes });
        id
    }

    /// Requests `bytes` of a snapshot file.
    pub fn load_snapshot(
        &mut self,
        group: GroupId,
        file: SnapshotFile,
        offset: u64,
        bytes: ByteCount,
    ) -> LoadId {
        let id = self.next_load(group);
        self.push(Command::LoadSnapshot { id, group, file, offset, bytes });
        id
    }

    /// Requests stored messages `first..=last`, limited to `messages` and `bytes` but at least one
    /// message.
    pub fn read(
        &mut self,
        group: GroupId,
        (first, last): (Sequence, Sequence),
        messages: usize,
        bytes: ByteCount,
    ) -> LoadId {
        let id = self.next_load(group);
        self.push(Command::Read { id, group, first, last, messages, bytes });
        id
    }

    /// Queues a read that was held back. It gets a new id, because the ids of commands increase.
    pub(crate) fn push_held(&mut self, mut read: Command) {
        if let Command::Read { id, .. } = &mut read {
            let original = core::mem::replace(id, self.unused_load());
            self.renumbered.insert(*id, original);
        }
        self.push(read);
    }

    /// Converts the id of a completed read to the one that its reader knows.
    pub(crate) fn original_load(&mut self, id: LoadId) -> LoadId {
        self.renumbered.remove(&id).unwrap_or(id)
    }

    /// Responds to a request, in the form that its requester needs.
    pub(crate) fn answer(&mut self, id: RequestId, response: Response) {
        if self.clients.owns(id) {
            return self.answer_client(id, response);
        }
        if let Some(for_shard) = &mut self.for_shard
            && !self.submitted.contains(id)
        {
            return for_shard.push_back((id, response));
        }
        let command = self.submitted.complete(id, response);
        self.push(command);
    }

    /// Reports an event of interest to an operator.
    pub fn report(&mut self, group: GroupId, report: Report) {
        self.push(Command::Report { group: Some(group), report });
    }

    /// An id that no command has.
    pub(crate) fn unused_write(&mut self) -> WriteId {
        self.last_write = self.last_write.next();
        self.last_write
    }

    pub(crate) fn unused_store(&mut self) -> StoreId {
        self.last_store = self.last_store.next();
        self.last_store
    }

    pub(crate) fn unused_load(&mut self) -> LoadId {
        self.last_load = self.last_load.next();
        self.last_load
    }

    pub(crate) fn next_load(&mut self, group: GroupId) -> LoadId {
        self.last_load = self.last_load.next();
        self.loads.insert(self.last_load, group);
        self.last_load
    }
}

/// Removes an item from a queue whose ids ascend.
pub(crate) fn remove_sorted<T, Id: Ord>(
    queue: &mut VecDeque<T>,
    id: Id,
    id_of: fn(&T) -> Id,
) -> Option<T> {
    queue.remove(queue.binary_search_by_key(&id, id_of).ok()?)
}

/// Removes the leading run of one group's ids up to `through`, and returns that group.
fn next_through<Id: Ord>(waiting: &mut VecDeque<(Id, GroupId)>, through: Id) -> Option<GroupId> {
    let group = waiting.front().filter(|(id, _)| *id <= through)?.1;
    while waiting.front().is_some_and(|(id, of)| *of == group && *id <= through) {
        waiting.pop_front();
    }
    Some(group)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_leave_in_order_with_ascending_ids() {
        let mut outbox = Outbox::new();
        let mark = StoreMark::default();
        assert_eq!(outbox.store(GroupId(1), StoreChange::Mark, mark), StoreId::new(1));
        assert_eq!(outbox.store(GroupId(0), StoreChange::Clear, mark), StoreId::new(2));
        let range = (Sequence::new(1), Sequence::new(9));
        assert_eq!(outbox.read(GroupId(0), range, 5, ByteCount::new(10)), LoadId::new(1));
        let load = outbox.load(GroupId(0), Index::new(1), Index::new(2), ByteCount::new(3));
        assert_eq!(load, LoadId::new(2));
        let change = LogChange::Compact { through: Index::new(4) };
        assert_eq!(outbox.write(GroupId(0), change), WriteId::new(1));
        assert_eq!(outbox.len(), 5);
        assert!(matches!(outbox.pop(), Some(Command::Store { group: GroupId(1), .. })));
        assert!(matches!(outbox.pop(), Some(Command::Store { group: GroupId(0), .. })));
        assert!(matches!(outbox.pop(), Some(Command::Read { messages: 5, .. })));
        assert!(matches!(outbox.pop(), Some(Command::Load { .. })));
        assert!(matches!(outbox.pop(), Some(Command::Write { .. })));
        assert!(outbox.is_empty() && outbox.pop().is_none());
    }
}
