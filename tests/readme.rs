//! The README's loop is a part of the crate's tested example, and the embedding guide's commands work.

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

#[test]
fn the_commands_of_the_embedding_guide_succeed() {
    let blocks = include_str!("../docs/embedding.md").split("```sh\n").skip(1);
    let lines: Vec<_> =
        blocks.flat_map(|it| it.lines().take_while(|line| *line != "```")).collect();
    assert!(lines.len() >= 4, "{lines:?}");
    for line in lines {
        let mut command = std::process::Command::new(env!("CARGO"));
        command.args(line.strip_prefix("cargo ").expect("a cargo command").split(' '));
        // Build scripts would run again for the variables that cargo has set for this test.
        let is_own =
            |name: &String| name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_");
        std::env::vars()
            .map(|(name, _)| name)
            .filter(is_own)
            .for_each(|it| _ = command.env_remove(it));
        let output = command.output().expect("cargo starts");
        assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
    }
}
