//! What a member needs its owner to do.

use crate::ids::Index;
use crate::recovery::Incarnation;
use crate::recovery::alone::Entry;

/// A step of recovery that concerns the state machine or the whole replica. After any, the owner lets
/// the member settle again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    /// Nothing else: the member has taken a step by itself.
    Settle,
    /// Take a snapshot of the state machine.
    Snapshot,
    /// Read the whole store. Damage must show before the other copies are set aside.
    Rescan,
    /// The log has passed over a corrupt record, and may have more such gaps up to this one.
    NoteGap { through: Index },
    /// Give [`Raft::rebase`](crate::raft::Raft::rebase) the state, which is further than the log.
    Rebase,
    /// Give [`Member::accept_loss`](super::Member::accept_loss) this entry.
    AcceptLoss(Option<Entry>),
    /// Replace the member with one that starts from the same disk.
    Reopen,
    /// Set the data aside, and replace the member with an empty one in this incarnation.
    SetAside(Incarnation),
}
