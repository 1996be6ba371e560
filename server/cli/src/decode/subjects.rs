//! Infers the kind of a message from its subject.

use bytes::Bytes;
use jetwake::internals::wire::RecordRequest;
use jetwake::internals::wire::control::Channel;
use jetwake::internals::wire::resend::Resend;
use jetwake::subject::{Kind, Subject};
use jetwake::wire::{AppendResponse, Comparison, SnapshotRequest, SnapshotTransfer};

use super::DecodeError;

/// The kind of a message on `subject`, which must be one that peers use.
pub(super) fn kind_of(subject: &str, bytes: &Bytes) -> Result<&'static str, DecodeError> {
    let parsed = Subject::from(subject.to_owned());
    Kind::borrowed(&parsed)
        .map(|kind| kind_on(&kind, bytes))
        .or_else(|| Channel::of(subject.as_bytes()).map(Channel::format))
        .ok_or_else(|| DecodeError::Input(format!("{subject}: not a subject that peers use")))
}

/// The kind of a message on an already parsed subject.
pub(super) fn kind_on<G, N>(subject: &Kind<G, N>, bytes: &Bytes) -> &'static str {
    let inbox = matches!(
        subject,
        Kind::RaftReply(_) | Kind::RaftCatchupInParts(_) | Kind::CatchupProgress(_)
    );
    // An append response starts with a term, which can look like the start of a transfer.
    if inbox && SnapshotTransfer::is_one(bytes) && bytes.len() != AppendResponse::LEN {
        return "snapshot_transfer";
    }
    match subject {
        Kind::RaftCatchup(_)
        | Kind::RaftCatchupInParts(_)
        | Kind::CatchupProgress(_)
        | Kind::SyncReply(_)
        | Kind::SyncAck { .. }
            if Resend::is_one(bytes) =>
        {
            "resend"
        }
        Kind::AppendEntry(_) | Kind::RaftCatchup(_) | Kind::RaftCatchupInParts(_) => "append_entry",
        Kind::Vote(_) if RecordRequest::is_one(bytes) => "record_request",
        Kind::Vote(_) => "vote_request",
        Kind::Proposal(_) => "entry",
        Kind::RemovePeer(_) => "remove_peer",
        // These share one form of inbox, and only their lengths distinguish them.
        Kind::RaftReply(_) => match bytes.len() {
            AppendResponse::LEN => "append_entry_response",
            SnapshotRequest::LEN => "snapshot_request",
            ..=AppendResponse::LEN => "vote_response",
            _ => "append_entry",
        },
        Kind::CatchupProgress(_) => "append_entry_response",
        Kind::Sync(_) => "sync_request",
        Kind::SyncReply(_) if Comparison::is_one(bytes) => "comparison",
        Kind::SyncReply(_) | Kind::ApiReply { .. } => "catchup_message",
        Kind::SyncAck { .. } => "catchup_ack",
        Kind::Comparison(_) => "comparison",
        Kind::StreamInfo { .. } | Kind::ConsumerInfo { .. } => "info_request",
        Kind::AccountUsage { .. } => "account_usage",
        Kind::Report(_) => "assignment_report",
    }
}
