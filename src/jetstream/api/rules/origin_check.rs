//! Validation of a stream's mirror, sources and republish rule.
//!
//! Upstream: `checkStreamCfg` in `server/stream.go`, with the same error codes and texts.

use alloc::collections::VecDeque;
use alloc::format;
use alloc::string::String;

use super::stream_check::{ensure, invalid, is_valid_name};
use crate::cluster::assignments::StreamKey;
use crate::cluster::configs::is_reserved;
use crate::cluster::inflight::Foresight;
use crate::internal::sorted::SortedSet;
use crate::subject::{collide, is_subset, is_valid_filter, is_valid_publish};
use crate::subject_transform::{Transform, TransformError};
use crate::wire::{ApiError, SourceConsumer, StreamConfig, StreamSource};

/// Maximum subject transforms of one mirror or source. They are compared in pairs.
const MAX_TRANSFORMS: usize = 1024;

/// The errors that differ between a mirror and a source.
struct Errors {
    both_filters: ApiError,
    filter: ApiError,
    destination: ApiError,
    overlap: ApiError,
}

const MIRROR: Errors = Errors {
    both_filters: ApiError::MIRROR_MULTIPLE_FILTERS_NOT_ALLOWED,
    filter: ApiError::MIRROR_INVALID_SUBJECT_FILTER,
    destination: ApiError::MIRROR_INVALID_TRANSFORM_DESTINATION,
    overlap: ApiError::MIRROR_OVERLAPPING_SUBJECT_FILTERS,
};

const SOURCE: Errors = Errors {
    both_filters: ApiError::SOURCE_MULTIPLE_FILTERS_NOT_ALLOWED,
    filter: ApiError::SOURCE_INVALID_SUBJECT_FILTER,
    destination: ApiError::SOURCE_INVALID_TRANSFORM_DESTINATION,
    overlap: ApiError::SOURCE_OVERLAPPING_SUBJECT_FILTERS,
};

fn require(holds: bool, error: ApiError) -> Result<(), ApiError> {
    if holds { Ok(()) } else { Err(error) }
}

/// Whether a stream or consumer can have this name.
fn is_asset_name(name: &str) -> bool {
    is_valid_name(name) && !name.contains(['\\', '/'])
}

/// The checks of a mirror and of sources that need no other stream.
pub(super) fn check_origins(config: &StreamConfig) -> Result<(), ApiError> {
    check_consumers(config)?;
    if let Some(mirror) = &config.mirror {
        ensure(
            config.subject_delete_marker_ttl <= 0,
            "subject delete markers forbidden on mirrors",
        )?;
        check_filters(mirror, MIRROR, collide)?;
        require(is_asset_name(&mirror.name), ApiError::MIRROR_INVALID_STREAM_NAME)?;
    }
    let mut keys = SortedSet::new();
    for (source, key) in config.sources.iter().zip(config.source_keys()) {
        require(is_asset_name(&source.name), ApiError::SOURCE_INVALID_STREAM_NAME)?;
        require(keys.insert(key), ApiError::SOURCE_DUPLICATE_DETECTED)?;
        check_filters(source, SOURCE, is_subset)?;
        // Before 2.15.4, nats-server stored such a stream.
        let filter = &source.filter_subject;
        if !filter.is_empty()
            && !is_valid_filter(filter.as_bytes())
            && config.restore_id().is_none()
        {
            return Err(SOURCE.filter.with(&[("err", &format!("invalid subject {filter}"))]));
        }
    }
    let externals = config.mirror.iter().chain(&config.sources).flat_map(|it| &it.external);
    let is_valid = |prefix: &str| prefix.is_empty() || is_valid_publish(prefix.as_bytes());
    if let Some(external) = externals.clone().find(|external| !is_valid(&external.deliver)) {
        let prefix = &external.deliver;
        return Err(ApiError::STREAM_INVALID_EXTERNAL_DELIVERY_SUBJ.with(&[("prefix", prefix)]));
    }
    for api in externals.map(|external| &external.api) {
        if !is_valid(api) {
            return Err(invalid(&format!(
                "stream external api prefix {api:?} must be a valid subject without wildcards"
            )));
        }
        if api == "$JS.API" {
            let names: [(_, &dyn core::fmt::Display); 2] = [("prefix", api), ("subject", api)];
            return Err(ApiError::STREAM_EXTERNAL_API_OVERLAP.with(&names));
        }
    }
    Ok(())
}

/// Checks the durable consumers that a mirror or sources name. These set the start and the filter.
fn check_consumers(config: &StreamConfig) -> Result<(), ApiError> {
    let mut used = SortedSet::new();
    for (source, consumer) in config.origins_with_consumers() {
        let Some(SourceConsumer { name, deliver_subject }) = consumer else { continue };
        let valid = is_asset_name(&name)
            && is_valid_publish(deliver_subject.as_bytes())
            && !is_reserved(&deliver_subject)
            && (source.opt_start_seq, source.opt_start_time) == (0, None)
            && source.filter_subject.is_empty();
        let error = match config.mirror {
            Some(_) => ApiError::MIRROR_DURABLE_CONSUMER_INVALID,
            None => ApiError::SOURCE_DURABLE_CONSUMER_INVALID,
        };
        require(valid, error)?;
        let api = source.external.as_ref().map(|external| &external.api);
        let is_new = used.insert((api, &source.name, name));
        require(is_new, ApiError::SOURCE_DURABLE_CONSUMER_DUPLICATE)?;
    }
    Ok(())
}

fn check_filters(
    source: &StreamSource,
    errors: Errors,
    overlap: fn(&[u8], &[u8]) -> bool,
) -> Result<(), ApiError> {
    let transforms = &source.subject_transforms;
    require(source.filter_subject.is_empty() || transforms.is_empty(), errors.both_filters)?;
    if transforms.len() > MAX_TRANSFORMS {
        let name = &source.name;
        return Err(invalid(&format!(
            "{name:?} has more than {MAX_TRANSFORMS} subject transforms"
        )));
    }
    for transform in transforms {
        Transform::new(&transform.src, &transform.dest).map_err(|error| match error {
            TransformError::Source(_) => errors.filter.with(&[("err", &error)]),
            _ => errors.destination.with(&[("err", &error)]),
        })?;
    }
    let filters = || transforms.iter().map(|transform| transform.src.as_bytes()).enumerate();
    let overlaps = filters().any(|(i, one)| filters().any(|(j, two)| i != j && overlap(one, two)));
    require(!overlaps, errors.overlap)
}

/// Checks the republish rule, and fills in its defaults. The stream's subjects must be complete.
pub(super) fn check_republish(config: &mut StreamConfig, pedantic: bool) -> Result<(), ApiError> {
    let Some(rule) = &mut config.republish else { return Ok(()) };
    let adjust = |why: &str| require(!pedantic, ApiError::PEDANTIC.with(&[("err", &why)]));
    if rule.src.is_empty() {
        adjust("republish source can not be empty")?;
        rule.src = ">".into();
    }
    if let (Some(transform), [subject]) = (&config.subject_transform, &config.subjects[..])
        && (rule.src == ">" && rule.dest == ">" && transform.src == *subject)
    {
        adjust("implicit republish based on subject transform")?;
        (rule.src, rule.dest) = (transform.dest.clone(), transform.dest.clone());
    }
    let captured = |subject: &String| collide(rule.dest.as_bytes(), subject.as_bytes());
    let why = "stream configuration for republish destination forms a cycle";
    ensure(!config.subjects.iter().any(captured), why)?;
    let (src, dest) = (&rule.src, &rule.dest);
    Transform::new(src, dest).map(drop).map_err(|_| {
        invalid(&format!(
            "stream configuration for republish with transform from '{src}' to '{dest}' not valid"
        ))
    })
}

/// Checks a stream against the origins in its own account, and lets a mirror inherit
/// `mirror_direct`. An origin need not exist.
pub(super) fn check_against_origins(
    key: &StreamKey,
    config: &mut StreamConfig,
    pedantic: bool,
    foresight: Foresight<'_>,
) -> Result<(), ApiError> {
    let origin = |source: &StreamSource| {
        let key = StreamKey { account: key.account.clone(), name: source.name.clone() };
        foresight.stream(&key).filter(|_| source.external.is_none()).map(|found| &found.config)
    };
    let max = config.max_msg_size;
    let fits = |origin: &StreamConfig| max <= 0 || max >= origin.max_msg_size;
    if let Some(origin) = config.mirror.as_ref().and_then(origin) {
        require(fits(origin), ApiError::MIRROR_MAX_MESSAGE_SIZE_TOO_BIG)?;
        let why = "origin stream has direct get set, mirror has it disabled";
        let adjusts = config.mirror_direct != origin.allow_direct;
        require(!(pedantic && adjusts), ApiError::PEDANTIC.with(&[("err", &why)]))?;
        config.mirror_direct = origin.allow_direct;
    }
    let origins = config.sources.iter().filter_map(origin);
    require(origins.clone().all(fits), ApiError::SOURCE_MAX_MESSAGE_SIZE_TOO_BIG)?;
    for external in config.sources.iter().flat_map(|source| &source.external) {
        let prefix = &external.deliver;
        let captures = |subject: &&String| {
            !prefix.is_empty()
                && collide(subject.as_bytes(), format!("{prefix}.{subject}").as_bytes())
        };
        if let Some(subject) = origins.clone().flat_map(|origin| &origin.subjects).find(captures) {
            let names: [(_, &dyn core::fmt::Display); 2] =
                [("prefix", prefix), ("subject", subject)];
            return Err(ApiError::STREAM_EXTERNAL_DEL_PREFIX_OVERLAPS.with(&names));
        }
    }
    // Only a path back to this stream is a cycle. nats-server also refuses some pairs of paths to
    // the same origin.
    let (mut queue, mut seen) = (VecDeque::from([&*config]), SortedSet::new());
    while let Some(stream) = queue.pop_front() {
        for source in stream.mirror.iter().chain(&stream.sources).filter(|it| it.external.is_none())
        {
            if source.name == config.name {
                // Streams may source each other if each leaves out the other's own subjects.
                let filter = source.filter_subject.as_bytes();
                let returns = stream.subjects.iter().any(|own| collide(own.as_bytes(), filter));
                ensure(
                    stream.mirror.is_none() && !filter.is_empty() && !returns,
                    "detected cycle",
                )?;
            } else if seen.insert(&source.name) {
                queue.extend(origin(source));
            }
        }
    }
    Ok(())
}
