//! All that the meta group assigned, in one snapshot: JSON in one S2 block.
//!
//! Upstream: `encodeMetaSnapshot` and `decodeMetaSnapshot` in `server/jetstream_cluster.go`. No
//! stream at all is zero bytes.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::{Bytes, BytesMut};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::api_level;
use super::assignment::{
    ConsumerAssignment, StreamAssignment, config_error, raw_config, read_stream_config,
};
use super::client_info::ClientInfo;
use super::raft_group::{RaftGroup, group_or_null};
use crate::limits::Limits;
use crate::wire::api::stream_config::{LONGEST_NAME, StreamSource};
use crate::wire::codec::buffer::Buffer;
use crate::wire::codec::go_json::{self, Framing, null_as_default};
use crate::wire::codec::go_time::GoTime;
use crate::wire::codec::newer_fields::{NewerFields, keeps_newer_fields};
use crate::wire::codec::s2;
use crate::wire::consumer::initial_state::InitialState;
use crate::wire::error::{Fault, WireError};

const FORMAT: &str = "meta_snapshot";

/// Bytes of memory that the lists of a snapshot may take, for each that it may unpack to. A stream or consumer
/// is counted with less for each that is written of it, however little it says. A list that grows takes three
/// times its size for a moment, which leaves room within the 32 that are stated.
const MEMORY_FACTOR: u64 = 10;

/// Every stream that is assigned, with its consumers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MetaSnapshot {
    /// The streams, in no order that means anything.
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

/// A stream as the snapshot has it. Its configuration is borrowed when read and owned when written.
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
    // Named, as the derived code would want a default of `C` too.
    #[serde(rename = "Consumers", default = "Vec::new", deserialize_with = "null_as_default")]
    consumers: Vec<ConsumerJson<C>>,
    #[serde(flatten, skip_deserializing)]
    newer: NewerFields,
}

/// A consumer as the snapshot has it.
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
    /// Reads a snapshot. Takes memory for what the block unpacks to, [`Limits::decompressed`] at most, and up to
    /// 32 times that for what it says.
    ///
    /// # Errors
    /// A block that is corrupt or unpacks to more than is allowed; JSON that is too deep, not this format, or of
    /// so many streams and consumers that they would take more than ten times what a block may unpack to, which
    /// those of a nats-server never do; a consumer that names no stream, of one whose name is longer than any may be.
    /// Configurations that we cannot act on are no error: see [`StreamAssignment::unsupported`].
    pub fn decode(bytes: &Bytes, limits: &Limits) -> Result<Self, WireError> {
        if bytes.is_empty() {
            return Ok(Self::default());
        }
        let document = Bytes::from(s2::decode_block(bytes, limits.decompressed.get())?);
        check_lists(&document, limits)?;
        let limits = Limits { json: limits.decompressed, ..limits.clone() };
        let document = go_json::open(FORMAT, Framing::Bare, &document, &limits)?;
        let written: Vec<StreamJson<&RawValue>> = go_json::parse(FORMAT, Framing::Bare, document)?;
        let mut streams = Vec::with_capacity(written.len());
        for stream in written {
            streams.push(read_stream(document, stream)?);
        }
        Ok(Self { streams })
    }

    /// The snapshot. What it unpacks to is what upstream writes for the streams in this order;
    /// the compressed bytes may differ. Takes a few times the memory of the document, for the time of the call.
    ///
    /// # Errors
    /// [`WireError`] near 4 GiB and above, which the compression cannot say.
    pub fn encode(&self) -> Result<Bytes, WireError> {
        if self.streams.is_empty() {
            return Ok(Bytes::new());
        }
        s2::encode_block(&self.document()).map(Bytes::from)
    }

    /// Appends what [`encode`](Self::encode) gives, which is packed apart and copied. One growth at most.
    ///
    /// # Errors
    /// As [`encode`](Self::encode); nothing is appended then.
    pub fn encode_into(&self, buffer: &mut impl Buffer) -> Result<(), WireError> {
        buffer.extend_from_slice(&self.encode()?);
        Ok(())
    }

    /// How many bytes [`encode_into`](Self::encode_into) appends at most. The document is written to be counted.
    ///
    /// # Errors
    /// As [`encode`](Self::encode).
    pub fn encoded_len_max(&self) -> Result<usize, WireError> {
        if self.streams.is_empty() { Ok(0) } else { s2::encoded_len_max(self.document().len()) }
    }

    /// The JSON, before it is compressed.
    pub fn document(&self) -> BytesMut {
        let write = |one: &MetaStream| write_stream(&one.stream, &one.consumers);
        let written: Vec<_> = self.streams.iter().map(write).collect();
        let mut document = BytesMut::new();
        go_json::encode(Framing::Bare, &written, &mut document);
        document
    }
}

impl StreamAssignment {
    /// Bytes that it adds to the document of a snapshot at most, without its consumers. It is written to be counted.
    pub(crate) fn len_in_snapshot(&self) -> usize {
        1 + go_json::encoded_len(Framing::Bare, &write_stream(self, &[]))
    }
}

impl ConsumerAssignment {
    /// Bytes that it adds to the document of a snapshot at most. It is written to be counted.
    pub(crate) fn len_in_snapshot(&self) -> usize {
        1 + go_json::encoded_len(Framing::Bare, &write_consumer(self))
    }
}

/// Refuses a document whose lists would take too much memory, before any is taken for them: of a few bytes an
/// element may have, it becomes hundreds or thousands.
fn check_lists(document: &[u8], limits: &Limits) -> Result<(), WireError> {
    let limit = limits.decompressed.get().saturating_mul(MEMORY_FACTOR);
    let found = memory_of_lists(document);
    if found > limit {
        let fault = Fault::TooLarge { limit, found };
        return Err(WireError { format: FORMAT, field: "streams", offset: 0, fault });
    }
    Ok(())
}

/// Bytes of memory that a document's fields, and the objects and texts in its lists, are counted with.
/// One pass, which takes none.
fn memory_of_lists(document: &[u8]) -> u64 {
    let (mut open, mut before, mut bytes) = (0_usize, b'[', 0_u64);
    for byte in go_json::structure(document).filter(|byte| !byte.is_ascii_whitespace()) {
        let size = match (before, byte) {
            (b'[' | b',', b'{') => match open {
                1 => size_of::<MetaStream>(),
                3 => size_of::<ConsumerAssignment>(),
                _ => size_of::<StreamSource>(),
            },
            // Of a text the structure shows nothing.
            (b'[' | b',', b',' | b']') => size_of::<String>(),
            // It may be a newer one, which is kept in a list.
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

/// A stream's name for a consumer that names none. Each has a copy, which the document pays nothing for.
/// An error is told with the `offset` of the stream's configuration.
fn inherited_name(name: &str, offset: usize) -> Result<String, WireError> {
    if name.len() > LONGEST_NAME {
        let fault = Fault::TooLarge { limit: LONGEST_NAME as u64, found: name.len() as u64 };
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
        // An entry may say what only a snapshot has a place for.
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

/// What a snapshot keeps of who asked. Upstream: `forAssignmentSnap`.
fn snapshot_client(client: Option<&ClientInfo>) -> ClientInfo {
    let Some(client) = client else { return ClientInfo::default() };
    ClientInfo {
        account: client.account.clone(),
        service: client.service.clone(),
        cluster: client.cluster.clone(),
        ..ClientInfo::default()
    }
}
