//! Decoders for Raft messages, Raft files and peer subjects.

use jetwake::ids::GroupName;
use jetwake::internals::wire::RecordRequest;
use jetwake::internals::wire::resend::Resend;
use jetwake::subject::{self, Subject};
use jetwake::wire::{
    AppendEntry, AppendResponse, Entry, EntryKind, NamedPeer, PeerState, RaftSnapshot,
    SnapshotRequest, SnapshotTransfer, TermAndVote, TransferMessage, VoteRequest, VoteResponse,
};
use serde_json::{Value, json};

use super::DecodeError;
use super::entries::EntryDescriber;
use super::fields::{Decoded, binary, list, number, peer, text};
use super::kinds::{Message, Outcome};
use super::limits::limits;

pub(super) fn append_entry(message: &Message) -> Outcome {
    let entry = AppendEntry::decode(&message.bytes)?;
    let entries: Vec<Value> = entry.entries.iter().map(|entry| entry_fields(&entry)).collect();
    Ok(Decoded::new(entry.to_bytes())
        .with("leader", peer(entry.leader))
        .with("term", number(entry.term.get()))
        .with("commit", number(entry.commit.get()))
        .with("pterm", number(entry.previous_term.get()))
        .with("pindex", number(entry.previous_index.get()))
        .with("entries", entries)
        // Servers before 2.11 omit this field.
        .with("lterm", entry.has_leader_term.then(|| number(entry.leader_term.get()))))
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
    Ok(Decoded::new(response.to_bytes())
        .with("term", number(response.term.get()))
        .with("index", number(response.index.get()))
        .with("peer", peer(Some(response.peer)))
        .with("success", response.success))
}

pub(super) fn snapshot_request(message: &Message) -> Outcome {
    let request = SnapshotRequest::decode(&message.bytes)?;
    Ok(Decoded::new(request.to_bytes())
        .with("term", number(request.term.get()))
        .with("index", number(request.index.get()))
        .with("peer", peer(Some(request.peer))))
}

pub(super) fn snapshot_transfer(message: &Message) -> Outcome {
    let transfer = SnapshotTransfer::decode(&message.bytes)?;
    let decoded = Decoded::new(transfer.to_bytes())
        .with("sender", peer(Some(transfer.sender)))
        .with("term", number(transfer.term.get()))
        .with("snapshot_index", number(transfer.snapshot.index.get()))
        .with("snapshot_term", number(transfer.snapshot.term.get()))
        .with("snapshot_bytes", number(transfer.snapshot.length))
        .with("snapshot_seal", binary(&transfer.snapshot.seal));
    Ok(match &transfer.body {
        TransferMessage::Offer { part } => {
            decoded.with("says", "offers").with("part", number(*part))
        }
        TransferMessage::Request { offset, bytes } => decoded
            .with("says", "asks")
            .with("offset", number(*offset))
            .with("bytes", number(*bytes)),
        TransferMessage::Part { offset, bytes } => decoded
            .with("says", "sends")
            .with("offset", number(*offset))
            .with("data", binary(bytes)),
    })
}

pub(super) fn vote_request(message: &Message) -> Outcome {
    let request = VoteRequest::decode(&message.bytes)?;
    Ok(Decoded::new(request.to_bytes())
        .with("term", number(request.term.get()))
        .with("last_term", number(request.last_term.get()))
        .with("last_index", number(request.last_index.get()))
        .with("candidate", peer(Some(request.candidate))))
}

pub(super) fn record_request(message: &Message) -> Outcome {
    let request = RecordRequest::decode(&message.bytes)?;
    Ok(Decoded::new(request.to_bytes())
        .with("sender", peer(Some(request.sender)))
        .with("index", number(request.index.get()))
        .with("anchor_index", number(request.anchor_index.get()))
        .with("anchor_term", number(request.anchor_term.get())))
}

pub(super) fn resend(message: &Message) -> Outcome {
    let resend = Resend::decode(&message.bytes)?;
    Ok(Decoded::new(resend.to_bytes()).with("message", json!(resend)))
}

pub(super) fn vote_response(message: &Message) -> Outcome {
    let response = VoteResponse::decode(&message.bytes)?;
    Ok(Decoded::new(response.to_bytes())
        .with("term", number(response.term.get()))
        .with("peer", peer(Some(response.peer)))
        .with("granted", response.granted)
        .with("empty", response.empty))
}

pub(super) fn remove_peer(message: &Message) -> Outcome {
    let removed = NamedPeer::decode(&message.bytes)?;
    Ok(Decoded::new(removed.to_bytes()).with("peer", peer(Some(removed.0))))
}

pub(super) fn peer_state(message: &Message) -> Outcome {
    let state = PeerState::decode(&message.bytes, &limits())?;
    Ok(Decoded::new(state.to_bytes())
        .with("cluster_size", state.cluster_size)
        .with("domain_ext", state.domain.as_u16())
        .with("peers", list(state.peers.iter().map(|id| peer(Some(*id))))))
}

pub(super) fn snapshot(message: &Message) -> Outcome {
    let Some(name) = &message.group else {
        return Err(DecodeError::Input("raft_snapshot: the group name is required".into()));
    };
    let group = GroupName::new(name.as_str())
        .map_err(|error| DecodeError::Input(format!("raft_snapshot: {error}")))?;
    let snapshot = RaftSnapshot::decode(&message.bytes, &group)?;
    Ok(Decoded::new(snapshot.to_bytes(&group))
        .with("group", name.as_str())
        .with("hash_key_is_sha256_of", name.as_str())
        .with("last_term", number(snapshot.last_term.get()))
        .with("last_index", number(snapshot.last_index.get()))
        .with("peer_state", binary(&snapshot.peer_state))
        .with("data", binary(&snapshot.data)))
}

pub(super) fn term_and_vote(message: &Message) -> Outcome {
    let file = TermAndVote::decode(&message.bytes)?;
    Ok(Decoded::new(file.to_bytes())
        .with("term", number(file.term.get()))
        .with("vote", peer(file.vote)))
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
    let role = |role: &str| Decoded::new(message.bytes.clone()).with("role", role);
    Ok(match kind {
        Kind::AppendEntry(group) => role("append_entry").with("group", group.as_str()),
        Kind::Vote(group) => role("vote").with("group", group.as_str()),
        Kind::Proposal(group) => role("proposal").with("group", group.as_str()),
        Kind::RemovePeer(group) => role("remove_peer").with("group", group.as_str()),
        Kind::RaftReply(token) => role("raft_reply").with("token", text_of(token)),
        Kind::RaftCatchup(token) => role("raft_catchup").with("token", text_of(token)),
        Kind::RaftCatchupInParts(token) => {
            role("raft_catchup_in_parts").with("token", text_of(token))
        }
        Kind::CatchupProgress(token) => role("catchup_progress").with("token", text_of(token)),
        Kind::Sync(token) => role("sync").with("token", text_of(token)),
        Kind::SyncReply(token) => role("sync_reply").with("token", text_of(token)),
        Kind::Comparison(token) => role("comparison").with("token", text_of(token)),
        Kind::SyncAck { token, bytes } => {
            role("sync_ack").with("token", text_of(token)).with("bytes", bytes.map(number))
        }
        Kind::StreamInfo { account, stream } => {
            role("stream_info").with("account", account).with("stream", stream)
        }
        Kind::ConsumerInfo { account, stream, consumer } => role("consumer_info")
            .with("account", account)
            .with("stream", stream)
            .with("consumer", consumer),
        Kind::ApiReply { domain, account, stream, consumer, token } => role("api_reply")
            .with("domain", domain)
            .with("account_hash", text_of(account))
            .with("stream", stream)
            .with("consumer", consumer)
            .with("token", text_of(token)),
        Kind::AccountUsage { account, server } => {
            role("account_usage").with("account", account).with("server", peer(Some(server)))
        }
        Kind::Report(report) => role("assignment_report").with("report", format!("{report:?}")),
    })
}
