//! The kind of a message by the subject that it came on.

use bytes::Bytes;
use jetwake::subject::{Kind, Subject};
use jetwake::wire::{AppendResponse, Comparison, SnapshotRequest, SnapshotTransfer};

use super::DecodeError;

/// The kind of a message between peers.
pub(super) fn kind_of(subject: &str, bytes: &Bytes) -> Result<&'static str, DecodeError> {
    let parsed = Subject::from(subject.to_owned());
    Kind::borrowed(&parsed).map(|kind| kind_on(&kind, bytes)).ok_or_else(|| {
        DecodeError::Input(format!("{subject}: not a subject that peers use among themselves"))
    })
}

/// The kind of a message on a subject of this kind.
pub(super) fn kind_on<G, N>(subject: &Kind<G, N>, bytes: &Bytes) -> &'static str {
    let inbox = matches!(
        subject,
        Kind::RaftReply(_) | Kind::RaftCatchupInParts(_) | Kind::CatchupProgress(_)
    );
    // An answer may begin like one, as it begins with a term.
    if inbox && SnapshotTransfer::is_one(bytes) && bytes.len() != AppendResponse::LEN {
        return "snapshot_transfer";
    }
    match subject {
        Kind::AppendEntry(_) | Kind::RaftCatchup(_) | Kind::RaftCatchupInParts(_) => "append_entry",
        Kind::Vote(_) => "vote_request",
        Kind::Proposal(_) => "entry",
        Kind::RemovePeer(_) => "remove_peer",
        // All of these come to the same sort of inbox; only their sizes tell them apart.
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
