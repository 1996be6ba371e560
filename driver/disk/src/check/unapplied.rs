//! Finds the messages in the records that a replica has logged but not stored. After a kill, these
//! include acknowledged ones.
//!
//! The core's [`Stream`] applies the records, so sequences, batches and transforms are those of a
//! node. If it is shown only the store's last message, its memory does not grow with the store.

use std::convert::Infallible;

use bytes::Bytes;
use jetwake::command::{Command, Place, StoreChange};
use jetwake::event::{StoreMark, StoredMessage};
use jetwake::ids::{GroupId, GroupName, Index, PeerId, Sequence};
use jetwake::internals::stream::{OpenBatches, Stream, StreamIndex};
use jetwake::internals::{Budget, Common, Context, Outbox, Random, Stored};
use jetwake::limits::{Limits, Timers};
use jetwake::node::Wake;
use jetwake::options::Options;
use jetwake::time::Time;
use jetwake::wire::{AppendEntry, ConfigureStream, RaftSnapshot, StreamConfig, WireError};

/// What a node would lend to the stream.
struct Host {
    now: Time,
    limits: Limits,
    timers: Timers,
    random: Random,
    out: Outbox,
    budget: Budget,
    common: Common,
    batches: OpenBatches,
}

impl Host {
    fn new() -> Self {
        let mut disk = jetwake::DiskFeatures::NONE;
        (disk.summaries, disk.erases) = (true, true);
        Self {
            now: Time::ZERO,
            limits: Limits::default(),
            timers: Timers::default(),
            random: Random::new(0),
            out: Outbox::new(),
            budget: Budget::new(0, 0),
            common: Common::new(Options::default(), disk),
            batches: OpenBatches::default(),
        }
    }

    fn context(&mut self) -> Context<'_> {
        let Self { now, limits, timers, random, out, budget, common, batches } = self;
        Context {
            now: *now,
            limits,
            timers,
            random,
            out,
            budget,
            common,
            batches,
            stored: Stored::default(),
        }
    }
}

pub(super) struct Unapplied {
    host: Host,
    stream: Stream,
    /// The configuration, as a store keeps it.
    configured: Option<Bytes>,
}

impl Unapplied {
    /// Continues a store. The next message may name the id of the `newest` one.
    pub(super) fn after(
        mark: StoreMark,
        configured: Option<Bytes>,
        newest: Option<StoredMessage>,
    ) -> Self {
        let newest = newest.filter(|it| it.sequence == mark.last);
        let first = if newest.is_some() { mark.last } else { mark.last.next() };
        let mark = StoreMark { first, only_added: false, ..mark };
        let Ok(this) = Self::open(Some(mark), configured, |_| {
            Ok::<_, Infallible>((Vec::from_iter(newest.clone()), None))
        });
        this
    }

    /// Continues a store. `read` returns its messages from a sequence on, and where the next read starts.
    pub(super) fn open<E>(
        mark: Option<StoreMark>,
        configured: Option<Bytes>,
        mut read: impl FnMut(Sequence) -> Result<(Vec<StoredMessage>, Option<Sequence>), E>,
    ) -> Result<Self, E> {
        let mut host = Host::new();
        let name = GroupName::new("check").expect("letters are a valid name");
        let me = PeerId::from_name(name.as_str());
        let mut stream =
            Stream::new(GroupId(0), &name, me, StreamConfig::default(), &mut host.context());
        stream.remember_configuration(&host.limits, configured.as_ref());
        stream.open(&mut host.context(), mark, None, false);
        while let Some(command) = host.out.pop() {
            if let Command::Read { id, first, .. } | Command::ReadSummaries { id, first, .. } =
                command
            {
                let (messages, next) = read(first)?;
                stream.handle_read(&mut host.context(), id, &messages, next);
            }
        }
        Ok(Self { host, stream, configured })
    }

    /// Applies the removals of a snapshot that is ahead of the store.
    pub(super) fn install(&mut self, snapshot: &RaftSnapshot) -> Result<(), WireError> {
        let RaftSnapshot { last_index, last_term, data, .. } = snapshot;
        self.stream.install(&mut self.host.context(), *last_index, *last_term, data)?;
        self.complete();
        Ok(())
    }

    /// Applies the next record, and returns the messages that it adds.
    pub(super) fn apply(
        &mut self,
        index: Index,
        entry: &AppendEntry,
        record: &Bytes,
    ) -> Vec<StoredMessage> {
        self.stream.apply(&mut self.host.context(), index, entry, record);
        self.complete()
    }

    /// Finishes the stream's work, and returns the messages that it adds to the store.
    fn complete(&mut self) -> Vec<StoredMessage> {
        while let Some((time, Wake::Work)) = self.stream.deadline() {
            self.host.now = self.host.now.max(time);
            self.stream.handle_deadline(&mut self.host.context());
        }
        let mut added = Vec::new();
        let mut add = |block: &Bytes, places: &[Place]| {
            for &Place { sequence, offset, length } in places {
                let record = block.slice(offset as usize..offset as usize + length as usize);
                added.push(StoredMessage { sequence, record });
            }
        };
        while let Some(command) = self.host.out.pop() {
            let Command::Store { id, change, .. } = command else { continue };
            match change {
                StoreChange::Messages { block, places } => add(&block, &places),
                StoreChange::Exchange(exchange) => add(&exchange.block, &exchange.places),
                StoreChange::Configure(configured) => self.configured = Some(configured),
                // The record may never have been committed, so it removes nothing.
                _ => {}
            }
            self.stream.handle_stored(id);
        }
        added
    }

    pub(super) const fn applied(&self) -> Index {
        self.stream.applied()
    }

    /// The messages that the stream has, unless it waits for some from another replica.
    pub(super) fn index(&self) -> Option<&StreamIndex> {
        self.stream.is_current().then(|| self.stream.index())
    }

    pub(super) fn last(&self) -> Sequence {
        self.stream.state().last
    }

    /// The reason why no more records can be applied.
    pub(super) fn stopped(&self) -> Option<&str> {
        self.stream.stopped()
    }

    pub(super) fn config(&self) -> Option<StreamConfig> {
        let entry = ConfigureStream::split(self.configured.as_ref()?).0?;
        Some(ConfigureStream::decode(&entry, &self.host.limits).ok()?.config)
    }
}
