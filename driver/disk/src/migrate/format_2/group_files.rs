//! Reads a group's own files in format 2: its vote, its recovery state and its snapshot.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use jetwake::event::{Damage, Failure, Impairment, Loss, RecoveryStatus, TermAndVote};
use jetwake::ids::{PeerId, Term};

use crate::failure::{damage, from_io, is_corrupt};

/// Size of a vote slot in bytes: magic, generation, term, vote and checksum.
const SLOT: usize = 36;
const SLOTS: [usize; 2] = [0, 4096];

/// The name of a group's file or directory.
pub(super) fn file_name(group: &str, number: Option<u32>) -> Option<String> {
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
    match group.len() <= 200 && group.bytes().all(plain) {
        true => Some(group.into()),
        false => number.map(|number| format!("#{number}")),
    }
}

/// Classifies an error on a file that exists.
pub(super) fn unreadable(path: &Path, error: &io::Error) -> Failure {
    match is_corrupt(error) {
        true => Failure::Damaged(damage(path, None, error.to_string())),
        false => from_io(path, error),
    }
}

fn read(path: &Path) -> Result<Option<Vec<u8>>, Failure> {
    match fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        read => read.map(Some).map_err(|error| unreadable(path, &error)),
    }
}

/// Verifies and strips the checksum at the end of `bytes`, which also covers the group's name.
fn verify<'a>(group: &str, bytes: &'a [u8]) -> Option<&'a [u8]> {
    let (body, sum) = bytes.split_last_chunk()?;
    let expected = crc32c::crc32c_append(crc32c::crc32c(group.as_bytes()), body);
    (u32::from_le_bytes(*sum) == expected).then_some(body)
}

/// Returns the vote in the valid slot with the higher generation.
pub(super) fn vote(path: &Path, group: &str) -> Result<Option<TermAndVote>, Failure> {
    let bytes = read(path)?.unwrap_or_default();
    let slots =
        SLOTS.map(|start| bytes.get(start..bytes.len().min(start + SLOT)).unwrap_or_default());
    let decode = |slot: &&[u8]| {
        let body = verify(group, slot)?.strip_prefix(b"jwvote1\n")?;
        let [generation, term, vote] = *body.as_chunks::<8>().0.first_chunk()?;
        let vote = TermAndVote {
            term: Term::new(u64::from_le_bytes(term)),
            vote: PeerId::from_wire(vote),
        };
        Some((u64::from_le_bytes(generation), vote))
    };
    let newest = slots.iter().filter_map(decode).max_by_key(|(generation, _)| *generation);
    // If not even the first slot is complete, the very first write was torn, and never reported.
    let written = bytes.len() >= SLOT && slots.concat().iter().any(|byte| *byte != 0);
    match newest {
        None if written => Err(Failure::Damaged(damage(path, Some(0), "neither slot is valid"))),
        newest => Ok(newest.map(|(_, vote)| vote)),
    }
}

/// Returns the recovery state. A corrupt one means that everything is lost.
pub(super) fn recovery(path: &Path, group: &str) -> Result<Option<RecoveryStatus>, Failure> {
    let all_lost = |found: Damage| {
        RecoveryStatus::Impaired(Impairment { lost: Loss::Everything, found: vec![found] })
    };
    let decode = |bytes: Vec<u8>| {
        let body = bytes.strip_prefix(b"jwstand1").and_then(|rest| verify(group, rest));
        let status = body.and_then(|body| postcard::from_bytes(body).ok());
        status.unwrap_or_else(|| all_lost(damage(path, Some(0), "wrong checksum")))
    };
    match read(path) {
        Err(Failure::Damaged(found)) => Ok(Some(all_lost(found))),
        bytes => Ok(bytes?.map(decode)),
    }
}

/// Returns the newest snapshot in a group's directory: the last record that it covers, and its file.
pub(super) fn snapshot(dir: &Path) -> Result<Option<(u64, PathBuf)>, Failure> {
    let entries =
        match fs::read_dir(dir).and_then(|entries| entries.collect::<io::Result<Vec<_>>>()) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            entries => entries.map_err(|error| from_io(dir, &error))?,
        };
    let numbered = |entry: &fs::DirEntry| {
        let name = entry.file_name();
        let (term, index) =
            name.to_str()?.strip_prefix("snapshot.")?.strip_suffix(".jws")?.split_once('.')?;
        Some((index.parse::<u64>().ok()?, term.parse::<u64>().ok()?, entry.path()))
    };
    Ok(entries.iter().filter_map(numbered).max().map(|(index, _, path)| (index, path)))
}
