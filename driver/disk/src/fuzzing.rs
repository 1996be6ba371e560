//! The check behind the fuzz target of the engine's files.

use std::sync::Arc;

use jetwake::command::{Command, SnapshotFile};
use jetwake::ids::{ByteCount, GroupId, GroupName, Index, LoadId, Sequence};

use crate::engine::{Engine, Outputs, Sizes};
use crate::pages::{PageJob, Pages};
use crate::segment::{self, Header, Position, Seed};
use crate::simulated::{Files, Simulated};
use crate::state::State;
use crate::{blocks, index, parity, saved_index, volume::Volume, watermark};

/// Sizes at which a few kilobytes exercise every part of the engine.
pub(crate) const TINY: Sizes = Sizes { segment: 4096, block: 2048, reserve: 512, headroom: 8192 };

/// Starts an engine on arbitrary files, reads all its groups, and lets it move their data. It must
/// not panic.
///
/// The first byte of `input` says what the rest is: a segment, the changes of a batch, or the state
/// in an index. The last two get valid checksums, which a fuzzer would not find. The same
/// bytes are also the segment's parity, the layout of a saved index and, if the first byte is 128 or more,
/// the watermark.
pub fn read_files(input: &[u8]) {
    let Some((kind, bytes)) = input.split_first() else { return };
    // Tables have checksums of their own, so no input would reach their decoders through a file.
    let places = blocks::decode_table(bytes, 4096).unwrap_or_default();
    assert!(places.is_sorted_by(|a, b| a.sequence < b.sequence));
    assert!(places.iter().all(|place| place.offset + place.length <= 4096));
    if let Some(table) = blocks::Table::decode(bytes, 4096) {
        assert_eq!(table.places, places);
        // A piece beyond the block has no checksum.
        assert!(!table.verifies(4096, bytes));
        assert!(table.has_sums() || !table.verifies(0, bytes));
    }
    assert!(blocks::decode_summary(&bytes.to_vec().into()).is_none_or(|it| !it.is_empty()));
    let (seed, start) = (Seed(0), Position { segment: 1, offset: 0 });
    let volume = Simulated::new(Files::default());
    let _ = index::write(&volume, start, &State::default());
    let header = |offset, changes: &[u8], data, synced| {
        let header = Header {
            last: false,
            data,
            changes: changes.len() as u64,
            sum: seed.sum(changes),
            synced,
        };
        header.encode(Position { offset, ..start }, seed).repeat(2)
    };
    let mut contents = bytes.to_vec();
    if kind % 3 == 1 {
        // The second batch says that the first is durable, so its data is not checked.
        contents = [&header(0, bytes, bytes.len() as u64, 0), bytes, bytes, bytes].concat();
        contents.extend(header(contents.len() as u64, &[], 0, contents.len() as u64));
    } else if kind % 3 == 2 {
        let mut copy = [&index::MAGIC[..], bytes].concat();
        copy.extend(seed.sum(&copy).to_le_bytes());
        volume.files().put(index::NAME, copy.repeat(2));
    }
    volume.files().put(&segment::name(1), contents);
    // The first stripe's number and length, its checksums, and its parity.
    let mut slot = [&[0; 4], &(bytes.len() as u32).to_le_bytes(), bytes].concat();
    slot.resize(8 + 4 * parity::SECTORS + volume.sector(), 0);
    let version = u64::from(kind / 9 % 2) * ((parity::LANES - 1) << 32);
    slot.extend(Seed(u64::from(start.segment) ^ version).sum(&slot).to_le_bytes());
    volume.files().put(&parity::name(1), slot.repeat([1, 3, 9][usize::from(kind / 3 % 3)]));
    if let Some(fields) = bytes.last_chunk::<12>().filter(|_| *kind >= 128) {
        let copy = [&watermark::MAGIC[..], fields, &seed.0.to_le_bytes()].concat();
        volume.files().put(watermark::NAME, [&copy[..], &seed.sum(&copy).to_le_bytes()].concat());
    }

    let volume: Arc<dyn Volume> = Arc::new(volume);
    let _ = saved_index::write(&*volume, 0, bytes.to_vec(), &[]);
    let valid = [saved_index::checksum(&[]); 2];
    Pages::new(volume.clone()).perform(PageJob::Load {
        id: LoadId::ZERO,
        number: 0,
        valid,
        live: Vec::new(),
    });
    let (jobs, queued) = std::sync::mpsc::channel();
    let out = Outputs { jobs: Box::new(move |job| drop(jobs.send(job))), ..Outputs::discarded() };
    let Ok(mut engine) = Engine::start(volume, TINY, &[], out) else { return };
    let names = engine.state().groups.values().filter_map(|group| GroupName::new(&group.name).ok());
    let (id, bytes, mut reader) = (LoadId::new(1), ByteCount::new(u64::MAX), engine.new_reader());
    for (group, name) in (0..).map(GroupId).zip(names.collect::<Vec<_>>()) {
        let (first, last) =
            engine.open_group(group, &name, false).log.unwrap_or((Index::ZERO, Index::ZERO));
        engine.execute(Command::Load { id, group, first, last, bytes });
        engine.execute(Command::LoadSnapshot {
            id,
            group,
            file: SnapshotFile::Current,
            offset: 1,
            bytes,
        });
        let (first, last) = (Sequence::ZERO, Sequence::MAX);
        engine.execute(Command::Read { id, group, first, last, messages: usize::MAX, bytes });
        engine.execute(Command::ReadSummaries { id, group, first, last, messages: 9, bytes });
    }
    for _ in 0..8 {
        engine.tick();
        engine.work();
        engine.verify();
        queued.try_iter().for_each(|job| drop(reader.perform(job)));
    }
}
