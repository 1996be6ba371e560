//! The reader of backups.

use bytes::BytesMut;
use jetwake::wire::{BackupEntry, BackupError, BackupReader, BackupWriter, s2_stream};

use super::formats::limits;

/// Reading stops after this many entries, because a short input can decompress to millions.
const MAX_ENTRIES: usize = 1000;

/// Reads a backup that arrives in parts of this size.
fn read(backup: &[u8], part: usize) -> (Vec<BackupEntry>, Result<(), BackupError>) {
    let (mut reader, mut entries) = (BackupReader::default(), Vec::new());
    for part in backup.chunks(part) {
        reader.push(part);
        loop {
            match reader.next_entry(&limits()) {
                _ if entries.len() == MAX_ENTRIES => return (entries, Ok(())),
                Ok(Some(entry)) => entries.push(entry),
                Ok(None) => break,
                Err(error) => return (entries, Err(error)),
            }
        }
    }
    (entries, reader.finish())
}

/// The result does not depend on how the input is split, an error lies within the input, and the
/// messages of an accepted backup are the same after they were written again.
fn check(backup: &[u8]) {
    let (entries, result) = read(backup, usize::MAX);
    assert_eq!(read(backup, 7), (entries.clone(), result.clone()));
    if let Err(error) = result {
        return assert!(error.offset <= backup.len() as u64, "{error}");
    }
    // The archive of an earlier nats-server has no state, and is never written.
    if entries.iter().any(|entry| matches!(entry, BackupEntry::Total { .. })) {
        return assert!(entries.last() == Some(&BackupEntry::End) || entries.len() == MAX_ENTRIES);
    }
    let [BackupEntry::State(state), .., BackupEntry::End] = &entries[..] else {
        return assert_eq!(entries.len(), MAX_ENTRIES);
    };
    let (mut writer, mut messages) = (BackupWriter::default(), Vec::new());
    let (first_seq, last_seq) = (state.first_seq, state.last_seq);
    writer.begin(&jetwake::wire::StreamInfoState { first_seq, last_seq, ..Default::default() }, 0);
    for entry in &entries {
        if let BackupEntry::Message { sequence, timestamp, parts } = entry {
            writer.message(*sequence, *timestamp, parts.each_ref().map(|part| &part[..]));
            messages.push(entry.clone());
        }
    }
    writer.end();
    let (again, result) = read(&writer.take(usize::MAX), usize::MAX);
    assert_eq!((&again[1..again.len() - 1], result), (&messages[..], Ok(())));
}

/// A backup, and the archive inside one: the fuzzer could not guess the checksums.
pub fn backup(input: &[u8]) {
    check(input);
    let mut compressed = BytesMut::new();
    s2_stream::encode_stream(input, &mut compressed);
    check(&compressed);
}
