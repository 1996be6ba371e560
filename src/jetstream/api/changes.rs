//! Responds to the requests that the meta group has committed: create, update, pause and delete.
//!
//! The entry carries the client's reply subject, and every member of the stream or consumer keeps
//! it until the group has a leader. That leader responds, after it has changed its subscriptions,
//! and publishes the advisory. If it has not within a second, the meta leader responds in its place,
//! except to a creation, which has no success without a leader; see `creations`.
//!
//! Upstream: `processStreamLeaderChange` and `processClusterDeleteStream` in
//! `server/jetstream_cluster.go`.

use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;
use serde_json::json;

use super::Api;
use super::creations::{Creations, LIFETIME};
use super::responder::{applied_assignments, unapplied_commit};
use super::streams::respond_with_consumer_info;
use crate::cluster::committed::{Committed, Operation};
use crate::groups::Groups;
use crate::groups::group::StateMachine;
use crate::ids::GroupId;
use crate::internal::sorted::SortedMap;
use crate::jetstream::link::{Asset, Deferred, Link, send_notice};
use crate::jetstream::parts::Parts;
use crate::time::{Duration, Time};
use crate::wire::control::{EntryId, Notice, Reminder};
use crate::wire::{
    ApiError, ApiResponse, ConsumerPauseResponse, GoTime, ResponseType, StreamInfoResponse,
};

/// The time that a group's leader has to respond before the meta leader does.
const GROUP_RESPONSE_TIME: Duration = Duration::from_secs(1);
/// The interval at which unreported changes are checked.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// The committed changes that nobody has reported yet.
#[derive(Debug, Default)]
pub(super) struct Unreported {
    /// The changes to local groups, by group name.
    changes: SortedMap<String, Vec<Change>>,
    /// On the meta leader, the responses in case the group's leader gives none, by reply subject.
    fallbacks: SortedMap<Bytes, (Time, ResponseType, Bytes)>,
    creations: Creations,
    next_check: Option<Time>,
}

#[derive(Debug)]
struct Change {
    committed: Committed,
    since: Time,
    /// Whether this node has led the group since, so that no other member responds.
    claimed: bool,
}

impl Unreported {
    pub(super) const fn deadline(&self) -> Option<Time> {
        self.next_check
    }

    /// Whether a group has unreported changes.
    pub(super) fn has(&self, group: &str) -> bool {
        self.changes.contains_key(group)
    }

    /// Drops the responses to a request that another node responds to. The advisory is still due.
    pub(super) fn cancel(&mut self, reply: &Bytes) {
        self.fallbacks.remove(reply);
        for Change { committed, claimed, .. } in self.changes.values_mut().flatten() {
            if committed.reply.as_bytes() == reply
                && !*claimed
                && !creates(response_type(committed))
            {
                committed.reply.clear();
            }
        }
    }
}

const fn response_type(change: &Committed) -> ResponseType {
    match (change.consumer.is_some(), change.operation) {
        (false, Operation::Create | Operation::Repeat) => ResponseType::StreamCreate,
        (false, Operation::Update | Operation::Pause) => ResponseType::StreamUpdate,
        (false, Operation::Delete) => ResponseType::StreamDelete,
        (true, Operation::Pause) => ResponseType::ConsumerPause,
        (true, Operation::Delete) => ResponseType::ConsumerDelete,
        (true, _) => ResponseType::ConsumerCreate,
    }
}

/// Whether only the group's leader gives this response.
const fn creates(kind: ResponseType) -> bool {
    matches!(kind, ResponseType::StreamCreate | ResponseType::ConsumerCreate)
}

impl Api {
    /// Keeps all other nodes from responding to a request that they may be holding.
    pub(super) fn announce_response(&mut self, groups: &mut Groups, reply: &Bytes) {
        if !reply.is_empty() {
            self.unreported.cancel(reply);
            send_notice(groups, Notice::Responding(reply.clone()));
        }
    }

    /// Drops what this node holds for a request that another node responds to.
    pub(crate) fn cancel_response(&mut self, groups: &Groups, link: &mut Link, reply: &Bytes) {
        self.standby.cancel(reply);
        self.unreported.cancel(reply);
        if unapplied_commit(groups).is_some() {
            link.silence(reply);
        }
    }

    /// Keeps the meta leader's response to a committed change, in case the group gives none.
    pub(super) fn await_group_response(&mut self, groups: &Groups, deferred: Deferred) {
        let Deferred { reply, kind, json } = deferred;
        if !creates(kind) && !reply.is_empty() {
            let unreported = &mut self.unreported;
            unreported.fallbacks.insert(reply, (groups.now + GROUP_RESPONSE_TIME, kind, json));
            unreported.next_check.get_or_insert(groups.now + CHECK_INTERVAL);
        }
    }

    /// Takes a change that the meta group has applied.
    pub(crate) fn note_committed(&mut self, groups: &Groups, committed: Committed) {
        let unreported = &mut self.unreported;
        unreported.next_check.get_or_insert(groups.now + CHECK_INTERVAL);
        if committed.is_own && creates(response_type(&committed)) {
            unreported.creations.await_response(groups, &committed);
        }
        if !committed.is_member {
            return;
        }
        self.changed.extend(groups.names.get(committed.group.as_str()));
        let changes = unreported.changes.entry(committed.group.clone()).or_default();
        if changes.len() < groups.config.limits.meta_requests {
            changes.push(Change { committed, since: groups.now, claimed: false });
        }
    }

    /// Handles [`Notice::Reported`].
    pub(crate) fn note_reported(&mut self, groups: &Groups, id: EntryId) {
        self.unreported.creations.note_reported(groups.now, id);
    }

    /// Takes over the response to a creation, if this node serves its group and has applied it.
    pub(crate) fn take_reminder(&mut self, groups: &Groups, link: &Link, reminder: Reminder) {
        let group = groups.names.get(reminder.group.as_str()).and_then(|id| groups.group_at(*id));
        if group.is_some_and(|group| link.is_serving(group))
            && applied_assignments(groups) >= reminder.entry.record
        {
            self.note_committed(groups, reminder.into_change(&link.account));
        }
    }

    /// Reports the changes to an open group, if that is up to this node.
    pub(super) fn report_changes(
        &mut self,
        groups: &mut Groups,
        parts: &mut Parts,
        id: GroupId,
        name: &str,
    ) {
        let Some(mut changes) = self.unreported.changes.remove(name) else { return };
        let Some(group) = groups.group_at(id) else { return };
        let serving = parts.link.is_serving(group);
        let follows = group.member.raft.leader().is_some_and(|leader| leader != groups.me);
        // An update is complete once its limits have taken effect.
        let updating = matches!(&group.machine, StateMachine::Stream(stream)
            if serving && stream.logged_config() != Some(stream.config()));
        if serving && groups.consumer(id).is_some() {
            parts.delivery.review_consumer(groups, &parts.link, &parts.transfers, id);
        }
        changes.retain_mut(|change| {
            if serving
                && !core::mem::replace(&mut change.claimed, true)
                && !self.claim(groups, &change.committed)
            {
                return false;
            }
            let waits = updating && change.committed.operation == Operation::Update;
            if change.claimed && !waits {
                report_change(groups, parts, id, &change.committed);
            }
            if change.claimed { waits } else { !follows }
        });
        if !changes.is_empty() {
            self.unreported.changes.insert(name.into(), changes);
        }
    }

    /// Tells the meta leader that this node responds. Returns false if a node has already done so.
    fn claim(&mut self, groups: &mut Groups, change: &Committed) -> bool {
        if creates(response_type(change)) {
            return self.unreported.creations.claim(groups, change);
        }
        self.announce_response(groups, &change.reply.clone().into());
        true
    }

    /// Reports the changes to a group that was closed. `responsible` is whether this node led
    /// it, or was its only member.
    pub(super) fn report_removal(
        &mut self,
        groups: &mut Groups,
        link: &mut Link,
        name: &str,
        responsible: bool,
    ) {
        let changes = self.unreported.changes.remove(name).unwrap_or_default();
        for Change { committed, .. } in changes.into_iter().filter(|one| responsible || one.claimed)
        {
            if !self.claim(groups, &committed) {
                continue;
            }
            let kind = response_type(&committed);
            let Committed { stream, consumer, operation, reply, .. } = committed;
            let (reply, asset) = (Bytes::from(reply), Asset { stream, consumer });
            if operation == Operation::Delete {
                link.advise_of_action(groups, &asset, "DELETED", "delete");
            }
            match (operation, asset.consumer) {
                _ if reply.is_empty() => {}
                (Operation::Delete, _) => {
                    link.respond(groups, &reply, kind, ApiResponse::success(kind).to_bytes());
                }
                (_, None) => link.refuse(groups, &reply, kind, ApiError::STREAM_NOT_FOUND),
                (_, Some(_)) => link.refuse(groups, &reply, kind, ApiError::CONSUMER_NOT_FOUND),
            }
        }
    }

    /// Sends the meta leader's responses and reminders that are due, and forgets the changes that are too old.
    pub(super) fn expire_changes(&mut self, groups: &mut Groups, link: &mut Link) {
        let (now, unreported) = (groups.now, &mut self.unreported);
        if unreported.next_check.is_none_or(|next| next > now) {
            return;
        }
        unreported.changes.retain(|_, changes| {
            changes.retain(|change| now.since(change.since) < LIFETIME);
            !changes.is_empty()
        });
        let due = unreported.fallbacks.extract_if(.., |_, (due, ..)| *due <= now);
        let due: Vec<_> = due.collect();
        let reminders = unreported.creations.take_due(now);
        let idle = unreported.changes.is_empty()
            && unreported.fallbacks.is_empty()
            && unreported.creations.is_idle();
        unreported.next_check = (!idle).then_some(now + CHECK_INTERVAL);
        for (reply, (_, kind, json)) in due {
            self.announce_response(groups, &reply);
            link.respond(groups, &reply, kind, json);
        }
        for reminder in reminders {
            send_notice(groups, Notice::Remind(reminder.clone()));
            self.take_reminder(groups, link, reminder);
        }
    }
}

fn report_change(groups: &mut Groups, parts: &mut Parts, id: GroupId, change: &Committed) {
    let (reply, kind) = (Bytes::from(change.reply.clone()), response_type(change));
    if kind == ResponseType::StreamCreate
        && parts.transfers.begin_restore(groups, &mut parts.link, id, &change.stream, &reply)
    {
        return;
    }
    let asset = Asset { stream: change.stream.clone(), consumer: change.consumer.clone() };
    let now = GoTime::from_time(groups.wall_time());
    let until = groups.consumer(id).and_then(|consumer| consumer.config().pause_until);
    let pause = ConsumerPauseResponse::until(until.unwrap_or_default(), now);
    match (change.operation, asset.consumer.is_some()) {
        (Operation::Create, _) => parts.link.advise_of_action(groups, &asset, "CREATED", "create"),
        (Operation::Update, false) => {
            parts.link.advise_of_action(groups, &asset, "UPDATED", "modify")
        }
        _ => {}
    }
    if change.operation == Operation::Pause || change.operation == Operation::Create && pause.paused
    {
        let fields = json!({ "paused": pause.paused, "pause_until": pause.pause_until });
        parts.link.advise_of(groups, &asset, ("PAUSE", "pause"), fields);
    }
    let sent = match kind {
        _ if reply.is_empty() => Ok(()),
        ResponseType::ConsumerPause => {
            parts.link.respond(groups, &reply, kind, pause.to_bytes());
            Ok(())
        }
        ResponseType::ConsumerCreate => respond_with_consumer_info(groups, parts, id, &reply, kind),
        _ => parts.link.stream_info_for_clients(groups, id).map(|mut info| {
            // A standalone nats-server omits it too.
            let meta = groups.view.meta.as_ref();
            info.cluster.take_if(|_| meta.is_some_and(|meta| meta.others.is_empty()));
            let mut response = StreamInfoResponse::info(kind, info);
            response.did_create = change.operation == Operation::Create;
            parts.link.respond(groups, &reply, kind, response.to_bytes());
        }),
    };
    if let Err(error) = sent {
        parts.link.refuse(groups, &reply, kind, error);
    }
}
