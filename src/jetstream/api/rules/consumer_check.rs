//! Validation and defaults for consumer configurations.
//!
//! Upstream: `setConsumerConfigDefaults`, `checkConsumerCfg` and `checkNewConsumerConfig` in
//! `server/consumer.go`, with the same order of checks, error codes and texts.

use alloc::format;
use alloc::string::String;

use super::stream_check::{MAX_DESCRIPTION_LEN, MAX_METADATA_LEN, SECOND, invalid, is_valid_name};
pub use crate::cluster::configs::filters;
use crate::cluster::configs::{MAX_WAITING, is_reserved};
pub use crate::config::ConsumerBounds;
use crate::internal::filter_tree::{FilterTree, any_collide};
use crate::stream::duration;
use crate::subject::{is_subset, is_valid_filter, is_valid_publish};
use crate::subject_transform::Transform;
use crate::wire::{
    AckPolicy, ApiError, ConsumerConfig, DeliverPolicy, GoTime, MAX_NAME_LEN, PriorityPolicy,
    RetentionPolicy, StreamConfig,
};

/// The default time to wait for an acknowledgement, in nanoseconds.
const DEFAULT_ACK_WAIT: i64 = 30 * SECOND;
/// The default limit on unacknowledged messages.
const DEFAULT_MAX_ACK_PENDING: i64 = 1000;
/// The default limit on waiting pull requests.
const DEFAULT_MAX_WAITING: i64 = 512;
/// The default time for which a client stays pinned, in nanoseconds.
const DEFAULT_PINNED_TTL: i64 = 120 * SECOND;

/// Fills in defaults and corrects out-of-range values. In pedantic mode, corrections and values
/// inherited from limits are errors instead.
///
/// # Errors
/// [`ApiError::PEDANTIC`] if `pedantic` is set and the configuration would be adjusted.
pub fn set_defaults(
    config: &mut ConsumerConfig,
    stream: &StreamConfig,
    server_limits: ConsumerBounds,
    pedantic: bool,
) -> Result<(), ApiError> {
    let refuse = |condition: bool, why: &str| match condition && pedantic {
        true => Err(ApiError::PEDANTIC.with(&[("err", &why)])),
        false => Ok(()),
    };
    refuse(config.max_deliver < -1, "max_deliver must be set to -1")?;
    if config.max_deliver == 0 || config.max_deliver < -1 {
        config.max_deliver = -1;
    }
    for (value, min, why) in [
        (&mut config.max_waiting, 0, "max_waiting must not be negative"),
        (&mut config.max_ack_pending, -1, "max_ack_pending must be set to -1"),
        (&mut config.max_batch, 0, "max_batch must not be negative"),
        (&mut config.max_expires, 0, "max_expires must not be negative"),
        (&mut config.max_bytes, 0, "max_bytes must not be negative"),
        (&mut config.idle_heartbeat, 0, "idle_heartbeat must not be negative"),
        (&mut config.inactive_threshold, 0, "inactive_threshold must not be negative"),
        (&mut config.priority_timeout, 0, "priority_timeout must not be negative"),
    ] {
        refuse(*value < min, why)?;
        *value = (*value).max(min);
    }
    let pull = config.deliver_subject.is_empty();
    if pull && config.max_waiting == 0 {
        config.max_waiting = DEFAULT_MAX_WAITING;
    }
    let acks = matches!(config.ack_policy, AckPolicy::Explicit | AckPolicy::All);
    if config.ack_wait == 0 && acks {
        config.ack_wait = DEFAULT_ACK_WAIT;
    }
    if let Some(first) = config.backoff.first().copied() {
        refuse(config.ack_wait != first, "first backoff value has to equal batch AckWait")?;
        config.ack_wait = first;
    }
    let limits = &stream.consumer_limits;
    if config.max_ack_pending == 0 {
        let why = "max_ack_pending must be set if it's configured in stream limits";
        refuse(limits.max_ack_pending > 0, why)?;
        config.max_ack_pending = limits.max_ack_pending;
    }
    if config.inactive_threshold == 0 {
        let why = "inactive_threshold must be set if it's configured in stream limits";
        refuse(limits.inactive_threshold > 0, why)?;
        config.inactive_threshold = limits.inactive_threshold;
    }
    if config.ack_policy != AckPolicy::None && config.max_ack_pending == 0 {
        let max = server_limits.max_ack_pending;
        config.max_ack_pending =
            if max > 0 { max.min(DEFAULT_MAX_ACK_PENDING) } else { DEFAULT_MAX_ACK_PENDING };
    }
    if pull && config.max_batch == 0 && server_limits.max_request_batch > 0 {
        refuse(true, "max_request_batch must be set if it's JetStream limits are set")?;
        config.max_batch = server_limits.max_request_batch;
    }
    if config.priority_policy == PriorityPolicy::PinnedClient && config.priority_timeout == 0 {
        config.priority_timeout = DEFAULT_PINNED_TTL;
    }
    if config.ack_policy == AckPolicy::FlowControl && !pedantic {
        config.flow_control = true;
        if config.idle_heartbeat == 0 {
            config.idle_heartbeat = SECOND;
        }
    }
    config.pause_until = config.pause_until.map(GoTime::in_utc);
    Ok(())
}

/// Lowers the limits that exceed the node's, so that the configuration states what takes effect. A
/// value that the `existing` consumer has stays, so that the request that created it can be repeated.
pub(super) fn lower_limits(
    config: &mut ConsumerConfig,
    existing: Option<&ConsumerConfig>,
    max_pending: usize,
    pedantic: bool,
) -> Result<(), ApiError> {
    let (waiting, pending) = existing.map_or((0, 0), |old| (old.max_waiting, old.max_ack_pending));
    for (value, before, max, name) in [
        (&mut config.max_waiting, waiting, MAX_WAITING, "max_waiting"),
        (&mut config.max_ack_pending, pending, max_pending, "max_ack_pending"),
    ] {
        let max = i64::try_from(max).unwrap_or(i64::MAX);
        if *value > max && *value != before {
            let why = format!("{name} must not exceed {max}");
            ensure(!pedantic, &ApiError::PEDANTIC.with(&[("err", &why)]))?;
            *value = max;
        }
    }
    Ok(())
}

/// Validates a configuration, on its own and against its stream's configuration.
///
/// # Errors
/// The error that nats-server returns.
pub fn check(
    config: &ConsumerConfig,
    stream: &StreamConfig,
    server_limits: ConsumerBounds,
) -> Result<(), ApiError> {
    check_replicas(config, stream)?;
    check_acks(config)?;
    if config.deliver_subject.is_empty() {
        check_pull(config, stream, server_limits)?;
    } else {
        check_push(config, stream)?;
    }
    check_limits(config, stream, server_limits)?;
    if config.direct {
        ensure(!config.deliver_subject.is_empty(), &ApiError::CONSUMER_DIRECT_REQUIRES_PUSH)?;
        let ephemeral = config.durable_name.is_empty();
        ensure(ephemeral, &ApiError::CONSUMER_DIRECT_REQUIRES_EPHEMERAL)?;
    }
    check_filters(config)?;
    check_start(config)?;
    check_rest(config)?;
    check_extensions(config, stream)?;
    let preferred = stream.placement.as_ref().map_or("", |placement| &placement.preferred);
    ensure(preferred.is_empty(), &invalid("preferred server not permitted in placement"))
}

fn ensure(holds: bool, error: &ApiError) -> Result<(), ApiError> {
    if holds { Ok(()) } else { Err(error.clone()) }
}

fn check_replicas(config: &ConsumerConfig, stream: &StreamConfig) -> Result<(), ApiError> {
    let (own, of_stream) = (config.num_replicas, stream.num_replicas);
    ensure(own <= of_stream || own <= 0, &ApiError::CONSUMER_REPLICAS_EXCEEDS_STREAM)?;
    ensure(own >= 0, &ApiError::REPLICAS_COUNT_CANNOT_BE_NEGATIVE)?;
    // Every server that removes acknowledged messages needs a replica of the consumer.
    let must_match = stream.retention != RetentionPolicy::Limits;
    let matches = own == 0 || own == of_stream;
    ensure(!must_match || matches, &ApiError::CONSUMER_REPLICAS_SHOULD_MATCH_STREAM)
}

fn check_acks(config: &ConsumerConfig) -> Result<(), ApiError> {
    let positive = config.backoff.iter().all(|wait| *wait >= 0);
    ensure(positive, &ApiError::CONSUMER_BACK_OFF_NEGATIVE)?;
    ensure(config.ack_wait >= 0, &ApiError::CONSUMER_ACK_WAIT_NEGATIVE)?;
    if config.ack_policy == AckPolicy::FlowControl {
        ensure(!config.deliver_subject.is_empty(), &ApiError::CONSUMER_ACK_FC_REQUIRES_PUSH)?;
        ensure(config.flow_control, &ApiError::CONSUMER_ACK_FC_REQUIRES_FC)?;
        let why = "flow control ack policy heartbeat needs to be between 1s and 1m0s";
        ensure((SECOND..=60 * SECOND).contains(&config.idle_heartbeat), &invalid(why))?;
        ensure(config.max_ack_pending > 0, &ApiError::CONSUMER_ACK_FC_REQUIRES_MAX_ACK_PENDING)?;
        let waits = config.ack_wait != 0 || !config.backoff.is_empty();
        ensure(!waits, &ApiError::CONSUMER_ACK_FC_REQUIRES_NO_ACK_WAIT)?;
        ensure(config.max_deliver <= 0, &ApiError::CONSUMER_ACK_FC_REQUIRES_NO_MAX_DELIVER)?;
    }
    check_backoff(config)?;
    let short = config.description.len() <= MAX_DESCRIPTION_LEN;
    let long = ApiError::CONSUMER_DESCRIPTION_TOO_LONG.with(&[("max", &MAX_DESCRIPTION_LEN)]);
    ensure(short, &long)
}

/// Checks that there are no more backoff intervals than deliveries.
fn check_backoff(config: &ConsumerConfig) -> Result<(), ApiError> {
    let waits = i64::try_from(config.backoff.len()).unwrap_or(i64::MAX);
    let fits = waits == 0 || config.max_deliver == -1 || waits <= config.max_deliver;
    ensure(fits, &ApiError::CONSUMER_MAX_DELIVER_BACKOFF)
}

fn check_push(config: &ConsumerConfig, stream: &StreamConfig) -> Result<(), ApiError> {
    let subject = config.deliver_subject.as_bytes();
    let literal = !subject.split(|byte| *byte == b'.').any(|token| matches!(token, b"*" | b">"));
    ensure(literal, &ApiError::CONSUMER_DELIVER_TO_WILDCARDS)?;
    let valid = is_valid_publish(subject) && !is_reserved(&config.deliver_subject);
    ensure(valid, &ApiError::CONSUMER_INVALID_DELIVER_SUBJECT)?;
    let cycle = stream.subjects.iter().any(|taken| is_subset(subject, taken.as_bytes()));
    ensure(!cycle, &ApiError::CONSUMER_DELIVER_CYCLE)?;
    ensure(config.max_waiting == 0, &ApiError::CONSUMER_PUSH_MAX_WAITING)?;
    let acks = config.max_ack_pending <= 0 || config.ack_policy != AckPolicy::None;
    ensure(acks, &ApiError::CONSUMER_MAX_PENDING_ACK_POLICY_REQUIRED)?;
    let beat = config.idle_heartbeat;
    ensure(beat <= 0 || beat >= SECOND / 10, &ApiError::CONSUMER_SMALL_HEARTBEAT)
}

fn check_pull(
    config: &ConsumerConfig,
    stream: &StreamConfig,
    server_limits: ConsumerBounds,
) -> Result<(), ApiError> {
    let no_acks = config.ack_policy == AckPolicy::None;
    let work = stream.retention == RetentionPolicy::WorkQueue;
    ensure(!(no_acks && work), &ApiError::CONSUMER_PULL_REQUIRES_ACK)?;
    ensure(config.rate_limit_bps == 0, &ApiError::CONSUMER_PULL_WITH_RATE_LIMIT)?;
    ensure(config.max_waiting >= 0, &ApiError::CONSUMER_MAX_WAITING_NEGATIVE)?;
    ensure(config.idle_heartbeat <= 0, &ApiError::CONSUMER_HB_REQUIRES_PUSH)?;
    ensure(!config.flow_control, &ApiError::CONSUMER_FC_REQUIRES_PUSH)?;
    ensure(config.max_batch >= 0, &ApiError::CONSUMER_MAX_REQUEST_BATCH_NEGATIVE)?;
    let waits = config.max_expires == 0 || config.max_expires >= SECOND / 1000;
    ensure(waits, &ApiError::CONSUMER_MAX_REQUEST_EXPIRES_TOO_SMALL)?;
    let max = server_limits.max_request_batch;
    let excess = ApiError::CONSUMER_MAX_REQUEST_BATCH_EXCEEDED.with(&[("limit", &max)]);
    ensure(max <= 0 || config.max_batch <= max, &excess)
}

fn check_limits(
    config: &ConsumerConfig,
    stream: &StreamConfig,
    server_limits: ConsumerBounds,
) -> Result<(), ApiError> {
    for max in [server_limits.max_ack_pending, stream.consumer_limits.max_ack_pending] {
        let excess = ApiError::CONSUMER_MAX_PENDING_ACK_EXCESS.with(&[("limit", &max)]);
        ensure(max <= 0 || config.max_ack_pending <= max, &excess)?;
    }
    let max = stream.consumer_limits.inactive_threshold;
    let limit = duration::of_nanos(max.max(0).unsigned_abs());
    let excess = ApiError::CONSUMER_INACTIVE_THRESHOLD_EXCESS.with(&[("limit", &limit)]);
    ensure(max <= 0 || config.inactive_threshold <= max, &excess)
}

fn check_filters(config: &ConsumerConfig) -> Result<(), ApiError> {
    let both = !config.filter_subject.is_empty() && !config.filter_subjects.is_empty();
    ensure(!both, &ApiError::CONSUMER_DUPLICATE_FILTER_SUBJECTS)?;
    let bad = invalid("invalid subject");
    let one = &config.filter_subject;
    ensure(one.is_empty() || is_valid_filter(one.as_bytes()), &bad)?;
    let named = config.filter_subjects.iter().all(|filter| !filter.is_empty());
    ensure(named, &ApiError::CONSUMER_EMPTY_FILTER)?;
    let all: FilterTree<_> = filters(config).enumerate().map(|it| (it.1, it)).collect();
    for (position, filter) in filters(config).enumerate() {
        ensure(is_valid_filter(filter.as_bytes()), &bad)?;
        let mut within = false;
        all.matching(filter.as_bytes(), &mut |(at, other)| {
            within |= *at != position && is_subset(filter.as_bytes(), other.as_bytes());
        });
        ensure(!within, &ApiError::CONSUMER_OVERLAPPING_SUBJECT_FILTERS)?;
    }
    Ok(())
}

/// Whether some subject matches a filter of both consumers.
pub fn filters_collide(one: &ConsumerConfig, other: &ConsumerConfig) -> bool {
    any_collide(filters(one), filters(other))
}

/// Checks that the start options match the deliver policy.
fn check_start(config: &ConsumerConfig) -> Result<(), ApiError> {
    let (sequence, time) = (config.opt_start_seq > 0, config.opt_start_time.is_some());
    let policy = |name: &str, fault: String| {
        let why = format!("consumer delivery policy is deliver {name}, but optional {fault}");
        ApiError::CONSUMER_INVALID_POLICY.with(&[("err", &why)])
    };
    let also = |name, what: &str| policy(name, format!("start {what} is also set"));
    let missing = |name, what: &str| policy(name, format!("{what} is not set"));
    let name = match config.deliver_policy {
        DeliverPolicy::All => "all",
        DeliverPolicy::Last => "last",
        DeliverPolicy::LastPerSubject => "last per subject",
        DeliverPolicy::New => "new",
        DeliverPolicy::ByStartSequence => {
            let name = "by start sequence";
            ensure(sequence, &missing(name, "start sequence"))?;
            return ensure(!time, &also(name, "time"));
        }
        DeliverPolicy::ByStartTime => {
            let name = "by start time";
            ensure(time, &missing(name, "start time"))?;
            return ensure(!sequence, &also(name, "start sequence"));
        }
    };
    ensure(!sequence, &also(name, "sequence"))?;
    ensure(!time, &also(name, "time"))?;
    let filtered = filters(config).next().is_some();
    let needs = config.deliver_policy == DeliverPolicy::LastPerSubject;
    ensure(!needs || filtered, &missing(name, "filter subject"))
}

/// Checks the metadata for order by key and dead letters. A consumer that read its own dead letters
/// would multiply them.
fn check_extensions(config: &ConsumerConfig, stream: &StreamConfig) -> Result<(), ApiError> {
    let is_forbidden = |subject: &str| {
        let matches = |filter: &str| is_subset(subject.as_bytes(), filter.as_bytes());
        let transform = stream
            .subject_transform
            .as_ref()
            .and_then(|it| Transform::new(&it.src, &it.dest).ok()?);
        let stored = transform.and_then(|it| it.apply(subject.as_bytes(), 0).ok()?);
        let selects = |filter: &str| {
            is_subset(stored.as_deref().unwrap_or(subject.as_bytes()), filter.as_bytes())
        };
        let is_wanted = filters(config).next().is_none() || filters(config).any(selects);
        is_reserved(subject) || is_wanted && stream.subjects.iter().any(|filter| matches(filter))
    };
    let invalid = |why: String| ApiError::CONSUMER_CREATE.with(&[("err", &why)]);
    config.check_extensions(is_forbidden).map_err(invalid)
}

fn check_rest(config: &ConsumerConfig) -> Result<(), ApiError> {
    check_sampling(&config.sample_freq)?;
    let beats = !config.flow_control || config.idle_heartbeat != 0;
    ensure(beats, &ApiError::CONSUMER_WITH_FLOW_CONTROL_NEEDS_HEARTBEATS)?;
    let (durable, name) = (&config.durable_name, &config.name);
    let same = durable.is_empty() || name.is_empty() || durable == name;
    ensure(same, &ApiError::CONSUMER_CREATE_DURABLE_AND_NAME_MISMATCH)?;
    check_name(if name.is_empty() { durable } else { name })?;
    let bytes: usize = config.metadata.iter().map(|(key, value)| key.len() + value.len()).sum();
    let limit = format!("{}KB", MAX_METADATA_LEN / 1024);
    let long = ApiError::CONSUMER_METADATA_LENGTH.with(&[("limit", &limit)]);
    ensure(bytes <= MAX_METADATA_LEN, &long)?;
    check_priority(config)
}

/// Checks a client-chosen name, including one that is not in the request subject. nats-server
/// checks these later, in `addConsumer`, where it accepts path separators, and any length for a
/// consumer that is not durable.
fn check_name(name: &str) -> Result<(), ApiError> {
    let paths = name.contains(['\\', '/']);
    ensure(!paths, &ApiError::CONSUMER_NAME_CONTAINS_PATH_SEPARATORS)?;
    let long = ApiError::CONSUMER_NAME_TOO_LONG.with(&[("max", &MAX_NAME_LEN)]);
    ensure(name.len() <= MAX_NAME_LEN, &long)?;
    ensure(name.is_empty() || is_valid_name(name), &ApiError::CONSUMER_BAD_DURABLE_NAME)
}

fn check_sampling(share: &str) -> Result<(), ApiError> {
    if share.is_empty() {
        return Ok(());
    }
    let number = share.strip_suffix('%').unwrap_or(share);
    match number.parse::<i64>() {
        Ok(0..) => Ok(()),
        // nats-server formats a nil error here, which Go prints like this.
        Ok(_) => Err(ApiError::CONSUMER_INVALID_SAMPLING.with(&[("err", &"%!s(<nil>)")])),
        Err(_) => {
            let why = format!("strconv.Atoi: parsing {number:?}: invalid syntax");
            Err(ApiError::CONSUMER_INVALID_SAMPLING.with(&[("err", &why)]))
        }
    }
}

fn check_priority(config: &ConsumerConfig) -> Result<(), ApiError> {
    let groups = &config.priority_groups;
    if config.priority_policy == PriorityPolicy::None {
        ensure(groups.is_empty(), &ApiError::CONSUMER_PRIORITY_GROUP_WITH_POLICY_NONE)?;
        let unpinned = config.priority_timeout <= 0;
        return ensure(unpinned, &ApiError::CONSUMER_PINNED_TTL_WITHOUT_PRIORITY_POLICY_NONE);
    }
    let pull = config.deliver_subject.is_empty();
    ensure(pull, &ApiError::CONSUMER_PUSH_WITH_PRIORITY_GROUP)?;
    ensure(!groups.is_empty(), &ApiError::CONSUMER_PRIORITY_POLICY_WITHOUT_GROUP)?;
    for group in groups {
        ensure(!group.is_empty(), &ApiError::CONSUMER_EMPTY_GROUP_NAME)?;
        let plain = |byte: u8| byte.is_ascii_alphanumeric() || b"/_=-".contains(&byte);
        let valid = group.len() <= 16 && group.bytes().all(plain);
        ensure(valid, &ApiError::CONSUMER_INVALID_GROUP_NAME)?;
    }
    Ok(())
}

/// Rejects updates to immutable fields. `bound` is whether a client is subscribed to the consumer's
/// deliver subject.
///
/// # Errors
/// [`ApiError::CONSUMER_CREATE`] with nats-server's text, or a more specific error if one exists.
pub fn check_update(
    before: &ConsumerConfig,
    next: &ConsumerConfig,
    bound: bool,
) -> Result<(), ApiError> {
    for (same, what) in [
        (before.deliver_policy == next.deliver_policy, "deliver policy"),
        (before.mem_storage == next.mem_storage, "storage type"),
        (before.direct == next.direct, "direct"),
        (before.sourcing() == next.sourcing(), "sourcing"),
        (before.opt_start_seq == next.opt_start_seq, "start sequence"),
        (before.opt_start_time == next.opt_start_time, "start time"),
        (before.ack_policy == next.ack_policy, "ack policy"),
        (before.replay_policy == next.replay_policy, "replay policy"),
        (before.idle_heartbeat == next.idle_heartbeat, "heart beats"),
        (before.flow_control == next.flow_control, "flow control"),
    ] {
        ensure(same, &unchangeable(&format!("{what} can not be updated")))?;
    }
    if before.deliver_subject != next.deliver_subject {
        let was_push = !before.deliver_subject.is_empty();
        ensure(was_push, &unchangeable("can not update pull consumer to push based"))?;
        let is_push = !next.deliver_subject.is_empty();
        ensure(is_push, &unchangeable("can not update push consumer to pull based"))?;
        ensure(!bound, &ApiError::CONSUMER_NAME_EXIST)?;
    }
    let same = before.max_waiting == next.max_waiting;
    ensure(same, &unchangeable("max waiting can not be updated"))?;
    check_backoff(next)
}

fn unchangeable(why: &str) -> ApiError {
    ApiError::CONSUMER_CREATE.with(&[("err", &why)])
}
