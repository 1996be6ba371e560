//! The heartbeat between two nodes, which stands for all the groups that they share.

use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use crate::ids::{GroupName, Index, Term};

/// A node's heartbeat to one peer. Apart from `session`, it counts only if `echo` is current.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pulse {
    /// The sender's session with the recipient. It changes when the sender restarts or loses contact.
    pub session: u64,
    /// The recipient's session as the sender knows it; zero if it knows none.
    pub echo: u64,
    /// The number of the recipient's changes that the sender has received in these sessions.
    pub received: u64,
    /// The number of the sender's changes that precede `changes`.
    pub first: u64,
    /// Consecutive changes. The sender repeats them until they are received.
    pub changes: Vec<SleepChange>,
}

/// A group has fallen asleep or woken on the sender.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SleepChange {
    /// The group.
    pub group: GroupName,
    /// The term and last index with which the sender, its leader, sleeps; `None` if it woke.
    pub asleep_at: Option<(Term, Index)>,
}
