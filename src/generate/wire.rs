//! Generates the wire types. Fields that only a decoder sets, such as unknown JSON fields, stay empty,
//! and so do credentials, which encoders remove.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use arbitrary::{Error, Result, Unstructured};
use bytes::{Bytes, BytesMut};

use super::through_serde::deserialized;
use super::{any, generate, public};
use crate::ids::{PeerId, Sequence};
use crate::limits::Limits;
#[allow(clippy::wildcard_imports, reason = "this file covers the whole module")]
use crate::wire::*;

/// Generates structs field by field. The fields after a semicolon get their default value.
macro_rules! structs {
    ($($type:ident { $($field:ident),* $(; $($empty:ident),*)? })*) => {
        public! { u; $(
            $type => Self { $($field: any(u)?,)* $($($empty: Default::default(),)*)? };
        )* }
    };
}

structs! {
    AccountUsage { requests, errors, first, others }
    ApiError { code, err_code, description }
    AppendResponse { term, index, peer, success }
    AssignmentReport { account, stream, consumer; newer }
    CatchupState { applied, served, state }
    ClientInfo {
        start, host, id, account, service, user, name, language, version, round_trip, server,
        cluster, alternates, stop, name_tag, tags, kind, client_type, mqtt_client, nonce;
        jwt, issuer_key, newer
    }
    ClusterInfo {
        name, raft_group, leader, leader_since, system_account, traffic_account, replicas; newer
    }
    Comparison { sender, first, last, body }
    ConfigureStream { config, updates }
    ConsumerConfig {
        durable_name, name, description, deliver_policy, opt_start_seq, opt_start_time, ack_policy,
        ack_wait, max_deliver, backoff, filter_subject, filter_subjects, replay_policy,
        rate_limit_bps, sample_freq, max_waiting, max_ack_pending, flow_control, headers_only,
        max_batch, max_expires, max_bytes, deliver_subject, deliver_group, idle_heartbeat,
        inactive_threshold, num_replicas, mem_storage, direct, metadata, pause_until,
        priority_groups, priority_policy, priority_timeout
    }
    ConsumerInfo {
        stream, name, created, config, delivered, ack_floor, num_ack_pending, num_redelivered,
        num_waiting, num_pending, cluster, push_bound, paused, pause_remaining, timestamp,
        priority_groups, offline_reason; raw
    }
    DeleteRange { first, count; newer }
    ExternalStream { api, deliver }
    LegacyStreamState { messages, bytes, first, last, failed, deleted; newer }
    LetGo { peers, term, index }
    LostMessages { messages, bytes; newer }
    MessageDelete { client, stream, sequence, no_erase, subject, reply; newer }
    MetaSnapshot { streams }
    Page { total, offset, limit }
    PeerInfo { name, current, offline, active, lag, peer; newer }
    Placement { cluster, tags, preferred }
    PriorityGroupState { group, pinned_client_id, pinned_ts }
    PublishAck { stream, sequence, domain, duplicate, value, batch_id, batch_size }
    PublishAckResponse { error, ack; raw }
    PurgeRequest { before, filter, keep; newer }
    RaftGroup {
        name, peers, storage, cluster, preferred, scale_up, resizes, founders, updates, let_go;
        newer
    }
    RaftSnapshot { last_term, last_index, peer_state, data }
    RangeDigest { messages, sum }
    Republish { src, dest, headers_only }
    SequenceActivity { consumer_seq, stream_seq, last_active }
    SnapshotId { index, term, length, seal }
    SnapshotRequest { term, index, peer }
    SnapshotTransfer { sender, term, snapshot, body }
    StreamAlternate { name, domain, cluster; newer }
    StreamConfig {
        name, description, subjects, retention, max_consumers, max_msgs, max_bytes, max_age,
        max_msgs_per_subject, max_msg_size, discard, storage, num_replicas, no_ack,
        duplicate_window, placement, mirror, sources, compression, first_seq, subject_transform,
        republish, allow_direct, mirror_direct, discard_new_per_subject, sealed, deny_delete,
        deny_purge, allow_rollup_hdrs, consumer_limits, allow_msg_ttl, subject_delete_marker_ttl,
        allow_msg_counter, allow_atomic, allow_msg_schedules, persist_mode, metadata
    }
    StreamConsumerLimits { inactive_threshold, max_ack_pending }
    StreamInfo {
        config, created, state, domain, cluster, mirror, sources, alternates, timestamp,
        offline_reason; raw
    }
    StreamInfoState {
        messages, bytes, first_seq, first_ts, last_seq, last_ts, num_subjects, subjects,
        num_deleted, deleted, lost, consumer_count; newer
    }
    StreamPurge { client, stream, last, subject, reply, request; newer }
    StreamSource {
        name, opt_start_seq, opt_start_time, filter_subject, subject_transforms, external
    }
    StreamSourceInfo { name, external, lag, active, error, filter_subject, subject_transforms }
    SubjectTransform { src, dest }
    SyncRequest { peer, first, last, delete_ranges, min_applied, state, of, term; newer }
    TermAndVote { term, vote }
    TierUsage { tier, memory, storage }
    VoteRequest { term, last_term, last_index, candidate }
    VoteResponse { term, peer, granted, empty }
}

public! { u;
    AckPolicy => deserialized(u)?;
    DeliverPolicy => deserialized(u)?;
    DiscardPolicy => deserialized(u)?;
    PersistMode => deserialized(u)?;
    PriorityPolicy => deserialized(u)?;
    ReplayPolicy => deserialized(u)?;
    ResponseType => deserialized(u)?;
    RetentionPolicy => deserialized(u)?;
    StorageType => deserialized(u)?;
    StoreCompression => deserialized(u)?;

    ApiResponse => Self {
        // Only a decoder leaves the type out.
        response_type: Some(any(u)?), error: any(u)?, success: any(u)?, purged: any(u)?, raw: None,
    };
    AppendEntry => append_entry(u)?;
    BatchMessage => batch_message(u)?;
    ComparisonMessage => match u.choose_index(3)? {
        0 => Self::Request { applied: any(u)? },
        1 => Self::Response { digest: any(u)?, applied: any(u)? },
        _ => Self::Differs { of: any(u)?, more: any(u)? },
    };
    ConsumerAssignment => consumer_assignment(u)?;
    ConsumerInfoResponse => {
        let (error, info) = error_or_info(u)?;
        Self { response_type: any(u)?, error, info, raw: None }
    };
    ConsumerOp => match u.choose_index(6)? {
        0 => Self::Delivered {
            consumer: any(u)?, stream: any(u)?, count: any(u)?, timestamp: any(u)?,
        },
        1 => Self::Acks { consumer: any(u)?, stream: any(u)? },
        2 => Self::Skip { stream: any(u)? },
        3 => Self::AddPendingRequest { reply: any(u)? },
        4 => Self::RemovePendingRequest { reply: any(u)? },
        _ => Self::ResetSequence { stream: any(u)?, reply: any(u)? },
    };
    ConsumerState => consumer_state(u)?;
    Entry => Self { kind: any(u)?, data: any(u)? };
    EntryKind => Self::from_u8(any::<u16>(u)? as u8);
    GoTime => time(u)?;
    InitialState => consumer_state(u)?.into();
    MetaOp => match u.choose_index(7)? {
        0 => Self::AssignStream(any(u)?),
        1 => Self::UpdateStream(any(u)?),
        2 => Self::RemoveStream(any(u)?),
        3 => Self::StreamResized(any(u)?),
        4 => Self::AssignConsumer(any(u)?),
        5 => Self::RemoveConsumer(any(u)?),
        _ => Self::ConsumerResized(any(u)?),
    };
    MetaStream => meta_stream(u)?;
    NamedPeer => Self(any(u)?);
    PeerState => peer_state(u)?;
    SequenceSet => sequence_set(u)?;
    StreamAssignment => stream_assignment(u)?;
    StreamInfoResponse => {
        let ((error, info), page) = (error_or_info(u)?, any(u)?);
        Self { response_type: any(u)?, error, page, info, did_create: any(u)?, raw: None }
    };
    StreamMessage => stream_message(u)?;
    StreamOp => match u.choose_index(6)? {
        0 => Self::Message(any(u)?),
        1 => Self::Batch(any(u)?),
        2 => Self::Purge(any(u)?),
        3 => Self::Delete(any(u)?),
        4 => Self::DeleteRange(any(u)?),
        _ => Self::Configure(any(u)?),
    };
    StreamState => stream_state(u)?;
    TransferMessage => match u.choose_index(3)? {
        0 => Self::Offer { part: any(u)? },
        1 => Self::Request { offset: any(u)?, bytes: any(u)? },
        _ => Self::Part { offset: any(u)?, bytes: any(u)? },
    };
}

/// A value that the format cannot hold counts as unusable input.
fn valid<T>(built: core::result::Result<T, WireError>) -> Result<T> {
    built.map_err(|_| Error::IncorrectFormat)
}

/// A time, also in years that nanoseconds since 1970 do not reach.
fn time(u: &mut Unstructured<'_>) -> Result<GoTime> {
    const FAR: [&str; 3] = [
        "0001-01-01T00:00:00Z",
        "9999-12-31T23:59:59.1-23:59",
        "0000-01-01T00:00:00.000000001+23:59",
    ];
    match FAR.get(u.choose_index(8)?) {
        Some(far) => GoTime::parse(far).ok().ok_or(Error::IncorrectFormat),
        None => any(u).map(GoTime::from_unix_nanos),
    }
}

/// The body of an info response: the information, an error, or both.
fn error_or_info<T: super::Generate>(
    u: &mut Unstructured<'_>,
) -> Result<(Option<ApiError>, Option<T>)> {
    Ok(match any(u)? {
        None => (None, Some(any(u)?)),
        error => (error, any(u)?),
    })
}

fn append_entry(u: &mut Unstructured<'_>) -> Result<AppendEntry> {
    let mut builder = AppendEntryBuilder::new();
    for Entry { kind, data } in any::<Vec<_>>(u)? {
        if !builder.push(kind, &data) {
            return Err(Error::IncorrectFormat);
        }
    }
    let leader: Option<PeerId> = any(u)?;
    valid(AppendEntry::decode(&builder.finish(leader, any(u)?, any(u)?, any(u)?, any(u)?, any(u)?)))
}

fn peer_state(u: &mut Unstructured<'_>) -> Result<PeerState> {
    let mut peers = Vec::new();
    for peer in any::<Vec<PeerId>>(u)? {
        if !peers.contains(&peer) {
            peers.push(peer);
        }
    }
    Ok(PeerState { cluster_size: any(u)?, peers, domain: DomainState::from_u16(any(u)?) })
}

fn stream_message(u: &mut Unstructured<'_>) -> Result<StreamMessage> {
    let (flags, sequence, timestamp): (u64, _, _) = (any(u)?, any(u)?, any(u)?);
    let [subject, reply, header, payload]: [Bytes; 4] = [any(u)?, any(u)?, any(u)?, any(u)?];
    let view = StreamMessageView {
        sequence,
        timestamp,
        subject: &subject,
        reply: &reply,
        header: &header,
        // Repeated, so that some payloads are long enough to be compressed.
        payload: &payload.repeat(u.int_in_range(1..=32)?),
        sourced: flags & 1 != 0,
        unknown_flags: flags & !1,
    };
    let mut encoded = BytesMut::new();
    valid(view.encode(&mut encoded))?;
    valid(StreamMessage::decode(&encoded.freeze(), &Limits::default()))
}

fn batch_message(u: &mut Unstructured<'_>) -> Result<BatchMessage> {
    // A batch's id is never empty.
    let batch_id = [&any::<Bytes>(u)?[..], &[any(u)?]].concat();
    let (batch_sequence, commit, message) = (any(u)?, any(u)?, stream_message(u)?);
    let view =
        BatchMessageView { batch_id: &batch_id, batch_sequence, commit, message: message.view() };
    valid(BatchMessage::decode(&valid(view.to_bytes())?, &Limits::default()))
}

/// A sequence that nats-server can store: it uses the highest bit as a flag.
fn stored_sequence(u: &mut Unstructured<'_>) -> Result<Sequence> {
    any::<u64>(u).map(|number| Sequence::new(number >> 1))
}

fn sequence_set(u: &mut Unstructured<'_>) -> Result<SequenceSet> {
    let (mut set, first) = (SequenceSet::new(), stored_sequence(u)?);
    set.insert(first);
    for (offset, count) in any::<Vec<(u32, u8)>>(u)? {
        set.insert_run(first.plus(offset.into()), count.into());
    }
    Ok(set)
}

fn stream_state(u: &mut Unstructured<'_>) -> Result<StreamState> {
    let mut blocks = DeleteBlocksBuilder::new();
    for _ in 0..u.int_in_range(0..=5)? {
        valid(match any(u)? {
            true => blocks.push_run(stored_sequence(u)?, 1 + u64::from(any::<u32>(u)?)),
            false => blocks.push_set(&any(u)?),
        })?;
    }
    let deleted = blocks.finish();
    let sources: Vec<((Bytes, Bytes), Sequence)> = any(u)?;
    let sources = sources.iter().map(|((name, identity), sequence)| SourceState {
        name,
        sequence: *sequence,
        identity,
    });
    Ok(StreamState {
        messages: any(u)?,
        bytes: any(u)?,
        first: any(u)?,
        last: any(u)?,
        failed: any(u)?,
        sources: sources.collect(),
        // The format holds blocks only if the count is not zero.
        deleted_count: if deleted.is_empty() { 0 } else { any::<u64>(u)?.max(1) },
        deleted,
    })
}

fn consumer_state(u: &mut Unstructured<'_>) -> Result<ConsumerState> {
    let mut pair = || Ok(SequencePair { consumer: any(u)?, stream: stored_sequence(u)? });
    let (delivered, ack_floor) = (pair()?, pair()?);
    let (mut pending, mut redelivered) = (BTreeMap::new(), BTreeMap::new());
    for _ in 0..u.int_in_range(0..=20)? {
        let stream = Sequence::new(any::<u64>(u)?.max(1));
        if any(u)? {
            redelivered.insert(stream, any(u)?);
        } else {
            // The format holds whole seconds.
            let timestamp = i64::from(any::<i32>(u)?) * 1_000_000_000;
            pending.insert(stream, Pending { sequence: any(u)?, timestamp });
        }
    }
    Ok(ConsumerState { delivered, ack_floor, pending, redelivered })
}

fn stream_assignment(u: &mut Unstructured<'_>) -> Result<StreamAssignment> {
    let config: StreamConfig = any(u)?;
    Ok(StreamAssignment {
        client: any(u)?,
        created: any(u)?,
        config,
        group: any(u)?,
        sync: any(u)?,
        subject: any(u)?,
        reply: any(u)?,
        restore: any(u)?,
        ..StreamAssignment::default()
    })
}

fn consumer_assignment(u: &mut Unstructured<'_>) -> Result<ConsumerAssignment> {
    let config: ConsumerConfig = any(u)?;
    Ok(ConsumerAssignment {
        client: any(u)?,
        created: any(u)?,
        name: any(u)?,
        stream: any(u)?,
        config,
        group: any(u)?,
        subject: any(u)?,
        reply: any(u)?,
        state: any(u)?,
        ..ConsumerAssignment::default()
    })
}

/// A stream with its consumers, reduced to the fields that a meta snapshot keeps.
fn meta_stream(u: &mut Unstructured<'_>) -> Result<MetaStream> {
    let kept = |client: Option<ClientInfo>| {
        let ClientInfo { account, service, cluster, .. } = client.unwrap_or_default();
        Some(ClientInfo { account, service, cluster, ..ClientInfo::default() })
    };
    let StreamAssignment { client, created, config, group, sync, .. } = any(u)?;
    let consumers = any::<Vec<ConsumerAssignment>>(u)?.into_iter();
    let consumers = consumers.map(|consumer| ConsumerAssignment {
        client: kept(consumer.client.clone()),
        stream: config.name.clone(),
        subject: Default::default(),
        reply: Default::default(),
        ..consumer
    });
    let (consumers, client) = (consumers.collect(), kept(client));
    let stream = StreamAssignment { client, created, config, group, sync, ..Default::default() };
    Ok(MetaStream { stream, consumers })
}
