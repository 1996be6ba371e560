//! Groups with memory storage, on the real disk engine over a simulated volume.

use std::collections::BTreeMap;

use bytes::Bytes;
use jetwake::command::LogChange;
use jetwake::event::SnapshotFound;
use jetwake::ids::{Index, Term, WriteId};
use jetwake::wire::StorageType;
use jetwake::{Command, Event, GroupId, GroupName};
use jetwake_disk::internals::simulation::SimulatedDisk;

const SNAPSHOT: &[u8] = b"the state as of record 1";

fn start(files: &BTreeMap<String, Vec<u8>>) -> SimulatedDisk {
    SimulatedDisk::start(files, 1 << 16, 1, jetwake::ids::PeerId::from_name("n1"), &[]).unwrap().0
}

/// Opens the test's group under this id, and returns its snapshot.
fn open(disk: &mut SimulatedDisk, group: GroupId, storage: StorageType) -> Option<SnapshotFound> {
    disk.execute(Command::OpenGroup { group, name: GroupName::new("TEST").unwrap(), storage });
    disk.commit();
    let opened = disk.events().into_iter().find_map(|event| match event {
        Event::Opened { disk, .. } => Some(disk),
        _ => None,
    });
    opened.expect("the group is opened").snapshot
}

/// nats-server's `TestNRGMemoryWALEmptiesSnapshotsDir`: a snapshot must not outlive a log in memory.
/// The group in files is the control.
#[test]
fn nrg_memory_wal_empties_snapshots_dir() {
    for (storage, survives) in [(StorageType::File, true), (StorageType::Memory, false)] {
        let (group, index, file) = (GroupId(0), Index::new(1), Bytes::from_static(SNAPSHOT));
        let snapshot = Some(SnapshotFound::Whole(file.clone()));
        let mut disk = start(&BTreeMap::new());
        assert_eq!(open(&mut disk, group, storage), None);
        for (id, change) in [
            (1, LogChange::Append { index, record: "record".into() }),
            (2, LogChange::Snapshot { index, term: Term::new(1), file }),
        ] {
            disk.execute(Command::Write { id: WriteId::new(id), group, change });
            disk.commit();
        }
        disk.execute(Command::CloseGroup(group));
        assert_eq!(open(&mut disk, GroupId(1), storage), snapshot, "{storage:?}");

        let files = disk.stop();
        let holds_it = |file: &Vec<u8>| file.windows(SNAPSHOT.len()).any(|it| it == SNAPSHOT);
        assert_eq!(files.values().any(holds_it), survives, "{storage:?}");
        let found = open(&mut start(&files), group, storage);
        assert_eq!(found, snapshot.filter(|_| survives), "{storage:?}");
    }
}
