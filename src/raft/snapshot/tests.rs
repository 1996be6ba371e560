use alloc::vec::Vec;

use super::writer::ChunkedWriter;
use super::*;
use crate::command::{Command, LogChange};
use crate::event::CheckpointStep;
use crate::ids::ByteCount;
use crate::raft::tests::{Fixture, GROUP, at};

const STATE: &[u8] = &[7; 100];

/// Writes a checkpoint in chunks, starts its readback, and returns its file.
fn written_checkpoint() -> (Fixture, Snapshots, Vec<u8>) {
    let mut member = Fixture::new(&[1, 1]);
    member.limits.snapshot_part = ByteCount::new(40);
    let mut snapshots = Snapshots::new(GROUP, StateForm::InParts);
    let writer = ChunkedWriter::new(&member.name, at(2, 1), Bytes::new());
    snapshots.begin_checkpoint(&mut member.out, &member.log, at(2, 1), writer);
    let id = snapshots.last_checkpoint;
    for step in [CheckpointStep::Write { id, part: STATE.into() }, CheckpointStep::Finish(id)] {
        assert!(member.run(|env| snapshots.take_step(env, step)).is_none());
    }
    let mut file = Vec::new();
    for command in member.commands() {
        if let Command::Write { change: LogChange::SnapshotPart { part, .. }, .. } = command {
            file.extend(part);
        }
    }
    assert!(member.run(|env| snapshots.chunks_written(env, WriteId::MAX)).is_none());
    (member, snapshots, file)
}

/// Completes loads from `file` until none is pending, or one has an effect.
fn read(member: &mut Fixture, snapshots: &mut Snapshots, file: &[u8]) -> Option<Effect> {
    loop {
        let Command::LoadSnapshot { id, offset, bytes, .. } = member.out.pop()? else { continue };
        let part = file.iter().copied().skip(offset as usize).take(bytes.get() as usize).collect();
        let purpose = snapshots.take_load(id)?;
        if let Some(effect) = member.run(|env| snapshots.chunk_loaded(env, purpose, &part)) {
            return Some(effect);
        }
    }
}

#[test]
fn a_verified_checkpoint_is_restored_one_chunk_at_a_time() {
    let (mut member, mut snapshots, file) = written_checkpoint();
    let Some(Effect::Place(snapshot, _)) = read(&mut member, &mut snapshots, &file) else {
        panic!("the file is intact");
    };
    member.run(|env| snapshots.begin_restore(env, &snapshot));
    let mut restored = Vec::new();
    while snapshots.restore_pending() {
        assert!(read(&mut member, &mut snapshots, &file).is_none());
        let chunk = snapshots.take_chunk().unwrap();
        assert_eq!((chunk.position, chunk.offset), (at(2, 1), restored.len() as u64));
        assert!(snapshots.take_chunk().is_none());
        restored.extend(chunk.data);
        member.run(|env| snapshots.load_restore_chunk(env));
    }
    assert_eq!(restored, STATE);
}

#[test]
fn a_checkpoint_that_reads_back_differently_is_unreadable() {
    let (mut member, mut snapshots, mut file) = written_checkpoint();
    file[60] ^= 1;
    assert!(matches!(read(&mut member, &mut snapshots, &file), Some(Effect::Unreadable(_))));
    assert_eq!(snapshots.covered(), None);
}

#[test]
fn ending_a_checkpoint_cancels_its_readback() {
    let (mut member, mut snapshots, _) = written_checkpoint();
    let Some(Command::LoadSnapshot { id, .. }) = member.out.pop() else { panic!("no readback") };
    assert!(snapshots.awaits(id));
    snapshots.end_checkpoint(&mut member.out, &SnapshotRefusal::Over);
    assert!(!snapshots.awaits(id) && !snapshots.is_busy());
}

#[test]
fn only_a_leaders_snapshot_is_current_before_it_is_durable() {
    for (origin, covered) in [(Origin::Machine, None), (Origin::Leader, Some(at(5, 1)))] {
        let mut snapshots = Snapshots::new(GROUP, StateForm::InParts);
        let body = Body::InMemory(STATE.into());
        let snapshot = Snapshot { position: at(5, 1), peer_state: Bytes::new(), body };
        snapshots.begin_write(Writing { write: WriteId::new(2), snapshot, stored: None, origin });
        assert_eq!(snapshots.end_write(WriteId::new(1)), None);
        assert_eq!(snapshots.covered(), covered);
        assert_eq!(snapshots.end_write(WriteId::new(2)), Some((Index::new(5), origin)));
        assert_eq!(snapshots.covered(), Some(at(5, 1)));
    }
}
