//! Describes streams and consumers from their assignments alone.

use bytes::Bytes;

use crate::cluster::assignments::Assigned;
use crate::cluster::info::assigned_cluster_info;
use crate::cluster::levels::add_version;
use crate::cluster::meta::Meta;
use crate::cluster::proposal::Waiting;
use crate::time::Time;
use crate::wire::{
    ApiError, ApiResponse, ClusterInfo, ConsumerAssignment, ConsumerInfo, ConsumerInfoResponse,
    ConsumerPauseResponse, GoTime, ResponseType, StreamAssignment, StreamInfo, StreamInfoResponse,
};

/// The response to a committed change, which left its stream in this state.
pub(super) fn to_change(
    meta: &Meta,
    waiting: &Waiting,
    stream: Option<&Assigned>,
    now: Time,
) -> Result<Bytes, ApiError> {
    let kind = waiting.kind;
    use ResponseType::{ConsumerDelete, ConsumerRemovePeer, StreamDelete, StreamRemovePeer};
    if matches!(kind, StreamDelete | ConsumerDelete | StreamRemovePeer | ConsumerRemovePeer) {
        return Ok(ApiResponse::success(kind).to_bytes());
    }

    let stream = stream.ok_or(ApiError::STREAM_NOT_FOUND)?;
    if let Some(why) = stream.offline() {
        return Err(ApiError::STREAM_OFFLINE_REASON.with(&[("err", &why)]));
    }
    let timestamp = GoTime::from_time(now);
    let cluster = |group| assigned_cluster_info(group, |peer| meta.server_name(peer));
    let Some(consumer) = &waiting.consumer else {
        let cluster = cluster(&stream.assignment.group);
        let mut info = assigned_stream(&stream.assignment, cluster, timestamp);
        add_version(&mut info.config.metadata);
        let mut response = StreamInfoResponse::info(kind, info);
        response.did_create = kind == ResponseType::StreamCreate && waiting.new;
        return Ok(response.to_bytes());
    };
    let consumer = stream.consumer(consumer).ok_or(ApiError::CONSUMER_NOT_FOUND)?;
    if kind == ResponseType::ConsumerPause {
        let until = consumer.assignment.config.pause_until.unwrap_or_default();
        return Ok(ConsumerPauseResponse::until(until, timestamp).to_bytes());
    }
    let cluster = cluster(&consumer.assignment.group);
    let mut info = assigned_consumer(&consumer.assignment, cluster, timestamp);
    if let Some(config) = &mut info.config {
        add_version(&mut config.metadata);
    }
    Ok(ConsumerInfoResponse::info(kind, info).to_bytes())
}

/// Builds a stream's info from its assignment alone, without a replica's state.
pub(super) fn assigned_stream(
    stream: &StreamAssignment,
    cluster: ClusterInfo,
    timestamp: GoTime,
) -> StreamInfo {
    StreamInfo {
        config: stream.config.clone(),
        created: stream.created,
        cluster: Some(cluster),
        timestamp,
        ..StreamInfo::default()
    }
}

/// Builds a consumer's info from its assignment alone.
pub(super) fn assigned_consumer(
    consumer: &ConsumerAssignment,
    cluster: ClusterInfo,
    timestamp: GoTime,
) -> ConsumerInfo {
    ConsumerInfo {
        stream: consumer.stream.clone(),
        name: consumer.name.clone(),
        created: consumer.created,
        config: Some(consumer.config.clone()),
        cluster: Some(cluster),
        timestamp,
        ..ConsumerInfo::default()
    }
}
