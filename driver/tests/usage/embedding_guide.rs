//! The commands of `docs/embedding.md`.

use std::process::Command;

use crate::support::Run;

#[test]
fn the_commands_of_the_embedding_guide_succeed() {
    let blocks = include_str!("../../../docs/embedding.md").split("```sh\n").skip(1);
    let lines: Vec<_> =
        blocks.flat_map(|block| block.lines().take_while(|line| *line != "```")).collect();
    assert!(lines.len() >= 4, "{lines:?}");
    for line in lines {
        if line.contains("features") {
            // Other features build every crate anew, which the lints do anyway.
            let is_in_ci = include_str!("../../../.ci/run").contains(&format!("    {line} "));
            assert!(is_in_ci, ".ci/run must run `{line}`");
        } else {
            run_cargo(line.strip_prefix("cargo ").expect("a cargo command"));
        }
    }
}

fn run_cargo(arguments: &str) {
    let mut cargo = Command::new(env!("CARGO"));
    cargo.args(arguments.split(' ')).current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/.."));
    // Build scripts would run again for the variables that cargo has set for this test.
    for (name, _) in std::env::vars() {
        if name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_") {
            cargo.env_remove(name);
        }
    }
    cargo.run().succeeds();
}
