//! Checks that `fuzz/decoders.txt` names a fuzz target or an exemption for every decoder.

use std::fs;
use std::path::Path;

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");
/// A function is a decoder if its name starts with one of these words,
const VERBS: [&str; 2] = ["decode", "parse"];
/// or if it calls one of these.
const CALLS: [&str; 9] = [
    "postcard::from_",
    "postcard::take_from_",
    "postcard::Deserializer::",
    "serde_json::from_slice",
    "serde_json::from_str",
    "serde_json::from_reader",
    "serde_json::Deserializer::",
    "toml::from_",
    "parse_x509_crl(",
];

/// The names of the decoders in a formatted source file, without those of its test modules.
fn decoders(source: &str) -> Vec<&str> {
    let (mut found, mut function, mut is_listed) = (Vec::new(), "", false);
    let mut lines = source.lines().filter(|line| !line.trim_start().starts_with("//")).peekable();
    while let Some(line) = lines.next() {
        let is_for_tests = line == "#[cfg(test)]" || line.starts_with("#[cfg(all(test,");
        if is_for_tests && lines.peek().is_some_and(|next| next.ends_with('{')) {
            lines.find(|line| *line == "}");
        }
        if let Some(name) = line.split([' ', '(', '<']).skip_while(|word| *word != "fn").nth(1)
            && line.contains("fn ")
        {
            (function, is_listed) = (name, false);
        }
        let has_verb = VERBS.contains(&function.split('_').next().unwrap_or_default());
        if !is_listed && (has_verb || CALLS.iter().any(|call| line.contains(call))) {
            found.push(function);
            is_listed = true;
        }
    }
    found
}

/// Each decoder at or below a path, as `FILE FUNCTION`.
fn scan(path: &str) -> Vec<String> {
    let full = Path::new(ROOT).join(path);
    let stem = full.file_stem().unwrap().to_str().unwrap();
    if ["tests", "benches", "examples", "target"].contains(&stem) && !path.ends_with("/target.rs")
        || stem.ends_with("_tests")
    {
        Vec::new()
    } else if full.is_dir() {
        let names = fs::read_dir(full).unwrap().map(|entry| entry.unwrap().file_name());
        names.flat_map(|name| scan(&format!("{path}/{}", name.display()))).collect()
    } else if path.ends_with(".rs") {
        let source = fs::read_to_string(full).unwrap();
        decoders(&source).iter().map(|name| format!("{path} {name}")).collect()
    } else {
        Vec::new()
    }
}

fn faults(table: &str, mut unclaimed: Vec<String>) -> Vec<String> {
    let mut faults = Vec::new();
    for line in table.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let (decoders, claim) = line.split_once(": ").unwrap_or((line, ""));
        let is_valid = match claim.strip_prefix("exempt, ") {
            Some(reason) => !reason.trim().is_empty(),
            None => Path::new(&format!("{ROOT}/fuzz/fuzz_targets/{claim}.rs")).exists(),
        };
        if !is_valid {
            faults.push(format!("{decoders}: expected a target or `exempt, REASON`"));
        }
        let (file, names) = decoders.split_once(' ').unwrap_or((decoders, ""));
        for decoder in names.split(' ').map(|name| format!("{file} {name}")) {
            match unclaimed.iter().position(|it| *it == decoder) {
                Some(at) => drop(unclaimed.remove(at)),
                None => faults.push(format!("{decoder}: no such decoder")),
            }
        }
    }
    faults.extend(unclaimed.iter().map(|decoder| format!("{decoder}: no fuzz target")));
    faults
}

#[test]
fn every_decoder_has_a_fuzz_target() {
    let table = fs::read_to_string(format!("{ROOT}/fuzz/decoders.txt")).unwrap();
    let faults = faults(&table, ["src", "driver", "server"].map(scan).concat());
    assert!(faults.is_empty(), "fuzz/decoders.txt:\n{}", faults.join("\n"));
}

#[test]
fn decoders_are_found_by_name_and_by_call() {
    let source = "#[cfg(test)]\nmod tests;\n\
        pub(crate) fn parse<T>() {\n    postcard::from_bytes(a)\n}\n\
        // fn decode()\nfn decoded() {}\n\
        #[cfg(test)]\nmod more {\n    fn decode() {}\n}\n\
        fn restore(\n    f: fn(u8),\n) {\n    serde_json::from_slice(a)\n}\n\
        fn decode_body() {}\n";
    assert_eq!(decoders(source), ["parse", "restore", "decode_body"]);
}

#[test]
fn missing_stale_and_empty_claims_are_faults() {
    let table = "a decode gone: vote\nb parse: unknown\nc parse: exempt, \nd parse: exempt, why";
    let found = ["a decode", "a decode", "b parse", "c parse", "d parse"].map(String::from);
    let expected = [
        "a gone: no such decoder",
        "b parse: expected a target or `exempt, REASON`",
        "c parse: expected a target or `exempt, REASON`",
        "a decode: no fuzz target",
    ];
    assert_eq!(faults(table, found.into()), expected);
}
