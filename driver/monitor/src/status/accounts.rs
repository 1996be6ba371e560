//! Finds the accounts that are about to reach a limit on bytes, or have.
//!
//! Invariant: an account is not full if its streams' own limits keep it within its limit.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::report::{Figures, Report};

/// The part of a limit from which an account is full. It refuses a message that would exceed the
/// limit, so it seldom uses all of it.
const FULL_PERCENT: u64 = 90;

/// An account's limits on the bytes of its messages.
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct AccountLimits {
    /// In memory, in the whole cluster.
    pub max_memory: Option<u64>,
    /// In files, in the whole cluster.
    pub max_file: Option<u64>,
    /// In both, on each server.
    pub max_bytes: Option<u64>,
}

/// The size of some replicas of streams.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
struct Size {
    bytes: u64,
    /// The bytes that their own limits allow.
    most: u64,
}

impl Size {
    const fn plus(self, other: Self) -> Self {
        Self {
            bytes: self.bytes.saturating_add(other.bytes),
            most: self.most.saturating_add(other.most),
        }
    }

    /// The part of a limit that is used, if the replicas can exceed it.
    fn percent_of(self, limit: Option<u64>) -> Option<u64> {
        let limit = limit.filter(|limit| self.most > *limit)?;
        Some(self.bytes.saturating_mul(100).checked_div(limit).unwrap_or(100))
    }
}

/// An account's replicas on one server.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(super) struct Usage {
    memory: Size,
    files: Size,
}

impl Usage {
    pub(super) fn count(&mut self, stream: Figures) {
        let size = if stream.in_memory { &mut self.memory } else { &mut self.files };
        *size = size.plus(Size { bytes: stream.bytes, most: stream.max_bytes.unwrap_or(u64::MAX) });
    }
}

#[derive(Serialize)]
pub(super) struct FullAccount {
    name: String,
    /// Texts such as `95 % of max_file`.
    limits: Vec<String>,
}

pub(super) fn full_accounts(
    limits: &BTreeMap<String, AccountLimits>,
    reports: &BTreeMap<String, Option<Report>>,
) -> Vec<FullAccount> {
    let examine = |(name, limits): (&String, &AccountLimits)| {
        let servers = || reports.values().flatten().filter_map(|it| it.accounts.get(name));
        let total =
            |part: fn(&Usage) -> Size| servers().map(part).fold(Size::default(), Size::plus);
        let of_each =
            servers().filter_map(|it| it.memory.plus(it.files).percent_of(limits.max_bytes));
        let used = [
            ("max_memory", total(|it| it.memory).percent_of(limits.max_memory)),
            ("max_file", total(|it| it.files).percent_of(limits.max_file)),
            ("max_bytes", of_each.max()),
        ];
        let reached = used.into_iter().filter_map(|(key, percent)| {
            percent.filter(|it| *it >= FULL_PERCENT).map(|it| format!("{it} % of {key}"))
        });
        FullAccount { name: name.clone(), limits: reached.collect() }
    };
    limits.iter().map(examine).filter(|it| !it.limits.is_empty()).collect()
}
