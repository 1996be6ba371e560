//! Asks the meta leader for a restore's changes, and follows the streams that have a restore's mark.

use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;
use serde::Deserialize;
use serde_json::value::RawValue;

use super::exchange::send_for_transfer;
use super::{Transfers, new_transfer_id};
use crate::cluster::assignments::{Change, StreamKey};
use crate::event::ClientMessage;
use crate::exchange::{RestoreChange, RestoreStep, ToCoordinator};
use crate::groups::Groups;
use crate::ids::GroupId;
use crate::internal::api_json::read_required;
use crate::jetstream::link::Link;
use crate::time::Duration;
use crate::wire::control::Transfer;
use crate::wire::{ApiError, ResponseType, StreamConfig};

/// The time without a sign of its restore after which a marked stream is removed.
const LEASE: Duration = Duration::from_secs(5);
/// The same before the first sign, which may need a second election.
const FIRST_LEASE: Duration = Duration::from_secs(12);

/// Upstream: `JSApiStreamRestoreRequest`.
#[derive(Default, Deserialize)]
#[serde(default)]
struct RestoreRequest {
    config: StreamConfig,
    /// Only the sources need it before the archive, which has the state too. It may be invalid.
    state: Option<Box<RawValue>>,
}

impl Transfers {
    /// Whether a stream is being restored, so that clients must not see it.
    pub(crate) fn is_being_restored(&self, link: &Link, stream: &str) -> bool {
        let leases = &self.leases;
        !leases.is_empty() && leases.contains_key(&link.stream_key(stream))
    }

    /// Whether a group is a consumer that must not deliver, because its stream is being restored.
    pub(crate) fn awaits_restore(&self, groups: &Groups, group: GroupId) -> bool {
        let leases = &self.leases;
        !leases.is_empty()
            && groups.assigned.consumer_of(group).is_some_and(|(key, _)| leases.contains_key(key))
    }

    /// Starts or ends a stream's lease when its assignment changes.
    pub(crate) fn follow_change(&mut self, groups: &Groups, change: &Change) {
        let (Change::StreamAssigned(key) | Change::StreamUpdated(key) | Change::StreamRemoved(key)) =
            change
        else {
            return;
        };
        let marked = restore_id(groups, key).is_some();
        match marked {
            true => self.leases.insert(key.clone(), groups.now + FIRST_LEASE),
            false => self.leases.remove(key),
        };
        self.wake();
    }

    pub(super) fn renew_lease(&mut self, groups: &Groups, key: &StreamKey, id: &str) {
        if is_restore(groups, key, id) {
            self.leases.insert(key.clone(), groups.now + LEASE);
        }
    }

    pub(super) fn remove_abandoned_restores(&mut self, groups: &mut Groups) {
        let mut abandoned = Vec::new();
        for (key, until) in &mut self.leases {
            if *until <= groups.now {
                // Any node may be the meta leader by then.
                *until = groups.now + LEASE / 10;
                abandoned.push(key.clone());
            }
        }
        for key in abandoned {
            if let Some(id) = restore_id(groups, &key).map(String::from) {
                ask_meta(groups, key, id, RestoreStep::Cancel);
            }
        }
    }

    /// Serves `STREAM.RESTORE` on the meta leader. The new stream's leader responds.
    pub(crate) fn serve_restore(
        &self,
        groups: &mut Groups,
        link: &Link,
        name: &str,
        message: &ClientMessage,
    ) -> Result<(), ApiError> {
        let RestoreRequest { mut config, state } =
            read_required(&message.payload, &groups.config.limits)?;
        if config.name.is_empty() {
            config.name = name.into();
        }
        if config.name != name {
            return Err(ApiError::STREAM_MISMATCH);
        }
        if name.contains(['\\', '/']) {
            return Err(ApiError::STREAM_NAME_CONTAINS_PATH_SEPARATORS);
        }
        let reply = core::str::from_utf8(&message.reply).ok().filter(|reply| !reply.is_empty());
        let reply = reply.ok_or(ApiError::BAD_REQUEST)?;
        let taken = ApiError::STREAM_NAME_EXIST_RESTORE_FAILED;
        if self.is_being_restored(link, name) {
            let description = format!("{}: another restore is in progress", taken.description);
            return Err(ApiError { description: description.into(), ..taken });
        }
        let state = state.map(|it| Bytes::copy_from_slice(it.get().as_bytes()));
        if let Some(Ok(state)) = state.map(|it| read_required(&it, &groups.config.limits)) {
            config.note_copied_until(&state);
        }
        let id = new_transfer_id(&mut groups.random);
        let step = RestoreStep::Begin { config: config.into(), reply: reply.into() };
        ask_meta(groups, link.stream_key(name), id, step);
        Ok(())
    }
}

pub(super) fn restore_id<'a>(groups: &'a Groups, key: &StreamKey) -> Option<&'a str> {
    groups.assignment(key)?.assignment.config.restore_id()
}

pub(super) fn is_restore(groups: &Groups, key: &StreamKey, id: &str) -> bool {
    restore_id(groups, key) == Some(id)
}

/// Has the coordinator make a change, if this node is the meta leader.
pub(super) fn ask_meta(groups: &mut Groups, stream: StreamKey, id: String, step: RestoreStep) {
    let change = RestoreChange { client: groups.out.clients.client(), stream, id, step };
    groups.tell(ToCoordinator::Restore(change.into()));
}

/// Passes the coordinator's refusal on, unless the sender of the request should try again.
pub(crate) fn restore_refused(
    groups: &mut Groups,
    link: &mut Link,
    change: RestoreChange,
    error: ApiError,
) {
    match change.step {
        RestoreStep::Begin { reply, .. } => {
            link.refuse(groups, &reply.into(), ResponseType::StreamRestore, error)
        }
        RestoreStep::Consumer { config, .. } if !is_temporary(&error) => {
            let why = format!("consumer {:?}: {}", config.name, error.description);
            send_for_transfer(groups, (&change.id, &change.stream.name), Transfer::Refused(why));
        }
        _ => {}
    }
}

fn is_temporary(error: &ApiError) -> bool {
    [ApiError::CLUSTER_NOT_AVAIL, ApiError::CLUSTER_NOT_LEADER, ApiError::INSUFFICIENT_RESOURCES]
        .iter()
        .any(|temporary| error.is(temporary))
}
