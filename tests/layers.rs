//! The top-level modules of `src/` form layers: each names only modules that come before it.

use std::fs;
use std::path::{Path, PathBuf};

/// The layers, lowest first. Each file of `src/internal/` is a layer of its own.
const LAYERS: &[&str] = &[
    // Basic types.
    "canary",
    "ids",
    "time",
    "wake",
    "random",
    "subject",
    "subject_transform",
    "limits",
    "wire",
    // The interface between a node and its driver.
    "config",
    "options",
    "event",
    "command",
    "memory",
    "machine",
    // State that the groups of a node share.
    "hashed",
    "budget",
    "open_batches",
    "submitted",
    "filter_tree",
    "client_link",
    "outbox",
    "pace",
    "usage",
    "context",
    // Consensus, and the state machines.
    "raft",
    "consumer",
    "stream",
    "cluster",
    // The node, and what is built on it.
    "node",
    "trace",
    "api",
    "status",
    "generate",
];

fn rank(module: &str) -> Option<usize> {
    LAYERS.iter().position(|layer| *layer == module)
}

fn files(directory: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).expect("the directory is readable");
    let paths = entries.map(|entry| entry.expect("the entry is readable").path());
    paths.flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] }).collect()
}

/// The first segments of the paths that follow `prefix`, outside comment lines. A group such as
/// `crate::{a, b}` gives an empty segment.
fn segments_after<'a>(source: &'a str, prefix: &'a str) -> impl Iterator<Item = &'a str> {
    let code = source.lines().filter(|line| !line.trim_start().starts_with("//"));
    code.flat_map(move |line| line.split(prefix).skip(1)).filter_map(|path| {
        let path = path.strip_prefix("internal::").unwrap_or(path);
        path.split(|c: char| !c.is_alphanumeric() && c != '_').next()
    })
}

#[test]
fn modules_name_only_lower_layers() {
    let src = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let (mut faults, mut unseen) = (Vec::new(), LAYERS.to_vec());
    for path in files(&src).iter().filter(|path| path.extension().is_some_and(|e| e == "rs")) {
        let file = path.strip_prefix(&src).expect("the file is in src");
        let stem = file.with_extension("");
        let mut module: Vec<_> = stem.iter().filter_map(|segment| segment.to_str()).collect();
        module.retain(|segment| !["lib", "mod", "internal"].contains(segment));
        let Some(layer) = module.first() else { continue };
        unseen.retain(|other| other != layer);
        let Some(own) = rank(layer) else {
            faults.push(format!("{}: `{layer}` is missing from LAYERS", file.display()));
            continue;
        };
        let source = fs::read_to_string(path).expect("the file is readable");
        // This many `super`s lead out of the layer.
        let outside = "super::".repeat(module.len());
        let relative = segments_after(&source, &outside).filter(|name| rank(name).is_some());
        for name in segments_after(&source, "crate::").chain(relative) {
            let why = match rank(name) {
                Some(other) if other <= own => continue,
                Some(_) => "is in a higher layer",
                None => "is not a layer: import from the defining module, one module per `use`",
            };
            faults.push(format!("{}: `crate::{name}` {why}", file.display()));
        }
    }
    assert!(faults.is_empty(), "{}", faults.join("\n"));
    assert!(unseen.is_empty(), "LAYERS names modules that do not exist: {unseen:?}");
}
