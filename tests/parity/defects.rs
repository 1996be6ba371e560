//! The lists of defects of others: each is there once, in order, and has a test that is named after its
//! number, or that plays the situation of upstream's test under that name.

use super::Sources;

/// Where the lists stand.
const LISTS: [&str; 2] = ["tests/raft/known_bugs.rs", "tests/stream/defects.rs"];
/// How many defects there are.
const DEFECTS: usize = 54;

/// Everything that is wrong with the lists.
fn check(lists: &str, sources: &Sources) -> Vec<String> {
    let mut faults = Vec::new();
    let rows = lists.lines().filter_map(|line| line.strip_prefix("//! | "));
    let rows: Vec<_> = rows.filter(|row| row.starts_with(|c: char| c.is_ascii_digit())).collect();
    for (place, row) in (1..).zip(&rows) {
        let cells: Vec<_> = row.trim_end_matches([' ', '|']).split(" | ").collect();
        let tests = cells.last().copied().unwrap_or_default();
        if cells[0] != place.to_string() {
            faults.push(format!("found {}, expected {place}", cells[0]));
        }
        let number = format!("{place:02}");
        if tests == "here" {
            if !sources
                .files
                .iter()
                .any(|(_, text)| text.contains(&format!("\nfn defect_{number}_")))
            {
                faults.push(format!("{number} has no test"));
            }
            continue;
        }
        for name in tests.split('`').skip(1).step_by(2).filter(|name| !name.contains('/')) {
            let numbered =
                name.starts_with("defect_") && name.split('_').any(|part| part == number);
            let upstreams = name.starts_with("nrg_") || name.starts_with("jetstream_");
            if !(numbered || upstreams) || !sources.test(name, &["tests"]) {
                faults.push(format!("{number}: {name} is no test of it"));
            }
        }
    }
    if rows.len() != DEFECTS {
        faults.push(format!("{} defects, expected {DEFECTS}", rows.len()));
    }
    faults
}

fn lists(sources: &Sources) -> String {
    let text = |list: &&str| sources.files.iter().find(|(file, _)| file.ends_with(list));
    LISTS.iter().filter_map(text).map(|(_, text)| text.as_str()).collect()
}

#[test]
fn each_defect_of_others_has_a_test() {
    let sources = Sources::read();
    assert_eq!(check(&lists(&sources), &sources), Vec::<String>::new());
}

#[test]
fn what_is_missing_is_found() {
    let sources = Sources::read();
    let mut lists = lists(&sources);
    let spoilt = [
        ("//! | 17 |", "//! | 18 |", "found 18, expected 17"),
        ("`defect_20_", "`defect_71_", "20: defect_71_"),
        ("`nrg_truncate_down_to_committed`", "`a_test`", "02: a_test is no test of it"),
        ("//! | 54 |", "//! - 54 |", "53 defects, expected 54"),
    ];
    for (from, to, _) in spoilt {
        assert!(lists.contains(from), "{from}");
        lists = lists.replace(from, to);
    }
    let faults = check(&lists, &sources);
    for (_, _, expected) in spoilt {
        assert!(faults.iter().any(|fault| fault.starts_with(expected)), "found {faults:?}");
    }
}
