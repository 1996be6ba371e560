//! The file store of a nats-server. Under the fuzzer, every checksum but zero is right.

use jetwake_import::internals::{Board, Store};

/// Separates the contents of the files in an input.
const SEPARATOR: &[u8] = b"\n--\n";
const FILES: [&str; 12] = [
    "$G/streams/S/meta.inf",
    "$G/streams/S/msgs/1.blk",
    "$G/streams/S/msgs/2.blk",
    "$G/streams/S/msgs/index.db",
    "$G/streams/S/sources.db",
    "$G/streams/S/obs/C/meta.inf",
    "$G/streams/S/obs/C/o.dat",
    "$SYS/_js_/_meta_/peers.idx",
    "$SYS/_js_/_meta_/msgs/1.blk",
    "$SYS/_js_/S-R3F-UEntMKEp/msgs/1.blk",
    "$SYS/_js_/C-R3F-zKXykZjR/msgs/1.blk",
    "$SYS/_js_/_meta_/snapshots/snap.1.1",
];

/// Checks that a store is read or refused, and that the error names a file and is plain text.
pub fn read(input: &[u8]) {
    let (dir, mut start) = (tempfile::tempdir().unwrap(), 0);
    let ends = memchr::memmem::find_iter(input, SEPARATOR).chain([input.len()]);
    for (file, end) in FILES.into_iter().zip(ends) {
        if start < end {
            let path = dir.path().join("jetstream").join(file);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, &input[start..end]).unwrap();
        }
        start = end + SEPARATOR.len();
    }
    if let Some(Err(error)) = Store::open(dir.path()).unwrap().map(|store| store.check()) {
        let error = error.to_string();
        assert!(error.starts_with(dir.path().to_str().unwrap()), "{error}");
        assert!(!error.contains(char::is_control), "{error:?}");
    }
    Board::new("n1").answer(input);
}
