//! Replays the committed inputs of the fuzz targets through the checks that the fuzzer uses, so that
//! what it once found stays found, without a fuzzer.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use jetwake::event::Event;
use jetwake::subject::Subject;
use jetwake::time::Time;
use jetwake::trace::{Drained, Record, write_head, write_record};
use jetwake::wire::Comparison;

#[path = "../fuzz/src/checks/mod.rs"]
pub mod checks;

#[test]
fn every_committed_input_passes_its_check() {
    let fuzz = Path::new(env!("CARGO_MANIFEST_DIR")).join("../fuzz");
    for (target, check) in checks::CHECKS {
        let inputs = names(&fuzz.join("corpus").join(target));
        assert!(!inputs.is_empty(), "fuzz/corpus/{target} is empty");
        for input in inputs {
            let path = fuzz.join("corpus").join(target).join(&input);
            let bytes = fs::read(&path).unwrap_or_else(|e| panic!("{}: {e}", path.display()));
            println!("fuzz/corpus/{target}/{input}");
            check(&bytes);
        }
    }
}

/// One of another version is refused at its head, and shows the fuzzer nothing. `UPDATE_CORPORA=1` writes it anew.
#[test]
fn the_trace_that_the_fuzzer_begins_with_is_of_this_version() {
    let received = Event::Received {
        from: None,
        subject: Subject::from_static("$NRG.V.S-R3F-x"),
        reply: None,
        payload: b"vote"[..].into(),
    };
    let drained = Drained { commands: 1, digest: 7 };
    let mut trace = Vec::new();
    write_head(&mut trace);
    for record in [
        Record::Event(Time::from_nanos(5), Event::DeadlineReached),
        Record::Event(Time::from_nanos(9), received),
        Record::Drained(drained),
    ] {
        write_record(&record, &mut trace);
    }
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("../fuzz/corpus/trace/file");
    if std::env::var_os("UPDATE_CORPORA").is_some() {
        fs::write(&file, &trace).expect("the corpus can be written");
    }
    assert_eq!(fs::read(file).expect("a file"), trace);
}

/// Red when envelopes change, and the fuzzer gets no further than their checksums.
#[test]
fn the_fuzzer_seals_envelopes_as_nodes_do() {
    let sound = include_bytes!("../fuzz/corpus/comparison/asks");
    let mut damaged = *sound;
    damaged[5..13].fill(0);
    assert!(Comparison::decode(&damaged.to_vec().into()).is_err());
    assert!(Comparison::decode(&checks::formats::sealed_anew(&damaged).into()).is_ok());
}

#[test]
fn every_check_has_a_target_of_its_name() {
    let fuzz = Path::new(env!("CARGO_MANIFEST_DIR")).join("../fuzz");
    let targets = names(&fuzz.join("fuzz_targets"));
    let corpora = names(&fuzz.join("corpus"));
    for (target, _) in checks::CHECKS {
        assert!(targets.contains(&format!("{target}.rs")), "fuzz/fuzz_targets/{target}.rs");
    }
    let manifest = include_str!("../fuzz/Cargo.toml");
    for target in &targets {
        assert!(manifest.contains(&format!("fuzz_targets/{target}")), "{target} is not built");
        let corpus = target.trim_end_matches(".rs");
        assert!(corpora.contains(corpus), "fuzz/corpus/{corpus} is missing");
    }
    for corpus in corpora {
        assert!(targets.contains(&format!("{corpus}.rs")), "fuzz/corpus/{corpus} has no target");
    }
}

/// The names in a folder.
fn names(folder: &Path) -> BTreeSet<String> {
    let entries = fs::read_dir(folder).unwrap_or_else(|e| panic!("{}: {e}", folder.display()));
    entries
        .map(|entry| entry.expect("an entry of a readable folder").file_name())
        .map(|name| name.into_string().expect("names here are plain"))
        .collect()
}
