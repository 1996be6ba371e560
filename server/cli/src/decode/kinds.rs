//! The table of message kinds.

use bytes::Bytes;
use jetwake::internals::wire::control::Channel;

use super::control_kinds::control;
use super::fields::Decoded;
use super::{DecodeError, account_kinds, assignment_kinds, json_kinds, raft_kinds, stream_kinds};

/// A message to decode.
#[derive(Clone, Debug)]
pub struct Message {
    /// The payload.
    pub bytes: Bytes,
    /// The message's group. Needed for a snapshot, whose checksum is keyed by the group name.
    pub group: Option<String>,
}

/// A kind of message.
#[derive(Clone, Copy, Debug)]
pub struct Kind {
    /// The name, as in the golden vectors.
    pub name: &'static str,
    /// A one-line description.
    pub about: &'static str,
    decode: Decode,
}

pub(super) type Outcome = Result<Decoded, DecodeError>;
type Decode = fn(&Message) -> Outcome;

const fn kind(name: &'static str, about: &'static str, decode: Decode) -> Kind {
    Kind { name, about, decode }
}

/// All supported kinds.
pub const KINDS: &[Kind] = &[
    kind(
        "append_entry",
        "$NRG.AE.*, $NRG.CR.*: a leader's entries or heartbeat",
        raft_kinds::append_entry,
    ),
    kind("append_entry_response", "$NRG.R.*: a follower's response", raft_kinds::append_response),
    kind(
        "snapshot_request",
        "$NRG.R.*: a follower requests a newer snapshot",
        raft_kinds::snapshot_request,
    ),
    kind(
        "snapshot_transfer",
        "$NRG.CR.*.P, $NRG.CP.*: a large snapshot in chunks (jetwake only)",
        raft_kinds::snapshot_transfer,
    ),
    kind(
        "resend",
        "$NRG.CP.*, $JSC.ACK.* and catchup inboxes: lost parts of a catchup (jetwake only)",
        raft_kinds::resend,
    ),
    kind("vote_request", "$NRG.V.*: a candidate requests votes", raft_kinds::vote_request),
    kind(
        "record_request",
        "$NRG.V.*: a member requests a log record that it cannot read (jetwake only)",
        raft_kinds::record_request,
    ),
    kind("vote_response", "$NRG.R.*: a vote", raft_kinds::vote_response),
    kind("remove_peer", "$NRG.RP.*: the id of a peer to remove", raft_kinds::remove_peer),
    kind("peer_state", "a group's members, in entries and in peers.idx", raft_kinds::peer_state),
    kind("raft_snapshot", "a group's snapshot file; needs its group", raft_kinds::snapshot),
    kind("term_and_vote", "a group's tav.idx", raft_kinds::term_and_vote),
    kind("raft_file", "a group's tav.idx or peers.idx, by its size", raft_kinds::raft_file),
    kind("entry", "$NRG.P.*: the data of a normal entry, by its op byte", stream_kinds::entry),
    kind("stream_msg", "ops 4, 14, 16 and 17: a message", stream_kinds::message),
    kind("stream_msg_body", "a message without its op byte 4", stream_kinds::message_body),
    kind("batch_msg_body", "a batch message without its op byte 16", stream_kinds::batch_body),
    kind("delete_range", "op 15: deleted messages, in a catchup", stream_kinds::delete_range),
    kind("msg_delete", "op 6: a message to delete", stream_kinds::message_delete),
    kind("stream_purge", "op 5: a stream to purge", stream_kinds::purge),
    kind(
        "configure_stream",
        "op 253: a stream's new configuration (jetwake only)",
        stream_kinds::configure_stream,
    ),
    kind(
        "consumer_op",
        "ops 7, 8, 10, 12, 13 and 18: a consumer state update",
        stream_kinds::consumer_op,
    ),
    kind("consumer_state", "a consumer's state, binary", stream_kinds::consumer_state),
    kind("stream_state", "a stream's state, binary", stream_kinds::stream_state),
    kind(
        "catchup_state",
        "op 255: the stream state that ends a catchup (jetwake only)",
        stream_kinds::catchup_state,
    ),
    kind(
        "stream_snapshot_legacy",
        "a stream's state before 2.10, JSON",
        json_kinds::legacy_stream_state,
    ),
    kind("sequence_set", "a set of sequences", stream_kinds::sequence_set),
    kind("assign_stream", "ops 0, 2, 11 and 252: a stream's assignment", assignment_kinds::stream),
    kind("assign_consumer", "ops 1, 3 and 9: a consumer's assignment", assignment_kinds::consumer),
    kind(
        "assignment_report",
        "$SYS.JSC.*.ASSIGNMENT.*: a stream or consumer report to the meta leader",
        assignment_kinds::report,
    ),
    kind("meta_snapshot", "all assignments of the meta group", assignment_kinds::meta_snapshot),
    kind("sync_request", "$JSC.SYNC.*: a stream catchup request", json_kinds::sync_request),
    kind("catchup_message", "$JSC.R.*: a stream catchup message", stream_kinds::catchup_message),
    kind(
        "catchup_ack",
        "$JSC.ACK.*: a catchup acknowledgement or cancellation",
        stream_kinds::catchup_ack,
    ),
    kind(
        "comparison",
        "$JSC.DIGEST.*: scrubbing between replicas (jetwake only)",
        stream_kinds::comparison,
    ),
    kind(
        "info_request",
        "$JSC.SI.*, $JSC.CI.*: a stream or consumer info request",
        account_kinds::info_request,
    ),
    kind(
        "account_usage",
        "$JSC.ARU.*: an account's resource usage on a server",
        account_kinds::account_usage,
    ),
    kind(Channel::Service.format(), "$JSC.SERVICE: a notice about clients (jetwake only)", |it| {
        control(Channel::Service, it)
    }),
    kind(
        Channel::Backup.format(),
        "$JSC.BACKUP: a step of a backup or restore (jetwake only)",
        |it| control(Channel::Backup, it),
    ),
    kind(
        Channel::Source.format(),
        "$JSC.SOURCE.*: a mirror or source copies (jetwake only)",
        |it| control(Channel::Source, it),
    ),
    kind(
        Channel::MetaRead.format(),
        "$JSC.META.READ: a read of the meta group (jetwake only)",
        |it| control(Channel::MetaRead, it),
    ),
    kind(Channel::Server.format(), "$JSC.SERVER: a server's report (jetwake only)", |it| {
        control(Channel::Server, it)
    }),
    kind(Channel::Pulse.format(), "$JSC.PULSE.*: a node's heartbeat (jetwake only)", |it| {
        control(Channel::Pulse, it)
    }),
    kind(Channel::Recovery.format(), "$JSC.RECOVERY.*: a census or rescue (jetwake only)", |it| {
        control(Channel::Recovery, it)
    }),
    kind("pub_ack", "a publish acknowledgement, JSON", json_kinds::publish_ack),
    kind("api_response", "a JetStream API response, JSON", json_kinds::api_response),
    kind("cluster_info", "a group's leader and replicas, JSON", json_kinds::cluster_info),
    kind(
        "stream_alternates",
        "alternate streams to read from, JSON",
        json_kinds::stream_alternates,
    ),
    kind("stream_config", "a stream's configuration, JSON", json_kinds::stream_config),
    kind("stream_info", "stream info, JSON", json_kinds::stream_info),
    kind("stream_info_response", "a stream API response, JSON", json_kinds::stream_response),
    kind("consumer_config", "a consumer's configuration, JSON", json_kinds::consumer_config),
    kind("consumer_info", "consumer info, JSON", json_kinds::consumer_info),
    kind("consumer_info_response", "a consumer API response, JSON", json_kinds::consumer_response),
    kind("s2_block", "compressed bytes, one block", stream_kinds::s2_block),
    kind("s2_stream", "compressed bytes, in chunks", stream_kinds::s2_stream),
    kind("subject", "a subject that peers use, given as the payload", raft_kinds::subject),
];

/// Looks up a kind by name. Also accepts the suffixes that the golden vectors use for invalid input
/// (`_bad`) and for other compression levels (`_better`, `_best`).
pub(super) fn find(name: &str) -> Option<&'static Kind> {
    let name = match name {
        // These vectors start after the op byte.
        "stream_msg_bad" => "stream_msg_body",
        "batch_msg_bad" => "batch_msg_body",
        "s2_block_better" | "s2_block_best" => "s2_block",
        name => name.strip_suffix("_bad").unwrap_or(name),
    };
    KINDS.iter().find(|kind| kind.name == name)
}

/// Decodes a message as the kind `name`.
pub(super) fn decode(name: &str, message: &Message) -> Result<Decoded, DecodeError> {
    match find(name) {
        Some(kind) => (kind.decode)(message),
        None => Err(DecodeError::Input(format!("{name}: no such kind"))),
    }
}
