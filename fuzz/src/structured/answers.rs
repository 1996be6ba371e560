//! Checks of what clients and servers are told.

use arbitrary::{Result, Unstructured};
use jetwake::limits::Limits;
use jetwake::wire::{
    AccountUsage, ApiError, ApiResponse, ClusterInfo, ConsumerConfig, ConsumerInfo,
    ConsumerInfoResponse, LostMessages, Page, PeerInfo, PriorityGroupState, PublishAck,
    PublishAckResponse, PublishAckTemplate, ResponseType, SequenceActivity, StreamAlternate,
    StreamConfig, StreamInfo, StreamInfoResponse, StreamInfoState, StreamSourceInfo, TierUsage,
};

use super::configurations::{consumer_config, external, stream_config, transform};
use super::values::{field, list, maybe, number, peer, sequence, signed, text, time};
use super::{returns, returns_json};

fn error(u: &mut Unstructured<'_>) -> Result<ApiError> {
    Ok(ApiError { code: signed(u)?, err_code: u.arbitrary()?, description: text(u)?.into() })
}

fn response_type(u: &mut Unstructured<'_>) -> Result<ResponseType> {
    use ResponseType::{
        AccountPurge, ConsumerCreate, ConsumerInfo, MessageDelete, StreamCreate, StreamInfo,
        StreamPurge, StreamUpdate, System,
    };
    u.choose(&[
        StreamCreate,
        StreamUpdate,
        StreamInfo,
        StreamPurge,
        MessageDelete,
        ConsumerCreate,
        ConsumerInfo,
        AccountPurge,
        System,
    ])
    .copied()
}

/// An answer of the API put in must come out.
///
/// # Errors
/// If the input has too few bytes to make a value of.
pub fn api_response(input: &[u8]) -> Result<()> {
    let u = &mut Unstructured::new(input);
    let answer = ApiResponse {
        response_type: Some(response_type(u)?),
        error: maybe(u, error)?,
        success: u.arbitrary()?,
        purged: maybe(u, number)?,
        whole: None,
    };
    returns_json(&answer, &answer.to_bytes(), ApiResponse::decode);
    Ok(())
}

/// A publisher's answer put in must come out.
///
/// # Errors
/// If the input has too few bytes to make a value of.
pub fn publish_ack(input: &[u8]) -> Result<()> {
    fn ack(u: &mut Unstructured<'_>) -> Result<PublishAck> {
        Ok(PublishAck {
            stream: text(u)?,
            sequence: sequence(u)?,
            domain: text(u)?,
            duplicate: u.arbitrary()?,
            value: text(u)?,
            batch_id: text(u)?,
            batch_size: number(u)?,
        })
    }
    let u = &mut Unstructured::new(input);
    let answer = PublishAckResponse {
        error: maybe(u, error)?,
        ack: maybe(u, ack)?,
        ..PublishAckResponse::default()
    };
    returns_json(&answer, &answer.to_bytes(), PublishAckResponse::decode);
    if let Some(ack) = answer.ack {
        by_template(ack, answer.error);
    }
    Ok(())
}

/// Leaders answer by a template, which does its own quoting and counting.
fn by_template(ack: PublishAck, error: Option<ApiError>) {
    fn says(length: usize, write: impl Fn(&mut Vec<u8>)) -> PublishAckResponse {
        let mut bytes = Vec::new();
        write(&mut bytes);
        assert_eq!(bytes.len(), length, "length foretold for {}", bytes.escape_ascii());
        let read = PublishAckResponse::decode(&bytes.into(), &Limits::default());
        PublishAckResponse { whole: None, ..read.expect("a template writes JSON") }
    }
    let PublishAck { stream, sequence, domain, value, batch_id, batch_size, .. } = ack;
    let template = PublishAckTemplate::new(&stream, Some(&domain));
    if let Some(error) = error {
        let said = says(template.error_len(&error), |out| template.error(&error, out));
        assert_eq!(said, PublishAckResponse::error(&stream, error));
    }
    let stored = PublishAck { stream, sequence, domain, ..PublishAck::default() };
    let said = says(template.success_len(sequence), |out| template.success(sequence, out));
    assert_eq!(said.ack.as_ref(), Some(&stored));

    let said = says(template.duplicate_len(sequence), |out| template.duplicate(sequence, out));
    assert_eq!(said.ack, Some(PublishAck { duplicate: true, ..stored.clone() }));

    let length = template.counter_len(sequence, &value);
    let said = says(length, |out| template.counter(sequence, &value, out));
    assert_eq!(said.ack, Some(PublishAck { value, ..stored.clone() }));

    let length = template.batch_len(sequence, &batch_id, batch_size);
    let said = says(length, |out| template.batch(sequence, &batch_id, batch_size, out));
    assert_eq!(said.ack, Some(PublishAck { batch_id, batch_size, ..stored }));
}

fn cluster(u: &mut Unstructured<'_>) -> Result<ClusterInfo> {
    fn replica(u: &mut Unstructured<'_>) -> Result<PeerInfo> {
        Ok(PeerInfo {
            name: text(u)?,
            current: u.arbitrary()?,
            offline: u.arbitrary()?,
            active: signed(u)?,
            lag: number(u)?,
            peer: maybe(u, peer)?,
            ..PeerInfo::default()
        })
    }
    Ok(ClusterInfo {
        name: text(u)?,
        raft_group: text(u)?,
        leader: text(u)?,
        leader_since: maybe(u, time)?,
        system_account: u.arbitrary()?,
        traffic_account: text(u)?,
        replicas: list(u, replica)?,
        ..ClusterInfo::default()
    })
}

fn alternate(u: &mut Unstructured<'_>) -> Result<StreamAlternate> {
    let (name, domain, cluster) = (text(u)?, text(u)?, text(u)?);
    Ok(StreamAlternate { name, domain, cluster, ..StreamAlternate::default() })
}

/// Who is where in a cluster, and which streams hold the same messages, must come out as put in.
///
/// # Errors
/// If the input has too few bytes to make a value of.
pub fn cluster_info(input: &[u8]) -> Result<()> {
    let u = &mut Unstructured::new(input);
    let cluster = cluster(u)?;
    returns_json(&cluster, &cluster.to_bytes(), ClusterInfo::decode);
    let alternates: Vec<_> = list(u, alternate)?;
    let bytes = StreamAlternate::list_to_bytes(&alternates);
    returns_json(&alternates, &bytes, StreamAlternate::decode_list);
    Ok(())
}

/// What a stream holds, as clients are told.
pub(super) fn stream_state(u: &mut Unstructured<'_>) -> Result<StreamInfoState> {
    fn lost(u: &mut Unstructured<'_>) -> Result<LostMessages> {
        Ok(LostMessages { messages: list(u, number)?, bytes: number(u)?, ..Default::default() })
    }
    Ok(StreamInfoState {
        messages: number(u)?,
        bytes: number(u)?,
        first_seq: number(u)?,
        first_ts: time(u)?,
        last_seq: number(u)?,
        last_ts: time(u)?,
        num_subjects: signed(u)?,
        subjects: list(u, |u| Ok((text(u)?, number(u)?)))?,
        num_deleted: signed(u)?,
        deleted: list(u, number)?,
        lost: maybe(u, lost)?,
        consumer_count: signed(u)?,
        ..StreamInfoState::default()
    })
}

fn source(u: &mut Unstructured<'_>) -> Result<StreamSourceInfo> {
    Ok(StreamSourceInfo {
        name: text(u)?,
        external: maybe(u, external)?,
        lag: number(u)?,
        active: signed(u)?,
        error: maybe(u, error)?,
        filter_subject: text(u)?,
        subject_transforms: list(u, transform)?,
    })
}

/// What a stream is like, alone and as an answer, must come out as it was put in.
///
/// # Errors
/// If the input has too few bytes to make a value of.
pub fn stream_info(input: &[u8]) -> Result<()> {
    let u = &mut Unstructured::new(input);
    let info = StreamInfo {
        created: time(u)?,
        state: stream_state(u)?,
        domain: text(u)?,
        cluster: maybe(u, cluster)?,
        mirror: maybe(u, source)?,
        sources: list(u, source)?,
        alternates: list(u, alternate)?,
        gathered: time(u)?,
        offline_reason: text(u)?,
        config: stream_config(u)?,
        whole: None,
    };
    returns_json(&info.config, &info.config.to_bytes(), StreamConfig::decode);
    returns_json(&info, &info.to_bytes(), StreamInfo::decode);
    // An answer tells of a stream, or why not; upstream has both where a source is wrong.
    let error = maybe(u, error)?;
    let answer = StreamInfoResponse {
        response_type: response_type(u)?,
        page: maybe(u, |u| Ok(Page { total: signed(u)?, offset: signed(u)?, limit: signed(u)? }))?,
        info: (error.is_none() || u.arbitrary()?).then(|| Box::new(info)),
        did_create: u.arbitrary()?,
        error,
        whole: None,
    };
    returns_json(&answer, &answer.to_bytes(), StreamInfoResponse::decode);
    Ok(())
}

fn activity(u: &mut Unstructured<'_>) -> Result<SequenceActivity> {
    let (consumer_seq, stream_seq) = (number(u)?, number(u)?);
    Ok(SequenceActivity { consumer_seq, stream_seq, last_active: maybe(u, time)? })
}

/// What a consumer is like, alone and as an answer, must come out as it was put in.
///
/// # Errors
/// If the input has too few bytes to make a value of.
pub fn consumer_info(input: &[u8]) -> Result<()> {
    fn priority(u: &mut Unstructured<'_>) -> Result<PriorityGroupState> {
        let (group, pinned_client_id) = (text(u)?, text(u)?);
        Ok(PriorityGroupState { group, pinned_client_id, pinned_ts: time(u)? })
    }
    let u = &mut Unstructured::new(input);
    let info = ConsumerInfo {
        stream: text(u)?,
        name: text(u)?,
        created: time(u)?,
        delivered: activity(u)?,
        ack_floor: activity(u)?,
        num_ack_pending: signed(u)?,
        num_redelivered: signed(u)?,
        num_waiting: signed(u)?,
        num_pending: number(u)?,
        cluster: maybe(u, cluster)?,
        push_bound: u.arbitrary()?,
        paused: u.arbitrary()?,
        pause_remaining: signed(u)?,
        gathered: time(u)?,
        priority_groups: list(u, priority)?,
        offline_reason: text(u)?,
        config: maybe(u, consumer_config)?,
        whole: None,
    };
    if let Some(config) = &info.config {
        returns_json(config, &config.to_bytes(), ConsumerConfig::decode);
    }
    returns_json(&info, &info.to_bytes(), ConsumerInfo::decode);
    let error = maybe(u, error)?;
    let answer = ConsumerInfoResponse {
        response_type: response_type(u)?,
        info: (error.is_none() || u.arbitrary()?).then(|| Box::new(info)),
        error,
        whole: None,
    };
    returns_json(&answer, &answer.to_bytes(), ConsumerInfoResponse::decode);
    Ok(())
}

/// What an account uses must come out as it was put in.
///
/// # Errors
/// If the input has too few bytes to make a value of.
pub fn account_usage(input: &[u8]) -> Result<()> {
    fn tier(u: &mut Unstructured<'_>) -> Result<TierUsage> {
        Ok(TierUsage { tier: field(u)?, memory: signed(u)?, storage: signed(u)? })
    }
    let u = &mut Unstructured::new(input);
    let (requests, errors) = (number(u)?, number(u)?);
    let usage = AccountUsage { requests, errors, first: tier(u)?, others: list(u, tier)? };
    returns(&usage, &usage.to_bytes(), AccountUsage::decode);
    Ok(())
}
