//! Decides whether the event loop performs a commit itself.
//!
//! On a fast disk, waking the write thread and being woken by it take as long as the fsync. A small
//! commit that finds the disk idle is therefore offered to the thread that has issued it. The loop stands
//! still meanwhile, so that pays only while the clients' requests seldom arrive during a commit.

use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::Duration;

use jetwake::command::{Command, LogChange, PageOperation, StoreChange};

use crate::engine::SMALL_BYTES;
use crate::worker::Bell;
use crate::write_thread::SharedEngine;

/// The most bytes of a lone commit.
pub(crate) const LONE_BYTES: u64 = 32 << 10;
/// What each command counts for besides its data.
const COMMAND_BYTES: u64 = 512;
/// The most of the last 15 commits during which a request may have arrived.
const MAX_DISTURBED: u32 = 1;
/// A disk is fast while most of its last small commits took less than this, and none has stalled.
const QUICK: Duration = Duration::from_micros(600);
const STALLED: Duration = Duration::from_millis(5);

/// One bit for each of the last 16 small commits, which is set if that was quick.
#[derive(Debug, Default)]
pub(crate) struct Speed(AtomicU16);

impl Speed {
    /// Only the holder of the engine calls this.
    pub(crate) fn note(&self, took: Duration) {
        let earlier = if took < STALLED { self.0.load(Ordering::Relaxed) } else { 0 };
        self.0.store(earlier << 1 | u16::from(took < QUICK), Ordering::Relaxed);
    }

    pub(crate) fn is_fast(&self) -> bool {
        self.0.load(Ordering::Relaxed).count_ones() >= u16::BITS / 2
    }
}

/// Chooses the lone commits among the turns of the event loop.
#[derive(Debug, Default)]
pub(crate) struct Chooser {
    /// Whether the last turn ended in a lone commit.
    has_lent: bool,
    /// One bit for each recent commit, which is set if a request arrived during it.
    disturbed: u16,
}

impl Chooser {
    /// Decides for a turn, which `has_requests` if it has handled any of a client. Call it for every turn.
    pub(crate) fn choose(
        &mut self,
        engine: &SharedEngine,
        turn: Option<&Turn>,
        has_requests: bool,
    ) -> bool {
        let was_busy = std::mem::take(&mut self.has_lent);
        self.disturbed |= u16::from(has_requests && (was_busy || !engine.is_idle()));
        let Some(turn) = turn.filter(|turn| turn.is_urgent) else { return false };
        self.disturbed <<= 1;
        self.has_lent = turn.bytes <= LONE_BYTES
            && self.disturbed.count_ones() <= MAX_DISTURBED
            && engine.speed.is_fast()
            && engine.is_idle();
        self.has_lent
    }
}

/// Sums up the commands that one turn of the event loop has queued.
#[derive(Debug, Default)]
pub(crate) struct Turn {
    /// Whether the node may wait for one of them.
    pub(crate) is_urgent: bool,
    /// Their size; `u64::MAX` if the cost of one does not follow from its size.
    bytes: u64,
}

impl Turn {
    pub(crate) fn add(&mut self, command: &Command) {
        self.is_urgent |= is_urgent(command);
        let bytes = data_bytes(command).map_or(u64::MAX, |it| it as u64 + COMMAND_BYTES);
        self.bytes = self.bytes.saturating_add(bytes);
    }
}

/// Whether the node may wait for a command. It does not for a few applied messages, which are
/// durable in the log.
fn is_urgent(command: &Command) -> bool {
    match command {
        Command::Store { change, .. } => match change {
            StoreChange::Messages { block, .. } => block.len() as u64 >= SMALL_BYTES,
            StoreChange::Exchange(exchange) => exchange.block.len() as u64 >= SMALL_BYTES,
            StoreChange::Mark => false,
            _ => true,
        },
        Command::Page { operation, .. } => {
            !matches!(operation, PageOperation::Write { .. } | PageOperation::Read { .. })
        }
        _ => true,
    }
}

/// The bytes that a command writes. Returns `None` if it may take long all the same.
fn data_bytes(command: &Command) -> Option<usize> {
    match command {
        Command::Write { change: LogChange::Append { record, .. }, .. } => Some(record.len()),
        Command::Store { change, .. } => match change {
            StoreChange::Messages { block, .. } => Some(block.len()),
            StoreChange::Exchange(exchange) => Some(exchange.block.len()),
            StoreChange::Remove(ranges) => Some(size_of_val(&ranges[..])),
            StoreChange::Mark => Some(0),
            _ => None,
        },
        // The engine only plans a read.
        Command::SyncStore { .. } | Command::Read { .. } => Some(0),
        _ => None,
    }
}

/// Queued commands that no thread was woken for. Dropping this leaves them to the write thread.
#[must_use]
pub struct LoneCommit {
    engine: Arc<SharedEngine>,
    /// `None` once the write thread is not needed.
    bell: Option<Bell>,
}

impl LoneCommit {
    pub(crate) const fn new(engine: Arc<SharedEngine>, bell: Bell) -> Self {
        Self { engine, bell: Some(bell) }
    }

    /// Writes and fsyncs the commands on this thread, and reports their results. That is usually quick,
    /// but blocks for as long as the disk does. The [`Disk`](crate::Disk) takes commands meanwhile.
    pub fn perform(mut self) {
        if self.engine.try_commit() {
            self.bell = None;
        }
    }
}

impl Drop for LoneCommit {
    fn drop(&mut self) {
        self.bell.iter().for_each(Bell::ring);
    }
}

impl std::fmt::Debug for LoneCommit {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("LoneCommit").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Barrier;
    use std::sync::mpsc::{Receiver, channel};
    use std::thread::{self, ThreadId};

    use jetwake::event::Event;
    use jetwake::ids::{GroupId, GroupName, Index, WriteId};

    use super::*;
    use crate::Disk;
    use crate::for_server::ServerDisk;
    use crate::slices::Slices;

    const PATIENCE: Duration = Duration::from_secs(30);

    fn append(index: u64, length: usize) -> Command {
        let change = LogChange::Append { index: Index::new(index), record: vec![1; length].into() };
        Command::Write { id: WriteId::new(index), group: GroupId(0), change }
    }

    fn make_fast(engine: &SharedEngine) {
        (0..u16::BITS).for_each(|_| engine.speed.note(Duration::ZERO));
    }

    #[test]
    fn a_disk_is_fast_while_most_commits_are_quick_and_none_stalls() {
        // Runs of commits: their number, and the microseconds of each.
        let cases: [(&[(u32, u64)], bool); 6] = [
            (&[], false),
            (&[(8, 100)], true),
            (&[(16, 100), (8, 2000)], true),
            (&[(16, 100), (9, 2000)], false),
            (&[(16, 100), (1, 5000), (7, 100)], false),
            (&[(1, 60_000_000), (8, 100)], true),
        ];
        for (runs, is_fast) in cases {
            let speed = Speed::default();
            for (count, micros) in runs {
                (0..*count).for_each(|_| speed.note(Duration::from_micros(*micros)));
            }
            assert_eq!(speed.is_fast(), is_fast, "{runs:?}");
        }
    }

    #[test]
    fn only_small_commits_that_no_request_disturbs_are_lone() {
        let turn = |command| {
            let mut turn = Turn::default();
            turn.add(&command);
            turn
        };
        let engine = SharedEngine::new(Slices::default());
        let (mut chooser, small) = (Chooser::default(), turn(append(1, 200)));
        assert!(!chooser.choose(&engine, Some(&small), true), "the disk's speed is unknown");
        make_fast(&engine);
        for other in [append(1, LONE_BYTES as usize), Command::SetAside(GroupId(0))] {
            assert!(!chooser.choose(&engine, Some(&turn(other)), true));
        }
        // A request and its commit, and then the turn with the result and perhaps another request.
        let mut round = |is_disturbed| {
            let is_lone = chooser.choose(&engine, Some(&small), true);
            chooser.choose(&engine, None, is_disturbed);
            is_lone
        };
        assert!((0..100).all(|_| round(false)));
        assert_eq!([true, true, false].map(&mut round), [true, true, false]);
        assert_eq!((0..100).position(|_| round(false)), Some(13));
        engine.note_call();
        assert!(!round(false), "the write thread has earlier commands");
    }

    /// Opens a disk that calls `written` for each completed write, and reports the thread.
    fn open(
        dir: &tempfile::TempDir,
        written: impl Fn(u64) + Send + Sync + 'static,
    ) -> (Disk, Receiver<(u64, ThreadId)>) {
        let (sender, results) = channel();
        let report = move |event| {
            if let Event::Written { through } = event {
                written(through.get());
                sender.send((through.get(), thread::current().id())).unwrap();
            }
        };
        let (mut disk, _) =
            Disk::open(dir.path(), &[GroupName::new("g").unwrap()], report).unwrap();
        disk.end_turn();
        (disk, results)
    }

    /// Queues an append, and returns it as a commit that may be performed however slow the disk is.
    fn lone(disk: &mut Disk, index: u64) -> LoneCommit {
        disk.perform_in_turn(append(index, 100));
        disk.turn = None;
        LoneCommit::new(disk.engine.clone(), disk.writer.bell())
    }

    /// Performs appends from `first` on until the write thread leaves one to this thread. Returns its index.
    fn commit_here(disk: &mut Disk, results: &Receiver<(u64, ThreadId)>, first: u64) -> u64 {
        let is_here = |index: &u64| {
            lone(disk, *index).perform();
            let (through, thread) = results.recv_timeout(PATIENCE).unwrap();
            assert_eq!(through, *index);
            thread::sleep(Duration::from_millis(1));
            thread == thread::current().id()
        };
        (first..first + 1000).find(is_here).expect("the write thread sleeps at times")
    }

    #[test]
    fn a_lone_commit_is_durable_whichever_thread_gets_it() {
        let dir = tempfile::tempdir().unwrap();
        let (mut disk, results) = open(&dir, drop);
        let last = commit_here(&mut disk, &results, 1) + 1;
        drop(lone(&mut disk, last));
        let (through, thread) = results.recv_timeout(PATIENCE).unwrap();
        assert!(through == last && thread != thread::current().id());
        drop(disk);
        let (_, opened) = Disk::open(dir.path(), &[GroupName::new("g").unwrap()], drop).unwrap();
        assert_eq!(opened[0].log, Some((Index::new(1), Index::new(last))));
    }

    #[test]
    fn commands_queue_up_behind_a_commit_that_hangs() {
        let (dir, gate) = (tempfile::tempdir().unwrap(), Arc::new(Barrier::new(2)));
        let hangs = gate.clone();
        let wait_twice = move |index| (0..2).filter(|_| index == 1).for_each(|_| _ = hangs.wait());
        let (mut disk, results) = open(&dir, wait_twice);
        let commit = lone(&mut disk, 1);
        let first = thread::spawn(move || commit.perform());
        gate.wait();
        make_fast(&disk.engine);
        disk.perform_in_turn(append(2, 100));
        assert!(disk.take_lone_commit(true).is_none());
        disk.end_turn();
        gate.wait();
        let next = || results.recv_timeout(PATIENCE).unwrap().0;
        assert_eq!([next(), next()], [1, 2]);
        first.join().unwrap();
    }

    #[test]
    fn a_panic_in_a_lone_commit_ends_the_disk() {
        let dir = tempfile::tempdir().unwrap();
        let is_lone = || thread::current().name() == Some("lone");
        let (mut disk, results) = open(&dir, move |_| assert!(!is_lone()));
        let panics = |index: &u64| {
            let commit = lone(&mut disk, *index);
            let thread = thread::Builder::new().name("lone".into()).spawn(move || commit.perform());
            thread.unwrap().join().is_err() || results.recv_timeout(PATIENCE).is_err()
        };
        (1..1000).find(panics).expect("the write thread sleeps at times");
        assert!(disk.finish_within(PATIENCE) && disk.has_ended());
    }
}
