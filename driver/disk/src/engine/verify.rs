//! Reads all data slowly in the background, so that corruption is found while the other replicas
//! still have it. A start reads no payloads, and a follower may never read them at all.

use std::sync::Arc;

use jetwake::event::Damaged;
use jetwake::ids::GroupId;

use super::Engine;
use crate::reader::{Job, Verification};
use crate::segment::Extent;
use crate::state::Group;
use crate::writer::Writer;

/// The bytes that one step reads. At four steps a second, that is 2 MiB/s.
const STEP_BYTES: u64 = 512 << 10;
/// What each extent and each group counts for at least, so that small ones are slow too.
const MIN_COST: u64 = 4 << 10;
/// The steps before the first round.
const FIRST_REST: u64 = 4;
/// The steps between two rounds: this many, and so many for each step of the last round.
const REST: (u64, u64) = (120, 4);

#[derive(Clone, Copy)]
enum Part {
    Snapshot,
    Log,
    Store,
}

pub(super) struct Verifier {
    /// The steps to skip.
    rest: u64,
    /// The steps of this round.
    steps: u64,
    group: GroupId,
    part: Part,
    /// The chunks, indexes or sequences that are left of the part. The end is fixed when the part
    /// begins, because a busy stream grows faster than it is read.
    left: Option<(u64, u64)>,
    /// Each queued job has a clone.
    queued: Arc<()>,
}

impl Default for Verifier {
    fn default() -> Self {
        let (group, part) = (GroupId(0), Part::Snapshot);
        Self { rest: FIRST_REST, steps: 0, group, part, left: None, queued: Arc::default() }
    }
}

/// Visits the ended segments, newest first, so that each gets the parity that it lacks: an earlier
/// release wrote none, and parity can go bad too.
#[derive(Default)]
pub(super) struct Protector {
    /// The steps to skip.
    rest: u64,
    /// The last segment that this round has visited.
    visited: Option<u32>,
    /// The queued job has a clone.
    queued: Arc<()>,
}

impl Protector {
    fn step(&mut self, writer: &Writer) -> Option<Job> {
        self.rest = self.rest.saturating_sub(1);
        if self.rest > 0 || Arc::strong_count(&self.queued) > 1 {
            return None;
        }
        let end = self.visited.take().unwrap_or(writer.written().segment);
        let Some((&segment, &length)) = writer.segments.range(..end).next_back() else {
            self.rest = REST.0 + REST.1 * writer.segments.len() as u64;
            return None;
        };
        self.visited = Some(segment);
        Some(Job::Protect { segment, length, queued: self.queued.clone() })
    }
}

impl Part {
    fn last(self, group: &Group) -> u64 {
        match self {
            Self::Snapshot => u64::MAX,
            Self::Log => group.last(),
            Self::Store => group.blocks.last(),
        }
    }

    /// The first item in a range: its number, the number at which it ends, and its extents.
    fn item(self, group: &Group, (from, to): (u64, u64)) -> Option<(u64, u64, Vec<Extent>)> {
        match self {
            Self::Snapshot => {
                let (_, chunk) = group.chunks(false)?.0.get(usize::try_from(from).ok()?)?;
                Some((from, from, vec![*chunk]))
            }
            Self::Log => {
                let index = from.max(group.before.saturating_add(1));
                Some((index, index, vec![group.record(index).filter(|_| index <= to)?.data]))
            }
            Self::Store => {
                // An only replica has given up the unreadable messages before its first.
                let from = from.max(group.mark.map_or(0, |mark| mark.first.get()));
                let block =
                    group.blocks.overlapping((from, to.max(from))).next().filter(|_| from <= to)?;
                Some((block.first(), block.last(), vec![block.data, block.table]))
            }
        }
    }

    fn describe(self) -> fn(&str, u64) -> String {
        match self {
            Self::Snapshot => |group, _| format!("snapshot of {group}"),
            Self::Log => |group, index| format!("record {index} of {group}"),
            Self::Store => |group, first| format!("store of {group}: block at sequence {first}"),
        }
    }
}

impl Engine {
    /// Gives the reader the next data to verify. Call it with every tick.
    pub(crate) fn verify(&mut self) {
        if !self.room.full && self.failed.is_none() {
            self.protector.step(&self.writer).into_iter().for_each(&mut self.out.jobs);
        }
        let verifier = &mut self.verifier;
        verifier.rest = verifier.rest.saturating_sub(1);
        if verifier.rest > 0 || Arc::strong_count(&verifier.queued) > 1 {
            return;
        }
        verifier.steps += 1;
        let mut spent = 0;
        while spent < STEP_BYTES {
            let Some((&id, open)) = self.open.range(verifier.group..).next() else {
                *verifier =
                    Verifier { rest: REST.0 + REST.1 * verifier.steps, ..Verifier::default() };
                return;
            };
            if id != verifier.group {
                (verifier.group, verifier.part, verifier.left) = (id, Part::Snapshot, None);
            }
            let (part, mut sources) = (verifier.part, Vec::new());
            if let Some(group) = self.state.groups.get(&open.number) {
                verifier.left.get_or_insert((0, part.last(group)));
                while spent < STEP_BYTES
                    && let Some(left) = verifier.left.take()
                    && let Some((first, last, extents)) = part.item(group, left)
                {
                    verifier.left = last.checked_add(1).map(|next| (next, left.1));
                    for extent in extents {
                        spent += u64::from(extent.length).max(MIN_COST);
                        sources.push((first, self.writer.source(extent)));
                    }
                }
                if !sources.is_empty() {
                    (self.out.jobs)(Job::Verify(Verification {
                        id,
                        group: group.name.clone(),
                        sources,
                        describe: part.describe(),
                        kind: match part {
                            Part::Snapshot => Damaged::Snapshot,
                            Part::Log => Damaged::Log,
                            Part::Store => Damaged::Store,
                        },
                        _queued: verifier.queued.clone(),
                    }));
                }
            } else {
                verifier.left = None;
            }
            if verifier.left.is_none() {
                verifier.part = match part {
                    Part::Snapshot => Part::Log,
                    Part::Log => Part::Store,
                    Part::Store => {
                        spent += MIN_COST;
                        verifier.group = GroupId(id.0.wrapping_add(1));
                        Part::Snapshot
                    }
                };
            }
        }
    }
}
