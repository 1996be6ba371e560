//! The interface through which a real storage engine runs under simulated nodes.
//!
//! The simulator owns the files while a node is down, and may damage them. It compares what the
//! engine recovers with its own model of the disk.

use std::collections::BTreeMap;

use jetwake::command::Command;
use jetwake::event::{Event, Opened};
use jetwake::ids::{GroupName, PeerId};

use crate::dice::Dice;

/// The states that a few hundred runs with an engine reach.
pub const STATES: &[&str] = &[
    "corrupt records of stored messages",
    "files deleted",
    "files truncated",
    "files with a flipped bit",
    "groups with damage on two nodes",
    "repairs undone by a power cut",
    "saved indexes loaded",
    "sectors overwritten",
    "starts of the real engine",
    "summaries read",
    "unreadable messages left uncompared",
];

/// The contents of a node's files, by name.
pub type Files = BTreeMap<String, Vec<u8>>;

/// A started engine, and the contents of each configured group.
pub type Started = (Box<dyn Engine>, Vec<Opened>);

/// Starts an engine on a copy of these files, with a seed, its server and the configured groups.
pub type StartEngine = fn(&Files, u64, PeerId, &[GroupName]) -> Result<Started, String>;

/// A running storage engine without threads or a clock. It must be deterministic.
pub trait Engine {
    /// Performs a disk command. A write may wait for [`commit`](Self::commit).
    fn execute(&mut self, command: Command);

    /// Completes the writes so far. Returns whether it needs another call for background work.
    fn commit(&mut self) -> bool;

    /// Does the periodic work. It is called four times a second.
    fn tick(&mut self);

    /// Returns the events since the last call.
    fn events(&mut self) -> Vec<Event>;

    /// Leaves this many eighths of the free space at which the engine reports a full disk, or lifts
    /// the limit.
    fn leave_free(&mut self, eighths: Option<u64>);

    /// Fails one change of the files, after this many more have succeeded.
    fn fail_after(&mut self, operations: usize);

    /// Cuts the power, and returns the files that are left.
    fn cut_power(self: Box<Self>, seed: u64) -> Files;
}

/// The state of a file with a bad sector.
pub(crate) const BAD_SECTOR: &str = "sectors overwritten";

/// Flips a bit in one file, overwrites a sector, truncates the file or deletes it. Returns the state
/// that this reaches and a description, or `None` if it changed nothing.
pub(crate) fn damage(files: &mut Files, dice: &mut Dice) -> Option<(&'static str, String)> {
    // Rare kinds of file, and the newest file of a kind, get more than their share.
    let kind = |name: &str| name.replace(|c: char| c.is_ascii_digit(), "");
    let used = |bytes: &[u8]| bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
    let mut names: Vec<_> = files.iter().filter(|(_, bytes)| used(bytes) > 0).collect();
    let chosen = kind(dice.pick(&names)?.0);
    let mut kinds: Vec<_> = names.iter().map(|(name, _)| kind(name)).collect();
    kinds.dedup();
    let chosen = if dice.chance(500_000) { &chosen } else { dice.pick(&kinds)? };
    names.retain(|(name, _)| kind(name) == *chosen);
    let name = if dice.chance(500_000) { names.last() } else { dice.pick(&names) }?.0.clone();
    let bytes = files.get_mut(&name)?;
    let at = dice.place(used(bytes));
    let (state, mut what) = match dice.below(6) {
        0 => {
            files.remove(&name);
            ("files deleted", format!("loses the file {name}"))
        }
        1 => {
            bytes.truncate(at);
            ("files truncated", format!("has {name} truncated to {at} bytes"))
        }
        2 | 3 => {
            let (size, zeroes) = ([512, 4096][dice.place(2)], dice.chance(500_000));
            let sector = bytes.chunks_mut(size).nth(at / size)?;
            sector.fill_with(|| if zeroes { 0 } else { dice.bits() as u8 });
            let (from, with) = (at / size * size, if zeroes { "zeroes" } else { "noise" });
            (BAD_SECTOR, format!("has {with} in the {size} bytes from {from} of {name}"))
        }
        _ => {
            bytes[at] ^= 1 << dice.below(8);
            ("files with a flipped bit", format!("has a bit flipped in byte {at} of {name}"))
        }
    };
    // With its parity, the engine restores most damage to a segment before a node sees it.
    let parity = name.strip_suffix(".seg").filter(|_| dice.chance(600_000));
    if parity.is_some_and(|number| files.remove(&format!("{number}.sum")).is_some()) {
        what += ", and loses its parity";
    }
    Some((state, what))
}
