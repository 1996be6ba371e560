//! Starts: what the system refuses.

use std::error::Error;
use std::fs;
use std::os::unix::fs::symlink;

use bytes::Bytes;
use jetwake::command::LogChange;
use jetwake::event::{Standing, TermAndVote};
use jetwake::ids::{Index, Term};
use jetwake_driver::disk::{Disk, DiskError};

use crate::rig::{A, Rig, names};

/// Red when a file that cannot be opened now counts as lost: the log goes with it then, and is whole.
#[test]
fn what_the_system_refuses_ends_a_start_and_costs_nothing() {
    let folder = tempfile::tempdir().unwrap();
    let mut rig = Rig::open(folder.path());
    rig.fill(A, 1, 10);
    let (index, term) = (Index::new(5), Term::new(1));
    rig.write(A, LogChange::TermAndVote(TermAndVote { term, vote: None }));
    rig.write(A, LogChange::Standing(Standing::Whole));
    rig.write(A, LogChange::Snapshot { index, term, file: Bytes::from_static(b"up to five") });
    rig.write(A, LogChange::Compact { through: index });
    rig.disk.close();
    for file in ["segments/index", "segments/0000000001.seg"] {
        let file = folder.path().join(file);
        let aside = folder.path().join("aside");
        fs::rename(&file, &aside).unwrap();
        // Nobody can follow a link to itself, whatever he may do else.
        symlink(&file, &file).unwrap();
        let error = Disk::open(folder.path(), &names(), |_| {}).unwrap_err();
        let name = file.file_name().unwrap().to_str().unwrap();
        assert!(
            matches!(error, DiskError::Io { .. }) && error.to_string().contains(name),
            "{error}"
        );
        assert!(error.source().is_none(), "what the system said is in the message: {error}");
        fs::rename(&aside, &file).unwrap();
    }
    let mut rig = Rig::open(folder.path());
    assert_eq!(rig.opened[0].damage, []);
    assert_eq!(rig.opened[0].standing, Standing::Whole);
    rig.check(A, 6, 10);
}

#[test]
fn a_volume_that_was_just_made_is_no_foreign_folder() {
    let folder = tempfile::tempdir().unwrap();
    fs::create_dir(folder.path().join("lost+found")).unwrap();
    let mut rig = Rig::open(folder.path());
    rig.fill(A, 1, 3);
    rig.disk.close();
    Rig::open(folder.path()).check(A, 1, 3);
}
