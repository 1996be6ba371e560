//! Assigns the streams and consumers that an import brings. They exist already, so no limit or placement
//! rule judges them: nats-server also keeps its own when an operator tightens those.

use alloc::vec::Vec;

use super::consumer_request::{self, ConsumerRequest};
use super::stream_request::{self, Grounds, StreamRequest};
use super::{consumer_check, stream_check};
use crate::cluster::consumer_group::group_name;
use crate::cluster::levels::note_stream_level;
use crate::cluster::placement::{Wanted, select_peers};
use crate::config::ConsumerBounds;
use crate::ids::PeerId;
use crate::internal::random::Random;
use crate::subject::inboxes::sync_subject_for_stream;
use crate::wire::{ApiError, ConsumerAssignment, RaftGroup, StreamAssignment, StreamConfig};

/// Assigns a stream to the members among its [former servers](crate::stream::RESTORE_PEERS), and to others if those are too few.
pub(super) fn stream(
    StreamRequest { key, mut config, client, subject, .. }: StreamRequest,
    grounds: Grounds<'_>,
    random: &mut Random,
) -> Result<StreamAssignment, ApiError> {
    let mut former = config.take_former_peers(grounds.members);
    note_stream_level(&mut config);
    // An invalid rule republishes nothing, as in nats-server.
    let republish = config.republish.take();
    stream_check::check(&mut config, false)?;
    config.republish = republish;
    stream_check::check_supported(&config)?;
    if grounds.foresight.stream(&key).is_some() {
        return Err(ApiError::STREAM_NAME_EXIST);
    } else if grounds.foresight.overlaps(&key, &config.subjects) {
        return Err(ApiError::STREAM_SUBJECT_OVERLAP);
    }
    let replicas = stream_request::count(&config);
    former.truncate(replicas);
    let peers = complete(&former, replicas, &config, grounds, random)?;
    let group = RaftGroup {
        name: group_name("S", peers.len(), config.storage, random),
        preferred: peers.first().copied(),
        peers,
        storage: config.storage,
        cluster: grounds.cluster.into(),
        ..RaftGroup::default()
    };
    let (created, sync) = (grounds.now, alloc::format!("{}", sync_subject_for_stream(random)));
    Ok(StreamAssignment { client, created, config, group, sync, subject, ..Default::default() })
}

/// Adds the servers that a stream lacks. They need its tags, but no room for its `max_bytes`.
fn complete(
    existing: &[PeerId],
    replicas: usize,
    config: &StreamConfig,
    grounds: Grounds<'_>,
    random: &mut Random,
) -> Result<Vec<PeerId>, ApiError> {
    let (cluster, config) = (grounds.cluster, &StreamConfig { max_bytes: -1, ..config.clone() });
    let wanted = Wanted { replicas, cluster, config, existing, replaced: 0, ignored: &[] };
    select_peers(grounds.field(), wanted, random)
        .map_err(|why| ApiError::CLUSTER_NO_PEERS.with(&[("err", &why)]))
}

pub(super) fn consumer(
    request: ConsumerRequest,
    grounds: consumer_request::Grounds<'_>,
    max_pending: usize,
    random: &mut Random,
) -> Result<ConsumerAssignment, ApiError> {
    let stream = grounds.foresight.stream(&request.stream).ok_or(ApiError::STREAM_NOT_FOUND)?;
    let unlimited = StreamConfig { consumer_limits: Default::default(), ..stream.config.clone() };
    let (mut config, bounds) = (request.config.clone(), ConsumerBounds::default());
    consumer_check::set_defaults(&mut config, &unlimited, bounds, false)?;
    consumer_check::check(&config, &unlimited, bounds)?;
    consumer_check::lower_limits(&mut config, None, max_pending, false)?;
    let name = config.name.clone();
    consumer_request::place(request, config, name, stream, grounds, random)
}
