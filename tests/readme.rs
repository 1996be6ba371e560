//! Checks the README and the manual: their loop, their links and the tests that they name.

use std::fs;
use std::path::{Path, PathBuf};

/// The files in a directory and below it that have an extension.
fn files(dir: &Path, extension: &str) -> Vec<PathBuf> {
    let paths = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    let all = paths.flat_map(|it| if it.is_dir() { files(&it, extension) } else { vec![it] });
    all.filter(|path| path.extension().is_some_and(|it| it == extension)).collect()
}

/// The lines of a page that are outside its fenced blocks.
fn prose(page: &Path) -> Vec<String> {
    let (text, mut is_fenced) = (fs::read_to_string(page).unwrap(), false);
    let lines = text.lines().filter(|line| {
        is_fenced ^= line.trim_start().starts_with("```");
        !is_fenced
    });
    lines.map(String::from).collect()
}

fn has_anchor(page: &Path, anchor: &str) -> bool {
    let slug = |heading: &str| {
        let heading = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        heading.replace(|it: char| !it.is_alphanumeric() && !"-_".contains(it), "")
    };
    prose(page).iter().any(|line| line.starts_with('#') && slug(line) == anchor)
}

#[test]
fn every_link_leads_somewhere_and_the_book_has_every_page() {
    let root = Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/..")).canonicalize().unwrap();
    let (book, mut faults) = (root.join("docs"), Vec::new());
    let mut unlisted = files(&book, "md");
    let others = ["README.md", "CHANGELOG.md", "CONTRIBUTING.md"].map(|name| root.join(name));
    for page in unlisted.clone().iter().chain(&others) {
        let text = prose(page).join("\n");
        let links = text.split("](").skip(1).filter_map(|rest| Some(rest.split_once(')')?.0));
        for link in links.filter(|link| !link.contains("://")) {
            let (path, anchor) = link.split_once('#').unwrap_or((link, ""));
            let target = if path.is_empty() { page.clone() } else { page.with_file_name(path) };
            let target = target.canonicalize().ok().filter(|target| {
                // The built book has nothing that is outside its directory.
                (target.starts_with(&book) || !page.starts_with(&book))
                    && (anchor.is_empty() || has_anchor(target, anchor))
            });
            match target {
                None => faults.push(format!("{}: {link}", page.display())),
                Some(target) if page.ends_with("SUMMARY.md") => {
                    unlisted.retain(|it| *it != target && it != page);
                }
                Some(_) => {}
            }
        }
    }
    assert!(faults.is_empty(), "broken links:\n{}", faults.join("\n"));
    assert!(unlisted.is_empty(), "SUMMARY.md lacks {unlisted:?}");
}

#[test]
fn the_tests_behind_the_guarantees_exist() {
    let root = Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/.."));
    let sources = ["tests", "driver", "server"].iter().flat_map(|dir| files(&root.join(dir), "rs"));
    let sources: String = sources.map(|path| fs::read_to_string(path).unwrap()).collect();
    let rows = prose(&root.join("docs/guarantees.md"));
    let cells = rows.iter().filter_map(|row| row.strip_suffix("` |")?.rsplit_once("| `"));
    let names: Vec<_> = cells.flat_map(|(_, cell)| cell.split("`, `")).collect();
    assert!(names.len() > 10, "{names:?}");
    for name in names {
        assert!(sources.contains(&format!("fn {name}(")), "there is no test {name}");
    }
}

/// The lines of the first Rust block, without what stands before each.
fn first_block(text: &str, prefix: &str) -> Vec<String> {
    let strip = |line: &str| line.strip_prefix(prefix).unwrap_or(line).trim_start().to_string();
    text.lines()
        .map(|line| line.strip_prefix(prefix).unwrap_or(line))
        .skip_while(|line| !line.trim_start().starts_with("```"))
        .skip_while(|line| line.trim() != "```" && line.trim() != "```rust")
        .skip(1)
        .take_while(|line| line.trim() != "```")
        .map(strip)
        .filter(|line| !line.starts_with("# "))
        .collect()
}

#[test]
fn the_readme_shows_the_loop_that_is_tested() {
    let documented = first_block(include_str!("../src/lib.rs"), "//!");
    let readme = include_str!("../README.md");
    let (_, section) = readme.split_once("<!-- loop").expect("the README marks the loop");
    let shown = first_block(section, "\u{0}");
    assert!(shown.len() > 20, "the README shows the loop: {shown:?}");
    let is_part = documented.windows(shown.len()).any(|part| part == shown);
    assert!(is_part, "the README shows {shown:#?}, which the documentation does not have");
}
