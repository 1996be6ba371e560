//! Applies the changes that follow lost ones, for the groups that have no other replica to recover from.
//!
//! What the later changes show to be missing gets an extent that no read accepts. A gap therefore
//! looks like corrupt records and messages, and the node names them in the same way. A removal
//! that was in a gap may be undone, so the result is not a state that replicas share.

use std::collections::{BTreeMap, BTreeSet};

use jetwake::event::Failure;
use jetwake::ids::PeerId;

use crate::blocks::{Block, Run};
use crate::placement::{Assignments, peer_state};
use crate::reader::Reader;
use crate::segment::Extent;
use crate::state::{Change, Group, State};

/// The most records that one gap may add to a log. After a longer gap, the log starts again.
const MAX_LOST_RECORDS: u64 = 1 << 22;

/// The progress of a replay since the last gap.
#[derive(Default)]
pub(crate) struct AfterGap {
    /// The groups whose store has changed since.
    stored: BTreeSet<u64>,
    /// The groups whose log has grown since, and so has not lost its end.
    pub(crate) appended: BTreeSet<u64>,
}

impl AfterGap {
    /// Applies a change, after those that must have preceded it. Skips it if it is still impossible.
    pub(crate) fn apply(&mut self, state: &mut State, number: u64, change: Change) {
        if let Change::Create { name, .. } = &change {
            state.groups.retain(|_, erased| erased.name != *name);
        }
        let unnamed = || Group { name: format!("unnamed-{number}"), ..Group::default() };
        let group = state.groups.entry(number).or_insert_with(unnamed);
        let mut implied = Vec::new();
        match &change {
            Change::Append { index, .. } => {
                self.appended.insert(number);
                let last = index.saturating_sub(1);
                if last < group.before || last.saturating_sub(group.last()) > MAX_LOST_RECORDS {
                    implied.push(Change::Reset { last });
                } else {
                    let lost = |before| Change::Append { index: before + 1, data: Extent::LOST };
                    implied.push(Change::Truncate { last });
                    implied.extend((group.last()..last).map(lost));
                }
            }
            // The snapshot that replaced these records is lost.
            Change::Compact { through }
                if group.snapshot.as_ref().is_none_or(|(index, _)| index < through) =>
            {
                return;
            }
            Change::Store { added, mark, .. } => {
                let known = group.mark.map_or(0, |mark| mark.last.get());
                let next = added.iter().map(Block::first).find(|first| *first > known);
                let first = known.saturating_add(1).max(mark.first.get());
                let last = next.map_or(mark.last.get(), |next| next - 1);
                if self.stored.insert(number) && first <= last {
                    let run = (first, last);
                    implied.push(Change::MoveMessages { run, blocks: vec![lost_block(run)] });
                }
                // The lost changes may have removed messages that the front reaches only now.
                if !mark.only_added {
                    let run = (0, mark.first.previous().get());
                    implied.push(Change::MoveMessages { run, blocks: Vec::new() });
                }
            }
            _ => {}
        }
        for change in implied.into_iter().chain([change]) {
            let _ = state.apply(number, change);
        }
    }
}

/// Returns the groups that have other replicas to their state `before` the first gap, so that they
/// recover the rest from those. Returns the numbers of the groups that keep what follows it.
///
/// # Errors
/// A read error that does not indicate corruption.
pub(crate) fn rewind_replicated(
    state: &mut State,
    mut before: BTreeMap<u64, Group>,
    reader: &mut Reader,
    server: Option<PeerId>,
) -> Result<BTreeSet<u64>, Failure> {
    let (assignments, mut kept) = (Assignments::read(reader, state)?, BTreeSet::new());
    for (number, group) in &state.groups {
        let is_only = match peer_state(reader, group)? {
            // A learner's log may also name one member.
            Some(members) => {
                members.peers.len().max(members.cluster_size as usize) == 1
                    && server.is_none_or(|me| members.peers.iter().all(|peer| *peer == me))
            }
            None => assignments.replicas(group) == Some(1),
        };
        if is_only || group.is_set_aside() {
            kept.insert(*number);
        }
    }
    state.groups.retain(|number, _| kept.contains(number));
    let names: BTreeSet<_> = state.groups.values().map(|group| &group.name).collect();
    before.retain(|number, group| !kept.contains(number) && !names.contains(&group.name));
    state.groups.append(&mut before);
    Ok(kept)
}

/// A block for a range in which messages were lost, and their sequences too.
fn lost_block(run: Run) -> Block {
    Block { data: Extent::LOST, table: Extent::LOST, count: 0, bytes: 0, live: vec![run].into() }
}
