//! Describes how two states differ, from their `Debug` output.

use std::collections::BTreeMap;
use std::fmt::{Debug, Write};

/// Maximum lines of each state that a difference shows.
const MAX_LINES: usize = 12;
/// Maximum characters of a line.
const MAX_WIDTH: usize = 200;

/// Returns the lines that only `expected` has after a `-`, and those that only `found` has after a `+`.
pub(super) fn diff(expected: &dyn Debug, found: &dyn Debug) -> String {
    let [mut expected, mut found] = [expected, found].map(|state| lines(&format!("{state:#?}")));
    let common = expected.iter().zip(&found).take_while(|(one, other)| one == other).count();
    let (expected, found) = (expected.split_off(common), found.split_off(common));
    let mut sides = [only_in(&expected, &found), only_in(&found, &expected)];
    if sides.iter().all(Vec::is_empty) {
        // Only the order differs, or nothing that `Debug` shows.
        sides = [expected.iter().collect(), found.iter().collect()];
    }
    let mut text = String::new();
    for (sign, lines) in ['-', '+'].into_iter().zip(sides) {
        for line in lines.iter().take(MAX_LINES) {
            let _ = write!(text, "\n{sign} {line:.MAX_WIDTH$}");
        }
        if lines.len() > MAX_LINES {
            let _ = write!(text, "\n{sign} and {} more", lines.len() - MAX_LINES);
        }
    }
    text
}

/// The lines that hold values, each after the lines that enclose it.
fn lines(text: &str) -> Vec<String> {
    let (mut path, mut lines) = (Vec::new(), Vec::new());
    for line in text.lines() {
        let value = line.trim_start().trim_end_matches(',');
        path.truncate((line.len() - line.trim_start().len()) / 4);
        path.push(value);
        if !value.ends_with(['{', '[', '(']) && !matches!(value, "}" | "]" | ")") {
            lines.push(path.join(" "));
        }
    }
    lines
}

fn only_in<'a>(lines: &'a [String], others: &[String]) -> Vec<&'a String> {
    let mut counts = BTreeMap::new();
    others.iter().for_each(|line| *counts.entry(line).or_insert(0) += 1);
    let is_matched = |count: &mut i64| std::mem::replace(count, *count - 1) > 0;
    lines.iter().filter(|line| !counts.get_mut(line).is_some_and(is_matched)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_diff_shows_the_differing_values_with_their_paths() {
        let state = |middle| BTreeMap::from([("a", vec![1]), ("b", vec![2, middle, 2])]);
        assert_eq!(diff(&state(2), &state(7)), "\n- { \"b\": [ 2\n+ { \"b\": [ 7");
        assert_eq!(diff(&[0, 1, 2], &[0, 2, 1]), "\n- [ 1\n- [ 2\n+ [ 2\n+ [ 1");
        assert!(diff(&[0], &[0; 20]).ends_with("\n+ [ 0\n+ and 7 more"));
    }
}
