//! Streams and consumers assigned to servers: operations 0, 1, 2, 3, 9 and 11 of the meta group's
//! log.
//!
//! Upstream: `streamAssignment` and `consumerAssignment` in
//! `server/jetstream_cluster.go`, with their encoders and decoders.
//!
//! An assignment is never dropped because a newer server made it: one whose configuration we do
//! not understand is [`Unsupported`], keeps that configuration as it came, and stays offline.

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

/// A stream, how it is meant to be, and where.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StreamAssignment {
    /// Who asked for it.
    pub client: Option<ClientInfo>,
    /// When it was created.
    pub created: GoTime,
    /// How it is meant to be.
    pub config: StreamConfig,
    /// Where it is.
    pub group: RaftGroup,
    /// The subject where its leader serves catchups.
    pub sync: String,
    /// The subject of the request.
    pub subject: String,
    /// Where the answer goes.
    pub reply: String,
    /// What it holds to begin with, if it is restored.
    pub restore: Option<StreamInfoState>,
    /// Why it must not run here, if so.
    pub unsupported: Option<Unsupported>,
    /// What only newer servers know of the assignment.
    pub newer: NewerFields,
}

/// A consumer, how it is meant to be, and where.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConsumerAssignment {
    /// Who asked for it.
    pub client: Option<ClientInfo>,
    /// When it was created.
    pub created: GoTime,
    /// Its name.
    pub name: String,
    /// Its stream.
    pub stream: String,
    /// How it is meant to be.
    pub config: ConsumerConfig,
    /// Where it is.
    pub group: RaftGroup,
    /// The subject of the request.
    pub subject: String,
    /// Where the answer goes.
    pub reply: String,
    /// How far it is to begin with, if it is restored or moved.
    pub state: Option<InitialState>,
    /// Why it must not run here, if so.
    pub unsupported: Option<Unsupported>,
    /// What only newer servers know of the assignment.
    pub newer: NewerFields,
}

/// What an entry does to a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StreamChange {
    /// It is to be (op 0).
    Assign,
    /// It is to be otherwise than before (op 11).
    Update,
    /// It is to be no more (op 2).
    Remove,
    /// Its group has the members that it was to have, and these are they (op 252).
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

/// What an entry does to a consumer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConsumerChange {
    /// It is to be, as said (op 1); see also
    /// [`encode_assign_compressed`](ConsumerAssignment::encode_assign_compressed).
    Assign,
    /// It is to be no more (op 3).
    Remove,
    /// Its group has the members that it was to have, and these are they (op 254).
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

/// What lies around a stream's configuration, which is borrowed when read and owned when written.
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

/// What lies around a consumer's configuration and state, which are borrowed when read and owned when written.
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
    /// Reads an assignment, update or removal, or the end of a change of its members, its op included;
    /// [`Op::of`] tells which it is.
    ///
    /// Costs one pass to check the document and one to read it, and memory for what it says: up to 64 times its
    /// length, for lists of very small elements (see [`Limits::json`]).
    ///
    /// # Errors
    /// Another op; a document that is too long, too deep or not this format. A configuration that
    /// we cannot act on is no error but [`unsupported`](Self::unsupported).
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

    /// The assignment as upstream writes it, its op and newline included.
    pub fn encode_assign(&self) -> Bytes {
        self.to_bytes(StreamChange::Assign)
    }

    /// The update as upstream writes it, its op and newline included.
    pub fn encode_update(&self) -> Bytes {
        self.to_bytes(StreamChange::Update)
    }

    /// The removal as upstream writes it, its op and newline included.
    pub fn encode_remove(&self) -> Bytes {
        self.to_bytes(StreamChange::Remove)
    }

    /// How many bytes [`encode`](Self::encode) appends. Costs what that costs: the document is
    /// written to be counted.
    pub fn encoded_len(&self, change: StreamChange) -> usize {
        go_json::encoded_len(change.framing(), &self.envelope())
    }

    /// Appends the change as upstream writes it, its op and newline included. One growth at most;
    /// takes a few times the memory of the document, for the time of the call.
    pub fn encode(&self, change: StreamChange, buffer: &mut impl Buffer) {
        go_json::encode(change.framing(), &self.envelope(), buffer);
    }

    /// The change as [`encode`](Self::encode) writes it, in a buffer of its own.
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
    /// Reads an assignment, compressed or not, a removal, or the end of a change of its members, its op
    /// included; [`Op::of`] tells which it is.
    ///
    /// Costs what [`StreamAssignment::decode`] does; a compressed document is unpacked first, into as much memory as
    /// it claims.
    ///
    /// # Errors
    /// Another op; a compressed document that unpacks to more than [`Limits::decompressed`] or
    /// [`Limits::json`]; a document that is too long, too deep or not this format. A configuration
    /// that we cannot act on is no error but [`unsupported`](Self::unsupported).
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

    /// The assignment as upstream writes it, its op and newline included.
    pub fn encode_assign(&self) -> Bytes {
        self.to_bytes(ConsumerChange::Assign)
    }

    /// The removal as upstream writes it, its op and newline included.
    pub fn encode_remove(&self) -> Bytes {
        self.to_bytes(ConsumerChange::Remove)
    }

    /// How many bytes [`encode`](Self::encode) appends. Costs what that costs: the document is
    /// written to be counted.
    pub fn encoded_len(&self, change: ConsumerChange) -> usize {
        go_json::encoded_len(change.framing(), &self.envelope())
    }

    /// Appends the change as upstream writes it, its op and newline included. One growth at most;
    /// takes a few times the memory of the document, for the time of the call.
    pub fn encode(&self, change: ConsumerChange, buffer: &mut impl Buffer) {
        go_json::encode(change.framing(), &self.envelope(), buffer);
    }

    /// The change as [`encode`](Self::encode) writes it, in a buffer of its own.
    pub fn to_bytes(&self, change: ConsumerChange) -> Bytes {
        go_json::to_bytes(change.framing(), &self.envelope())
    }

    /// The assignment as a compressed stream, its op included. What it unpacks to is what
    /// upstream writes; the compressed bytes may differ.
    pub fn encode_assign_compressed(&self) -> Bytes {
        let mut out = BytesMut::new();
        self.encode_assign_compressed_into(&mut out);
        out.freeze()
    }

    /// Appends what [`encode_assign_compressed`](Self::encode_assign_compressed) gives. One growth at most; takes a
    /// few times the memory of the document, for the time of the call.
    pub fn encode_assign_compressed_into(&self, buffer: &mut impl Buffer) {
        let document = self.line();
        buffer.reserve(1 + s2_stream::encoded_len_max(document.len()));
        buffer.put_u8(Op::AssignCompressedConsumer.as_u8());
        s2_stream::encode_stream(&document, buffer);
    }

    /// How many bytes [`encode_assign_compressed_into`](Self::encode_assign_compressed_into) appends at most. The
    /// document is written to be counted.
    pub fn assign_compressed_len_max(&self) -> usize {
        1 + s2_stream::encoded_len_max(self.line().len())
    }

    /// The document that is compressed.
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

/// Where a stream or consumer is; all else of its assignment is passed over.
#[derive(Deserialize)]
struct GroupOnly {
    #[serde(default, deserialize_with = "group_or_null::deserialize")]
    group: RaftGroup,
}

/// The group that an entry of the meta group names; none in one of another kind. Costs a small part of what it
/// costs to read all of the entry.
///
/// # Errors
/// As [`StreamAssignment::decode`] and [`ConsumerAssignment::decode`], but for what is wrong beside the group.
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

/// The JSON of an entry, unpacked where it came compressed.
struct Document {
    format: &'static str,
    framing: Framing,
    bytes: Bytes,
}

impl Document {
    /// That of an entry whose op is one of these, checked to be within its bounds.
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

    /// The document without what stands before it.
    fn json(&self) -> &[u8] {
        if self.framing == Framing::Bare { &self.bytes } else { &self.bytes[1..] }
    }

    fn read<'a, T: Deserialize<'a>>(&'a self) -> Result<T, WireError> {
        go_json::parse(self.format, self.framing, self.json())
    }

    /// Reads the configuration that stands in it.
    fn config<C>(&self, config: &RawValue, read: ReadConfig<C>) -> Result<Read<C>, WireError> {
        let within = |error| config_error(self.format, self.framing, self.json(), config, &error);
        read(config).map_err(within)
    }

    /// Reads the consumer's state that stands in it.
    fn state(&self, state: &RawValue) -> Result<InitialState, WireError> {
        InitialState::read(self.format, self.framing, self.json(), state)
    }
}

/// How a consumer's assignment is framed whose document is compressed.
const COMPRESSED: Framing = Framing::Operation(Op::AssignCompressedConsumer.as_u8());

/// The framing of a message whose op is one of these.
fn framing_of(format: &'static str, bytes: &Bytes, ops: &[Op]) -> Result<Framing, WireError> {
    let op = Op::of(bytes)?;
    if ops.contains(&op) {
        return Ok(Framing::Operation(op.as_u8()));
    }
    let fault = Fault::Value { expected: "an op of this format", found: u64::from(op.as_u8()) };
    Err(WireError { format, field: "op", offset: 0, fault })
}

/// Who asked, without what others need not keep. Upstream: `forProposal`.
fn without_credentials(client: &ClientInfo) -> ClientInfo {
    ClientInfo { jwt: String::new(), issuer_key: String::new(), ..client.clone() }
}

/// A configuration as JSON: as it came where we do not understand it, else anew.
pub(super) fn raw_config<C: Serialize>(
    config: &C,
    unsupported: Option<&Unsupported>,
) -> Box<RawValue> {
    let original = unsupported.and_then(|unsupported| {
        RawValue::from_string(core::str::from_utf8(&unsupported.config).ok()?.to_owned()).ok()
    });
    original.unwrap_or_else(|| go_json::to_raw(config))
}

/// A configuration, and why it cannot be acted on if so.
type Read<C> = (C, Option<Unsupported>);
type ReadConfig<C> = fn(&RawValue) -> Result<Read<C>, serde_json::Error>;

/// The configuration of an assigned stream. A mirror's duplicate window is taken for zero, as old servers gave
/// mirrors one by mistake. Upstream: `decodeStreamAssignmentConfig`.
pub(super) fn read_stream_config(json: &RawValue) -> Result<Read<StreamConfig>, serde_json::Error> {
    let (mut config, unsupported): Read<StreamConfig> = api_level::read(json)?;
    if config.mirror.is_some() {
        config.duplicate_window = 0;
    }
    Ok((config, unsupported))
}

/// What was wrong with a configuration that stands in a document.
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
