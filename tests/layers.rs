//! The top-level modules of `src/` form layers: each names only modules that come before it. So
//! do the parts of `src/jetstream/`.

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
    "sorted",
    "opaque_box",
    "binary",
    "subject",
    "subject_transform",
    "stored_header",
    "limits",
    "ledger",
    "wire",
    // The interface between a node and its driver.
    "config",
    "options",
    "setup",
    "event",
    "command",
    "declared_restore",
    "memory",
    "machine",
    // State that the groups of a node share.
    "allowances",
    "api_json",
    "hashed",
    "cluster_facts",
    "work",
    "trail",
    "budget",
    "resend",
    "open_batches",
    "response",
    "submitted",
    "filter_tree",
    "credits",
    "client_link",
    "outbox",
    "contacts",
    "pairs",
    "clock_lead",
    "fitness",
    "occupancy",
    "turns",
    "common",
    "usage",
    "context",
    // Consensus, and the state machines.
    "recovery",
    "raft",
    "replica",
    "consumer",
    "stream",
    "catchup",
    "cluster",
    // The node, its parts, and what is built on it.
    "exchange",
    "groups",
    "jetstream",
    "relay",
    "shard",
    "pool",
    "coordinator",
    "node",
    "trace",
    "api",
    "internals",
    "status",
    "generate",
];

/// The parts of `src/jetstream/`, lowest first.
const PARTS: &[&str] = &[
    "agenda",
    "link",
    "get",
    "backup",
    "delivery",
    "sourcing",
    "retention",
    "parts",
    "api",
    "accounts",
];

/// Each central type, its directory, and the parts in that which must not name it.
const OWNERS: [(&str, &str, &str); 2] = [
    (
        "Raft",
        "raft",
        "apply_progress catchup loads log membership read_index recovery replica_reads snapshot term view",
    ),
    ("Stream", "stream", "catchup publish repair scrub"),
];

/// The path below `src/` and the text of each Rust file in a directory.
fn sources(directory: &Path) -> Vec<(PathBuf, String)> {
    let src = Path::new(env!("CARGO_MANIFEST_DIR")).join("../src");
    let mut found = Vec::new();
    for entry in fs::read_dir(src.join(directory)).expect("the directory is readable") {
        let file = directory.join(entry.expect("the entry is readable").file_name());
        if src.join(&file).is_dir() {
            found.extend(sources(&file));
        } else if file.extension().is_some_and(|extension| extension == "rs") {
            let text = fs::read_to_string(src.join(&file)).expect("the file is readable");
            found.push((file, text));
        }
    }
    found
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

/// Asserts that the modules of a directory, whose path is `root`, name only lower ones.
fn assert_layered(directory: &str, root: &str, layers: &[&str]) {
    let rank = |module: &str| layers.iter().position(|layer| *layer == module);
    let (mut faults, mut unseen) = (Vec::new(), layers.to_vec());
    for (file, source) in sources(Path::new(directory)) {
        let stem = file.strip_prefix(directory).expect("it is in the directory").with_extension("");
        let mut module: Vec<_> = stem.iter().filter_map(|segment| segment.to_str()).collect();
        module.retain(|segment| !["lib", "mod", "internal"].contains(segment));
        let Some(layer) = module.first() else { continue };
        unseen.retain(|other| other != layer);
        let Some(own) = rank(layer) else {
            faults.push(format!("{}: `{layer}` is not listed as a layer", file.display()));
            continue;
        };
        // This many `super`s lead out of the layer.
        let outside = "super::".repeat(module.len());
        let relative = segments_after(&source, &outside).filter(|name| rank(name).is_some());
        for name in segments_after(&source, root).chain(relative) {
            let why = match rank(name) {
                Some(other) if other <= own => continue,
                Some(_) => "is in a higher layer",
                None => "is not a layer: import from the defining module, one module per `use`",
            };
            faults.push(format!("{}: `{root}{name}` {why}", file.display()));
        }
    }
    assert!(faults.is_empty(), "{}", faults.join("\n"));
    assert!(unseen.is_empty(), "these layers do not exist: {unseen:?}");
}

#[test]
fn modules_name_only_lower_layers() {
    assert_layered("", "crate::", LAYERS);
}

#[test]
fn parts_of_jetstream_name_only_lower_parts() {
    assert_layered("jetstream", "crate::jetstream::", PARTS);
}

/// A method needs no import, so the order of the layers holds only if these stay in their modules.
#[test]
fn the_central_types_have_methods_only_in_their_own_modules() {
    let homes = [
        ("Node", "node"),
        ("Shard", "shard"),
        ("Coordinator", "coordinator/mod"),
        ("Groups", "groups"),
        ("JetStream", "jetstream/mod"),
    ];
    for (file, source) in sources(Path::new("")) {
        for (name, home) in homes {
            let is_home = file.with_extension("").starts_with(home);
            let has_methods = source.contains(&format!("impl {name} {{"));
            assert!(is_home || !has_methods, "{}: `impl {name}`", file.display());
        }
    }
}

#[test]
fn parts_do_not_name_their_owner() {
    for (name, directory, parts) in OWNERS {
        let sources = sources(Path::new(directory));
        for part in parts.split(' ').map(|part| Path::new(directory).join(part)) {
            let is_own = |file: &Path| file.with_extension("").starts_with(&part);
            let own: Vec<_> = sources.iter().filter(|(file, _)| is_own(file)).collect();
            assert!(!own.is_empty(), "{} does not exist", part.display());
            for (file, source) in own {
                let code = source.lines().filter(|line| !line.trim_start().starts_with("//"));
                // Header names contain hyphens.
                let is_boundary = |c: char| !c.is_alphanumeric() && !"_-".contains(c);
                let mut words = code.flat_map(|line| line.split(is_boundary));
                assert!(!words.any(|word| word == name), "{} names `{name}`", file.display());
            }
        }
    }
}

#[test]
fn nothing_reaches_the_api_through_its_former_paths() {
    let cluster = Path::new(env!("CARGO_MANIFEST_DIR")).join("../src/cluster");
    for (file, source) in sources(Path::new("")) {
        let is_inside = file.parent() == Some(Path::new("cluster"));
        let siblings = segments_after(&source, "super::").filter(|it| is_inside && !it.is_empty());
        for module in segments_after(&source, "crate::cluster::").chain(siblings) {
            assert!(cluster.join(format!("{module}.rs")).exists(), "{}: {module}", file.display());
        }
    }
}

/// The layers keep the shard from naming the coordinator, but not the reverse.
#[test]
fn the_coordinator_and_the_shard_do_not_name_each_others_state() {
    let of_shard = [
        "crate::shard",
        "crate::pool",
        "crate::relay",
        "jetstream::Accounts",
        "groups.view",
        "groups.assign",
        "out.clients",
    ];
    let of_coordinator = ["MetaHost", "MetaApi", ".meta()", ".meta_mut()", "Pairs"];
    for (file, source) in sources(Path::new("")) {
        let is_in = |homes: &[&str]| homes.iter().any(|home| file.starts_with(home));
        let foreign: &[&str] = match () {
            () if is_in(&["coordinator", "jetstream/api/meta"]) => &of_shard,
            () if is_in(&["shard.rs", "pool", "jetstream", "relay"]) => &of_coordinator,
            () => &[],
        };
        assert_eq!(foreign.iter().find(|name| source.contains(*name)), None, "{}", file.display());
    }
}

/// Cargo finds no test of this package by itself.
#[test]
fn the_manifest_lists_every_test_target() {
    let (tests, manifest) = (Path::new(env!("CARGO_MANIFEST_DIR")), include_str!("Cargo.toml"));
    for entry in fs::read_dir(tests).unwrap() {
        let name = entry.unwrap().file_name().into_string().unwrap();
        let path = if name.ends_with(".rs") { name } else { format!("{name}/main.rs") };
        let is_listed = manifest.contains(&format!("path = \"{path}\""));
        assert!(is_listed || !tests.join(&path).is_file(), "tests/Cargo.toml lacks {path}");
    }
}
