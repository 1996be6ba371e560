//! The reasons for dropping a peer's message, and the checks on its sender.

use super::ChangeError;
use crate::ids::{Index, PeerId, Term};
use crate::wire::WireError;

/// The reason why a peer's message was dropped.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum DropReason {
    #[error(transparent)]
    Wire(#[from] WireError),
    #[error("{0} is not a member")]
    NotAMember(PeerId),
    #[error("the claimed sender {claimed} is not the actual sender")]
    NotTheSender { claimed: PeerId },
    #[error("{0} is not a member and is missing committed records")]
    Outdated(PeerId),
    #[error("the message names no sender")]
    NoSender,
    #[error("term {term} is implausibly far ahead of the current term {current}")]
    FarTerm { term: Term, current: Term },
    #[error("the log term {log} is higher than the sender's term {term}")]
    NewerLog { log: Term, term: Term },
    #[error("{0} is a second leader of this term, so this node steps down")]
    SecondLeader(PeerId),
    #[error("the message acknowledges record {index}, but the log ends at {last}")]
    NeverSent { index: Index, last: Index },
    #[error(transparent)]
    Change(#[from] ChangeError),
    #[error("the snapshot ends at {index}, which is already committed here")]
    OldSnapshot { index: Index },
}

/// Checks that the claimed sender matches the sender known to the transport, if any.
pub(super) fn check_identity(from: Option<PeerId>, claimed: PeerId) -> Result<PeerId, DropReason> {
    if from.is_some_and(|from| from != claimed) {
        return Err(DropReason::NotTheSender { claimed });
    }
    Ok(claimed)
}
