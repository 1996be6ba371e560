//! Keeps a leader's publishes within the storage limits of its node and its account.
//!
//! What a message evicts is only [estimated](super::evictions) until it is applied. So a publish that may
//! not fit beside those in flight is *held* until they are applied, and later ones wait behind it. So is
//! one that [depends on a removal](super::pending_removals).

use alloc::collections::VecDeque;

use super::batch::Published;
use super::checks::Checks;
use super::counter::Waiting;
use super::{Part, Proposal, Publisher, header};
use crate::ids::RequestId;
use crate::internal::context::Context;
use crate::stream::contents::Contents;
use crate::stream::index::StreamIndex;
use crate::stream::retention::limits::{RetentionLimits, allows_rollups};
use crate::stream::space::NoSpace;
use crate::time::{Duration, Time};
use crate::wire::{ApiError, RetentionPolicy, StorageType, StreamConfig};

/// The longest wait for other groups, which may have lost their quorum.
const MAX_WAIT: Duration = Duration::from_secs(1);
/// The interval at which a stream checks for room meanwhile.
const RETRY_DELAY: Duration = Duration::from_millis(5);

/// The longest wait for a removal. Clients time out after five seconds.
const MAX_REMOVAL_WAIT: Duration = Duration::from_secs(4);

/// The stored message in whose place a new one comes. The limits under which it counts do not refuse
/// the new one, or a full queue could never drain.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Replaced {
    /// Whether it counts towards the same quota of the account.
    pub(crate) in_account: bool,
    /// Whether it takes the same kind of storage on this node.
    pub(crate) on_node: bool,
    /// Its size if it is in the same stream, and otherwise zero.
    pub(crate) in_stream: u64,
}

impl Replaced {
    pub(crate) const NOTHING: Self = Self { in_account: false, on_node: false, in_stream: 0 };

    /// The last firing of a schedule removes it. The message of a source subject may be larger.
    pub(super) fn by_firing(index: &StreamIndex, schedule: &[u8], firing: &Published) -> Self {
        let next = header::field(&firing.header, header::SCHEDULE_NEXT);
        let size =
            index.last_of(schedule).and_then(|it| index.max_size_of(it)).map_or(0, u64::from);
        let length = (firing.header.len() + firing.payload.len()) as u64;
        match next == Some(header::SCHEDULE_DONE.as_bytes()) && length <= size {
            true => Self { in_account: true, on_node: true, in_stream: size },
            false => Self::NOTHING,
        }
    }
}

/// The held publishes of one leadership.
#[derive(Debug, Default)]
pub(super) struct Held {
    queue: VecDeque<(RequestId, Published)>,
    bytes: u64,
    /// While the first waits for other groups or for a removal, the time of the next check.
    retry_at: Option<Time>,
    /// The beginning of that wait. It also counts for the later publishes that find no room.
    since: Option<Time>,
    /// Whether the first waits for a removal.
    pub(super) awaits_removal: bool,
}

impl Held {
    pub(super) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    pub(super) const fn deadline(&self) -> Option<Time> {
        self.retry_at
    }

    pub(super) fn release_memory(&mut self) {
        self.queue.shrink_to_fit();
    }

    /// The requests to fail when the leadership ends.
    pub(super) fn into_requests(self) -> impl Iterator<Item = RequestId> {
        self.queue.into_iter().map(|(request, _)| request)
    }
}

/// What a held publish waits for.
enum Awaited {
    /// Its stream's publishes in flight.
    Own,
    /// Those of other streams, or the meta group's barrier before a removal of messages without interest.
    OtherGroups,
    Removal,
}

/// Whether the node is full once a stream has grown by `own` bytes. The last message may cross its limits.
#[inline]
fn fills_node(context: &Context<'_>, storage: StorageType, own: u64) -> bool {
    let [memory, files] = context.common.arriving.bytes;
    let of_type = own + if storage == StorageType::File { files } else { memory };
    NoSpace::check_capacity(context, storage, of_type).is_err()
        || context.stored.node.saturating_add(own + memory + files)
            >= context.limits.stored_bytes.get()
}

/// The part of the `added` bytes by which a stream can still grow.
fn within_max_bytes(config: &StreamConfig, contents: &Contents, added: u64) -> u64 {
    let max = RetentionLimits::of(config).bytes.unwrap_or(u64::MAX);
    added.min(max.saturating_sub(contents.index.bytes()))
}

const fn exceeds_account(context: &Context<'_>, own: u64) -> bool {
    context.stored.account.saturating_add(own) > context.limits.account_bytes.get()
}

impl Checks<'_> {
    /// Checks that the node and the account have room for a message.
    #[inline]
    pub(super) fn check_space(&self, context: &Context<'_>, length: u64) -> Result<(), ApiError> {
        // An empty message takes space too.
        let length = length.max(1);
        self.check_space_after(context, (0, 0), (length, 0)).or_else(|error| {
            let evicted = self.evicted_by_count().ok_or(error)?;
            self.check_space_after(context, (0, 0), (length, evicted))
        })
    }

    /// Checks that the node and the account have room for what stays of an atomic batch.
    pub(super) fn check_batch_space(
        &self,
        context: &Context<'_>,
        parts: &[Part],
    ) -> Result<(), ApiError> {
        let sum = |parts: &[Part]| {
            let flights = || parts.iter().map(|part| &part.flight);
            (flights().map(|it| it.bytes).sum(), flights().map(|it| u64::from(it.evicts)).sum())
        };
        let (added, evicted): (u64, u64) = sum(parts);
        let growth = within_max_bytes(self.config, self.contents, added.saturating_sub(evicted));
        self.check_batch_memory(context, (parts.len() as u64, growth))?;
        let (earlier, last) = parts.split_at(parts.len().saturating_sub(1));
        self.check_space_after(context, sum(earlier), sum(last))
    }

    /// Checks the room for a message. The first pair of byte counts is for the earlier messages of its batch.
    #[inline]
    fn check_space_after(
        &self,
        context: &Context<'_>,
        (added, evicted): (u64, u64),
        (adds, evicts): (u64, u64),
    ) -> Result<(), ApiError> {
        let added = self.leadership.bytes() + added;
        let evicted = self.leadership.evicted.bytes + evicted;
        let growth = |added: u64, evicted| {
            within_max_bytes(self.config, self.contents, added.saturating_sub(evicted))
        };
        let lacks_disk = self.contents.quorum_lacks_room || context.common.occupancy.disk_full;
        if lacks_disk && self.config.storage == StorageType::File
            || !self.replaced.on_node
                && fills_node(context, self.config.storage, growth(added, evicted))
        {
            return Err(ApiError::INSUFFICIENT_RESOURCES);
        }
        if !self.replaced.in_account
            && exceeds_account(context, growth(added.saturating_add(adds), evicted + evicts))
        {
            return Err(ApiError::ACCOUNT_RESOURCES_EXCEEDED);
        }
        Ok(())
    }
}

impl Publisher<'_> {
    /// An estimate of how much the publishes in flight make the stream grow.
    pub(crate) fn growth_in_flight(&self) -> u64 {
        self.max_growth(self.leadership.bytes().saturating_sub(self.leadership.evicted.bytes))
    }

    fn max_growth(&self, added: u64) -> u64 {
        within_max_bytes(self.config, self.contents, added)
    }

    /// Whether a new publish with these [needs](Self::needs) must be held.
    #[inline]
    pub(super) fn must_hold(&self, context: &Context<'_>, needs: (u64, u64)) -> bool {
        !self.leadership.held.queue.is_empty()
            || !context.common.arriving.has_ample_room && self.awaited(context, needs).is_some()
    }

    /// Whether a copy must wait until those in flight are applied.
    #[inline]
    pub(super) fn must_delay_copy(&self, context: &Context<'_>, length: usize) -> bool {
        !context.common.arriving.has_ample_room
            && matches!(self.awaited(context, (0, length as u64)), Some(Awaited::Own))
    }

    /// The bytes of the batch that a message commits, and those of its own header and payload.
    fn needs(&self, Published { header, payload, .. }: &Published) -> (u64, u64) {
        (self.leadership.batches.committed_by(header), header.len() as u64 + payload.len() as u64)
    }

    fn awaited(&self, context: &Context<'_>, (batch, length): (u64, u64)) -> Option<Awaited> {
        let (config, limits) = (self.config, RetentionLimits::of(self.config));
        let evicts = limits.messages.or(limits.per_subject).is_some()
            || allows_rollups(config)
            || config.retention == RetentionPolicy::Interest;
        // Such a stream takes only half of the room, because the other streams rely on its estimates.
        let (in_flight, unwanted) = (self.leadership.bytes(), self.unwanted_bytes());
        let own = unwanted + batch + in_flight * if evicts { 2 } else { 1 };
        let of_node = fills_node(context, config.storage, self.max_growth(own));
        let of_account = exceeds_account(context, self.max_growth(own + length.max(1)));
        if (of_node || of_account) && evicts && in_flight > 0 {
            return Some(Awaited::Own);
        }
        let of_others = (of_node || of_account) && unwanted > 0
            || of_node && context.common.arriving.bytes != [0; 2]
            || of_account && context.common.arriving.concerns_account;
        of_others.then_some(Awaited::OtherGroups)
    }

    /// Returns the proposal of a message, unless it waits or its client already has the response.
    pub(in crate::stream) fn publish(
        &mut self,
        context: &mut Context<'_>,
        request: RequestId,
        message: Published,
    ) -> Option<Proposal> {
        if !self.must_hold(context, self.needs(&message)) && !self.awaits_removal(context, &message)
        {
            return self.admit(context, request, message);
        }
        let Held { queue, bytes, .. } = &mut self.leadership.held;
        if queue.len() < context.limits.publishes_in_flight
            && *bytes < context.limits.proposals_waiting.get()
        {
            *bytes += message.bytes();
            queue.push_back((request, message));
        } else {
            let refused = Waiting::Message(request, message);
            self.replies.refuse(context, &refused, ApiError::INSUFFICIENT_RESOURCES);
        }
        None
    }

    /// The proposal of the next held publish that may go on. Refuses those that do not fit.
    pub(super) fn next_held(&mut self, context: &mut Context<'_>) -> Option<Proposal> {
        self.leadership.held.retry_at = None;
        self.leadership.held.awaits_removal = false;
        loop {
            let Some((_, first)) = self.leadership.held.queue.front().cloned() else {
                self.leadership.held.since = None;
                return None;
            };
            let awaited = self
                .awaited(context, self.needs(&first))
                .or_else(|| self.awaits_removal(context, &first).then_some(Awaited::Removal));
            let (held, now) = (&mut self.leadership.held, context.now);
            let waited = now.since(held.since.unwrap_or(now));
            match awaited {
                Some(Awaited::Own) => return None,
                Some(Awaited::OtherGroups) if waited >= MAX_WAIT => {}
                Some(Awaited::Removal) if waited >= MAX_REMOVAL_WAIT => {}
                Some(awaited) => {
                    held.since.get_or_insert(now);
                    held.retry_at = Some(now + RETRY_DELAY);
                    held.awaits_removal = matches!(awaited, Awaited::Removal);
                    return None;
                }
                None => held.since = None,
            }
            let (request, message) = held.queue.pop_front()?;
            held.bytes -= message.bytes();
            if let Some(proposal) = self.admit(context, request, message) {
                return Some(proposal);
            }
        }
    }
}
