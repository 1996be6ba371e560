//! A stream starts from a saved index and its pages, which may be outdated or damaged.
//!
//! The damage leaves the checksums wrong. The loaders trust the bytes that pass theirs.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

use bytes::Bytes;
use jetwake::command::PageOperation;
use jetwake::ids::Sequence;
use jetwake::memory::MemoryDisk;
use jetwake::time::Duration;
use jetwake::wire::StreamConfig;
use jetwake::{Command, Event, GroupId, GroupKind, Node, Request, RequestId, Setup, Time};

/// Enough for several pages. A message's subject is its sequence modulo `SUBJECTS`.
const MESSAGES: u64 = 10_000;
const SUBJECTS: u64 = 7;
const MAX_STEPS: usize = 32;

/// A disk that also keeps pages and a saved index.
#[derive(Clone, Default)]
struct Disk {
    data: MemoryDisk,
    pages: BTreeMap<u64, Bytes>,
    saved: Option<Saved>,
    now: Time,
}

#[derive(Clone, Default)]
struct Saved {
    index: Bytes,
    pages: BTreeMap<u64, Bytes>,
}

static FILLED: LazyLock<Disk> = LazyLock::new(|| {
    let mut disk = Disk::default();
    let publish =
        |at| Request::Publish { subject: subject(at), header: "".into(), payload: "".into() };
    disk.run((1..=MESSAGES).map(publish).collect());
    assert!(disk.saved.as_ref().is_some_and(|it| !it.pages.is_empty()), "no page was saved");
    disk
});

fn subject(sequence: u64) -> Bytes {
    format!("s.{}", sequence % SUBJECTS).into()
}

impl Disk {
    /// Starts a node, and has it complete these requests.
    fn run(&mut self, requests: Vec<Request>) {
        let kind = GroupKind::Stream(StreamConfig::new("S", ["s.*".into()]));
        let (config, mut setup) = (super::one_group::config(&["n1"], kind), Setup::default());
        setup.options.resident_messages = 16;
        self.data.start(&config);
        let mut node = Node::start(self.now, config, &setup).expect("a valid configuration");
        self.settle(&mut node);
        for (id, request) in (1..).map(RequestId::new).zip(requests) {
            node.handle(self.now, Event::Submit { id, group: GroupId(0), request });
        }
        self.settle(&mut node);
    }

    fn settle(&mut self, node: &mut Node) {
        let end = self.now + Duration::from_secs(20);
        while self.now < end {
            let event = match node.poll() {
                Some(Command::Page { operation, .. }) => self.page(operation),
                Some(command) => self.data.perform(command).and(None),
                None => self.data.poll().or_else(|| {
                    self.now = node.deadline().map_or(end, |(at, _)| at.clamp(self.now, end));
                    Some(Event::DeadlineReached)
                }),
            };
            event.into_iter().for_each(|event| node.handle(self.now, event));
        }
    }

    fn page(&mut self, operation: PageOperation) -> Option<Event> {
        match operation {
            PageOperation::Write { number, page } => _ = self.pages.insert(number, page),
            PageOperation::Save(index) => {
                self.saved = Some(Saved { index, pages: self.pages.clone() })
            }
            PageOperation::Read { id: load, number } => {
                return Some(Event::PageRead {
                    load,
                    page: self.pages.remove(&number).expect("a page"),
                });
            }
            PageOperation::Load { id: load } => {
                let Saved { index, pages } = self.saved.clone().unwrap_or_default();
                self.pages = pages;
                let stored = Vec::from_iter(self.stored().into_iter().map(Sequence::new));
                let runs = stored.chunk_by(|a, b| a.next() == *b);
                return Some(Event::IndexLoaded {
                    load,
                    index,
                    live: runs.map(|it| (it[0], it[it.len() - 1])).collect(),
                });
            }
            _ => (self.pages, self.saved) = Default::default(),
        }
        None
    }

    fn stored(&self) -> BTreeSet<u64> {
        let stores = self.data.groups().filter_map(|name| self.data.store(name));
        stores.flat_map(|it| it.messages.keys().map(|at| at.get())).collect()
    }
}

/// Changes one byte, or truncates there if `mask` is zero.
fn damage(bytes: &mut Bytes, place: u16, mask: u8) {
    let (mut changed, at) = (bytes.to_vec(), usize::from(place) % (bytes.len() + 1));
    match changed.get_mut(at).filter(|_| mask > 0) {
        Some(byte) => *byte ^= mask,
        None => changed.truncate(at),
    }
    *bytes = changed.into();
}

/// Each four bytes remove messages after the save, or damage what was saved. After the next start, a
/// purge must remove exactly the messages of its subject.
pub fn saved_index(input: &[u8]) {
    let (mut disk, mut removals) = (FILLED.clone(), Vec::new());
    let mut saved = disk.saved.clone().unwrap_or_default();
    for &[kind, value, low, high] in input.as_chunks().0.iter().take(MAX_STEPS) {
        let place = u16::from_le_bytes([low, high]);
        let sequence = Sequence::new(u64::from(place) % MESSAGES + 1);
        let page = usize::from(kind / 4) % saved.pages.len();
        match kind % 4 {
            0 => removals.push(Request::Delete { sequence, no_erase: true }),
            1 => removals.push(Request::Purge {
                filter: subject(value.into()),
                before: sequence,
                keep: 0,
            }),
            2 => damage(&mut saved.index, place, value),
            _ => damage(saved.pages.values_mut().nth(page).expect("a page"), place, value),
        }
    }
    disk.run(removals);
    disk.saved = Some(saved);
    let mut expected = disk.stored();
    expected.retain(|sequence| sequence % SUBJECTS != 0);
    disk.run(vec![Request::Purge { filter: subject(0), before: Sequence::ZERO, keep: 0 }]);
    assert!(
        disk.stored() == expected,
        "{} messages remain of {}",
        disk.stored().len(),
        expected.len()
    );
}
