//! Keeps the messages that consumers have read within their part of the node's memory.
//!
//! From half of that part, consumers read little. A large message cannot be read in pieces, so beyond
//! the whole part its consumers take turns.
//!
//! Invariant: a consumer waits only while another of the same shard and account holds messages. That one
//! runs again when it sends or drops them, and passes the turn on.

use alloc::collections::VecDeque;

use crate::ids::GroupId;
use crate::internal::allowances::Share;

/// The bytes from which memory is scarce without a budget.
const UNBUDGETED: u64 = 64 << 20;
/// This many messages that are not large fit the part.
const SMALL_MESSAGES: u64 = 512;

/// The memory of the dispatchers of one shard and account.
#[derive(Debug, Default)]
pub(super) struct ReadBudget {
    /// The bytes of messages that they hold.
    pub(super) held: u64,
    /// The consumers that wait to read a large message, each once.
    waiting: VecDeque<GroupId>,
    /// The consumer whose turn it is, until it has run.
    called: Option<GroupId>,
}

impl ReadBudget {
    /// Whether each consumer reads little, and only when it has nothing left to send.
    pub(super) fn is_scarce(&self, share: Option<Share>) -> bool {
        self.held > UNBUDGETED || share.is_some_and(|it| it.used > it.max / 2)
    }

    /// Whether a consumer may read a message of this size now. One whose client `is_waiting` is called later.
    pub(super) fn admit(
        &mut self,
        share: Option<Share>,
        consumer: GroupId,
        size: u64,
        is_waiting: bool,
    ) -> bool {
        if share.is_none_or(|it| size <= it.max / SMALL_MESSAGES) {
            return true;
        }
        if !is_waiting {
            return !self.is_scarce(share) && self.waiting.is_empty();
        }
        let has_turn =
            self.called == Some(consumer) || self.waiting.is_empty() && self.has_room(share);
        if !has_turn && !self.waiting.contains(&consumer) {
            self.waiting.push_back(consumer);
        }
        has_turn
    }

    /// Follows a consumer's run. Returns the consumer that must run, because it is its turn.
    pub(super) fn pass_turn(&mut self, share: Option<Share>, ran: GroupId) -> Option<GroupId> {
        self.called.take_if(|it| *it == ran);
        if self.called.is_some() || !self.has_room(share) {
            return None;
        }
        self.called = self.waiting.pop_front();
        self.called
    }

    pub(super) fn remove(&mut self, consumer: GroupId, held: u64) {
        self.held -= held;
        self.waiting.retain(|it| *it != consumer);
    }

    fn has_room(&self, share: Option<Share>) -> bool {
        self.held == 0 || share.is_none_or(|it| it.used < it.max)
    }
}
