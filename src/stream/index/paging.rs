//! Moves the rows of old chunks to the driver, and back when they are needed.
//!
//! Invariant: only rows leave memory. The index always knows which messages exist, and all counts,
//! so a missing page delays an operation and never changes its result. Code that reads a row first
//! calls [`StreamIndex::require`], and continues later if that fails.

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use core::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};

use super::chunk::{CHUNK, Chunk};
use super::saved::Saving;
use super::{StreamIndex, place};
use crate::command::{Command, PageOperation};
use crate::ids::{GroupId, LoadId, Sequence};
use crate::internal::outbox::Outbox;
use crate::internal::sorted::{SortedMap, SortedSet};
use crate::internal::work::{Exhausted, Scheduler};
use crate::time::{Duration, Time};

/// Maximum pages that one index reads at a time.
const MAX_READS: usize = 16;
/// A page that was read stays for this time, unless [`MAX_HELD`] others follow it.
const HOLD: Duration = Duration::from_secs(1);
const MAX_HELD: usize = 64;
/// Maximum pages that one step writes, besides two for each new chunk.
const WRITES_PER_STEP: usize = 8;
/// The first chunks stay in memory, because limits remove their messages next.
const FRONT_CHUNKS: usize = 2;
/// The interval at which an operation that waits for a page tries again.
const RETRY: Duration = Duration::from_millis(1);

/// The state of an index that has exceeded its memory. Readers share the index, and note their
/// needs in the atomic fields.
#[derive(Debug, Default)]
pub(super) struct Paging {
    /// The number of messages whose rows the driver has.
    pub(super) absent: u64,
    /// The sealed chunks that may be written. The oldest goes first.
    candidates: SortedSet<u64>,
    /// The chunks that were read, each with the end of its stay.
    held: VecDeque<(u64, Time)>,
    /// The number of chunks that were sealed since the last step.
    sealed: usize,
    /// The numbers of the needed chunks, plus one; zero in a free place.
    wanted: [AtomicUsize; MAX_READS],
    /// The reads of those chunks, once they are issued.
    pub(super) loads: [Option<LoadId>; MAX_READS],
    /// Whether an operation needs all pages, and the chunk at which their reads continue.
    wants_all: AtomicBool,
    next_of_all: u64,
    /// Whether an operation needs many pages at once. None is written then, until `kept_until`.
    keeps: AtomicBool,
    kept_until: Time,
    /// The time at which more pages are written, if no other step comes first.
    resumes: Option<Time>,
    pub(super) saving: Saving,
}

impl Paging {
    pub(super) fn new(sealed: &SortedMap<u64, Chunk>, tail: &Chunk) -> Box<Self> {
        let resident =
            sealed.iter().filter(|(_, chunk)| !chunk.is_paged() || chunk.has_outgrown_page());
        let candidates: SortedSet<_> = resident.map(|(number, _)| *number).collect();
        let absent = sealed.values().chain([tail]).map(Chunk::absent).sum();
        Box::new(Self { absent, sealed: candidates.len(), candidates, ..Self::default() })
    }

    pub(super) fn chunk_sealed(&mut self, number: u64) {
        self.candidates.insert(number);
        self.sealed += 1;
    }

    pub(super) fn chunk_emptied(&mut self, number: u64) {
        self.candidates.remove(&number);
    }

    /// Notes that a chunk is needed, unless too many are. Returns whether it is among them.
    fn want(&self, number: u64) -> bool {
        let find = |value| self.wanted.iter().find(|place| place.load(Relaxed) == value);
        let value = number as usize + 1;
        find(value).or_else(|| find(0)).inspect(|place| place.store(value, Relaxed)).is_some()
    }
}

impl StreamIndex {
    /// Checks that a message's row is in memory, if the message exists.
    ///
    /// # Errors
    /// The row is in a page, which the node now reads. The stream takes a step when it arrives.
    #[inline]
    pub(crate) fn require(&self, sequence: Sequence) -> Result<(), Exhausted> {
        let (number, offset) = place(sequence.get());
        if self.paging.is_none() || self.chunk(number).and_then(|it| it.page_of(offset)).is_none() {
            return Ok(());
        }
        self.want(number);
        Err(Exhausted)
    }

    /// Like [`require`](Self::require), for messages that are needed together.
    pub(crate) fn require_each(
        &self,
        sequences: impl Iterator<Item = Sequence>,
    ) -> Result<(), Exhausted> {
        let Some(paging) = &self.paging else { return Ok(()) };
        if sequences.filter(|sequence| self.require(*sequence).is_err()).count() == 0 {
            return Ok(());
        }
        paging.keeps.store(true, Relaxed);
        Err(Exhausted)
    }

    /// Like [`require`](Self::require), for all messages.
    pub(crate) fn require_all(&self) -> Result<(), Exhausted> {
        let Some(paging) = self.paging.as_ref().filter(|it| it.absent > 0) else { return Ok(()) };
        paging.wants_all.store(true, Relaxed);
        self.subjects.meter.note_fault();
        Err(Exhausted)
    }

    /// Whether the index is reading all its pages.
    pub(super) fn is_loading_all(&self) -> bool {
        self.paging.as_ref().is_some_and(|it| it.absent > 0 && it.wants_all.load(Relaxed))
    }

    pub(super) fn want(&self, number: u64) {
        if self.paging.as_ref().is_some_and(|paging| paging.want(number)) {
            self.subjects.meter.note_fault();
        }
    }

    /// Whether an operation waits for a page.
    pub(crate) fn awaits_page(&self) -> bool {
        let mut wanted = self.paging.iter().flat_map(|paging| &paging.wanted);
        wanted.any(|place| place.load(Relaxed) > 0)
    }

    /// The time of the next step of an operation on this index that has just had one.
    pub(crate) fn resume_at(&self, now: Time) -> Time {
        if self.awaits_page() { now + RETRY } else { Scheduler::after_step(now) }
    }

    /// The time of the next call of [`write_pages`](Self::write_pages) and
    /// [`is_save_due`](Self::is_save_due).
    pub(in crate::stream) fn paging_deadline(&self) -> Option<Time> {
        let paging = self.paging.as_ref()?;
        paging.resumes.into_iter().chain(paging.saving.deadline).min()
    }

    /// The number of messages whose rows are in memory.
    pub(crate) fn resident_rows(&self) -> u64 {
        self.messages.saturating_sub(self.paging.as_ref().map_or(0, |paging| paging.absent))
    }

    /// The memory of the subjects.
    pub(crate) fn bytes_of_subjects(&self) -> u64 {
        self.subjects.bytes()
    }

    /// Whether the index may have pages.
    pub(crate) const fn is_paging(&self) -> bool {
        self.paging.is_some()
    }

    /// Writes pages until about `resident` messages are left in memory, or the step is over.
    pub(in crate::stream) fn write_pages(
        &mut self,
        (out, group): (&mut Outbox, GroupId),
        now: Time,
        resident: u64,
    ) {
        if core::mem::take(&mut self.has_stale_pages) {
            out.push(Command::Page { group, operation: PageOperation::Forget });
        }
        if self.paging.is_none() && self.messages <= resident {
            return;
        }
        let Self { paging, sealed, tail, .. } = self;
        let paging = paging.get_or_insert_with(|| Paging::new(sealed, tail));
        if core::mem::take(paging.keeps.get_mut()) || *paging.wants_all.get_mut() {
            paging.kept_until = now + HOLD;
        }
        paging.resumes = Some(paging.kept_until).filter(|until| now < *until);
        if paging.resumes.is_some() {
            return;
        }
        while let Some(&(number, until)) = paging.held.front()
            && (until <= now || paging.held.len() > MAX_HELD)
        {
            paging.held.pop_front();
            paging.candidates.extend(sealed.contains_key(&number).then_some(number));
        }
        // A limit below one chunk is reached only by writing the first and the growing chunk too.
        let is_tiny = resident < CHUNK;
        let mut front = sealed.iter().take(if is_tiny { 0 } else { FRONT_CHUNKS });
        let first = front.clone().fold(0, |_, (number, _)| number + 1);
        if let Some((number, _)) = front.find(|(_, chunk)| chunk.is_paged()) {
            paging.want(*number);
        }
        let is_held = paging.held.iter().any(|(number, _)| *number == self.tail_number);
        let mut tail = (is_tiny && !is_held).then_some((self.tail_number, tail));
        for _ in 0..WRITES_PER_STEP + 2 * core::mem::take(&mut paging.sealed) {
            if self.messages - paging.absent <= resident {
                return;
            }
            let (number, chunk) = match paging.candidates.range(first..).next().copied() {
                Some(number) => {
                    paging.candidates.remove(&number);
                    let Some(chunk) = sealed.get_mut(&number) else { continue };
                    chunk.pack();
                    (number, chunk)
                }
                None => match tail.take() {
                    Some(tail) => tail,
                    None => return,
                },
            };
            if chunk.has_outgrown_page() {
                paging.want(number);
            } else if number < usize::MAX as u64
                && let Some(page) = chunk.page_out()
            {
                paging.absent += chunk.live() as u64;
                out.push(Command::Page { group, operation: PageOperation::Write { number, page } });
            }
        }
        paging.resumes = Some(now + RETRY);
    }

    /// Issues the reads of the pages that operations need.
    pub(crate) fn read_pages(&mut self, out: &mut Outbox, group: GroupId) {
        let Some(paging) = self.paging.as_mut().filter(|it| !it.saving.awaits_reads) else {
            return;
        };
        if paging.absent == 0 {
            (*paging.wants_all.get_mut(), paging.next_of_all) = (false, 0);
        }
        if *paging.wants_all.get_mut() {
            let chunks = self.sealed.range(paging.next_of_all..);
            for (number, chunk) in chunks.chain([(&self.tail_number, &self.tail)]) {
                if chunk.is_paged() && !paging.want(*number) {
                    break;
                }
                paging.next_of_all = *number;
            }
        }
        for (wanted, load) in paging.wanted.iter_mut().zip(&mut paging.loads) {
            if let (Some(number), None) = (wanted.get_mut().checked_sub(1), *load) {
                let (id, number) = (*load.insert(out.next_load(group)), number as u64);
                out.push(Command::Page { group, operation: PageOperation::Read { id, number } });
            }
        }
    }

    /// Whether the index waits for this read.
    pub(in crate::stream) fn reads_page(&self, load: LoadId) -> bool {
        self.paging.as_ref().is_some_and(|paging| paging.loads.contains(&Some(load)))
    }

    /// Takes the result of a read. Returns `None` if it is not the page that was written.
    pub(in crate::stream) fn page_read(
        &mut self,
        now: Time,
        load: LoadId,
        page: &[u8],
    ) -> Option<()> {
        let paging = self.paging.as_mut()?;
        let at = paging.loads.iter().position(|own| *own == Some(load))?;
        let number = paging.wanted[at].get_mut().checked_sub(1)? as u64;
        let is_tail = number == self.tail_number;
        let chunk: &mut Chunk =
            if is_tail { &mut self.tail } else { self.sealed.get_mut(&number)? };
        paging.absent -= chunk.page_in(page)? as u64;
        (*paging.wanted[at].get_mut(), paging.loads[at]) = (0, None);
        paging.candidates.remove(&number);
        paging.held.push_back((number, now + HOLD));
        Some(())
    }
}
