//! Keeps the messages that consumers have read within their part of the node's memory.
//!
//! From half of that part, consumers read little. A large message cannot be read in pieces, so beyond
//! the whole part its consumers take turns. They also wait in line while the clients' output has no room.
//!
//! Invariant: a consumer waits only for that room, or while another of the same shard and account holds
//! messages. That one runs again when it sends or drops them, and passes the turn on.

use alloc::collections::VecDeque;

use crate::ids::GroupId;
use crate::internal::allowances::Allowances;
use crate::internal::common::Common;
use crate::internal::outbox::Outbox;

/// The bytes from which memory is scarce without a budget.
const UNBUDGETED: u64 = 64 << 20;

/// What the node's memory and the clients' output allow now.
#[derive(Clone, Copy, Debug)]
pub(super) struct Supply {
    allowed: Allowances,
    has_room: bool,
    /// Whether each client gets its own credit in place of that room.
    is_rationed: bool,
}

impl Supply {
    pub(super) fn of(common: &Common, out: &Outbox) -> Self {
        let (has_room, is_rationed) = (out.clients.has_room(), out.clients.credits.is_some());
        Self { allowed: common.allowed, has_room, is_rationed }
    }
}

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
    pub(super) fn is_scarce(&self, supply: Supply) -> bool {
        self.held > UNBUDGETED
            || supply.allowed.reads.is_some_and(|it| it.used > it.max / 2 || !supply.has_room)
    }

    /// Whether a consumer may keep a message of this size that it cannot send yet.
    pub(super) fn lets_keep(&self, supply: Supply, size: u64) -> bool {
        !supply.allowed.is_large(size) || !self.is_scarce(supply) && self.waiting.is_empty()
    }

    /// Whether a consumer may read a message of this size now. One whose client `is_waiting` is called later.
    pub(super) fn admit(
        &mut self,
        supply: Supply,
        consumer: GroupId,
        size: u64,
        is_waiting: bool,
    ) -> bool {
        if !is_waiting || !supply.allowed.is_large(size) {
            return self.lets_keep(supply, size);
        }
        let has_turn =
            self.called == Some(consumer) || self.waiting.is_empty() && self.has_room(supply);
        if !has_turn && !self.waiting.contains(&consumer) {
            self.waiting.push_back(consumer);
        }
        has_turn
    }

    /// Follows a consumer's run. Returns the consumer that must run, because it is its turn.
    pub(super) fn pass_turn(&mut self, supply: Supply, ran: GroupId) -> Option<GroupId> {
        self.called.take_if(|it| *it == ran);
        self.call_next(supply)
    }

    /// Starts the next turn if there is room for it, and returns its consumer.
    pub(super) fn call_next(&mut self, supply: Supply) -> Option<GroupId> {
        if self.called.is_some() || !self.has_room(supply) {
            return None;
        }
        self.called = self.waiting.pop_front();
        self.called
    }

    pub(super) fn remove(&mut self, consumer: GroupId, held: u64) {
        self.held -= held;
        self.waiting.retain(|it| *it != consumer);
    }

    fn has_room(&self, supply: Supply) -> bool {
        let Some(share) = supply.allowed.reads else { return true };
        (supply.has_room || supply.is_rationed) && (self.held == 0 || share.used < share.max)
    }
}
