//! The engine on a simulated volume and without threads, for the nodes of `jetwake sim`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};

use jetwake::command::Command;
use jetwake::event::{Event, Opened};
use jetwake::ids::{GroupId, GroupName, PeerId};
use jetwake::internals::Random;
use jetwake::memory::MemoryDisk;
use rustix::io::Errno;

use crate::DiskError;
use crate::chore::Deferred;
use crate::engine::{Bypass, Engine, Outputs, Sizes};
use crate::memory_lane::{self, MemoryLane};
use crate::reader::{Job, Reader};
use crate::simulated::{Files, Simulated};
use crate::volume::PAGE;

/// A running engine. The same calls produce the same events and files.
pub struct SimulatedDisk {
    volume: Simulated,
    engine: Engine,
    bypass: Arc<Bypass>,
    chores: Deferred,
    reader: Reader,
    lane: MemoryLane,
    memory: MemoryDisk,
    from_memory: Vec<Event>,
    jobs: Receiver<Job>,
    page_jobs: Sender<Job>,
    events: Receiver<Event>,
}

impl SimulatedDisk {
    /// The free bytes below which the engine reports a full disk.
    pub const HEADROOM: u64 = 64 << 10;

    /// Like [`Disk::open`](crate::Disk::open), for these files and a segment length in bytes.
    ///
    /// # Errors
    /// The engine does not start on these files.
    pub fn start(
        contents: &BTreeMap<String, Vec<u8>>,
        segment: u64,
        seed: u64,
        server: PeerId,
        groups: &[GroupName],
    ) -> Result<(Self, Vec<Opened>), DiskError> {
        let mut files = Files::default();
        contents.iter().for_each(|(name, bytes)| files.put(name, bytes.clone()));
        (files.random, files.sector, files.server) = (seed, Some(PAGE as usize), Some(server));
        let volume = Simulated::new(files);
        let ((job, jobs), (event, events)) = (channel(), channel());
        let (page_jobs, of_bypass) = (job.clone(), job.clone());
        let bypass = Arc::new(Bypass::new(move |one| drop(of_bypass.send(one))));
        let chores = Deferred::default();
        let out = Outputs {
            chores: chores.chores(),
            report: Arc::new(move |one| drop(event.send(one))),
            jobs: Box::new(move |one| drop(job.send(one))),
            bypass: Some(bypass.clone()),
            ..Outputs::discarded()
        };
        let sizes = Sizes { segment, block: 2048, reserve: 512, headroom: Self::HEADROOM };
        let mut engine = Engine::start(Arc::new(volume.clone()), sizes, groups, out)?;
        let open = |(id, name)| engine.open_group(GroupId(id), name, false);
        let opened = (0..).zip(groups).map(open).collect();
        let (lane, memory, from_memory) = Default::default();
        Ok((
            Self {
                volume,
                reader: engine.new_reader(),
                engine,
                bypass,
                chores,
                lane,
                memory,
                from_memory,
                jobs,
                page_jobs,
                events,
            },
            opened,
        ))
    }

    /// Performs a disk command. Writes to files wait for [`commit`](Self::commit).
    pub fn execute(&mut self, command: Command) {
        let take = |it| self.from_memory.extend(memory_lane::perform(&mut self.memory, it));
        let command =
            crate::pages::divert(command, |job| drop(self.page_jobs.send(Job::Page(job))));
        let command = command.and_then(|it| self.lane.divert(it, take));
        if let Some(command) = command.and_then(|it| self.bypass.admit(it, |it| it)) {
            self.engine.execute(command);
        }
    }

    /// Ends one iteration of the write thread, and does its chores. Returns whether background work remains.
    pub fn commit(&mut self) -> bool {
        self.engine.commit();
        self.engine.work();
        self.chores.run();
        self.engine.has_work()
    }

    /// Does the periodic work of the write thread. The next [`commit`](Self::commit) takes its results.
    pub fn tick(&mut self) {
        self.engine.tick();
        self.engine.index_new_groups();
        self.engine.verify();
        self.chores.run();
    }

    /// Does the work of the read thread, and returns the events of all threads.
    pub fn events(&mut self) -> Vec<Event> {
        let read = self.jobs.try_iter().filter_map(|job| self.reader.perform(job));
        self.from_memory.drain(..).chain(self.events.try_iter()).chain(read).collect()
    }

    /// Limits the volume to its present contents and this many bytes, or lifts the limit.
    pub fn leave_free(&mut self, bytes: Option<u64>) {
        let mut files = self.volume.files();
        files.capacity = bytes.map(|bytes| files.used() + bytes);
    }

    /// Fails one change of the volume, after this many more have succeeded.
    pub fn fail_after(&mut self, operations: usize) {
        let mut files = self.volume.files();
        files.fault = Some((files.operations + operations, Errno::IO));
    }

    /// Cuts the power before, during or after a commit, and returns the files that are left.
    pub fn cut_power(mut self, seed: u64) -> BTreeMap<String, Vec<u8>> {
        let mut random = Random::new(seed);
        self.volume.files().history = Some(Vec::new());
        self.commit();
        let mut files = self.volume.files();
        let history = files.history.take().unwrap_or_default();
        let files = history.get(random.below(history.len() + 1)).unwrap_or(&files);
        let eighths = random.below(9);
        contents(&files.after_power_cut(&mut random, eighths))
    }

    /// Ends the process between two operations, and returns the files with all that was written.
    pub fn kill(self) -> BTreeMap<String, Vec<u8>> {
        contents(&self.volume.files())
    }

    /// Stops the engine in order, and returns its files.
    pub fn stop(self) -> BTreeMap<String, Vec<u8>> {
        // A disk that is full or has failed keeps what it has.
        let _ = self.engine.close();
        self.chores.run();
        contents(&self.volume.files())
    }
}

fn contents(files: &Files) -> BTreeMap<String, Vec<u8>> {
    files.contents().map(|(name, bytes)| (name.into(), bytes.into())).collect()
}
