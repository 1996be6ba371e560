//! Charges a stream's stored bytes, and those in flight, to its node and its account.

use super::group::Group;
use crate::internal::context::Context;
use crate::internal::usage::Usage;
use crate::internal::usage::arrivals::near_limits;
use crate::wire::StorageType;

/// The accounting of one step of a stream.
#[derive(Clone, Copy)]
pub(super) struct Charge {
    /// The stream's bytes before the step, in memory and in files.
    before: [u64; 2],
    /// Whether one of the node's limits is near.
    is_near: bool,
}

impl Charge {
    /// Tells the context what the other streams have in flight. Returns `None` for any other group.
    #[inline]
    pub(super) fn begin(
        usage: &mut Usage,
        group: &mut Group,
        context: &mut Context<'_>,
    ) -> Option<Self> {
        let (account, stored) = (group.account, context.stored);
        let at = usize::from(group.stream()?.config().storage == StorageType::File);
        let is_near = near_limits(stored, context.limits, context.common)[at];
        // A stream counts its own publishes.
        if group.arriving != [0; 2] {
            usage.set_arriving(account, &mut group.arriving, [0; 2]);
        }
        if usage.is_metering() {
            let (stream, limit) = (group.stream()?, context.limits.account_bytes.get());
            usage.count_in_tier(account, group.id, Some((stream.config(), group.charged)));
            usage.set_in_flight(account, group.id, None);
            context.stored =
                usage.stored_for(account, stream.config(), stream.stored_bytes(), limit);
        }
        let common = &mut *context.common;
        (common.arriving.bytes, common.arriving.has_ample_room) =
            (usage.arrivals.node, !is_near && !usage.is_metering());
        common.arriving.concerns_account =
            !common.arriving.has_ample_room && usage.has_arrivals(account, group.id);
        if common.arriving.concerns_account {
            let expected = stored.account.saturating_add(usage.arrivals.of(account));
            context.stored.account = context.stored.account.max(expected);
        }
        Some(Self { before: group.charged, is_near })
    }

    /// Counts the stream's publishes in flight, if a limit is near or a quota applies.
    #[inline]
    pub(super) fn count_in_flight(self, usage: &mut Usage, group: &mut Group) {
        if (self.is_near || usage.is_metering())
            && let (account, id) = (group.account, group.id)
            && let Some(stream) = group.stream_mut()
        {
            let growth = stream.publisher().map_or(0, |it| it.growth_in_flight());
            usage.set_in_flight(account, id, Some((stream.config(), growth)));
            let mut arriving = [0; 2];
            if self.is_near {
                arriving[usize::from(stream.config().storage == StorageType::File)] = growth;
            }
            usage.set_arriving(account, &mut group.arriving, arriving);
        }
    }

    /// Ends a step that may have stored or removed messages.
    pub(super) fn end(self, usage: &mut Usage, group: &mut Group, context: &mut Context<'_>) {
        self.count_in_flight(usage, group);
        count_stored(group, context);
        usage.changed_by_type(group.account, self.before, group.charged);
        if usage.is_metering() {
            let stream = group.stream().map(|stream| (stream.config(), group.charged));
            usage.count_in_tier(group.account, group.id, stream);
        }
    }
}

/// Adds a stream's growth to the context, for the publishes that the same step still checks.
#[inline]
pub(super) fn count_stored(group: &mut Group, context: &mut Context<'_>) {
    let after = group.stored_by_type();
    let before = core::mem::replace(&mut group.charged, after);
    if before != after {
        context.common.occupancy.count_stored(before, after);
        let (before, after) = (before.iter().sum::<u64>(), after.iter().sum::<u64>());
        let stored = &mut context.stored;
        stored.node = (stored.node + after).saturating_sub(before);
        // An account may be further above its quota than the context shows.
        stored.account = stored.account.saturating_add(after.saturating_sub(before));
    }
}
