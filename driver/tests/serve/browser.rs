//! Runs the scripts of `tests/browser`, which drive Chromium.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

use serde_json::Value;

use crate::support::Run;

const SCRIPTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/browser");

pub(crate) struct Browser {
    program: PathBuf,
}

fn on_path(name: &str) -> Option<PathBuf> {
    std::env::split_paths(&std::env::var_os("PATH")?)
        .map(|dir| dir.join(name))
        .find(|it| it.is_file())
}

impl Browser {
    /// The program in `CHROMIUM` or on the path; the first call installs the scripts' packages.
    /// Without Chromium or Node.js it says so, or fails in CI.
    pub(crate) fn find() -> Option<&'static Self> {
        static FOUND: OnceLock<Option<Browser>> = OnceLock::new();
        let find = || {
            let installed = || ["chromium", "chromium-browser"].into_iter().find_map(on_path);
            let program = std::env::var_os("CHROMIUM").map(PathBuf::from).or_else(installed);
            let Some(program) = on_path("npm").and(program) else {
                let is_ci = std::env::var("CI").is_ok_and(|ci| ci == "true");
                assert!(!is_ci, "Chromium and Node.js are needed for the tests in a browser");
                // The output of `eprintln!` would be shown only if the test fails.
                let _ = writeln!(std::io::stderr(), "skipped: no Chromium or Node.js");
                return None;
            };
            let changed = |file| Path::new(SCRIPTS).join(file).metadata().ok()?.modified().ok();
            if changed("node_modules/.package-lock.json") < changed("package-lock.json") {
                Command::new("npm").arg("ci").current_dir(SCRIPTS).run().succeeds();
            }
            Some(Self { program })
        };
        FOUND.get_or_init(find).as_ref()
    }

    /// Runs a script, checks that it succeeds, and returns the JSON that it prints.
    pub(crate) async fn run(&self, script: &str, arguments: &[&str]) -> Value {
        let mut node = Command::new("node");
        node.arg(script).args(arguments).current_dir(SCRIPTS).env("CHROMIUM", &self.program);
        let output = node.run_async().await.succeeds();
        serde_json::from_str(&output).expect(&output)
    }
}
