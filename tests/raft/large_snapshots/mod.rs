//! Snapshots that are larger than one part: written as they are made, read back before they count,
//! handed out as the machine takes them; and what interrupts that.
//!
//! The parts are of sixteen bytes here, so that little data is large.

mod making;
mod receiving;
mod sending;
mod taking;

use bytes::Bytes;
use jetwake::command::CheckpointUpdate;
use jetwake::config::GroupKind;
use jetwake::event::CheckpointStep;
use jetwake::ids::{ByteCount, CheckpointId};
use jetwake::wire::RaftSnapshot;
use jetwake_sim::internals::lone::{self, Applied, Lone, LoneDisk};

use crate::common::{MEMBERS, after, start_member};

/// Bytes of a part.
const PART: usize = 16;

/// A member whose parts are small, with `records` that are committed and applied.
fn member(records: u64) -> Lone {
    let mut config = lone::config(&MEMBERS, GroupKind::Plain);
    config.limits.snapshot_part = ByteCount::new(PART as u64);
    config.limits.snapshot_parts_in_flight = ByteCount::new(4 * PART as u64);
    let mut disk = LoneDisk::default();
    disk.snapshots_in_parts = true;
    let mut node = start_member(config, disk);
    hear_records(&mut node, 0, records);
    node
}

/// A member with a snapshot of `state(1)` at record `covered`, and `more` records after it.
fn with_snapshot(covered: u64, more: u64) -> Lone {
    let mut node = member(covered);
    checkpoint(&mut node, &state(1));
    hear_records(&mut node, covered, more);
    node
}

/// The leader sends records, all of which are committed.
fn hear_records(node: &mut Lone, last: u64, records: u64) {
    for index in last..last + records {
        node.hear(&after(index).commit(index + 1).entry("a"));
    }
}

/// A state that is many parts long.
fn state(seed: u8) -> Bytes {
    (0..200_u8).map(|at| at.wrapping_mul(7).wrapping_add(seed)).collect()
}

fn begin(node: &mut Lone) -> CheckpointId {
    match node.checkpoint(CheckpointStep::Begin { force: true })[..] {
        [CheckpointUpdate::Begun { id, .. }] => id,
        ref other => panic!("no checkpoint begins: {other:?}"),
    }
}

/// Writes a whole state at the pace of the disk, and returns the final updates.
fn write_all(node: &mut Lone, id: CheckpointId, state: &Bytes) -> Vec<CheckpointUpdate> {
    for part in state.chunks(PART - 3) {
        let part = Bytes::copy_from_slice(part);
        for news in node.checkpoint(CheckpointStep::Write { id, part }) {
            assert!(matches!(news, CheckpointUpdate::Written { .. }), "{news:?}");
        }
    }
    let mut told = node.checkpoint(CheckpointStep::Finish(id));
    told.retain(|news| !matches!(news, CheckpointUpdate::Written { .. }));
    told
}

/// Makes a checkpoint of this state.
fn checkpoint(node: &mut Lone, state: &Bytes) {
    let id = begin(node);
    let told = write_all(node, id, state);
    assert!(matches!(told[..], [CheckpointUpdate::Durable { .. }]), "{told:?}");
}

/// The index and data of the snapshot on disk.
fn on_disk(node: &Lone) -> Option<(u64, Bytes)> {
    let file = &node.disk.durable_log().snapshot()?.file;
    let name = &node.config().groups[0].name;
    let snapshot = RaftSnapshot::decode(file, name).expect("the format of every snapshot");
    Some((snapshot.last_index.get(), snapshot.data))
}

/// The snapshots that the machine took on since the start, put together from their parts.
fn taken(node: &Lone) -> Vec<(u64, Bytes)> {
    let (mut whole, mut begun) = (Vec::new(), Vec::new());
    for applied in node.applied() {
        match applied {
            Applied::Snapshot { index, data } => whole.push((index.get(), data.clone())),
            Applied::Part { index, offset, data, last } => {
                if *offset == 0 {
                    begun.clear();
                }
                assert_eq!(*offset, begun.len() as u64, "parts come in order");
                assert!(data.len() <= PART, "no more than one part is in memory");
                begun.extend_from_slice(data);
                if *last {
                    whole.push((index.get(), std::mem::take(&mut begun).into()));
                }
            }
            Applied::Entries { .. } => {}
        }
    }
    whole
}
