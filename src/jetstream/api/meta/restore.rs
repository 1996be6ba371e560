//! The meta leader's part in a restore: it assigns the marked stream and its consumers, and then
//! either removes the mark or the stream.
//!
//! Invariant: every change names the restore's id, and is made only while the stream's latest
//! assignment has that mark. A late or repeated request therefore cannot affect a complete stream.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use crate::cluster::meta::Meta;
use crate::cluster::proposal::Decided;
use crate::exchange::{RestoreChange, RestoreStep, ToShard};
use crate::groups::group::Group;
use crate::groups::meta_host::MetaHost;
use crate::ids::RequestId;
use crate::internal::context::Context;
use crate::internal::random::Random;
use crate::jetstream::api::request::ApiRequest;
use crate::jetstream::api::rules::consumer_request::Action;
use crate::jetstream::api::rules::requests::Asked;
use crate::stream::{
    ANCESTORS, COPIED_UNTIL, RESTORE_CREATED, RESTORE_MARK, RESTORE_POSITIONS, RESTORE_SCHEDULES,
};
use crate::wire::{ApiError, DiscardPolicy, GoTime, StreamAssignment, StreamChange, StreamConfig};

/// Proposes a change, or returns it to the shard with the error.
pub(crate) fn propose(host: &mut MetaHost, change: Box<RestoreChange>) {
    let mut result = Err(ApiError::CLUSTER_NOT_AVAIL);
    if host.group().is_some_and(|group| group.leading.is_some()) {
        host.with(|group, context| result = propose_as_leader(group, context, &change));
    }
    result.unwrap_or_else(|error| host.tell(ToShard::RestoreRefused(change, error)));
}

fn propose_as_leader(
    group: &mut Group,
    context: &mut Context<'_>,
    change: &RestoreChange,
) -> Result<(), ApiError> {
    let asked = Asked {
        request: RequestId::ZERO,
        client: &change.client,
        subject: "",
        members: &group.member.raft.members().iter().collect::<Vec<_>>(),
        servers: &group.servers(context.now, context.timers),
        leader: None,
        now: GoTime::from_time(context.wall_time()),
    };
    let meta = group.meta().filter(|meta| meta.may_remap()).ok_or(ApiError::CLUSTER_NOT_AVAIL)?;
    let Some(decided) = decide(meta, change, asked, context.random)? else { return Ok(()) };
    if !meta.has_capacity_for(&decided, context.limits) {
        let why = "the meta group has no room for another assignment";
        return Err(ApiError::STREAM_GENERAL.with(&[("err", &why)]));
    }
    group.propose_assignment(context, &decided.to_bytes())?;
    group.meta_mut().map(|meta| meta.proposed_for_nobody(decided)).ok_or(ApiError::BAD_REQUEST)
}

fn stated_creation(metadata: &BTreeMap<String, String>) -> Option<GoTime> {
    GoTime::parse(metadata.get(RESTORE_CREATED)?).ok().filter(|time| time.unix_nanos() > Some(0))
}

/// Returns `None` if there is nothing to do.
fn decide(
    meta: &Meta,
    RestoreChange { stream: key, id, step, .. }: &RestoreChange,
    asked: Asked<'_>,
    random: &mut Random,
) -> Result<Option<Decided>, ApiError> {
    let marked = meta.foresight().stream(key).filter(|it| it.config.restore_id() == Some(id));
    let marked = marked.map(|it| Box::new(StreamAssignment { reply: String::new(), ..it.clone() }));
    Ok(Some(match (step, marked) {
        (RestoreStep::Begin { config, reply }, _) => {
            // A new stream cannot be sealed, so the seal is set after the checks.
            let mut open = Box::new(StreamConfig { sealed: false, ..(**config).clone() });
            if config.sealed && config.allow_msg_schedules | config.allow_msg_counter {
                open.discard = DiscardPolicy::Old;
            }
            let state = [RESTORE_POSITIONS, RESTORE_SCHEDULES, ANCESTORS, COPIED_UNTIL]
                .map(|it| open.metadata.remove_entry(it));
            let wanted = (!meta.is_importing()).then(|| open.take_former_peers(asked.members));
            let mut place = |members| {
                let request = ApiRequest::CreateStream { config: open.clone(), pedantic: false };
                meta.decide(request, Asked { members, ..asked }, random)
            };
            let wanted = wanted.as_deref().filter(|it| !it.is_empty());
            let placed = wanted.map(&mut place).filter(Result::is_ok);
            let mut decided = match placed.unwrap_or_else(|| place(asked.members)) {
                Ok((decided, waiting)) if waiting.new => decided,
                Err(error) if !error.is(&ApiError::STREAM_NAME_EXIST) => return Err(error),
                _ => return Err(ApiError::STREAM_NAME_EXIST_RESTORE_FAILED),
            };
            if let Decided::Stream(_, stream) = &mut decided {
                (stream.config.sealed, stream.config.discard) = (config.sealed, config.discard);
                stream.config.metadata.insert(RESTORE_MARK.into(), id.clone());
                stream.config.metadata.extend(state.into_iter().flatten());
                stream.created = stated_creation(&config.metadata).unwrap_or(stream.created);
            }
            decided.set_requester(&format!("$JS.API.STREAM.RESTORE.{}", key.name), reply.clone());
            decided
        }
        (RestoreStep::Consumer { config, leader }, Some(_))
            if meta.foresight().consumer(key, &config.name).is_none() =>
        {
            let created = stated_creation(&config.metadata);
            let (stream, config, action) = (key.name.clone(), config.clone(), Action::Create);
            let request = ApiRequest::CreateConsumer { stream, config, action, pedantic: false };
            let mut decided =
                meta.decide(request, Asked { leader: Some(*leader), ..asked }, random)?.0;
            if let Decided::Consumer(_, consumer) = &mut decided {
                consumer.created = created.unwrap_or(consumer.created);
            }
            decided
        }
        (RestoreStep::Finish, Some(mut stream)) => {
            stream.config.metadata.retain(|key, _| !key.starts_with(RESTORE_MARK));
            stream.group.updates += 1;
            Decided::Stream(StreamChange::Update, stream)
        }
        (RestoreStep::Cancel, Some(stream)) => Decided::Stream(StreamChange::Remove, stream),
        _ => return Ok(None),
    }))
}
