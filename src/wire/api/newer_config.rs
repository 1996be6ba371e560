//! The configuration fields of API level 4: `allow_batched`, a source's `consumer`, and `sourcing`.
//!
//! The configuration structs are exhaustive, so they hold these fields under reserved keys of their
//! `metadata`. Invariant: JSON has the fields and never the keys.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use serde::de::MapAccess;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::consumer_config::ConsumerConfig;
use super::stream_config::{StreamConfig, StreamSource};
use crate::wire::codec::extra_fields::{ExtraFields, Key, with_extra};
use crate::wire::codec::go_json::{self, is_zero, null_as_default};

/// The prefix of the reserved keys.
const RESERVED: &str = "_jetwake.field.";
const ALLOW_BATCHED: &str = "_jetwake.field.allow_batched";
const SOURCING: &str = "_jetwake.field.sourcing";

type Metadata = BTreeMap<String, String>;

fn has_reserved(metadata: &Metadata) -> bool {
    metadata.keys().any(|key| key.starts_with(RESERVED))
}

fn without_reserved(mut metadata: Metadata) -> Metadata {
    metadata.retain(|key, _| !key.starts_with(RESERVED));
    metadata
}

fn set_flag(metadata: &mut Metadata, key: &str, on: bool) {
    if on {
        metadata.insert(key.into(), String::new());
    } else {
        metadata.remove(key);
    }
}

/// The durable consumer through which a mirror or source reads its origin. Upstream:
/// `StreamConsumerSource`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct SourceConsumer {
    #[serde(skip_serializing_if = "is_zero", deserialize_with = "null_as_default")]
    pub(crate) name: String,
    #[serde(skip_serializing_if = "is_zero", deserialize_with = "null_as_default")]
    pub(crate) deliver_subject: String,
}

/// The key of the consumer of an origin, by its position among the mirror and the sources.
fn consumer_key(position: usize) -> String {
    format!("{RESERVED}consumer.{position}")
}

impl StreamConfig {
    /// Whether publishers may send fast batches: the JSON field `allow_batched`.
    pub fn allow_batched(&self) -> bool {
        self.metadata.contains_key(ALLOW_BATCHED)
    }

    /// Sets [`allow_batched`](Self::allow_batched). The value is held in `metadata`, so replacing
    /// that map resets it.
    pub fn set_allow_batched(&mut self, allow: bool) {
        set_flag(&mut self.metadata, ALLOW_BATCHED, allow);
    }

    /// The mirror and the sources, each with its durable consumer if it names one.
    pub(crate) fn origins_with_consumers(
        &self,
    ) -> impl Iterator<Item = (&StreamSource, Option<SourceConsumer>)> {
        self.mirror.iter().chain(&self.sources).enumerate().map(|(position, source)| {
            let json = self.metadata.get(&consumer_key(position));
            (source, json.and_then(|json| serde_json::from_slice(json.as_bytes()).ok()))
        })
    }

    pub(super) fn to_json<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        #[derive(Serialize)]
        struct Json {
            #[serde(flatten, serialize_with = "StreamConfig::serialize")]
            older: StreamConfig,
            #[serde(skip_serializing_if = "Option::is_none")]
            mirror: Option<Source>,
            #[serde(skip_serializing_if = "Vec::is_empty")]
            sources: Vec<Source>,
            #[serde(skip_serializing_if = "is_zero")]
            allow_batched: bool,
            #[serde(skip_serializing_if = "is_zero")]
            metadata: Metadata,
        }
        if !has_reserved(&self.metadata) {
            return Self::serialize(self, serializer);
        }
        let mut older = self.clone();
        let metadata = without_reserved(core::mem::take(&mut older.metadata));
        let (mut mirror, mut sources) = (None, Vec::new());
        if self.origins_with_consumers().any(|(_, consumer)| consumer.is_some()) {
            let all = self.origins_with_consumers();
            let mut all = all.map(|(source, consumer)| Source {
                older: source.clone(),
                consumer: consumer.map(Box::new),
            });
            mirror = older.mirror.take().and_then(|_| all.next());
            (sources, older.sources) = (all.collect(), Vec::new());
        }
        Json { older, mirror, sources, allow_batched: self.allow_batched(), metadata }
            .serialize(serializer)
    }

    pub(super) fn from_json<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut extra = OfStream::default();
        let mut config = Self::deserialize(with_extra(deserializer, &mut extra))?;
        config.metadata = without_reserved(config.metadata);
        config.set_allow_batched(extra.allow_batched);
        for (position, source) in extra.mirror.iter().chain(&extra.sources).enumerate() {
            if let Some(consumer) = &source.consumer {
                config.metadata.insert(consumer_key(position), go_json::to_string(consumer));
            }
        }
        config.mirror = extra.mirror.map(|source| source.older);
        config.sources = extra.sources.into_iter().map(|source| source.older).collect();
        Ok(config)
    }
}

#[derive(Default)]
struct OfStream {
    allow_batched: bool,
    mirror: Option<Source>,
    sources: Vec<Source>,
}

impl ExtraFields for OfStream {
    fn read<'de, A: MapAccess<'de>>(&mut self, key: &Key, map: &mut A) -> Result<bool, A::Error> {
        match key.name() {
            "allow_batched" => self.allow_batched = map.next_value::<Option<_>>()? == Some(true),
            "mirror" => self.mirror = map.next_value()?,
            "sources" => self.sources = map.next_value::<Option<_>>()?.unwrap_or_default(),
            _ => return Ok(false),
        }
        Ok(true)
    }
}

/// A mirror or source with all its fields.
#[derive(Serialize)]
struct Source {
    #[serde(flatten)]
    older: StreamSource,
    #[serde(skip_serializing_if = "Option::is_none")]
    consumer: Option<Box<SourceConsumer>>,
}

impl<'de> Deserialize<'de> for Source {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut consumer = None;
        let older = StreamSource::deserialize(with_extra(deserializer, &mut consumer))?;
        Ok(Self { older, consumer })
    }
}

impl ExtraFields for Option<Box<SourceConsumer>> {
    fn read<'de, A: MapAccess<'de>>(&mut self, key: &Key, map: &mut A) -> Result<bool, A::Error> {
        if key.name() == "consumer" {
            *self = map.next_value()?;
        }
        Ok(key.name() == "consumer")
    }
}

impl ConsumerConfig {
    /// Whether a mirror or source created the consumer: the JSON field `sourcing`.
    pub(crate) fn sourcing(&self) -> bool {
        self.metadata.contains_key(SOURCING)
    }

    /// Whether the consumer is exempt from a stream's rules for those of applications.
    pub(crate) fn serves_origin_link(&self) -> bool {
        self.direct || self.sourcing()
    }

    pub(super) fn to_json<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        #[derive(Serialize)]
        struct Json {
            #[serde(flatten, serialize_with = "ConsumerConfig::serialize")]
            older: ConsumerConfig,
            sourcing: bool,
        }
        if !self.sourcing() {
            return Self::serialize(self, serializer);
        }
        let older = Self { metadata: without_reserved(self.metadata.clone()), ..self.clone() };
        Json { older, sourcing: true }.serialize(serializer)
    }

    pub(super) fn from_json<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut sourcing = Sourcing(false);
        let mut config = Self::deserialize(with_extra(deserializer, &mut sourcing))?;
        config.metadata = without_reserved(config.metadata);
        set_flag(&mut config.metadata, SOURCING, sourcing.0);
        Ok(config)
    }
}

struct Sourcing(bool);

impl ExtraFields for Sourcing {
    fn read<'de, A: MapAccess<'de>>(&mut self, key: &Key, map: &mut A) -> Result<bool, A::Error> {
        if key.name() == "sourcing" {
            self.0 = map.next_value::<Option<_>>()? == Some(true);
        }
        Ok(key.name() == "sourcing")
    }
}
