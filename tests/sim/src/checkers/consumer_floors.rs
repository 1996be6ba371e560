//! A consumer's delivered sequences and ack floor never decrease.
//!
//! Both depend only on the log. So of any two replicas at any two times, the one with the higher
//! applied index has values at least as high. A restarted replica may start lower.

use std::collections::BTreeMap;

use jetwake::consumer::Consumer;
use jetwake::ids::{GroupId, Index};
use jetwake::wire::{ConsumerState, SequencePair};

use crate::network::Machine;

#[derive(Debug, Default)]
pub(crate) struct ConsumerFloors {
    /// The observation with the highest applied index, for each consumer.
    furthest: BTreeMap<GroupId, Seen>,
    /// The record with which a consumer's history since its last loss begins.
    starts: BTreeMap<GroupId, Index>,
}

#[derive(Clone, Copy, Debug)]
struct Seen {
    machine: Machine,
    applied: Index,
    delivered: SequencePair,
    ack_floor: SequencePair,
}

impl ConsumerFloors {
    /// Compares a replica with the most advanced one so far, and describes what has decreased.
    pub(crate) fn see(
        &mut self,
        machine: Machine,
        group: GroupId,
        consumer: &Consumer,
    ) -> Result<(), String> {
        self.hold(Seen::new(machine, consumer.applied(), consumer.state()), group)
    }

    /// Begins a new history at a record, for a consumer that has lost records or gone back.
    pub(crate) fn resume(&mut self, group: GroupId, start: Index) {
        self.furthest.remove(&group);
        self.starts.insert(group, start);
    }

    fn hold(&mut self, seen: Seen, group: GroupId) -> Result<(), String> {
        if self.starts.get(&group).is_some_and(|start| seen.applied < *start) {
            return Ok(());
        }
        let known = self.furthest.entry(group).or_insert(seen);
        let (less, more) =
            if seen.applied >= known.applied { (*known, seen) } else { (seen, *known) };
        *known = more;
        for (what, from, to) in [
            ("delivered", less.delivered, more.delivered),
            ("acknowledged", less.ack_floor, more.ack_floor),
        ] {
            if to.consumer < from.consumer || to.stream < from.stream {
                return Err(format!(
                    "{} of {group} has {what} {from:?} at record {}, and {} {to:?} at record {}",
                    less.machine, less.applied, more.machine, more.applied
                ));
            }
        }
        Ok(())
    }
}

impl Seen {
    const fn new(machine: Machine, applied: Index, state: &ConsumerState) -> Self {
        Self { machine, applied, delivered: state.delivered, ack_floor: state.ack_floor }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use jetwake::ids::Sequence;

    fn seen(machine: usize, applied: u64, delivered: u64, floor: u64) -> Seen {
        let at = |number| SequencePair {
            consumer: Sequence::new(number),
            stream: Sequence::new(number),
        };
        let state =
            ConsumerState { delivered: at(delivered), ack_floor: at(floor), ..Default::default() };
        Seen::new(Machine(machine), Index::new(applied), &state)
    }

    #[test]
    fn a_floor_that_moves_back_is_found_on_any_replica() {
        let mut floors = ConsumerFloors::default();
        let mut hold = |seen| floors.hold(seen, GroupId(0));
        assert_eq!(hold(seen(0, 10, 8, 4)), Ok(()));
        assert_eq!(hold(seen(1, 5, 4, 2)), Ok(()), "it has applied less");
        assert!(hold(seen(1, 5, 4, 5)).is_err(), "a later state has a lower floor");
        assert!(hold(seen(2, 11, 7, 4)).unwrap_err().contains("delivered"));
        assert!(hold(seen(2, 12, 9, 3)).unwrap_err().contains("acknowledged"));
    }

    #[test]
    fn a_follower_that_has_yet_to_go_back_is_not_compared_with_the_new_history() {
        let mut floors = ConsumerFloors::default();
        floors.resume(GroupId(0), Index::new(10));
        let mut hold = |seen| floors.hold(seen, GroupId(0));
        assert_eq!(hold(seen(0, 10, 3, 3)), Ok(()));
        assert_eq!(hold(seen(1, 9, 8, 4)), Ok(()));
        assert!(hold(seen(1, 10, 2, 2)).is_err(), "from that record on, it must agree");
    }
}
