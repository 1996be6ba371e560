//! The meta leader's handling of client requests: it decides on a proposal, taking those in flight
//! into account.

use alloc::boxed::Box;
use alloc::string::{String, ToString};

use super::consumer_request::{self, ConsumerRequest};
use super::stream_request::{self, StreamRequest};
use super::{existing, moves, quotas};
use crate::cluster::assignments::StreamKey;
use crate::cluster::inflight::Foresight;
use crate::cluster::levels::note_consumer_level;
use crate::cluster::meta::Meta;
pub(crate) use crate::cluster::proposal::{Decided, Waiting};
use crate::cluster::servers::Servers;
use crate::ids::{PeerId, RequestId};
use crate::internal::random::Random;
use crate::jetstream::api::request::ApiRequest;
use crate::wire::{
    ApiError, ClientInfo, ConsumerAssignment, ConsumerChange, GoTime, Placement, StreamAssignment,
    StreamChange, StreamConfig,
};

/// The origin of a request, and the cluster state on which the decision is based.
#[derive(Clone, Copy, Debug)]
pub struct Asked<'a> {
    /// The request.
    pub request: RequestId,
    /// The requesting client.
    pub client: &'a Option<ClientInfo>,
    /// The request subject.
    pub subject: &'a str,
    /// The members of the meta group.
    pub members: &'a [PeerId],
    /// The servers.
    pub servers: &'a Servers,
    /// The leader of the stream or consumer that the request is about, or for a new consumer of its
    /// stream, if known.
    pub leader: Option<PeerId>,
    /// The current time.
    pub now: GoTime,
}

/// What the meta leader's node knows about delivery.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DeliveryFacts {
    /// Whether the deliver subject of the consumer that the request is about has a subscriber.
    pub(crate) bound: bool,
    /// Maximum unacknowledged messages of any consumer.
    pub(crate) max_pending: usize,
}

impl Meta {
    /// Decides on a request. Returns the proposal and the client that waits for it.
    ///
    /// # Errors
    /// The error that nats-server returns.
    pub fn decide(
        &self,
        request: ApiRequest,
        context: Asked<'_>,
        random: &mut Random,
    ) -> Result<(Decided, Waiting), ApiError> {
        let delivery = DeliveryFacts { bound: false, max_pending: usize::MAX };
        self.decide_with(request, context, delivery, random)
    }

    /// Like [`decide`](Self::decide), on a node that may deliver to NATS clients.
    pub(crate) fn decide_with(
        &self,
        mut request: ApiRequest,
        context: Asked<'_>,
        DeliveryFacts { bound, max_pending }: DeliveryFacts,
        random: &mut Random,
    ) -> Result<(Decided, Waiting), ApiError> {
        let kind = request.response_type();
        let foresight = self.foresight();
        let account = ClientInfo::account_of(context.client.as_ref());
        // A restore has no subject. Its backup may be from an earlier release.
        let is_of_client = !context.subject.is_empty();
        if is_of_client {
            super::own_settings::check(&request, account, foresight)?;
        }
        let key = |name: &str| StreamKey { account: account.into(), name: name.into() };
        let waiting = |stream: StreamKey, consumer: Option<String>| Waiting {
            request: context.request,
            kind,
            new: match &consumer {
                Some(name) => foresight.consumer(&stream, name).is_none(),
                None => foresight.stream(&stream).is_none(),
            },
            stream,
            consumer,
        };
        let grounds = self.grounds_for_streams(context);
        let client = context.client.clone();
        let subject = context.subject.to_string();
        let limits = self.quotas().filter(|_| account != crate::machine::ACCOUNT);
        let to_request = |config: Box<StreamConfig>, pedantic| {
            let mut request = StreamRequest {
                key: key(&config.name),
                config: *config,
                pedantic,
                client: client.clone(),
                subject: subject.clone(),
            };
            limits.map_or(Ok(()), |it| quotas::limit_window(&mut request, it)).map(|()| request)
        };
        type Change<'a> =
            &'a mut dyn FnMut(&StreamAssignment) -> Result<StreamAssignment, ApiError>;
        let update = |name: &str, change: Change<'_>| {
            let key = key(name);
            let existing = foresight.stream(&key).ok_or(ApiError::STREAM_NOT_FOUND)?;
            self.check_online(&key)?;
            let stream = Box::new(change(existing)?);
            Ok((Decided::Stream(StreamChange::Update, stream), waiting(key, None)))
        };
        let is_single = is_of_client && context.members.len() == 1;
        let ignored =
            self.is_standalone().then(|| take_placement(&mut request, account, foresight));
        let (mut decided, waiting) = match request {
            ApiRequest::CreateStream { config, .. } if self.is_importing() && !is_of_client => {
                let request = to_request(config, false)?;
                let waits = waiting(request.key.clone(), None);
                let stream = existing::stream(request, grounds, random)?;
                Ok((Decided::Stream(StreamChange::Assign, Box::new(stream)), waits))
            }
            ApiRequest::CreateStream { config, pedantic } => {
                let reword = stream_request::placement_error(&config, is_single);
                let request = to_request(config, pedantic)?;
                let waits = waiting(request.key.clone(), None);
                let stream = stream_request::create(request, grounds, random).map_err(reword)?;
                self.check_in_account(account, &stream.config)?;
                quotas::check_account(&waits.stream, &stream.config, limits, foresight)?;
                Ok((Decided::Stream(StreamChange::Assign, Box::new(stream)), waits))
            }
            ApiRequest::UpdateStream { config, pedantic } => {
                let reword = stream_request::placement_error(&config, is_single);
                let request = to_request(config, pedantic)?;
                let waits = waiting(request.key.clone(), None);
                // An update would remove the mark, and expose an incomplete stream.
                if foresight.stream(&request.key).is_some_and(|it| it.config.restore_id().is_some())
                {
                    return Err(ApiError::STREAM_NOT_FOUND);
                }
                let before = foresight.stream(&request.key);
                let mut stream =
                    stream_request::update(request, grounds, random).map_err(reword)?;
                if let Some(StreamAssignment { config, group, .. }) = before
                    && stream.config.num_replicas < config.num_replicas
                {
                    // A leader that a move has told to leave still leaves.
                    let stays = |peer: &PeerId| group.staying(config.num_replicas).contains(peer);
                    context
                        .servers
                        .sort_to_keep(&mut stream.group.peers, context.leader.filter(stays));
                }
                self.check_in_account(account, &stream.config)?;
                quotas::check_account(&waits.stream, &stream.config, limits, foresight)?;
                quotas::check_servers(&waits.stream, &stream, grounds)?;
                Ok((Decided::Stream(StreamChange::Update, Box::new(stream)), waits))
            }
            ApiRequest::DeleteStream(name) => {
                let stream = stream_request::remove(&key(&name), client, foresight)?;
                let waits = waiting(key(&name), None);
                Ok((Decided::Stream(StreamChange::Remove, Box::new(stream)), waits))
            }
            ApiRequest::RemoveStreamPeer { stream, peer } => update(&stream, &mut |existing| {
                let peer = moves::peer_named(&peer, &existing.group);
                stream_request::replace_peer(existing, peer, grounds, random)
            }),
            ApiRequest::MoveStream { stream, server, tags, .. } => {
                update(&stream, &mut |existing| {
                    moves::move_stream(existing, (&server, tags.clone()), grounds, random)
                })
            }
            ApiRequest::CancelMove(group) if account == crate::machine::ACCOUNT => {
                update(&group, &mut moves::Origin::restore)
            }
            ApiRequest::CancelMove(stream) => {
                update(&stream, &mut |existing| moves::cancel_move(existing, context.servers))
            }
            ApiRequest::RemoveConsumerPeer { stream, consumer, peer } => {
                let key = key(&stream);
                let stream = foresight.stream(&key).ok_or(ApiError::STREAM_NOT_FOUND)?;
                self.check_online(&key)?;
                let existing =
                    foresight.consumer(&key, &consumer).ok_or(ApiError::CONSUMER_NOT_FOUND)?;
                let moved = moves::replace_consumer_peer(existing, stream, &peer, context.servers)?;
                let waits = waiting(key, Some(consumer));
                Ok((Decided::Consumer(ConsumerChange::Assign, Box::new(moved)), waits))
            }
            ApiRequest::CreateConsumer { stream, config, action, pedantic } => {
                let stream = key(&stream);
                self.check_online(&stream)?;
                let request = ConsumerRequest {
                    stream: stream.clone(),
                    config: *config,
                    action,
                    pedantic,
                    client,
                    subject,
                    reply: String::new(),
                };
                let mut grounds = consumer_request::Grounds {
                    foresight,
                    servers: context.servers,
                    bounds: self.config().consumers,
                    max_ha_assets: self.config().max_ha_assets,
                    leader: context.leader,
                    bound,
                    now: context.now,
                };
                let tier = match limits.zip(foresight.stream(&stream)) {
                    Some((limits, StreamAssignment { config, .. })) => {
                        quotas::tier_of_consumer(limits, account, &request.config, config)?
                    }
                    None => None,
                };
                let of_account = limits.map(|limits| limits.account(account));
                let quota = tier.map(|tier| tier.quota).or(of_account).unwrap_or_default();
                let options = self.account(account).filter(|_| tier.is_none());
                if let Some(max @ 1..) = options.map(|options| options.max_consumers) {
                    grounds.bounds.max_consumers = i64::try_from(max).unwrap_or(i64::MAX);
                }
                let bounds = &mut grounds.bounds;
                bounds.max_ack_pending = quota.ack_pending_within(bounds.max_ack_pending);
                let of_stream = foresight.stream(&stream).map_or(0, |it| it.config.max_consumers);
                let has_tier_limit = tier.is_some_and(|tier| tier.max_consumers > 0);
                if bounds.max_consumers.max(of_stream) <= 0 && !has_tier_limit {
                    bounds.max_consumers = limits.map_or(0, |it| it.default_max_consumers.into());
                }
                let is_new = foresight.consumer(&stream, &request.config.name).is_none();
                let consumer = match self.is_importing() && is_new && !request.config.direct {
                    true => existing::consumer(request, grounds, max_pending, random)?,
                    false => {
                        consumer_request::decide_within(request, grounds, max_pending, random)?
                    }
                };
                let waits = waiting(stream, Some(consumer.name.clone()));
                if let Some(limits) = limits.filter(|_| waits.new) {
                    quotas::check_consumers_of_tier(
                        limits,
                        &waits.stream,
                        &consumer.config,
                        foresight,
                    )?;
                }
                Ok((Decided::Consumer(ConsumerChange::Assign, Box::new(consumer)), waits))
            }
            ApiRequest::PauseConsumer { stream, consumer, until } => {
                let stream = key(&stream);
                let paused = self.paused(&stream, &consumer, until)?;
                let waits = waiting(stream, Some(consumer));
                Ok((Decided::Consumer(ConsumerChange::Assign, Box::new(paused)), waits))
            }
            ApiRequest::DeleteConsumer { stream, consumer } => {
                let stream = key(&stream);
                let removal = removed(foresight, &stream, &consumer, client)?;
                let waits = waiting(stream, Some(consumer));
                Ok((Decided::Consumer(ConsumerChange::Remove, Box::new(removal)), waits))
            }
            _ => Err(ApiError::BAD_REQUEST),
        }?;
        if let (Some(placement), Decided::Stream(_, stream)) = (ignored.flatten(), &mut decided) {
            stream.config.placement = Some(placement).filter(|it| *it != Placement::default());
        }
        if let Decided::Stream(StreamChange::Update, after) = &mut decided
            && let Some(before) =
                foresight.stream(&waiting.stream).filter(|_| account == crate::machine::ACCOUNT)
        {
            moves::Origin::record(before, after);
        }
        Ok((decided, waiting))
    }

    /// The proposal that moves one of a stream's replicas off a server that is not a member; `None`
    /// if there is no such replica, or no server for it.
    pub(crate) fn evacuate(
        &self,
        key: &StreamKey,
        context: Asked<'_>,
        random: &mut Random,
    ) -> Option<Decided> {
        let foresight = self.foresight();
        let existing = foresight.stream(key)?;
        let mut peers = existing.group.staying(existing.config.num_replicas).iter();
        let gone = *peers.find(|peer| !context.members.contains(peer))?;
        let grounds = self.grounds_for_streams(context);
        let stream = stream_request::replace_peer(existing, gone, grounds, random).ok()?;
        Some(Decided::Stream(StreamChange::Update, Box::new(stream)))
    }

    fn grounds_for_streams<'a>(&'a self, context: Asked<'a>) -> stream_request::Grounds<'a> {
        stream_request::Grounds {
            foresight: self.foresight(),
            members: context.members,
            servers: context.servers,
            cluster: &self.config().cluster,
            unique_tag: &self.config().unique_tag,
            max_ha_assets: self.config().max_ha_assets,
            now: context.now,
        }
    }

    /// Returns the consumer's assignment, paused until `until`.
    ///
    /// Upstream: `jsConsumerPauseRequest` in `server/jetstream_api.go`, which does not respond if
    /// the stream or consumer is offline.
    fn paused(
        &self,
        stream: &StreamKey,
        consumer: &str,
        until: GoTime,
    ) -> Result<ConsumerAssignment, ApiError> {
        let assigned = self.assignments().stream(stream).ok_or(ApiError::STREAM_NOT_FOUND)?;
        let existing = assigned.consumer(consumer).ok_or(ApiError::CONSUMER_NOT_FOUND)?;
        if let Some(why) = existing.offline() {
            return Err(ApiError::CONSUMER_OFFLINE_REASON.with(&[("err", &why)]));
        }
        self.check_online(stream)?;
        // Start from the latest proposal, so that this one does not undo it.
        let foresight = self.foresight();
        let existing = foresight.consumer(stream, consumer).ok_or(ApiError::CONSUMER_NOT_FOUND)?;
        let mut paused = existing.clone();
        paused.config.pause_until = (!until.is_zero()).then_some(until.in_utc());
        note_consumer_level(&mut paused.config);
        Ok(paused)
    }

    /// Rejects consumer requests for an offline stream, because no server could start the consumer.
    fn check_online(&self, key: &StreamKey) -> Result<(), ApiError> {
        match self.assignments().stream(key).and_then(|stream| stream.offline()) {
            Some(why) => Err(ApiError::STREAM_OFFLINE_REASON.with(&[("err", &why)])),
            None => Ok(()),
        }
    }
}

/// Takes the placement out of a request for a new stream or an update, so that it selects no server.
fn take_placement(
    request: &mut ApiRequest,
    account: &str,
    foresight: Foresight<'_>,
) -> Option<Placement> {
    let is_update = matches!(request, ApiRequest::UpdateStream { .. });
    let (ApiRequest::CreateStream { config, .. } | ApiRequest::UpdateStream { config, .. }) =
        request
    else {
        return None;
    };
    let existing =
        foresight.stream(&StreamKey { account: account.into(), name: config.name.clone() });
    let is_invalid = config.placement.as_ref().is_some_and(|it| !it.preferred.is_empty());
    if is_invalid || existing.is_some() && !is_update {
        return None;
    }
    let current = existing.and_then(|it| it.config.placement.clone());
    Some(core::mem::replace(&mut config.placement, current).unwrap_or_default())
}

/// Builds the removal of a consumer that exists or whose creation is in flight.
fn removed(
    foresight: Foresight<'_>,
    stream: &StreamKey,
    consumer: &str,
    client: Option<ClientInfo>,
) -> Result<ConsumerAssignment, ApiError> {
    foresight.stream(stream).ok_or(ApiError::STREAM_NOT_FOUND)?;
    let existing = foresight.consumer(stream, consumer).ok_or(ApiError::CONSUMER_NOT_FOUND)?;
    let client = client.or_else(|| existing.client.clone());
    Ok(ConsumerAssignment { client, ..existing.clone() })
}
