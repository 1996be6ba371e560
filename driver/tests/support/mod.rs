//! Shared by all test targets: ports, processes, waiting, and running the `jetwake` program.
#![allow(
    dead_code,
    unused_imports,
    unused_macros,
    reason = "each target uses a part of this module"
)]

mod nodes;
mod ports;
mod process;
mod program;
mod wait;

use std::fmt::Display;
use std::path::{Path, PathBuf};

pub(crate) use nodes::*;
pub(crate) use ports::*;
pub(crate) use process::*;
pub(crate) use program::*;
pub(crate) use wait::*;

/// Fails unless a value, as text, contains `part`.
#[track_caller]
pub(crate) fn assert_contains(value: impl Display, part: &str) {
    let text = value.to_string();
    assert!(text.contains(part), "expected {part:?} in:\n{text}");
}

pub(crate) fn tempdir() -> tempfile::TempDir {
    tempfile::tempdir().expect("a temporary directory")
}

/// A path as a command line argument.
pub(crate) fn utf8(path: &Path) -> &str {
    path.to_str().expect("a UTF-8 path")
}

/// A file in `tests/golden`.
pub(crate) fn golden(file: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/golden").join(file)
}

/// A directory and everything in it, sorted.
pub(crate) fn tree(path: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(path).into_iter().flatten();
    let below = entries.flat_map(|entry| tree(&entry.expect("an entry").path()));
    let mut paths: Vec<_> = below.chain([path.to_owned()]).collect();
    paths.sort();
    paths
}

/// The segment files of a data directory, oldest first.
pub(crate) fn segments(dir: &Path) -> Vec<PathBuf> {
    let mut paths = tree(dir);
    paths.retain(|path| path.extension().is_some_and(|extension| extension == "seg"));
    paths
}

/// Deletes the parity of a data directory, so that the node cannot restore a bad sector itself.
pub(crate) fn remove_parity(dir: &Path) {
    for path in tree(dir).iter().filter(|path| path.extension().is_some_and(|it| it == "sum")) {
        std::fs::remove_file(path).expect("a writable directory");
    }
}

/// The number in an environment variable, or the default if it is not set.
pub(crate) fn env_number(name: &str, default: usize) -> usize {
    std::env::var(name).map_or(default, |text| text.parse().expect(name))
}

/// Bytes that do not compress.
pub(crate) fn noise(random: &mut jetwake::internals::Random, length: usize) -> Vec<u8> {
    std::iter::repeat_with(|| random.bits().to_le_bytes()).flatten().take(length).collect()
}

pub(crate) fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// The bytes of a JSON string of hex digits.
pub(crate) fn unhex(digits: &serde_json::Value) -> bytes::Bytes {
    let digits = digits.as_str().expect("a string");
    let byte = |at: usize| u8::from_str_radix(&digits[at..at + 2], 16).expect("hex digits");
    (0..digits.len()).step_by(2).map(byte).collect()
}

pub(crate) fn block_on<T>(future: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.expect("a runtime").block_on(future)
}
