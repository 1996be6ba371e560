//! Divides the node's limits among its shards, between two rounds.

use super::Pool;
use crate::groups::costs::Held;
use crate::groups::{Groups, size_budget};
use crate::internal::turns::Turns;
use crate::ledger::Part;

/// The part of a `limit` for one of `count` shards. It keeps its `own` bytes, and gets an equal share of
/// what is not `used`, or gives up an equal share of the excess. The parts add up to the limit.
const fn part(limit: u64, used: u64, own: u64, count: u64) -> u64 {
    (own + limit.saturating_sub(used) / count)
        .saturating_sub(used.saturating_sub(limit).div_ceil(count))
}

impl Pool {
    /// Tells each shard what the others have taken of the node's limits.
    pub(super) fn share_totals(&mut self) {
        let (mut stored, mut uncounted, mut batches, mut scrub) = ([0; 2], 0, 0, Turns::default());
        for Groups { common, batches: own, .. } in self.groups_mut() {
            own.elsewhere = 0;
            stored = [0, 1].map(|at| stored[at] + common.occupancy.stored[at]);
            uncounted += common.occupancy.uncounted.len();
            batches += own.count();
            scrub = scrub.max(common.scrubs);
        }
        for Groups { common, batches: own, .. } in self.groups_mut() {
            common.occupancy.stored_elsewhere =
                [0, 1].map(|at| stored[at] - common.occupancy.stored[at]);
            common.occupancy.is_counting_elsewhere = uncounted > common.occupancy.uncounted.len();
            own.elsewhere = batches - own.count();
            common.scrubs = scrub;
        }
        self.share_memory();
    }

    /// Lets each shard borrow what the others leave of the memory, the catchup budget and the cache.
    fn share_memory(&mut self) {
        let (mut held, mut in_flight, mut cached) = (Held::default(), 0, 0);
        for Groups { memory, budget, out, .. } in self.groups_mut() {
            held = held + memory.own();
            in_flight += budget.total();
            cached += out.clients.recent.bytes();
        }
        let count = self.workers.len() as u64 + 1;
        for Groups { memory, budget, out, common, config, siblings, .. } in self.groups_mut() {
            memory.elsewhere = held - memory.own();
            memory.review(&mut common.allowed, &config.limits, siblings.is_home().then_some(out));
            let catchups = memory.limit(Part::Catchups, config.limits.stream_catchups_in_flight);
            size_budget(
                budget,
                part(catchups, in_flight, budget.total(), count).max(1),
                &config.limits,
            );
            let cache = common.options.clients.as_ref();
            let cache = cache.map_or(0, |clients| memory.limit(Part::Recent, clients.cache));
            let recent = &mut out.clients.recent;
            // A shard whose copies are never read again must not keep the others out.
            recent.resize(part(cache, cached, recent.bytes(), count).max(cache / count));
        }
    }
}
