//! The meta group's snapshot: all assignments, as JSON in one S2 block.
//!
//! Upstream: `encodeMetaSnapshot` and `decodeMetaSnapshot` in `server/jetstream_cluster.go`. A
//! snapshot without streams is zero bytes.

mod writer;

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::{Bytes, BytesMut};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

pub(crate) use self::writer::MetaSnapshotWriter;
use super::api_level;
use super::assignment::{
    ConsumerAssignment, StreamAssignment, config_error, raw_config, read_stream_config,
};
use super::client_info::ClientInfo;
use super::raft_group::{RaftGroup, group_or_null};
use crate::limits::Limits;
use crate::wire::api::stream_config::{MAX_NAME_LEN, StreamSource};
use crate::wire::codec::buffer::Buffer;
use crate::wire::codec::go_json::{self, Framing, null_as_default};
use crate::wire::codec::go_time::GoTime;
use crate::wire::codec::newer_fields::{NewerFields, keeps_newer_fields};
use crate::wire::codec::s2;
use crate::wire::consumer::initial_state::InitialState;
use crate::wire::error::{Fault, WireError};

const FORMAT: &str = "meta_snapshot";

/// Bytes of memory that a snapshot's lists may use per byte of `Limits::decompressed`. Even the
/// smallest stream or consumer that a server writes is charged less than this per encoded byte. A
/// growing list briefly uses three times its size, which stays within the documented factor of 32.
const MEMORY_FACTOR: u64 = 10;

/// Every assigned stream, with its consumers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MetaSnapshot {
    /// The streams, in no particular order.
    pub streams: Vec<MetaStream>,
}

/// One assigned stream and its consumers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MetaStream {
    /// The stream.
    pub stream: StreamAssignment,
    /// Its consumers.
    pub consumers: Vec<ConsumerAssignment>,
}

/// A stream in the snapshot's JSON. `C` is borrowed when decoding and owned when encoding.
#[derive(Serialize, Deserialize)]
#[serde(remote = "Self")]
struct StreamJson<C> {
    #[serde(default)]
    client: ClientInfo,
    #[serde(default)]
    created: GoTime,
    #[serde(rename = "stream")]
    config: C,
    #[serde(default, with = "group_or_null")]
    group: RaftGroup,
    #[serde(default)]
    sync: String,
    // An explicit default, because the derive would otherwise require `C: Default`.
    #[serde(rename = "Consumers", default = "Vec::new", deserialize_with = "null_as_default")]
    consumers: Vec<ConsumerJson<C>>,
    #[serde(flatten, skip_deserializing)]
    newer: NewerFields,
}

/// A consumer in the snapshot's JSON.
#[derive(Serialize, Deserialize)]
#[serde(remote = "Self")]
struct ConsumerJson<C> {
    #[serde(default)]
    client: ClientInfo,
    #[serde(default)]
    created: GoTime,
    #[serde(default)]
    name: String,
    #[serde(default)]
    stream: String,
    #[serde(rename = "consumer")]
    config: C,
    #[serde(default, with = "group_or_null")]
    group: RaftGroup,
    #[serde(skip_serializing_if = "Option::is_none")]
    state: Option<C>,
    #[serde(flatten, skip_deserializing)]
    newer: NewerFields,
}

keeps_newer_fields!(StreamJson<C>);
keeps_newer_fields!(ConsumerJson<C>);

impl MetaSnapshot {
    /// Decodes a snapshot. Allocates the decompressed size, at most [`Limits::decompressed`], and
    /// up to 32 times that for the decoded values.
    ///
    /// # Errors
    /// [`WireError`] if the block is corrupt or decompresses past the limit; the JSON is too deeply
    /// nested or malformed; the streams and consumers would use more than ten times
    /// [`Limits::decompressed`], which never happens with nats-server's snapshots; or a consumer
    /// without a stream name would inherit one that is too long. An unsupported configuration is
    /// not an error: see [`StreamAssignment::unsupported`].
    pub fn decode(bytes: &Bytes, limits: &Limits) -> Result<Self, WireError> {
        if bytes.is_empty() {
            return Ok(Self::default());
        }
        let document = Bytes::from(s2::decode_block(bytes, limits.decompressed.get())?);
        check_memory(memory_of_lists(&document), limits)?;
        Self::from_document(&document, limits)
    }

    fn from_document(document: &Bytes, limits: &Limits) -> Result<Self, WireError> {
        let limits = Limits { json: limits.decompressed, ..limits.clone() };
        let document = go_json::open(FORMAT, Framing::Bare, document, &limits)?;
        let written: Vec<StreamJson<&RawValue>> = go_json::parse(FORMAT, Framing::Bare, document)?;
        let mut streams = Vec::with_capacity(written.len());
        for stream in written {
            streams.push(read_stream(document, stream)?);
        }
        Ok(Self { streams })
    }

    /// Encodes the snapshot. The decompressed bytes equal nats-server's for streams in this order;
    /// the compressed bytes may differ. Temporarily allocates a few times the document's size.
    ///
    /// # Errors
    /// [`WireError`] if the document is near or above 4 GiB, which an S2 block cannot represent.
    pub fn encode(&self) -> Result<Bytes, WireError> {
        if self.streams.is_empty() {
            return Ok(Bytes::new());
        }
        s2::encode_block(&self.document()).map(Bytes::from)
    }

    /// Appends the result of [`encode`](Self::encode), which is compressed separately and then
    /// copied. Grows `buffer` at most once.
    ///
    /// # Errors
    /// As [`encode`](Self::encode). Nothing is appended on error.
    pub fn encode_into(&self, buffer: &mut impl Buffer) -> Result<(), WireError> {
        buffer.extend_from_slice(&self.encode()?);
        Ok(())
    }

    /// The maximum number of bytes that [`encode_into`](Self::encode_into) appends. Serializes the
    /// document to measure it.
    ///
    /// # Errors
    /// As [`encode`](Self::encode).
    pub fn encoded_len_max(&self) -> Result<usize, WireError> {
        if self.streams.is_empty() { Ok(0) } else { s2::encoded_len_max(self.document().len()) }
    }

    /// The uncompressed JSON.
    pub fn document(&self) -> BytesMut {
        let write = |one: &MetaStream| write_stream(&one.stream, &one.consumers);
        let written: Vec<_> = self.streams.iter().map(write).collect();
        let mut document = BytesMut::new();
        go_json::encode(Framing::Bare, &written, &mut document);
        document
    }
}

impl StreamAssignment {
    /// The maximum bytes that this stream adds to a snapshot's JSON, excluding its consumers.
    /// Serializes it to measure it.
    pub(crate) fn len_in_snapshot(&self) -> usize {
        1 + go_json::encoded_len(Framing::Bare, &write_stream(self, &[]))
    }
}

impl ConsumerAssignment {
    /// The maximum bytes that this consumer adds to a snapshot's JSON. Serializes it to measure it.
    pub(crate) fn len_in_snapshot(&self) -> usize {
        1 + go_json::encoded_len(Framing::Bare, &write_consumer(self))
    }
}

/// Rejects a document whose lists would use too much memory, before allocating them. An element of
/// a few bytes can decode to hundreds or thousands.
fn check_memory(found: u64, limits: &Limits) -> Result<(), WireError> {
    let limit = limits.decompressed.get().saturating_mul(MEMORY_FACTOR);
    if found > limit {
        let fault = Fault::TooLarge { limit, found };
        return Err(WireError { format: FORMAT, field: "streams", offset: 0, fault });
    }
    Ok(())
}

/// Estimates the memory in bytes for a document's fields and for the objects and strings in its
/// lists. Makes one pass and does not allocate.
fn memory_of_lists(document: &[u8]) -> u64 {
    let (mut open, mut before, mut bytes) = (0_usize, b'[', 0_u64);
    for byte in go_json::structure(document).filter(|byte| !byte.is_ascii_whitespace()) {
        let size = match (before, byte) {
            (b'[' | b',', b'{') => match open {
                1 => size_of::<MetaStream>(),
                3 => size_of::<ConsumerAssignment>(),
                _ => size_of::<StreamSource>(),
            },
            // `structure` skips strings, so a string element appears as an empty slot.
            (b'[' | b',', b',' | b']') => size_of::<String>(),
            // Any field may be an unknown one, which is kept in a list.
            (_, b':') => size_of::<(String, Box<RawValue>)>(),
            _ => 0,
        };
        bytes = bytes.saturating_add(size as u64);
        match byte {
            b'{' | b'[' => open += 1,
            b'}' | b']' => open = open.saturating_sub(1),
            _ => {}
        }
        before = byte;
    }
    bytes
}

fn read_stream(document: &[u8], written: StreamJson<&RawValue>) -> Result<MetaStream, WireError> {
    let (config, unsupported) = read_stream_config(written.config)
        .map_err(|error| config_error(FORMAT, Framing::Bare, document, written.config, &error))?;
    let mut consumers = Vec::with_capacity(written.consumers.len());
    for consumer in written.consumers {
        let mut consumer = read_consumer(document, consumer)?;
        if consumer.stream.is_empty() {
            let offset = go_json::offset_within(Framing::Bare, document, written.config);
            consumer.stream = inherited_name(&config.name, offset)?;
        }
        consumers.push(consumer);
    }
    let stream = StreamAssignment {
        client: Some(written.client),
        created: written.created,
        config,
        group: written.group,
        sync: written.sync,
        unsupported,
        newer: written.newer,
        ..StreamAssignment::default()
    };
    Ok(MetaStream { stream, consumers })
}

/// Copies the stream's name for a consumer that has none. The length is limited because the copies
/// take no space in the document. An error reports `offset`, that of the stream's configuration.
fn inherited_name(name: &str, offset: usize) -> Result<String, WireError> {
    if name.len() > MAX_NAME_LEN {
        let fault = Fault::TooLarge { limit: MAX_NAME_LEN as u64, found: name.len() as u64 };
        return Err(WireError { format: FORMAT, field: "stream name", offset, fault });
    }
    Ok(name.into())
}

fn read_consumer(
    document: &[u8],
    written: ConsumerJson<&RawValue>,
) -> Result<ConsumerAssignment, WireError> {
    let (config, unsupported) = api_level::read(written.config)
        .map_err(|error| config_error(FORMAT, Framing::Bare, document, written.config, &error))?;
    let state =
        written.state.map(|state| InitialState::read(FORMAT, Framing::Bare, document, state));
    Ok(ConsumerAssignment {
        client: Some(written.client),
        created: written.created,
        name: written.name,
        stream: written.stream,
        config,
        group: written.group,
        state: state.transpose()?,
        unsupported,
        newer: written.newer,
        ..ConsumerAssignment::default()
    })
}

fn write_stream(
    stream: &StreamAssignment,
    consumers: &[ConsumerAssignment],
) -> StreamJson<Box<RawValue>> {
    StreamJson {
        client: snapshot_client(stream.client.as_ref()),
        created: stream.created,
        config: raw_config(&stream.config, stream.unsupported.as_ref()),
        group: stream.group.clone(),
        sync: stream.sync.clone(),
        consumers: consumers.iter().map(write_consumer).collect(),
        // An entry may have carried this as an unknown field, which would now be a duplicate.
        newer: stream.newer.without("Consumers"),
    }
}

fn write_consumer(consumer: &ConsumerAssignment) -> ConsumerJson<Box<RawValue>> {
    ConsumerJson {
        client: snapshot_client(consumer.client.as_ref()),
        created: consumer.created,
        name: consumer.name.clone(),
        stream: consumer.stream.clone(),
        config: raw_config(&consumer.config, consumer.unsupported.as_ref()),
        group: consumer.group.clone(),
        state: consumer.state.as_ref().map(InitialState::to_raw),
        newer: consumer.newer.clone(),
    }
}

/// The part of the requesting client's information that a snapshot keeps. Upstream:
/// `forAssignmentSnap`.
fn snapshot_client(client: Option<&ClientInfo>) -> ClientInfo {
    let Some(client) = client else { return ClientInfo::default() };
    ClientInfo {
        account: client.account.clone(),
        service: client.service.clone(),
        cluster: client.cluster.clone(),
        ..ClientInfo::default()
    }
}
