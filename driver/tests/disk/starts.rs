//! Starts that the system or the disk refuses, and salvaged copies.

use std::error::Error;
use std::fs;
use std::os::unix::fs::symlink;

use bytes::Bytes;
use jetwake::command::LogChange;
use jetwake::event::{Damaged, RecoveryStatus, TermAndVote};
use jetwake::ids::{Index, Term};
use jetwake_disk::internals::check::check;
use jetwake_disk::internals::{Owner, ServerDisk};
use jetwake_tokio::disk::{Disk, DiskError};

use crate::rig::{A, B, Rig, copy, names, record};
use crate::support::{assert_contains, remove_parity, segments, tempdir, tree};

/// Fails if a file that cannot be opened for the moment counts as lost, which would discard the log.
#[test]
fn an_io_error_ends_a_start_and_loses_nothing() {
    let dir = tempdir();
    let mut rig = Rig::open(dir.path());
    rig.fill(A, 1, 10);
    let (index, term) = (Index::new(5), Term::new(1));
    rig.write(A, LogChange::TermAndVote(TermAndVote { term, vote: None }));
    rig.write(A, LogChange::Standing(RecoveryStatus::Whole));
    rig.write(A, LogChange::Snapshot { index, term, file: Bytes::from_static(b"up to five") });
    rig.write(A, LogChange::Compact { through: index });
    rig.disk.close();
    for file in ["segments/index", "segments/0000000001.seg"] {
        let file = dir.path().join(file);
        let aside = dir.path().join("aside");
        fs::rename(&file, &aside).unwrap();
        // Not even root can follow a link to itself.
        symlink(&file, &file).unwrap();
        let error = Disk::open(dir.path(), &names(), |_| {}).unwrap_err();
        let name = file.file_name().unwrap().to_str().unwrap();
        assert!(matches!(error, DiskError::Io { .. }), "{error}");
        assert_contains(&error, name);
        assert!(error.source().is_none(), "the system's error is in the message: {error}");
        fs::rename(&aside, &file).unwrap();
    }
    let mut rig = Rig::open(dir.path());
    assert_eq!(rig.opened[0].damage, []);
    assert_eq!(rig.opened[0].standing, RecoveryStatus::Whole);
    rig.check(A, 6, 10);
}

#[test]
fn a_volume_that_was_just_made_is_no_foreign_directory() {
    let dir = tempdir();
    fs::create_dir(dir.path().join("lost+found")).unwrap();
    let mut rig = Rig::open(dir.path());
    rig.fill(A, 1, 3);
    rig.disk.close();
    Rig::open(dir.path()).check(A, 1, 3);
}

#[test]
fn a_directory_refuses_every_server_but_the_first() {
    let dir = tempdir();
    let open =
        |name| Disk::open_with(dir.path(), Some(Owner { name, alone: false }), None, &[], drop);
    // An earlier release recorded no name.
    Rig::open(dir.path()).fill(A, 1, 3);
    drop(open("n1").unwrap());
    assert_contains(open("n2").unwrap_err(), r#"of server "n1", not of "n2""#);
    drop(open("n1").unwrap());
    Rig::open(dir.path()).check(A, 1, 3);
}

#[test]
fn a_salvaged_copy_has_what_follows_a_gap_and_reports_the_loss() {
    let dir = tempdir();
    let [live, crashed, whole, salvaged] =
        ["live", "crashed", "whole", "salvaged"].map(|name| dir.path().join(name));
    Rig::open(&live).disk.close();
    let mut rig = Rig::open(&live);
    rig.add(B, &[1, 2, 3], 100);
    let (index, term) = (Index::ZERO, Term::new(1));
    rig.write(A, LogChange::TermAndVote(TermAndVote { term, vote: None }));
    rig.write(A, LogChange::Snapshot { index, term, file: Bytes::from_static(b"state") });
    (1..=30).for_each(|index| rig.fill(A, index, index));
    copy(&live, &crashed);
    rig.disk.close();
    assert_eq!(check(&live, Some(&whole)).unwrap().damage, [""; 0]);
    assert_eq!(Rig::open(&whole).opened, Rig::open(&live).opened);

    let segment = segments(&crashed).remove(0);
    let (mut bytes, tenth) = (fs::read(&segment).unwrap(), record(A, 10));
    let at = bytes.windows(tenth.len()).position(|window| window == tenth).unwrap();
    bytes[at..][..1000].fill(0);
    fs::write(&segment, bytes).unwrap();
    remove_parity(&crashed);
    let contents = || Vec::from_iter(tree(&crashed).into_iter().map(|it| (fs::read(&it).ok(), it)));
    let before = contents();
    let damage = check(&crashed, Some(&salvaged)).unwrap().damage;
    assert!(damage[0].contains("0000000001.seg") && damage[1].contains("record 10 "), "{damage:?}");
    assert!(contents() == before);
    let mut rig = Rig::open(&salvaged);
    assert!(matches!(rig.opened[0].damage[..], [Damaged::Vote(_), Damaged::Log(_)]));
    rig.check(A, 1, 9);
    rig.check(A, 13, 30);
    assert_eq!(rig.sequences(B, 100), [1, 2, 3]);
}
