//! Counts each fault by the shapes of the groups that it hits.

use jetwake::config::GroupKind;

use super::Cluster;
use super::members::LogEnd;
use crate::network::Machine;
use crate::pairs::{Hazard, Shape};

impl Cluster {
    /// Counts a fault of a machine for every group of which it is a member.
    pub(crate) fn count_hazard(&mut self, machine: Machine, hazard: Hazard) {
        for group in self.groups() {
            let LogEnd { voters, committed, .. } = self.best_end(group);
            let Some(known) = self.ledger.group(group).filter(|_| voters.contains(machine)) else {
                continue;
            };
            let (count, founders, in_memory) =
                (voters.iter().count(), known.founders(), self.is_in_memory(group));
            let kind = match self.groups[group.0 as usize] {
                GroupKind::Stream(_) => Shape::Stream { in_memory },
                GroupKind::Consumer(_) => Shape::Consumer { in_memory },
                GroupKind::Plain => Shape::Plain,
                GroupKind::Meta(_) => Shape::Meta,
            };
            let gained = voters.iter().any(|at| !founders.contains(at));
            let past = match (gained, founders.iter().any(|at| !voters.contains(at))) {
                (true, true) => Some(Shape::Moved),
                (true, false) => Some(Shape::Grown),
                (false, true) => Some(Shape::Shrunk),
                (false, false) => None,
            };
            let changing =
                (voters != committed || self.members_change(group)).then_some(Shape::Changing);
            let down =
                voters.iter().filter(|at| hazard == Hazard::Restart && !self.is_up(*at)).count();
            let majority = (down >= voters.quorum()).then_some(Hazard::MajorityDown);
            for hazard in [Some(hazard), majority, (down == count).then_some(Hazard::AllDown)]
                .into_iter()
                .flatten()
            {
                let shapes = [Shape::Replicas { count, in_memory }, kind]
                    .into_iter()
                    .chain(past)
                    .chain(changing);
                shapes.for_each(|shape| self.coverage.pairs.count(hazard, shape));
            }
        }
    }
}
