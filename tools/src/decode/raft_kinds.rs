//! Decoders for Raft messages, Raft files and peer subjects.

use jetwake::ids::GroupName;
use jetwake::subject::{self, Subject};
use jetwake::wire::{
    AppendEntry, AppendResponse, Entry, EntryKind, NamedPeer, PeerState, RaftSnapshot,
    RecordRequest, SnapshotRequest, SnapshotTransfer, TermAndVote, TransferMessage, VoteRequest,
    VoteResponse,
};
use serde_json::{Value, json};

use super::DecodeError;
use super::entries::EntryDescriber;
use super::fields::{Decoded, binary, list, number, peer, text};
use super::kinds::Message;
use super::limits::limits;

type Outcome = Result<Decoded, DecodeError>;

pub(super) fn append_entry(message: &Message) -> Outcome {
    let entry = AppendEntry::decode(&message.bytes)?;
    let entries: Vec<Value> = entry.entries.iter().map(|entry| entry_fields(&entry)).collect();
    Ok(Decoded::new(
        [
            ("leader", peer(entry.leader)),
            ("term", number(entry.term.get())),
            ("commit", number(entry.commit.get())),
            ("pterm", number(entry.previous_term.get())),
            ("pindex", number(entry.previous_index.get())),
            ("entries", entries.into()),
            // Servers before 2.11 omit this field.
            (
                "lterm",
                if entry.has_leader_term { number(entry.leader_term.get()) } else { Value::Null },
            ),
        ],
        entry.to_bytes(),
    ))
}

fn entry_fields(entry: &Entry) -> Value {
    let (number, name) = (entry.kind.as_u8(), entry_type(entry.kind));
    json!({ "type": number, "type_name": name, "data": binary(&entry.data) })
}

/// Replaces the hex data of the entries with descriptions, for human-readable output.
pub(super) fn describe_entries(
    decoded: &mut Decoded,
    message: &Message,
) -> Result<(), DecodeError> {
    let mut entries = EntryDescriber::default();
    let message = AppendEntry::decode(&message.bytes)?;
    let descriptions: Vec<Value> =
        message.entries.iter().map(|entry| entries.describe(&entry).into()).collect();
    decoded.fields.insert("entries".into(), descriptions.into());
    Ok(())
}

/// nats-server's name for an entry type.
fn entry_type(kind: EntryKind) -> String {
    let name = match kind {
        EntryKind::Normal => "Normal",
        EntryKind::OldSnapshot => "OldSnapshot",
        EntryKind::PeerState => "PeerState",
        EntryKind::AddPeer => "AddPeer",
        EntryKind::RemovePeer => "RemovePeer",
        EntryKind::LeaderTransfer => "LeaderTransfer",
        EntryKind::Snapshot => "Snapshot",
        EntryKind::Unknown(number) => return format!("Unknown [{number}]"),
    };
    name.to_owned()
}

pub(super) fn append_response(message: &Message) -> Outcome {
    let response = AppendResponse::decode(&message.bytes)?;
    Ok(Decoded::new(
        [
            ("term", number(response.term.get())),
            ("index", number(response.index.get())),
            ("peer", peer(Some(response.peer))),
            ("success", response.success.into()),
        ],
        response.to_bytes(),
    ))
}

pub(super) fn snapshot_request(message: &Message) -> Outcome {
    let request = SnapshotRequest::decode(&message.bytes)?;
    Ok(Decoded::new(
        [
            ("term", number(request.term.get())),
            ("index", number(request.index.get())),
            ("peer", peer(Some(request.peer))),
        ],
        request.to_bytes(),
    ))
}

pub(super) fn snapshot_transfer(message: &Message) -> Outcome {
    let transfer = SnapshotTransfer::decode(&message.bytes)?;
    let mut decoded = Decoded::new(
        [
            ("sender", peer(Some(transfer.sender))),
            ("term", number(transfer.term.get())),
            ("snapshot_index", number(transfer.snapshot.index.get())),
            ("snapshot_term", number(transfer.snapshot.term.get())),
            ("snapshot_bytes", number(transfer.snapshot.length)),
            ("snapshot_seal", binary(&transfer.snapshot.seal)),
        ],
        transfer.to_bytes(),
    );
    let says = match &transfer.says {
        TransferMessage::Offer { part } => vec![("says", "offers".into()), ("part", number(*part))],
        TransferMessage::Ask { offset, bytes } => {
            vec![("says", "asks".into()), ("offset", number(*offset)), ("bytes", number(*bytes))]
        }
        TransferMessage::Part { offset, bytes } => {
            vec![("says", "sends".into()), ("offset", number(*offset)), ("data", binary(bytes))]
        }
    };
    decoded.fields.extend(says.into_iter().map(|(name, value)| (name.to_owned(), value)));
    Ok(decoded)
}

pub(super) fn vote_request(message: &Message) -> Outcome {
    let request = VoteRequest::decode(&message.bytes)?;
    Ok(Decoded::new(
        [
            ("term", number(request.term.get())),
            ("last_term", number(request.last_term.get())),
            ("last_index", number(request.last_index.get())),
            ("candidate", peer(Some(request.candidate))),
        ],
        request.to_bytes(),
    ))
}

pub(super) fn record_request(message: &Message) -> Outcome {
    let request = RecordRequest::decode(&message.bytes)?;
    Ok(Decoded::new(
        [
            ("sender", peer(Some(request.sender))),
            ("index", number(request.index.get())),
            ("anchor_index", number(request.anchor_index.get())),
            ("anchor_term", number(request.anchor_term.get())),
        ],
        request.to_bytes(),
    ))
}

pub(super) fn vote_response(message: &Message) -> Outcome {
    let response = VoteResponse::decode(&message.bytes)?;
    Ok(Decoded::new(
        [
            ("term", number(response.term.get())),
            ("peer", peer(Some(response.peer))),
            ("granted", response.granted.into()),
            ("empty", response.empty.into()),
        ],
        response.to_bytes(),
    ))
}

pub(super) fn remove_peer(message: &Message) -> Outcome {
    let removed = NamedPeer::decode(&message.bytes)?;
    Ok(Decoded::new([("peer", peer(Some(removed.0)))], removed.to_bytes()))
}

pub(super) fn peer_state(message: &Message) -> Outcome {
    let state = PeerState::decode(&message.bytes, &limits())?;
    Ok(Decoded::new(
        [
            ("cluster_size", state.cluster_size.into()),
            ("domain_ext", state.domain.as_u16().into()),
            ("peers", list(state.peers.iter().map(|id| peer(Some(*id))))),
        ],
        state.to_bytes(),
    ))
}

pub(super) fn snapshot(message: &Message) -> Outcome {
    let Some(name) = &message.group else {
        return Err(DecodeError::Input("raft_snapshot: the group name is required".into()));
    };
    let group = GroupName::new(name.as_str())
        .map_err(|error| DecodeError::Input(format!("raft_snapshot: {error}")))?;
    let snapshot = RaftSnapshot::decode(&message.bytes, &group)?;
    Ok(Decoded::new(
        [
            ("group", name.as_str().into()),
            ("hash_key_is_sha256_of", name.as_str().into()),
            ("last_term", number(snapshot.last_term.get())),
            ("last_index", number(snapshot.last_index.get())),
            ("peer_state", binary(&snapshot.peer_state)),
            ("data", binary(&snapshot.data)),
        ],
        snapshot.to_bytes(&group),
    ))
}

pub(super) fn term_and_vote(message: &Message) -> Outcome {
    let file = TermAndVote::decode(&message.bytes)?;
    Ok(Decoded::new(
        [("term", number(file.term.get())), ("vote", peer(file.vote))],
        file.to_bytes(),
    ))
}

pub(super) fn raft_file(message: &Message) -> Outcome {
    // A peer state has 10 + 8 * peers bytes, so it never has this length.
    if message.bytes.len() == TERM_AND_VOTE_LEN {
        term_and_vote(message)
    } else {
        peer_state(message)
    }
}

/// The encoded length of a term and vote.
const TERM_AND_VOTE_LEN: usize = 16;

pub(super) fn subject(message: &Message) -> Outcome {
    let text_of = |token: subject::Token| text(&token);
    let subject = Subject::from_bytes(message.bytes.clone());
    let Some(kind) = subject::Kind::parse(&subject) else {
        return Err(DecodeError::Input(format!(
            "subject: {subject} is not a subject that peers use"
        )));
    };
    use subject::Kind;
    let (role, part, value) = match kind {
        Kind::AppendEntry(group) => ("append_entry", "group", group.as_str().into()),
        Kind::Vote(group) => ("vote", "group", group.as_str().into()),
        Kind::Proposal(group) => ("proposal", "group", group.as_str().into()),
        Kind::RemovePeer(group) => ("remove_peer", "group", group.as_str().into()),
        Kind::RaftReply(token) => ("raft_reply", "token", text_of(token)),
        Kind::RaftCatchup(token) => ("raft_catchup", "token", text_of(token)),
        Kind::RaftCatchupInParts(token) => ("raft_catchup_in_parts", "token", text_of(token)),
        Kind::CatchupProgress(token) => ("catchup_progress", "token", text_of(token)),
        Kind::Sync(token) => ("sync", "token", text_of(token)),
        Kind::SyncReply(token) => ("sync_reply", "token", text_of(token)),
        Kind::Comparison(token) => ("comparison", "token", text_of(token)),
        Kind::SyncAck { token, bytes } => {
            let bytes = bytes.map_or(Value::Null, number);
            return Ok(Decoded::new(
                [("role", "sync_ack".into()), ("token", text_of(token)), ("bytes", bytes)],
                message.bytes.clone(),
            ));
        }
        Kind::StreamInfo { account, stream } => {
            let parts = [("account", account.into()), ("stream", stream.into())];
            return Ok(of_account("stream_info", parts, message));
        }
        Kind::ConsumerInfo { account, stream, consumer } => {
            let parts = [
                ("account", account.into()),
                ("stream", stream.into()),
                ("consumer", consumer.into()),
            ];
            return Ok(of_account("consumer_info", parts, message));
        }
        Kind::ApiReply { domain, account, stream, consumer, token } => {
            let parts = [
                ("domain", domain.into()),
                ("account_hash", text_of(account)),
                ("stream", stream.into()),
                ("consumer", consumer.into()),
                ("token", text_of(token)),
            ];
            return Ok(of_account("api_reply", parts, message));
        }
        Kind::AccountUsage { account, server } => {
            let parts = [("account", account.into()), ("server", peer(Some(server)))];
            return Ok(of_account("account_usage", parts, message));
        }
        Kind::Report(report) => ("assignment_report", "report", format!("{report:?}").into()),
    };
    Ok(Decoded::new([("role", role.into()), (part, value)], message.bytes.clone()))
}

/// The fields of a subject that names an account.
fn of_account<const N: usize>(role: &str, parts: [(&str, Value); N], message: &Message) -> Decoded {
    let mut decoded = Decoded::new(parts, message.bytes.clone());
    decoded.fields.insert("role".into(), role.into());
    decoded
}
