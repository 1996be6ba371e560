//! Assignments of streams and consumers to servers: ops 0, 1, 2, 3, 9 and 11 of the meta group's
//! log, and the jetwake extensions 252 and 254.
//!
//! Upstream: `streamAssignment` and `consumerAssignment` in
//! `server/jetstream_cluster.go`, with their encoders and decoders.
//!
//! An assignment is never dropped because a newer server made it. If its configuration is not
//! supported, it is marked [`Unsupported`], keeps the original configuration and stays offline.

use alloc::borrow::ToOwned;
use alloc::boxed::Box;
use alloc::string::String;

use bytes::{BufMut, Bytes, BytesMut};

use crate::wire::codec::buffer::Buffer;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::api_level::{self, Unsupported};
use super::client_info::ClientInfo;
use super::raft_group::{RaftGroup, group_or_null};
use crate::ids::PeerId;
use crate::limits::Limits;
use crate::wire::api::consumer_config::ConsumerConfig;
use crate::wire::api::stream_config::StreamConfig;
use crate::wire::api::stream_info::StreamInfoState;
use crate::wire::codec::go_json::{self, Framing, is_zero};
use crate::wire::codec::go_time::GoTime;
use crate::wire::codec::newer_fields::{NewerFields, keeps_newer_fields};
use crate::wire::codec::s2_stream;
use crate::wire::consumer::initial_state::InitialState;
use crate::wire::error::{Fault, WireError};
use crate::wire::op::Op;

const STREAM: &str = "assign_stream";
const CONSUMER: &str = "assign_consumer";

/// A stream's configuration and placement.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StreamAssignment {
    /// The requesting client.
    pub client: Option<ClientInfo>,
    /// The creation time.
    pub created: GoTime,
    /// The configuration.
    pub config: StreamConfig,
    /// The Raft group that hosts it.
    pub group: RaftGroup,
    /// The subject on which the stream's leader serves catchups.
    pub sync: String,
    /// The subject of the request.
    pub subject: String,
    /// The reply subject of the request.
    pub reply: String,
    /// The initial state, if the stream is being restored.
    pub restore: Option<StreamInfoState>,
    /// Set if this node does not support the configuration and must keep it offline.
    pub unsupported: Option<Unsupported>,
    /// Unknown fields from newer servers, preserved for re-encoding.
    pub newer: NewerFields,
}

/// A consumer's configuration and placement.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConsumerAssignment {
    /// The requesting client.
    pub client: Option<ClientInfo>,
    /// The creation time.
    pub created: GoTime,
    /// The consumer's name.
    pub name: String,
    /// The stream's name.
    pub stream: String,
    /// The configuration.
    pub config: ConsumerConfig,
    /// The Raft group that hosts it.
    pub group: RaftGroup,
    /// The subject of the request.
    pub subject: String,
    /// The reply subject of the request.
    pub reply: String,
    /// The initial state, if the consumer is being restored or moved.
    pub state: Option<InitialState>,
    /// Set if this node does not support the configuration and must keep it offline.
    pub unsupported: Option<Unsupported>,
    /// Unknown fields from newer servers, preserved for re-encoding.
    pub newer: NewerFields,
}

/// The change that a meta entry makes to a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StreamChange {
    /// Create the stream (op 0).
    Assign,
    /// Update the stream (op 11).
    Update,
    /// Remove the stream (op 2).
    Remove,
    /// The group has reached its target membership, which the assignment lists (op 252).
    Resized,
}

impl StreamChange {
    const fn framing(self) -> Framing {
        let op = match self {
            Self::Assign => Op::AssignStream,
            Self::Update => Op::UpdateStream,
            Self::Remove => Op::RemoveStream,
            Self::Resized => Op::StreamResized,
        };
        Framing::Operation(op.as_u8())
    }
}

/// The change that a meta entry makes to a consumer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConsumerChange {
    /// Create or update the consumer (op 1); see also
    /// [`encode_assign_compressed`](ConsumerAssignment::encode_assign_compressed).
    Assign,
    /// Remove the consumer (op 3).
    Remove,
    /// The group has reached its target membership, which the assignment lists (op 254).
    Resized,
}

impl ConsumerChange {
    const fn framing(self) -> Framing {
        let op = match self {
            Self::Assign => Op::AssignConsumer,
            Self::Remove => Op::RemoveConsumer,
            Self::Resized => Op::ConsumerResized,
        };
        Framing::Operation(op.as_u8())
    }
}

/// The JSON of a stream assignment. The configuration `C` is borrowed when decoding and owned when
/// encoding.
#[derive(Serialize, Deserialize)]
#[serde(remote = "Self")]
struct StreamEnvelope<C> {
    #[serde(default, skip_serializing_if = "is_zero")]
    client: Option<ClientInfo>,
    #[serde(default)]
    created: GoTime,
    #[serde(rename = "stream")]
    config: C,
    #[serde(default, with = "group_or_null")]
    group: RaftGroup,
    #[serde(default)]
    sync: String,
    #[serde(default, skip_serializing_if = "is_zero")]
    subject: String,
    #[serde(default, skip_serializing_if = "is_zero")]
    reply: String,
    #[serde(rename = "restore_state", default, skip_serializing_if = "is_zero")]
    restore: Option<StreamInfoState>,
    #[serde(flatten, skip_deserializing)]
    newer: NewerFields,
}

/// The JSON of a consumer assignment. The configuration and state `C` are borrowed when decoding
/// and owned when encoding.
#[derive(Serialize, Deserialize)]
#[serde(remote = "Self")]
struct ConsumerEnvelope<C> {
    #[serde(default, skip_serializing_if = "is_zero")]
    client: Option<ClientInfo>,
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
    #[serde(default, skip_serializing_if = "is_zero")]
    subject: String,
    #[serde(default, skip_serializing_if = "is_zero")]
    reply: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    state: Option<C>,
    #[serde(flatten, skip_deserializing)]
    newer: NewerFields,
}

keeps_newer_fields!(StreamEnvelope<C>);
keeps_newer_fields!(ConsumerEnvelope<C>);

impl StreamAssignment {
    /// Whether both assign the same group, and this one has the later configuration.
    pub(crate) fn has_later_update_than(&self, other: &Self) -> bool {
        self.group.name == other.group.name && self.group.updates > other.group.updates
    }

    /// The server that this report adds in front of the peers of `other`, because it has a replica too.
    pub(crate) fn forgotten_peer_of(&self, other: &Self) -> Option<PeerId> {
        let (own, other) = (&self.group, &other.group);
        let (first, rest) = own.peers.split_first()?;
        let is_same = (&own.name, own.resizes, rest) == (&other.name, other.resizes, &other.peers);
        (is_same && !other.peers.contains(first)).then_some(*first)
    }

    /// Decodes an assignment, update, removal or completed resize, including its op byte. Use
    /// [`Op::of`] to distinguish them.
    ///
    /// Makes one pass to check the limits and one to parse. Allocates up to 64 times the document's
    /// length, for lists of very small elements (see [`Limits::json`]).
    ///
    /// # Errors
    /// [`WireError`] for any other op, or if the document is too long, too deeply nested or
    /// malformed. An unsupported configuration is not an error; it sets
    /// [`unsupported`](Self::unsupported).
    pub fn decode(bytes: &Bytes, limits: &Limits) -> Result<Self, WireError> {
        let document = Document::open(STREAM, &STREAM_OPS, bytes, limits)?;
        let envelope: StreamEnvelope<&RawValue> = document.read()?;
        let (config, unsupported) = document.config(envelope.config, read_stream_config)?;
        Ok(Self {
            client: envelope.client,
            created: envelope.created,
            config,
            group: envelope.group,
            sync: envelope.sync,
            subject: envelope.subject,
            reply: envelope.reply,
            restore: envelope.restore,
            unsupported,
            newer: envelope.newer,
        })
    }

    /// Encodes the assignment as nats-server does, including the op byte and newline.
    pub fn encode_assign(&self) -> Bytes {
        self.to_bytes(StreamChange::Assign)
    }

    /// Encodes the update as nats-server does, including the op byte and newline.
    pub fn encode_update(&self) -> Bytes {
        self.to_bytes(StreamChange::Update)
    }

    /// Encodes the removal as nats-server does, including the op byte and newline.
    pub fn encode_remove(&self) -> Bytes {
        self.to_bytes(StreamChange::Remove)
    }

    /// The number of bytes that [`encode`](Self::encode) appends. Serializes the document to
    /// measure it.
    pub fn encoded_len(&self, change: StreamChange) -> usize {
        go_json::encoded_len(change.framing(), &self.envelope())
    }

    /// Appends the change as nats-server encodes it, including the op byte and newline. Grows
    /// `buffer` at most once, and temporarily allocates a few times the document's size.
    pub fn encode(&self, change: StreamChange, buffer: &mut impl Buffer) {
        go_json::encode(change.framing(), &self.envelope(), buffer);
    }

    /// Like [`encode`](Self::encode), but into a new buffer.
    pub fn to_bytes(&self, change: StreamChange) -> Bytes {
        go_json::to_bytes(change.framing(), &self.envelope())
    }

    fn envelope(&self) -> StreamEnvelope<Box<RawValue>> {
        StreamEnvelope {
            client: self.client.as_ref().map(without_credentials),
            created: self.created,
            config: raw_config(&self.config, self.unsupported.as_ref()),
            group: self.group.clone(),
            sync: self.sync.clone(),
            subject: self.subject.clone(),
            reply: self.reply.clone(),
            restore: self.restore.clone(),
            newer: self.newer.clone(),
        }
    }
}

impl ConsumerAssignment {
    /// Decodes an assignment (compressed or not), removal or completed resize, including its op
    /// byte. Use [`Op::of`] to distinguish them.
    ///
    /// Costs the same as [`StreamAssignment::decode`]. A compressed document is decompressed first,
    /// which allocates the size that it claims.
    ///
    /// # Errors
    /// [`WireError`] for any other op, or if the document decompresses to more than
    /// [`Limits::decompressed`] or [`Limits::json`], or is too long, too deeply nested or
    /// malformed. An unsupported configuration is not an error; it sets
    /// [`unsupported`](Self::unsupported).
    pub fn decode(bytes: &Bytes, limits: &Limits) -> Result<Self, WireError> {
        let document = Document::open(CONSUMER, &CONSUMER_OPS, bytes, limits)?;
        let envelope: ConsumerEnvelope<&RawValue> = document.read()?;
        let (config, unsupported) = document.config(envelope.config, api_level::read)?;
        Ok(Self {
            client: envelope.client,
            created: envelope.created,
            name: envelope.name,
            stream: envelope.stream,
            config,
            group: envelope.group,
            subject: envelope.subject,
            reply: envelope.reply,
            state: envelope.state.map(|state| document.state(state)).transpose()?,
            unsupported,
            newer: envelope.newer,
        })
    }

    /// Encodes the assignment as nats-server does, including the op byte and newline.
    pub fn encode_assign(&self) -> Bytes {
        self.to_bytes(ConsumerChange::Assign)
    }

    /// Encodes the removal as nats-server does, including the op byte and newline.
    pub fn encode_remove(&self) -> Bytes {
        self.to_bytes(ConsumerChange::Remove)
    }

    /// The number of bytes that [`encode`](Self::encode) appends. Serializes the document to
    /// measure it.
    pub fn encoded_len(&self, change: ConsumerChange) -> usize {
        go_json::encoded_len(change.framing(), &self.envelope())
    }

    /// Appends the change as nats-server encodes it, including the op byte and newline. Grows
    /// `buffer` at most once, and temporarily allocates a few times the document's size.
    pub fn encode(&self, change: ConsumerChange, buffer: &mut impl Buffer) {
        go_json::encode(change.framing(), &self.envelope(), buffer);
    }

    /// Like [`encode`](Self::encode), but into a new buffer.
    pub fn to_bytes(&self, change: ConsumerChange) -> Bytes {
        go_json::to_bytes(change.framing(), &self.envelope())
    }

    /// Encodes the assignment as an S2 stream, including the op byte. The decompressed bytes equal
    /// nats-server's; the compressed bytes may differ.
    pub fn encode_assign_compressed(&self) -> Bytes {
        crate::wire::encoded(0, |out| self.encode_assign_compressed_into(out))
    }

    /// Appends the result of [`encode_assign_compressed`](Self::encode_assign_compressed). Grows
    /// `buffer` at most once, and temporarily allocates a few times the document's size.
    pub fn encode_assign_compressed_into(&self, buffer: &mut impl Buffer) {
        let document = self.line();
        buffer.reserve(1 + s2_stream::encoded_len_max(document.len()));
        buffer.put_u8(Op::AssignCompressedConsumer.as_u8());
        s2_stream::encode_stream(&document, buffer);
    }

    /// The maximum number of bytes that
    /// [`encode_assign_compressed_into`](Self::encode_assign_compressed_into) appends. Serializes
    /// the document to measure it.
    pub fn assign_compressed_len_max(&self) -> usize {
        1 + s2_stream::encoded_len_max(self.line().len())
    }

    /// The input of compression: the document and a newline.
    fn line(&self) -> BytesMut {
        let mut document = BytesMut::new();
        go_json::encode(Framing::Bare, &self.envelope(), &mut document);
        document.put_u8(b'\n');
        document
    }

    fn envelope(&self) -> ConsumerEnvelope<Box<RawValue>> {
        ConsumerEnvelope {
            client: self.client.as_ref().map(without_credentials),
            created: self.created,
            name: self.name.clone(),
            stream: self.stream.clone(),
            config: raw_config(&self.config, self.unsupported.as_ref()),
            group: self.group.clone(),
            subject: self.subject.clone(),
            reply: self.reply.clone(),
            state: self.state.as_ref().map(InitialState::to_raw),
            newer: self.newer.clone(),
        }
    }
}

const STREAM_OPS: [Op; 4] =
    [Op::AssignStream, Op::UpdateStream, Op::RemoveStream, Op::StreamResized];
const CONSUMER_OPS: [Op; 4] =
    [Op::AssignConsumer, Op::RemoveConsumer, Op::AssignCompressedConsumer, Op::ConsumerResized];

/// The group of a stream or consumer assignment. All other fields are skipped.
#[derive(Deserialize)]
struct GroupOnly {
    #[serde(default, deserialize_with = "group_or_null::deserialize")]
    group: RaftGroup,
}

/// Returns the Raft group in a meta entry, or `None` if the entry is not an assignment. Much
/// cheaper than decoding the entire entry.
///
/// # Errors
/// As [`StreamAssignment::decode`] and [`ConsumerAssignment::decode`], except that invalid values
/// outside the group are not detected.
pub(crate) fn group_in(bytes: &Bytes, limits: &Limits) -> Result<Option<RaftGroup>, WireError> {
    let op = Op::of(bytes)?;
    let assignment: GroupOnly = match op {
        _ if STREAM_OPS.contains(&op) => {
            Document::open(STREAM, &STREAM_OPS, bytes, limits)?.read()?
        }
        _ if CONSUMER_OPS.contains(&op) => {
            Document::open(CONSUMER, &CONSUMER_OPS, bytes, limits)?.read()?
        }
        _ => return Ok(None),
    };
    Ok(Some(assignment.group))
}

/// The JSON of an entry, decompressed if necessary.
struct Document {
    format: &'static str,
    framing: Framing,
    bytes: Bytes,
}

impl Document {
    /// Opens an entry whose op must be in `ops`, and checks it against `limits`.
    fn open(
        format: &'static str,
        ops: &[Op],
        entry: &Bytes,
        limits: &Limits,
    ) -> Result<Self, WireError> {
        let framing = framing_of(format, entry, ops)?;
        let (framing, bytes) = if framing == COMPRESSED {
            let limit = limits.decompressed.min(limits.json).get();
            (Framing::Bare, s2_stream::decode_stream(&entry.slice(1..), limit)?.into())
        } else {
            (framing, entry.clone())
        };
        go_json::open(format, framing, &bytes, limits)?;
        Ok(Self { format, framing, bytes })
    }

    /// The document without the op byte.
    fn json(&self) -> &[u8] {
        if self.framing == Framing::Bare { &self.bytes } else { &self.bytes[1..] }
    }

    fn read<'a, T: Deserialize<'a>>(&'a self) -> Result<T, WireError> {
        go_json::parse(self.format, self.framing, self.json())
    }

    /// Decodes a configuration borrowed from this document.
    fn config<C>(&self, config: &RawValue, read: ReadConfig<C>) -> Result<Read<C>, WireError> {
        let within = |error| config_error(self.format, self.framing, self.json(), config, &error);
        read(config).map_err(within)
    }

    /// Decodes a consumer state borrowed from this document.
    fn state(&self, state: &RawValue) -> Result<InitialState, WireError> {
        InitialState::read(self.format, self.framing, self.json(), state)
    }
}

/// The framing of a compressed consumer assignment.
const COMPRESSED: Framing = Framing::Operation(Op::AssignCompressedConsumer.as_u8());

/// The framing of a message whose op must be in `ops`.
fn framing_of(format: &'static str, bytes: &Bytes, ops: &[Op]) -> Result<Framing, WireError> {
    let op = Op::of(bytes)?;
    if ops.contains(&op) {
        return Ok(Framing::Operation(op.as_u8()));
    }
    let fault = Fault::Value { expected: "an op of this format", found: u64::from(op.as_u8()) };
    Err(WireError { format, field: "op", offset: 0, fault })
}

/// The requesting client without its credentials, which are not replicated. Upstream:
/// `forProposal`.
fn without_credentials(client: &ClientInfo) -> ClientInfo {
    ClientInfo { jwt: String::new(), issuer_key: String::new(), ..client.clone() }
}

/// A configuration as JSON: the original if it is unsupported, or else a fresh encoding.
pub(super) fn raw_config<C: Serialize>(
    config: &C,
    unsupported: Option<&Unsupported>,
) -> Box<RawValue> {
    let original = unsupported.and_then(|unsupported| {
        RawValue::from_string(core::str::from_utf8(&unsupported.config).ok()?.to_owned()).ok()
    });
    original.unwrap_or_else(|| go_json::to_raw(config))
}

/// A configuration and, if it is unsupported, the reason.
type Read<C> = (C, Option<Unsupported>);
type ReadConfig<C> = fn(&RawValue) -> Result<Read<C>, serde_json::Error>;

/// Decodes an assigned stream's configuration. Upstream: `decodeStreamAssignmentConfig`, which also
/// drops a mirror's duplicate window.
pub(super) fn read_stream_config(json: &RawValue) -> Result<Read<StreamConfig>, serde_json::Error> {
    api_level::read(json)
}

/// Converts an error in a configuration borrowed from `document` to a [`WireError`].
pub(super) fn config_error(
    format: &'static str,
    framing: Framing,
    document: &[u8],
    config: &RawValue,
    error: &serde_json::Error,
) -> WireError {
    let start = go_json::offset_within(framing, document, config);
    let found = go_json::error_of(format, Framing::Bare, config.get().as_bytes(), error);
    WireError { field: "config", offset: start + found.offset, ..found }
}
