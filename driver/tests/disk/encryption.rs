//! Keys and format versions of encrypted and compressed directories.

use std::fs;
use std::path::Path;

use jetwake::command::StoreChange;
use jetwake::wire::{ConfigureStream, StoreCompression};
use jetwake_tokio::disk::{Disk, Encryption};

use crate::rig::{A, Rig, mark, names, record};
use crate::support::{Run, assert_contains, jetwake, tempdir, tree, wait_for};

const OLD: &[u8] = b"an old key of thirty-two or more bytes";
const NEW: &[u8] = b"a new key of thirty-two or more bytes";

fn key(key: &[u8]) -> Encryption {
    Encryption::new(key).unwrap()
}

fn files(dir: &Path) -> Vec<Vec<u8>> {
    tree(dir).into_iter().filter_map(|path| fs::read(path).ok()).collect()
}

fn format(dir: &Path) -> String {
    fs::read_to_string(dir.join("format")).unwrap()
}

/// The number of records that group `A` has when it is opened with these keys.
fn records(dir: &Path, keys: &Encryption) -> Result<u64, String> {
    let opened = Disk::open_encrypted(dir, keys, &names(), drop).map_err(|it| it.to_string())?.1;
    assert_eq!(opened[0].damage, []);
    Ok(opened[0].log.map_or(0, |(_, last)| last.get()))
}

#[test]
fn encryption_is_turned_on_and_its_key_changed_and_a_wrong_key_changes_nothing() {
    let top = tempdir();
    let dir = &top.path().join("data");
    Rig::open(dir).fill(A, 1, 10);
    let readable = |secret: &[u8]| {
        files(dir).iter().any(|file| file.windows(secret.len()).any(|bytes| bytes == secret))
    };
    assert!(readable(b"record 7 of") && readable(b"odd/name"));
    let disk = Disk::open_encrypted(dir, &key(OLD), &names(), drop).unwrap().0;
    wait_for("encryption", || (!dir.join("segments/0000000001.seg").exists()).then_some(()));
    disk.close();
    assert!(!readable(b"record 7 of") && !readable(b"odd/name"));
    assert_eq!(format(dir), "jetwake disk 8 encrypted\n");

    let before = files(dir);
    assert_contains(Disk::open(dir, &names(), drop).unwrap_err(), "no key is set");
    assert_contains(records(dir, &key(NEW)).unwrap_err(), "encrypted with another key");
    assert!(files(dir) == before);

    // A crash between the two files of a change leaves one under the old key.
    let (old_copy, both) = (fs::read(dir.join("key")).unwrap(), key(NEW).replacing(OLD).unwrap());
    assert_eq!(records(dir, &both), Ok(10));
    fs::write(dir.join("key.backup"), old_copy).unwrap();
    assert_eq!(records(dir, &key(NEW)), Ok(10));
    assert_contains(records(dir, &key(OLD)).unwrap_err(), "another key");
    fs::write(dir.join("key"), "corrupt").unwrap();
    assert_eq!(records(dir, &key(NEW)), Ok(10));

    let (copy, file) = (top.path().join("copy"), top.path().join("secret"));
    fs::write(&file, [NEW, b"\n"].concat()).unwrap();
    let check = |flags: &[&str]| {
        let secret = std::str::from_utf8(NEW).unwrap();
        jetwake(&["check"]).arg(dir).args(flags).env("SECRET", secret).env("SHORT", "abc").run()
    };
    check(&[]).fails(1, "no key is set");
    check(&["--encryption-key-env", "SHORT"]).fails(1, "expected 32 to 4096 bytes");
    check(&["--previous-key-env", "SECRET"]).fails(1, "expected key_file or key_env");
    assert_contains(check(&["--encryption-key-env", "SECRET"]).succeeds(), "10 log records");
    let (file, to) = (file.to_str().unwrap(), copy.to_str().unwrap());
    check(&["--encryption-key-file", file, "--salvage", to]).succeeds();
    assert_eq!((records(&copy, &key(NEW)), format(&copy)), (Ok(10), format(dir)));

    // The copy has another data key under the same key.
    let restore = |name: &str| fs::copy(dir.join(name), copy.join(name)).unwrap();
    for name in ["key", "key.backup", "key"] {
        restore(name);
        assert_eq!(records(&copy, &key(NEW)), Ok(10));
    }
    let _ = ["key", "key.backup"].map(restore);
    let before = files(&copy);
    assert_contains(records(&copy, &key(NEW)).unwrap_err(), "that of another");
    assert!(files(&copy) == before);

    ["key", "key.backup"].iter().for_each(|name| fs::remove_file(dir.join(name)).unwrap());
    assert_contains(records(dir, &key(NEW)).unwrap_err(), "missing or corrupt");
    assert_contains(Disk::open(dir, &names(), drop).unwrap_err(), "no key is set");
}

#[test]
fn only_the_setting_itself_turns_compression_on() {
    let dir = tempdir();
    let is_plain = |index| {
        let record = record(A, index);
        files(dir.path()).iter().any(|file| file.windows(record.len()).any(|it| it == record))
    };
    let (mut rig, mut entry) = (Rig::open(dir.path()), ConfigureStream::default());
    entry.config.description = r#""compression":"s2""#.into();
    rig.store(A, StoreChange::Configure(entry.to_bytes()), mark(0));
    rig.fill(A, 1, 5);
    assert!(is_plain(5));
    entry.config.compression = StoreCompression::S2;
    rig.store(A, StoreChange::Configure(entry.to_bytes()), mark(0));
    rig.fill(A, 6, 10);
    assert!(!is_plain(10));
    rig.reopen().check(A, 1, 10);
}
