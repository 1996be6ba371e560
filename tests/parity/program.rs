//! Checks the column that says whether the `jetwake` program reaches a feature.
//!
//! A node runs everything that a replicated stream needs. The other features have an entry point in
//! the core, and become reachable when the program's source uses it.

use super::{Sources, names};

/// The values of the column.
pub(crate) const USES: [&str; 3] = ["node", "decode", "no"];

/// The source directories of the program.
const PROGRAM: [&str; 5] =
    ["driver/src", "driver/tokio/src", "driver/net/src", "driver/disk/src", "tools/src"];

/// Entry points of the core, and the features that a node runs only through them.
const ENTRY_POINTS: [(&str, &[u16]); 2] = [
    (
        "GroupKind::Meta",
        &[1696, 1697, 1698, 1699, 1700, 1701, 1702, 1703, 1732, 1735, 1746, 1748, 1750],
    ),
    (".catchup_bytes()", &[1738]),
];

/// Checks the column's value, `used`, for the feature that `items` implement.
pub(crate) fn check(id: u16, items: &str, used: &str, sources: &Sources, faults: &mut Vec<String>) {
    let expected = expected(id, items, sources);
    if used != expected {
        faults.push(format!("row {id}: program {used:?}, expected {expected:?}"));
    }
}

fn expected(id: u16, items: &str, sources: &Sources) -> &'static str {
    let Some(item) = names(items).next() else { return "no" };
    let entry_point = ENTRY_POINTS.iter().find(|(_, features)| features.contains(&id));
    if entry_point.is_none_or(|(code, _)| uses(sources, &PROGRAM, code)) {
        return "node";
    }
    let codec = item.strip_prefix("wire::").and_then(|path| path.split_once("::"));
    let decoded = codec.is_some_and(|(owner, function)| {
        let code = [owner.to_string(), format!("{function}(")];
        code.iter().all(|code| uses(sources, &["tools/src/decode"], code))
    });
    if decoded { "decode" } else { "no" }
}

/// Whether `code` occurs in these directories, outside comments, match patterns and unit tests.
fn uses(sources: &Sources, directories: &[&str], code: &str) -> bool {
    let files =
        sources.0.iter().filter(|(file, _)| directories.iter().any(|at| file.starts_with(at)));
    files
        .flat_map(|(_, text)| text.lines().take_while(|line| *line != "mod tests {"))
        .filter(|line| !line.trim_start().starts_with("//"))
        .any(|line| line.rsplit("=>").next().is_some_and(|expression| expression.contains(code)))
}

#[test]
fn a_feature_becomes_reachable_when_the_program_uses_its_entry_point() {
    for (file, line, used) in [
        ("driver/tokio/src/a.rs", "let kind = GroupKind::Meta(server);", "node"),
        ("driver/tokio/src/a.rs", "GroupKind::Meta(_) => {}", "no"),
        ("driver/tokio/src/a.rs", "// GroupKind::Meta", "no"),
        ("driver/tests/a.rs", "let kind = GroupKind::Meta(server);", "no"),
        ("tools/src/decode/a.rs", "ConsumerAssignment::decode(bytes)", "decode"),
    ] {
        let sources = Sources(vec![(file.into(), line.into())]);
        assert_eq!(expected(1700, "wire::ConsumerAssignment::decode", &sources), used, "{line}");
    }
}
