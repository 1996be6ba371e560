//! Counts which faults have hit which shapes of group, so that no combination goes untested.

use std::fmt;

/// A fault as it hits the members of one group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Hazard {
    Restart,
    MajorityDown,
    AllDown,
    Emptied,
    Damage,
    FileDamage,
    Sector,
    Full,
    Hung,
    Slow,
    Outage,
}

const HAZARDS: [&str; 11] = [
    "restart", "majority", "all", "emptied", "model", "file", "sector", "full", "hung", "slow",
    "outage",
];

/// A property of a group. Each group has several.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Shape {
    Replicas {
        count: usize,
        in_memory: bool,
    },
    Stream {
        in_memory: bool,
    },
    Consumer {
        in_memory: bool,
    },
    Plain,
    Meta,
    /// It has more members than founders.
    Grown,
    Shrunk,
    /// It has lost a founder, and gained another member.
    Moved,
    /// A change of its members is in progress.
    Changing,
}

const SHAPES: [&str; 20] = [
    "R1 file",
    "R1 memory",
    "R2 file",
    "R2 memory",
    "R3 file",
    "R3 memory",
    "R4 file",
    "R4 memory",
    "R5 file",
    "R5 memory",
    "file stream",
    "memory stream",
    "file consumer",
    "memory consumer",
    "plain group",
    "meta group",
    "scaled up",
    "scaled down",
    "moved",
    "changing members",
];

impl Shape {
    fn row(self) -> usize {
        match self {
            Self::Replicas { count, in_memory } => {
                (count.clamp(1, 5) - 1) * 2 + usize::from(in_memory)
            }
            Self::Stream { in_memory } => 10 + usize::from(in_memory),
            Self::Consumer { in_memory } => 12 + usize::from(in_memory),
            Self::Plain => 14,
            Self::Meta => 15,
            Self::Grown => 16,
            Self::Shrunk => 17,
            Self::Moved => 18,
            Self::Changing => 19,
        }
    }
}

/// The count of each pair of a fault and a shape. Its `Display` form is a table.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Pairs(Box<[[u64; HAZARDS.len()]; SHAPES.len()]>);

impl Pairs {
    pub(crate) fn count(&mut self, hazard: Hazard, shape: Shape) {
        self.0[shape.row()][hazard as usize] += 1;
    }

    pub(crate) fn merge(&mut self, other: &Self) {
        let counts = self.0.iter_mut().flatten().zip(other.0.iter().flatten());
        counts.for_each(|(own, other)| *own += other);
    }

    /// The pairs that never occurred, each as `shape/fault`.
    pub fn missing(&self) -> Vec<String> {
        let names =
            SHAPES.iter().flat_map(|shape| HAZARDS.map(|hazard| format!("{shape}/{hazard}")));
        names
            .zip(self.0.iter().flatten())
            .filter(|(_, count)| **count == 0)
            .map(|(name, _)| name)
            .collect()
    }
}

impl fmt::Display for Pairs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:16}", "")?;
        HAZARDS.iter().try_for_each(|hazard| write!(f, "{hazard:>9}"))?;
        for (shape, counts) in SHAPES.iter().zip(self.0.iter()) {
            write!(f, "\n{shape:16}")?;
            counts.iter().try_for_each(|count| write!(f, "{count:>9}"))?;
        }
        writeln!(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pair_is_missing_until_any_run_counts_it() {
        let (mut total, mut run) = (Pairs::default(), Pairs::default());
        let mut counted = total.missing();
        run.count(Hazard::Sector, Shape::Replicas { count: 2, in_memory: true });
        run.count(Hazard::Outage, Shape::Changing);
        total.merge(&run);
        counted.retain(|pair| !total.missing().contains(pair));
        assert_eq!(counted, ["R2 memory/sector", "changing members/outage"]);
    }
}
