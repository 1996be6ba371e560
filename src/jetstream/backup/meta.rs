//! The meta leader's part in a restore: it assigns the marked stream and its consumers, and then
//! either removes the mark or the stream.
//!
//! Invariant: every change names the restore's id, and is made only while the stream's latest
//! assignment has that mark. A late or repeated request therefore cannot affect a complete stream.

use alloc::boxed::Box;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use bytes::Bytes;
use serde::Deserialize;
use serde_json::value::RawValue;

use super::exchange::{Topic, send_for_transfer};
use super::{Transfers, new_transfer_id};
use crate::cluster::api::{ApiRequest, read_required};
use crate::cluster::assignments::{Change, StreamKey};
use crate::cluster::consumer_request::Action;
use crate::cluster::meta::Meta;
use crate::cluster::requests::{Asked, Decided};
use crate::event::ClientMessage;
use crate::groups::Groups;
use crate::groups::group::StateMachine;
use crate::ids::{GroupId, PeerId, RequestId};
use crate::jetstream::link::Link;
use crate::random::Random;
use crate::stream::RESTORE_MARK;
use crate::time::Duration;
use crate::wire::control::Transfer;
use crate::wire::{
    ApiError, ConsumerConfig, DiscardPolicy, GoTime, StreamAssignment, StreamChange, StreamConfig,
};

/// The time without a sign of its restore after which a marked stream is removed.
const LEASE: Duration = Duration::from_secs(5);

/// Upstream: `JSApiStreamRestoreRequest`.
#[derive(Default, Deserialize)]
#[serde(default)]
struct RestoreRequest {
    config: StreamConfig,
    /// Unused: the archive has the state too.
    #[serde(rename = "state")]
    _state: Option<Box<RawValue>>,
}

/// Decides on a proposal; `None` if there is nothing to do.
type Decide<'a> =
    &'a mut dyn FnMut(&Meta, Asked<'_>, &mut Random) -> Result<Option<Decided>, ApiError>;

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
            true => self.leases.insert(key.clone(), groups.now + LEASE),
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
                end_restored_stream(groups, &key, &id, false);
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
        let RestoreRequest { mut config, .. } =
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
        // A new stream cannot be sealed, so the seal is set after the checks.
        let (sealed, discard) = (core::mem::take(&mut config.sealed), config.discard);
        if sealed && config.allow_msg_schedules | config.allow_msg_counter {
            config.discard = DiscardPolicy::Old;
        }
        let (id, subject) = (new_transfer_id(groups), format!("$JS.API.STREAM.RESTORE.{name}"));
        propose_for_restore(groups, None, &mut |meta, asked, random| {
            let request =
                ApiRequest::CreateStream { config: Box::new(config.clone()), pedantic: false };
            let mut decided = match meta.decide(request, asked, random) {
                Ok((decided, waiting)) if waiting.new => decided,
                Err(error) if !error.is(&ApiError::STREAM_NAME_EXIST) => return Err(error),
                _ => return Err(taken.clone()),
            };
            if let Decided::Stream(_, stream) = &mut decided {
                (stream.config.sealed, stream.config.discard) = (sealed, discard);
                stream.config.metadata.insert(RESTORE_MARK.into(), id.clone());
            }
            decided.set_requester(&subject, reply.into());
            Ok(Some(decided))
        })
    }
}

pub(super) fn restore_id<'a>(groups: &'a Groups, key: &StreamKey) -> Option<&'a str> {
    groups.assignment(key)?.assignment.config.restore_id()
}

pub(super) fn is_restore(groups: &Groups, key: &StreamKey, id: &str) -> bool {
    restore_id(groups, key) == Some(id)
}

/// Proposes a consumer of a marked stream, whose leader is `sender`, unless it exists.
pub(super) fn create_restored_consumer(
    groups: &mut Groups,
    link: &Link,
    sender: PeerId,
    (id, stream): Topic<'_>,
    config: &Bytes,
) {
    let Ok(config) = ConsumerConfig::decode(config, &groups.config.limits) else { return };
    let result = propose_for_restore(groups, Some(sender), &mut |meta, asked, random| {
        let (key, foresight) = (link.stream_key(stream), meta.foresight());
        let marked = foresight.stream(&key).and_then(|stream| stream.config.restore_id());
        if marked != Some(id) || foresight.consumer(&key, &config.name).is_some() {
            return Ok(None);
        }
        let (stream, config) = (stream.into(), Box::new(config.clone()));
        let request =
            ApiRequest::CreateConsumer { stream, config, action: Action::Create, pedantic: false };
        meta.decide(request, asked, random).map(|(decided, _)| Some(decided))
    });
    // The sender tries again after a temporary error.
    if let Some(error) = result.err().filter(|error| !is_temporary(error)) {
        let why = format!("consumer {:?}: {}", config.name, error.description);
        send_for_transfer(groups, (id, stream), Transfer::Refused(why));
    }
}

/// Proposes to remove the mark from a `complete` stream, or else to remove the stream.
pub(super) fn end_restored_stream(groups: &mut Groups, key: &StreamKey, id: &str, complete: bool) {
    // The request is repeated after any error.
    let _ = propose_for_restore(groups, None, &mut |meta, _, _| {
        let marked = |stream: &&StreamAssignment| stream.config.restore_id() == Some(id);
        let Some(stream) = meta.foresight().stream(key).filter(marked) else { return Ok(None) };
        let mut stream = Box::new(StreamAssignment { reply: String::new(), ..stream.clone() });
        if !complete {
            return Ok(Some(Decided::Stream(StreamChange::Remove, stream)));
        }
        stream.config.metadata.remove(RESTORE_MARK);
        stream.group.updates += 1;
        Ok(Some(Decided::Stream(StreamChange::Update, stream)))
    });
}

/// Decides and proposes, if this node is the meta leader. `leader` is that of the stream.
fn propose_for_restore(
    groups: &mut Groups,
    leader: Option<PeerId>,
    decide: Decide<'_>,
) -> Result<(), ApiError> {
    let leads = |id: &GroupId| groups.group_at(*id).is_some_and(|group| group.leading.is_some());
    let id = groups.meta.filter(leads).ok_or(ApiError::CLUSTER_NOT_AVAIL)?;
    let mut result = Err(ApiError::CLUSTER_NOT_AVAIL);
    let client = groups.out.clients.client();
    groups.with(id, |group, context| {
        let members: Vec<_> = group.raft.members().iter().collect();
        let asked = Asked {
            request: RequestId::ZERO,
            client: &client,
            subject: "",
            members: &members,
            servers: &group.servers(context.now, context.timers),
            leader,
            now: GoTime::from_time(context.wall_time()),
        };
        let Some(meta) = group.meta().filter(|meta| meta.may_remap()) else { return };
        result = match decide(meta, asked, context.random) {
            Ok(Some(decided)) if !meta.has_room_for(&decided, context.limits) => {
                let why = "the meta group has no room for another assignment".to_string();
                Err(ApiError::STREAM_GENERAL.with(&[("err", &why)]))
            }
            Ok(Some(decided)) => group.propose_assignment(context, &decided.to_bytes()).map(|()| {
                if let StateMachine::Meta(meta) = &mut group.machine {
                    meta.proposed_for_nobody(decided);
                }
            }),
            other => other.map(drop),
        };
    });
    result
}

fn is_temporary(error: &ApiError) -> bool {
    [ApiError::CLUSTER_NOT_AVAIL, ApiError::CLUSTER_NOT_LEADER, ApiError::INSUFFICIENT_RESOURCES]
        .iter()
        .any(|temporary| error.is(temporary))
}
