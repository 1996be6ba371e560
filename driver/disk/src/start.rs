//! Startup: reads each group's stored state, and replaces unusable databases.
//!
//! A corrupt database is renamed, unmodified, and replaced by an empty one; the groups then recover
//! from their peers. Before the log database is renamed, every group is marked impaired. Otherwise
//! a crash could leave an empty log that looks like a new member's.
//!
//! Errors other than corruption may be temporary, so they never cause a rename. If one affects a
//! per-group file, startup fails.

use std::path::{Path, PathBuf};
use std::{fs, io};

use jetwake::event::{Damage, Damaged, Failure, Impairment, Loss, Opened, RecoveryStatus};
use jetwake::ids::GroupName;

use super::DiskError;
use super::data_dir::{DataDir, file_name, sync_dir, temporary};
use super::failure::{damage, from_io, into_damage};
use super::log::{LogFound, Logs, Numbers, assign};
use super::log_thread::GroupFiles;
use super::recovery_state::RecoveryFile;
use super::snapshot::Snapshots;
use super::store::{StoreFound, Stores};
use super::vote::VoteFile;

/// The directories that hold an entry for each group.
const GROUP_DIRS: [&str; 3] = ["votes", "standing", "snapshots"];

/// The contents of a data directory.
pub(super) struct Found {
    pub(super) logs: Result<Logs, Failure>,
    pub(super) stores: Result<Stores, Failure>,
    pub(super) group_files: Vec<GroupFiles>,
    pub(super) opened: Vec<Opened>,
}

/// Reads and verifies the stored state of each group.
pub(super) fn scan(dir: &DataDir, groups: &[GroupName]) -> Result<Found, DiskError> {
    let (log_at, store_at) = (dir.subdir("log")?, dir.subdir("store")?);
    let stores = Stores::open(store_at.clone());
    let known = stores.as_ref().map_or_else(|_| Numbers::new(), |stores| stores.numbers().clone());
    let logs = open_logs(&log_at, groups, &known);
    let numbers = match &logs {
        Ok((logs, _)) => (0..groups.len()).map(|group| logs.number(group)).collect(),
        Err(_) => assign(groups, &known),
    };
    let numbered: Vec<_> = numbers.into_iter().zip(groups.iter().cloned()).collect();
    let (group_files, mut opened) = open_group_files(dir, &numbered)?;
    let logs = match logs {
        Err(Failure::Damaged(found)) => {
            for (files, opened) in group_files.iter().zip(&mut opened) {
                impair(&files.recovery, opened, &found)?;
            }
            let moved = quarantine(&log_at, &found)?;
            for opened in &mut opened {
                opened.damage.push(Damaged::Log(moved.clone()));
            }
            open_logs(&log_at, groups, &known)
        }
        logs => logs,
    };
    let mut logs = note_logs(logs, &group_files, &mut opened)?;
    let mut stores = match &logs {
        Ok(_) => note_stores(stores, &store_at, &numbered, &mut opened)?,
        // This failure has already been reported for the log.
        Err(failure) => Err(failure.clone()),
    };
    if let (Ok(open), Ok(stores)) = (&mut logs, &mut stores)
        && let Err(failure) = finish_erasures(dir.path(), open, stores)
    {
        logs = Err(failure);
    }
    Ok(Found { logs, stores, group_files, opened })
}

/// Reads each group's vote, recovery state and snapshot.
fn open_group_files(
    dir: &DataDir,
    groups: &[(u32, GroupName)],
) -> Result<(Vec<GroupFiles>, Vec<Opened>), DiskError> {
    for name in GROUP_DIRS {
        dir.subdir(name)?;
    }
    let scan = |(number, name): &(u32, GroupName)| open_files(dir.path(), *number, name);
    let found: Vec<_> = groups.iter().map(scan).collect::<Result<_, DiskError>>()?;
    Ok(found.into_iter().unzip())
}

/// Reads one group's vote, recovery state and snapshot.
pub(super) fn open_files(
    dir: &Path,
    number: u32,
    name: &GroupName,
) -> Result<(GroupFiles, Opened), DiskError> {
    let [vote, recovery, snapshots] =
        GROUP_DIRS.map(|part| dir.join(part).join(file_name(name, number)));
    let (vote, term_and_vote, bad_vote) = VoteFile::open(vote, name.as_str())?;
    let (recovery, status) = RecoveryFile::open(recovery, name.as_str())?;
    let (snapshots, snapshot, bad_snapshot) = Snapshots::open(snapshots)?;
    let mut opened =
        Opened { vote: term_and_vote, standing: status, snapshot, ..Opened::default() };
    opened.damage.extend(bad_vote.map(Damaged::Vote));
    opened.damage.extend(bad_snapshot.map(Damaged::Snapshot));
    Ok((GroupFiles { vote, snapshots, recovery, failed: None }, opened))
}

/// Durably deletes a group's vote, recovery state and snapshots.
pub(super) fn erase_files(dir: &Path, number: u32, name: &GroupName) -> io::Result<()> {
    let [vote, recovery, snapshots] =
        GROUP_DIRS.map(|part| dir.join(part).join(file_name(name, number)));
    for path in [vote, temporary(&recovery), recovery, snapshots] {
        let removed =
            if path.is_dir() { fs::remove_dir_all(&path) } else { fs::remove_file(&path) };
        match removed {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            removed => removed.and_then(|()| path.parent().map_or(Ok(()), sync_dir))?,
        }
    }
    Ok(())
}

/// Completes the erasures that a crash or an error interrupted.
fn finish_erasures(dir: &Path, logs: &mut Logs, stores: &mut Stores) -> Result<(), Failure> {
    for (name, number) in logs.erasing()? {
        let Ok(name) = GroupName::new(String::from_utf8_lossy(&name)) else { continue };
        stores.erase(&name, number)?;
        stores.sync()?;
        erase_files(dir, number, &name).map_err(|error| from_io(dir, &error))?;
        logs.end_erase(&name, number)?;
    }
    Ok(())
}

fn open_logs(
    at: &Path,
    groups: &[GroupName],
    known: &Numbers,
) -> Result<(Logs, Vec<LogFound>), Failure> {
    let mut logs = Logs::open(at.to_owned(), groups, known)?;
    let found = (0..groups.len()).map(|group| logs.check(group)).collect::<Result<_, _>>()?;
    Ok((logs, found))
}

/// Records the state of each log in `opened`.
fn note_logs(
    logs: Result<(Logs, Vec<LogFound>), Failure>,
    group_files: &[GroupFiles],
    opened: &mut [Opened],
) -> Result<Result<Logs, Failure>, DiskError> {
    let (mut logs, found) = match logs {
        Ok(checked) => checked,
        Err(failure) => {
            for opened in opened {
                opened.damage.push(Damaged::Log(into_damage(failure.clone())));
            }
            return Ok(Err(failure));
        }
    };
    for (group, (opened, found)) in opened.iter_mut().zip(found).enumerate() {
        note_log(&logs, group, found, &group_files[group], opened)?;
    }
    // Register new groups last: once the database knows a group, a lost log is no longer detected.
    Ok((0..opened.len()).try_for_each(|group| logs.register(group)).map(|()| logs))
}

/// Records the state of a log in `opened`. Also detects a log that was lost, and a gap between a
/// snapshot and its log.
pub(super) fn note_log(
    logs: &Logs,
    group: usize,
    (bounds, damages): LogFound,
    files: &GroupFiles,
    opened: &mut Opened,
) -> Result<(), DiskError> {
    opened.log = bounds;
    opened.damage.extend(damages.into_iter().map(Damaged::Log));
    let impaired = matches!(opened.standing, RecoveryStatus::Impaired(_));
    if logs.is_new(group) && !impaired && has_hard_state(opened) {
        let lost =
            damage(logs.dir(), None, "the log is missing, but other files of the group exist");
        impair(&files.recovery, opened, &lost)?;
        opened.damage.push(Damaged::Log(lost));
    }
    let before = logs.before(group);
    let what = match files.snapshots.index() {
        Some(index) if index < before => {
            format!("the snapshot covers up to {index}, but the log starts after {before}")
        }
        None if before.get() > 0 => format!("no snapshot, but the log starts after {before}"),
        _ => return Ok(()),
    };
    opened.damage.push(Damaged::Snapshot(damage(files.snapshots.dir(), None, what)));
    Ok(())
}

/// Whether any file exists that a member writes before it votes or acknowledges.
fn has_hard_state(opened: &Opened) -> bool {
    let known = |damaged: &Damaged| !matches!(damaged, Damaged::Log(_));
    opened.vote.is_some()
        || opened.snapshot.is_some()
        || opened.standing == RecoveryStatus::Whole
        || opened.damage.iter().any(known)
}

/// Persists that a group's records are lost.
fn impair(file: &RecoveryFile, opened: &mut Opened, lost: &Damage) -> Result<(), DiskError> {
    if matches!(opened.standing, RecoveryStatus::Impaired(_)) {
        // The core merges the new loss into the existing state.
        return Ok(());
    }
    let loss = match opened.vote {
        Some(vote) => Loss::Records { promised: vote.term },
        None => Loss::Everything,
    };
    let found = vec![lost.clone()];
    opened.standing = RecoveryStatus::Impaired(Impairment { lost: loss, found });
    file.write(&opened.standing).map_err(|error| DiskError::io(file.path(), error))
}

fn check_stores(
    mut stores: Stores,
    groups: &[(u32, GroupName)],
) -> Result<(Stores, Vec<StoreFound>), Failure> {
    for (group, (number, name)) in groups.iter().enumerate() {
        stores.begin(group, *number, name)?;
    }
    stores.sync()?;
    let found = (0..groups.len()).map(|group| stores.check(group)).collect::<Result<_, _>>()?;
    Ok((stores, found))
}

/// Records the state of each store in `opened`. Replaces the database if it is corrupt.
fn note_stores(
    stores: Result<Stores, Failure>,
    at: &Path,
    groups: &[(u32, GroupName)],
    opened: &mut [Opened],
) -> Result<Result<Stores, Failure>, DiskError> {
    let mut checked = stores.and_then(|stores| check_stores(stores, groups));
    if let Err(Failure::Damaged(found)) = &checked {
        let moved = quarantine(at, found)?;
        for opened in &mut *opened {
            opened.damage.push(Damaged::Store(moved.clone()));
        }
        checked = Stores::open(at.to_owned()).and_then(|stores| check_stores(stores, groups));
    }
    Ok(match checked {
        Ok((stores, found)) => {
            for (opened, found) in opened.iter_mut().zip(found) {
                found.note(opened);
            }
            Ok(stores)
        }
        Err(failure) => {
            for opened in opened {
                opened.damage.push(Damaged::Store(into_damage(failure.clone())));
            }
            Err(failure)
        }
    })
}

/// Renames a corrupt database to an unused name, and adds that name to the description.
fn quarantine(at: &Path, found: &Damage) -> Result<Damage, DiskError> {
    let io = |error| DiskError::io(at, error);
    let target = free_name(at);
    fs::rename(at, &target).map_err(io)?;
    at.parent().map_or(Ok(()), sync_dir).map_err(io)?;
    let what = format!("{}; the database was moved to {}", found.what, target.display());
    Ok(Damage { what, ..found.clone() })
}

fn free_name(at: &Path) -> PathBuf {
    let name = |number: u32| at.with_extension(format!("damaged-{number}"));
    (1..).map(name).find(|path| !path.exists()).unwrap_or_else(|| name(0))
}
