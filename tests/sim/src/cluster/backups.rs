//! Performs the pins of the model disks, and compares each backup with the state that its stream had.

use std::collections::{BTreeMap, VecDeque};

use jetwake::command::PinOperation;
use jetwake::ids::GroupId;

use super::Cluster;
use crate::jetstream::backups::Backup;
use crate::network::Machine;
use crate::records;
use crate::store::Store;

const RULE: &str = "a backup is a state that its stream has had";
/// The number of pinned states with which a backup is compared. One from a server whose disk has hung
/// arrives after many later ones.
const REMEMBERED: usize = 256;

#[derive(Debug, Default)]
pub(super) struct Pins {
    /// A copy of the store for each pin of a running process.
    held: BTreeMap<(Machine, u32, GroupId, u64), Store>,
    recent: VecDeque<Store>,
}

/// Whether a backup has the messages of a store, except for those that are corrupt there.
fn is_copy_of(backup: &Backup, store: &Store) -> bool {
    let payload =
        |sequence| Some(records::stream_message(store.messages().get(sequence)?)?.payload);
    let readable = store.messages().keys().filter(|sequence| !store.is_lost(**sequence)).count();
    // The mark follows a skipped sequence only with the store's next change.
    store.mark().unwrap_or_default().last.get() <= backup.state.last_seq
        && backup.messages.len() >= readable
        && backup.messages.iter().all(|(sequence, it)| payload(sequence).as_ref() == Some(it))
}

impl Cluster {
    pub(super) fn perform_pin(
        &mut self,
        machine: Machine,
        group: GroupId,
        pin: u64,
        operation: PinOperation,
    ) {
        let key = (machine, self.incarnations[machine.0], group, pin);
        let disk = &mut self.disks[machine.0];
        match operation {
            PinOperation::Take => {
                let store = disk.store(group).cloned().unwrap_or_default();
                let Pins { held, recent } = &mut self.pins;
                recent.truncate(REMEMBERED - 1);
                recent.push_front(store.clone());
                held.insert(key, store);
            }
            PinOperation::Read { id, first, last, messages, bytes } => {
                let Some(store) = self.pins.held.get(&key) else {
                    return self.violate(RULE, format!("{machine} reads no pin of {group}"));
                };
                let is_kept =
                    |at| disk.store(group).is_some_and(|it| it.messages().contains_key(at));
                let has_lost = !store.messages().range(first..).all(|(at, _)| is_kept(at));
                self.coverage.add("backups that outlasted a removal", has_lost.into());
                let answer = store.answer(id, (first, last), (messages, bytes));
                let work = disk.answer_read(self.now, id, group, answer);
                self.try_disk(machine, group, work);
            }
            _ => _ = self.pins.held.remove(&key),
        }
    }

    pub(super) fn check_backup(&mut self, backup: &Backup) {
        self.coverage.count("backups checked");
        let (found, stated) = (backup.messages.len() as u64, backup.state.messages);
        // A disk without pins leaves no state to compare it with.
        let mut states = self.pins.recent.iter();
        if found < stated || states.len() > 0 && !states.any(|store| is_copy_of(backup, store)) {
            let last = backup.state.last_seq;
            self.violate(
                RULE,
                format!("a backup through {last} has {found} messages, and states {stated}"),
            );
        }
    }
}
