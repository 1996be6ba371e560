//! Keeps earlier states of stores readable, for backups.
//!
//! A pin is a copy of a store's index of blocks. It is only in memory.
//!
//! Invariant: no segment is deleted or overwritten while a pin may still read from it.

use std::collections::{BTreeMap, BTreeSet};

use jetwake::command::PinOperation;
use jetwake::ids::GroupId;

use super::Engine;
use super::reads::plan_messages;
use crate::reader::Wanted;
use crate::state::Group;

#[derive(Default)]
pub(super) struct Pins(BTreeMap<(GroupId, u64), Pin>);

struct Pin {
    /// The group's name and blocks.
    group: Group,
    /// The last sequence in each segment with such a block.
    segments: BTreeMap<u32, u64>,
    /// No read begins before this sequence any more.
    first: u64,
}

impl Pin {
    fn of(group: &Group) -> Self {
        let mut segments = BTreeMap::new();
        for block in group.blocks.iter() {
            segments.extend(block.extents().map(|extent| (extent.segment, block.last())));
        }
        let (name, blocks) = (group.name.clone(), group.blocks.clone());
        Self { group: Group { name, blocks, ..Group::default() }, segments, first: 0 }
    }
}

impl Pins {
    /// The segments from which a pin may still read.
    pub(super) fn segments(&self) -> BTreeSet<u32> {
        let mut segments = BTreeSet::new();
        for pin in self.0.values() {
            segments.extend(pin.segments.iter().filter(|it| *it.1 >= pin.first).map(|it| *it.0));
        }
        segments
    }
}

impl Engine {
    pub(super) fn pin(&mut self, group: GroupId, pin: u64, operation: PinOperation) {
        match operation {
            PinOperation::Take => {
                if let Ok(number) = self.number(group) {
                    self.pins.0.insert((group, pin), Pin::of(&self.state.groups[&number]));
                }
            }
            PinOperation::Read { id, first, last, messages, bytes } => {
                let wanted =
                    Wanted { run: (first.get(), last.get()), messages, bytes: bytes.get() };
                let job = self.pins.0.get_mut(&(group, pin)).map(|pin| {
                    pin.first = first.get();
                    plan_messages(id, &pin.group, wanted, false, |extent| {
                        self.writer.source(extent)
                    })
                });
                let ended =
                    || self.refused(self.number(group).unwrap_or(u64::MAX), "the pin has ended");
                self.submit(id, job.ok_or_else(ended));
            }
            PinOperation::Release => _ = self.pins.0.remove(&(group, pin)),
            _ => {}
        }
        self.reclaim.changed();
    }

    /// Ends all pins of a group.
    pub(super) fn unpin(&mut self, group: GroupId) {
        if self.pins.0.extract_if((group, 0)..=(group, u64::MAX), |_, _| true).count() > 0 {
            self.reclaim.changed();
        }
    }
}
