//! The conversion of a data directory of format 2.

use std::fs;
use std::io::{Read, Write};
use std::path::Path;

use fjall::{Database, KeyspaceCreateOptions};
use jetwake::GroupName;
use jetwake_disk::Disk;
use jetwake_disk::internals::check;

fn checksum(key: &[u8], body: &[u8]) -> [u8; 4] {
    crc32c::crc32c_append(crc32c::crc32c(key), body).to_le_bytes()
}

/// Writes a database with the group G, whose number is zero. `large` is its record or block 1 and 3.
fn write_database(dir: &Path, large: &[u8], small: &[(Vec<u8>, &[u8])]) -> fjall::Result<()> {
    let database = Database::builder(dir).worker_threads(1).open()?;
    let mut batch = database.batch();
    let large_keyspace = database.keyspace("large", KeyspaceCreateOptions::default)?;
    for number in [1, 3] {
        batch.insert(&large_keyspace, key_at("", number), large);
    }
    let keyspace = database.keyspace("small", KeyspaceCreateOptions::default)?;
    let sync_counter_and_group = [(b"s".to_vec(), &[0; 8][..]), (b"gG".to_vec(), &[0; 4])];
    for (key, body) in sync_counter_and_group.iter().chain(small) {
        batch.insert(&keyspace, &key[..], [&checksum(key, body), *body].concat());
    }
    batch.commit()?;
    drop((large_keyspace, keyspace, database));
    // Without the 64 MiB that fjall preallocates, the input's bytes follow the batch directly.
    let (path, mut journal) = (dir.join("0.jnl"), Vec::new());
    fs::File::open(&path)?.take(1 << 20).read_to_end(&mut journal)?;
    let end = memchr::memmem::rfind(&journal, b"FJL\x03").expect("a batch ends with the magic");
    Ok(fs::write(path, &journal[..end + 4])?)
}

fn key(kind: &str) -> Vec<u8> {
    [kind.as_bytes(), &[0; 4]].concat()
}

fn key_at(kind: &str, number: u64) -> Vec<u8> {
    [&key(kind)[..], &number.to_be_bytes()].concat()
}

/// Stores the lines of the input with valid checksums, which a fuzzer would not find.
fn write_directory(dir: &Path, input: &[u8]) -> fjall::Result<()> {
    let mut lines = input.splitn(10, |byte| *byte == b'\n');
    let [vote, recovery, bounds, record, mark, table, block, removed, dropping, journal] =
        [(); 10].map(|()| lines.next().unwrap_or_default());
    fs::write(dir.join("format"), "jetwake disk 2\n")?;
    let vote = [b"jwvote1\n", vote].concat();
    for (name, magic, body) in [("votes", "", &vote[..]), ("standing", "jwstand1", recovery)] {
        fs::create_dir(dir.join(name))?;
        fs::write(
            dir.join(name).join("G"),
            [magic.as_bytes(), body, &checksum(b"G", body)].concat(),
        )?;
    }
    let record = [&checksum(&key_at("", 1), record), record].concat();
    write_database(&dir.join("log"), &record, &[(key("b"), bounds)])?;
    fs::File::options().append(true).open(dir.join("log/0.jnl"))?.write_all(journal)?;
    let table = [&checksum(b"", block), table].concat();
    let values = [
        (key("m"), mark),
        (key_at("t", 1), &table),
        (key_at("t", 3), &table),
        (key_at("r", 1), removed),
        (key("d"), dropping),
    ];
    write_database(&dir.join("store"), block, &values)
}

/// Whatever the old values are, the directory is converted, a second start finds the same group, and
/// its messages can be exported.
pub fn convert(input: &[u8]) {
    let dir = tempfile::tempdir().expect("a temporary directory");
    write_directory(dir.path(), input).expect("a writable directory");
    let [first, second] = [(); 2].map(|()| {
        let groups = [GroupName::new("G").expect("a valid name")];
        let (disk, opened) = Disk::open(dir.path(), &groups, drop).expect("corruption is no error");
        disk.close();
        (opened[0].vote, opened[0].log, opened[0].store)
    });
    assert_eq!(first, second);
    check::export(dir.path(), "G", None, &mut |_| true).expect("the group exists");
}
