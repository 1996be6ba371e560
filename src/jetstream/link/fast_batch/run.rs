//! Proposes consecutive messages of a fast batch under one request.
//!
//! Invariant: a run has no headers, and directly follows a message with a request of its own in the
//! log. The stream therefore stores all of the run if it stores that message, and the response to
//! the run's last message stands for the others.

use super::{Member, SUFFIX, digits};
use crate::event::ClientMessage;
use crate::groups::Groups;
use crate::ids::{GroupId, RequestId};
use crate::jetstream::link::{Link, weight};

/// The end of the reply subject of a message that neither begins nor ends its batch.
const APPEND: &[u8] = b".1.$FI";

/// The last request of a batch.
#[derive(Debug)]
pub(super) struct Run {
    pub(super) last: Member,
    request: RequestId,
    /// The number of messages that may still join the request. It ends with a window, whose
    /// acknowledgement must not wait for later messages.
    room: u64,
    /// The length of the reply subjects up to the number.
    prefix: usize,
}

impl Run {
    /// A message that was proposed alone, and has this reply subject.
    pub(super) fn after(last: Member, request: RequestId, reply: &[u8]) -> Option<Self> {
        let prefix = reply.strip_suffix(SUFFIX)?.rsplitn(3, |byte| *byte == b'.').nth(2)?.len() + 1;
        Some(Self { last, request, room: 0, prefix })
    }
}

impl Link {
    /// Proposes a message if it simply continues the last fast batch. Otherwise returns false, and
    /// changes nothing.
    #[inline]
    pub(crate) fn extend_fast_batch(
        &mut self,
        groups: &mut Groups,
        group: GroupId,
        message: &mut ClientMessage,
    ) -> bool {
        let (backlog, weight) = (self.backlog(), weight(message));
        let Some(run) = self.batches.run.as_mut().filter(|_| message.header.is_empty()) else {
            return false;
        };
        let Some(batch) = self.batches.batches.get_mut(&run.last.batch) else { return false };
        let prefix = batch.reply.get(..run.prefix);
        let number = prefix.and_then(|it| message.reply.strip_prefix(it)?.strip_suffix(APPEND));
        let Some(number) = number.and_then(digits).filter(|number| *number < u64::MAX) else {
            return false;
        };
        let is_next = batch.group == group
            && batch.taken == run.last.number
            && number == batch.taken + 1
            && !batch.ending
            && batch.undecided.is_none()
            && batch.queue.is_empty();
        let fits = backlog + weight <= self.options.backlog.get()
            && groups.out.clients.max_payload().is_some_and(|max| message.size() <= max);
        let request = if run.room > 0 { run.request } else { self.pending.next_id() };
        let parts = (&message.subject[..], &message.payload[..]);
        if !is_next || !fits || !groups.propose_next_in_batch(group, (run.request, request), parts)
        {
            return false;
        }
        if run.room == 0 {
            run.room = batch.window - batch.taken.saturating_sub(batch.acknowledged) % batch.window;
            batch.unanswered += 1;
        }
        (run.last.number, run.request, run.room) = (number, request, run.room - 1);
        self.pending.extend(request, run.last, weight);
        (batch.taken, batch.until) = (number, groups.now + groups.config.limits.batch_time);
        core::mem::swap(&mut batch.reply, &mut message.reply);
        true
    }
}
