//! Refuses a misspelt `jetwake.` key in metadata, without which an application would lack a guarantee.

use alloc::format;

use crate::cluster::assignments::StreamKey;
use crate::cluster::configs::LINEARIZABLE;
use crate::cluster::inflight::Foresight;
use crate::jetstream::api::request::ApiRequest;
use crate::wire::{ApiError, ConsumerConfig};

/// Checks a client's request. An update may keep a key that an earlier release has stored.
pub(super) fn check(
    request: &ApiRequest,
    account: &str,
    foresight: Foresight<'_>,
) -> Result<(), ApiError> {
    let key = |name: &str| StreamKey { account: account.into(), name: name.into() };
    let (requested, stored, known, error): (_, _, &[&str], _) = match request {
        ApiRequest::CreateStream { config, .. } | ApiRequest::UpdateStream { config, .. } => {
            let stored = foresight.stream(&key(&config.name)).map(|it| &it.config.metadata);
            (&config.metadata, stored, &[LINEARIZABLE], ApiError::STREAM_INVALID_CONFIG)
        }
        ApiRequest::CreateConsumer { stream, config, .. } => {
            let name = if config.name.is_empty() { &config.durable_name } else { &config.name };
            let stored = foresight.consumer(&key(stream), name).map(|it| &it.config.metadata);
            (&config.metadata, stored, &ConsumerConfig::EXTENSIONS, ApiError::CONSUMER_CREATE)
        }
        _ => return Ok(()),
    };
    let unknown = requested.keys().find(|key| {
        key.starts_with("jetwake.")
            && !known.contains(&key.as_str())
            && !stored.is_some_and(|it| it.contains_key(*key))
    });
    let Some(key) = unknown else { return Ok(()) };
    let why = format!("metadata has the unknown setting {key:?}, expected {}", known.join(" or "));
    Err(error.with(&[("err", &why)]))
}
