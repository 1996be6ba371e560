//! Lets other data fill a node's memory budget for a while, so that it refuses what its clients add.
//!
//! The simulated clients never fill it themselves, because each part of the data may hold a mebibyte.

use jetwake::event::Event;
use jetwake::ids::ByteCount;
use jetwake::ledger::Part;
use jetwake::time::Duration;

use super::Cluster;
use crate::Machine;
use crate::dice::PerMillion;
use crate::faults::Relief;

/// The share of the faults on a node with a budget that also fill that budget.
const CROWDED: PerMillion = 300_000;

/// The parts whose growth a node refuses.
const PARTS: [Part; 8] = [
    Part::Messages,
    Part::Subjects,
    Part::Schedules,
    Part::Ids,
    Part::Batches,
    Part::PendingAcks,
    Part::Streams,
    Part::Consumers,
];

/// The state that an error's description shows, if it is a refusal at the budget.
pub(crate) fn refusal_in(description: &str) -> Option<&'static str> {
    let refusals = [
        ("no room for more messages", "messages refused at the budget"),
        ("no room for more subjects", "subjects refused at the budget"),
        ("no room for more schedules", "schedules refused at the budget"),
        ("no room for more ids", "ids refused at the budget"),
        ("their part of the memory budget", "batches refused at the budget"),
        ("(max_memory) has no room", "replicas refused at the budget"),
    ];
    refusals.into_iter().find(|(text, _)| description.contains(text)).map(|(_, state)| state)
}

impl Cluster {
    /// May fill some parts of the budget of a fault's victim.
    pub(super) fn crowd(&mut self, victim: Machine, lasts: Duration) {
        if self.driver.budget_of(victim).is_none() || !self.driver.crowd_dice.chance(CROWDED) {
            return;
        }
        self.note(Some(victim), "memory budgets filled");
        for part in PARTS {
            // From two mebibytes beyond the budget, followers fall behind and catchups wait.
            let bytes = [0, 1 << 20, 1 << 20, 4 << 20][self.driver.crowd_dice.place(4)];
            self.deliver(victim, Event::Holds(part, ByteCount::new(bytes)));
        }
        self.relieve_after(lasts * 2, Relief::Memory(victim));
    }

    pub(crate) fn end_crowding(&mut self, machine: Machine) {
        if self.driver.budget_of(machine).is_none() {
            return;
        }
        for part in PARTS {
            self.deliver(machine, Event::Holds(part, ByteCount::ZERO));
        }
    }
}
