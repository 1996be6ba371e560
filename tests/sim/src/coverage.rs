//! Counts the faults and states that runs reach, to show what they have not tested.

use std::collections::BTreeMap;
use std::fmt;

use crate::faults::{self, Fault};
use crate::pairs::Pairs;

/// The acknowledged messages, by whether every rule applied to them.
pub(crate) const CHECKED: &str = "messages checked to the end";
pub(crate) const CHECKED_UNTIL_DESTROYED: &str = "messages checked until destroyed";
pub(crate) const UNCHECKED_IN_GROUP: &str = "messages exempt in their group";
pub(crate) const UNCHECKED_IN_READER: &str = "messages exempt in a reader";

/// The cases for which a rule makes an exception. `docs/testing.md` gives the reason for each.
pub(crate) mod waived {
    pub(crate) const DESTROYED: &str = "lost messages whose last copy was destroyed";
    pub(crate) const CONSENTED: &str = "lost messages that an operator gave up";
    pub(crate) const SUSPENDED: &str = "groups whose one history a loss ended";
    pub(crate) const FORKED: &str = "groups that an operator may have forked";
    pub(crate) const IN_MEMORY: &str = "groups in memory that went on";
    pub(crate) const ONLY_MEMBER: &str = "only members that went on";
    pub(crate) const META_VIEW: &str = "groups that a meta leader's word ended";
    pub(crate) const BLIND_FOUNDER: &str = "conflicts of emptied founders";
    pub(crate) const LAST_COPY_LEFT: &str = "groups scaled down to corrupt members";
    pub(crate) const KEPT_SEQUENCES: &str = "sequences that a survivor kept";
    pub(crate) const REVIVED: &str = "replaced messages that a survivor kept";
    pub(crate) const UNDONE_REMOVALS: &str = "removed messages that a loss brought back";
    pub(crate) const UNREADABLE_REVISIONS: &str = "unreadable revisions of keys";
    pub(crate) const LOGGED_WRITES: &str = "key writes that were logged before a loss";
    pub(crate) const NEW_PLAIN_GROUP: &str = "new plain groups that needed a rescue";
    pub(crate) const UNPROVEN: &str = "logged messages with no provable commit";
    pub(crate) const UNFOUND_CORRUPTION: &str = "pairs that went on from a corrupt member";
    pub(crate) const CORRUPT_COPIES: &str = "corrupt records that count as copied";
    pub(crate) const RESUMED_CONSUMERS: &str = "consumers taken at their word";
    pub(crate) const UNCHECKED_LINKS: &str = "mirrors and sources not compared";
    pub(crate) const REPEATED_COPIES: &str = "sources that may repeat an id";
    pub(crate) const IMPAIRED_VOTES: &str = "votes of impaired members";
    pub(crate) const FORMER_LEADERS: &str = "elections won by former members";
    pub(crate) const UNHEARD_LEADERS: &str = "checks of former leaders out of reach";
    pub(crate) const UNREPORTED_RESCUE: &str = "applies ahead of a rescue's report";
    pub(crate) const LIFTED_BUDGETS: &str = "memory budgets lifted";

    pub(crate) const ALL: &[&str] = &[
        DESTROYED,
        CONSENTED,
        SUSPENDED,
        FORKED,
        IN_MEMORY,
        ONLY_MEMBER,
        META_VIEW,
        BLIND_FOUNDER,
        LAST_COPY_LEFT,
        KEPT_SEQUENCES,
        REVIVED,
        UNDONE_REMOVALS,
        UNREADABLE_REVISIONS,
        LOGGED_WRITES,
        NEW_PLAIN_GROUP,
        UNPROVEN,
        UNFOUND_CORRUPTION,
        CORRUPT_COPIES,
        RESUMED_CONSUMERS,
        UNCHECKED_LINKS,
        REPEATED_COPIES,
        IMPAIRED_VOTES,
        FORMER_LEADERS,
        UNHEARD_LEADERS,
        UNREPORTED_RESCUE,
        LIFTED_BUDGETS,
        "refusals left unchecked",
        "snapshots left unchecked",
        "unreadable messages left uncompared",
    ];
}

/// The states that a few hundred runs reach.
pub const STATES: &[&str] = &[
    "addresses learned from a peer",
    "batches acknowledged",
    "catchups of logs",
    "catchups of logs that waited for their own disk",
    "catchups of streams",
    "catchups of streams that asked again",
    "catchups on an unreliable network",
    "compactions",
    "compactions requested by disks",
    "conflicts",
    "conflicts ended for the serving history",
    "conflicts ended for the waiting history",
    "consumers created or changed",
    "consumers removed",
    "copies let go",
    "copies of what was removed",
    "changes of members committed",
    "changes taken back",
    "corruption reported by disks",
    "crashes",
    "crashes during a rescue",
    "deletes acknowledged",
    "deliveries",
    "deliveries acknowledged",
    "deliveries of the same again",
    "disks emptied",
    "disks exchanged for their originals",
    "disks restored",
    "disks reported as exhausted",
    "disks reported as nearly full",
    "elections won",
    "elections won by former members",
    "faults in sleeping groups",
    "groups checked again after a loss",
    "groups in memory that went on",
    "groups on the machines that were wanted",
    "groups rescued",
    "groups that may have lost data",
    "groups without enough intact members",
    "halted replicas reopened",
    "hung disks",
    "leaders asked to leave",
    "leaders that hand over well",
    "log writes lost",
    "log writes that nobody was told of",
    "members added",
    "members removed",
    "messages doubled",
    "messages refused for want of room",
    "messages removed from bounded streams",
    "messages rolled up",
    "messages that gave way to bounds",
    "messages that had ended when another came",
    "markers left where a subject had ended",
    "messages dropped",
    "messages of batches kept",
    "messages passed over",
    "messages that were only set aside",
    "messages whose last copy was destroyed",
    "orderly stops",
    "pages of indexes read",
    "proposals forwarded",
    "publishes acknowledged",
    "publishes acknowledged again",
    "publishes acknowledged as duplicates",
    "purges acknowledged",
    "refusals left unchecked",
    "removals forwarded",
    "replicas set aside",
    "rescues during a partition",
    "rescues while members were down",
    "resets",
    "restored servers that met no witness first",
    "restores declared",
    "sequences that a survivor kept",
    "servers added",
    "servers removed",
    "servers retired",
    "snapshots installed",
    "snapshots left unchecked",
    "snapshots of the meta group installed",
    "snapshots of the meta group taken",
    "stale servers beside declared ones",
    "starts without a volume",
    "snapshots taken",
    "store writes lost",
    "streams changed",
    "streams created",
    "streams removed",
    "successors of streams that were cut off",
    "transfers asked for",
    "truncations",
    "unfit leaders",
    "wall clocks set back",
];

/// The number of times that each named state was reached, and each kind of fault injected.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Coverage {
    /// The key starts with the name's length, which makes most comparisons cheap.
    counts: BTreeMap<(usize, &'static str), u64>,
    faults: BTreeMap<Fault, u64>,
    pub(crate) pairs: Pairs,
}

impl Coverage {
    /// Counts a state once.
    pub fn count(&mut self, what: &'static str) {
        self.add(what, 1);
    }

    /// Counts a state several times.
    pub fn add(&mut self, what: &'static str, times: u64) {
        if times > 0 {
            *self.counts.entry((what.len(), what)).or_default() += times;
        }
    }

    /// Counts an injected fault.
    pub fn count_fault(&mut self, fault: Fault) {
        *self.faults.entry(fault).or_default() += 1;
    }

    /// The count of a state.
    pub fn get(&self, what: &str) -> u64 {
        self.counts.get(&(what.len(), what)).copied().unwrap_or(0)
    }

    /// The states that were reached, in alphabetical order, with their counts.
    pub fn counts(&self) -> impl Iterator<Item = (&'static str, u64)> + use<> {
        let mut counts: Vec<_> =
            self.counts.iter().map(|((_, what), times)| (*what, *times)).collect();
        counts.sort_unstable();
        counts.into_iter()
    }

    /// Every kind of fault, with its count.
    pub fn faults(&self) -> impl Iterator<Item = (Fault, u64)> {
        faults::ALL.iter().map(|fault| (*fault, self.faults.get(fault).copied().unwrap_or(0)))
    }

    /// How often each fault hit each shape of group.
    #[doc(hidden)]
    pub const fn pairs(&self) -> &Pairs {
        &self.pairs
    }

    /// The acknowledged messages, counted by whether every rule applied to them.
    pub fn acknowledged(&self) -> impl Iterator<Item = (&'static str, u64)> {
        let states = [CHECKED, CHECKED_UNTIL_DESTROYED, UNCHECKED_IN_GROUP, UNCHECKED_IN_READER];
        states.into_iter().map(|state| (state, self.get(state)))
    }

    /// Each exception that a rule makes, with the number of times that it applied.
    pub fn exemptions(&self) -> impl Iterator<Item = (&'static str, u64)> {
        waived::ALL.iter().map(|exemption| (*exemption, self.get(exemption)))
    }

    /// The share of the acknowledged messages to which every rule applied; 1 if there are none.
    pub fn checked_share(&self) -> f64 {
        let all: u64 = self.acknowledged().map(|(_, count)| count).sum();
        let checked = self.get(CHECKED) + self.get(CHECKED_UNTIL_DESTROYED);
        if all == 0 { 1.0 } else { checked as f64 / all as f64 }
    }

    /// The expected states that were not reached.
    pub fn missing(&self) -> impl Iterator<Item = &'static str> {
        STATES.iter().copied().filter(|state| self.get(state) == 0)
    }

    /// Adds the counts of another run.
    pub fn merge(&mut self, other: &Self) {
        self.pairs.merge(&other.pairs);
        for ((_, what), times) in &other.counts {
            self.add(what, *times);
        }
        for (fault, times) in &other.faults {
            *self.faults.entry(*fault).or_default() += times;
        }
    }
}

impl fmt::Display for Coverage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (place, (what, times)) in self.counts().enumerate() {
            let comma = if place == 0 { "" } else { ", " };
            write!(f, "{comma}{what} {times}")?;
        }
        Ok(())
    }
}
