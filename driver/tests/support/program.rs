//! Running a program to its end, and checking what it printed.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use serde_json::Value;

use super::assert_contains;

pub(crate) const PROGRAM: &str = env!("CARGO_BIN_EXE_jetwake");

pub(crate) fn jetwake(arguments: &[&str]) -> Command {
    let mut command = Command::new(PROGRAM);
    command.args(arguments);
    command
}

/// The executable of an example. Cargo builds it unless a single test target is selected.
pub(crate) fn example(name: &str) -> PathBuf {
    Path::new(PROGRAM).with_file_name("examples").join(name)
}

/// The program in `JETWAKE_PROGRAM`, or else this build. Long runs need an optimized one.
pub(crate) fn optimized_jetwake() -> Command {
    Command::new(std::env::var_os("JETWAKE_PROGRAM").unwrap_or_else(|| PROGRAM.into()))
}

/// Runs `jetwake certify` with these words.
pub(crate) fn certify(dir: &Path, words: &str) -> Ended {
    jetwake(&["certify", "--dir"]).arg(dir).args(words.split(' ')).run()
}

/// Checks that the program succeeds silently although the reader of its output has gone.
pub(crate) fn assert_succeeds_unread(arguments: &[&str]) {
    let (reader, writer) = std::io::pipe().expect("a pipe");
    drop(reader);
    let ended = jetwake(arguments).stdout(writer).run();
    assert!(ended.code == Some(0) && ended.stderr.is_empty(), "{ended:?}");
}

/// The exit code and the output of a program.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Ended {
    pub(crate) code: Option<i32>,
    pub(crate) stdout: String,
    pub(crate) stderr: String,
}

impl From<std::io::Result<Output>> for Ended {
    fn from(output: std::io::Result<Output>) -> Self {
        let Output { status, stdout, stderr } = output.expect("the program runs");
        let [stdout, stderr] = [stdout, stderr].map(|it| String::from_utf8(it).expect("UTF-8"));
        Self { code: status.code(), stdout, stderr }
    }
}

impl Ended {
    /// The output after a success, or else the error output.
    pub(crate) fn result(self) -> Result<String, String> {
        if self.code == Some(0) { Ok(self.stdout) } else { Err(self.stderr) }
    }

    /// Checks that the program succeeded, and returns its output.
    #[track_caller]
    pub(crate) fn succeeds(&self) -> String {
        assert_eq!(self.code, Some(0), "{}{}", self.stdout, self.stderr);
        self.stdout.clone()
    }

    /// Checks the exit code and a part of the error output, and returns the latter.
    #[track_caller]
    pub(crate) fn fails(&self, code: i32, error: &str) -> String {
        assert_eq!(self.code, Some(code), "expected {error:?}: {}{}", self.stdout, self.stderr);
        assert_contains(&self.stderr, error);
        self.stderr.clone()
    }

    /// Both outputs.
    pub(crate) fn printed(&self) -> String {
        format!("{}{}", self.stdout, self.stderr)
    }
}

/// Parses each line as JSON.
pub(crate) fn json_lines(text: &str) -> Vec<Value> {
    text.lines().map(|line| serde_json::from_str(line).expect(line)).collect()
}

/// Ways to run a command to its end.
pub(crate) trait Run {
    /// Runs it with empty input.
    fn run(&mut self) -> Ended;
    fn run_with_input(&mut self, input: &[u8]) -> Ended;
    /// Runs it with empty input, while other tasks run.
    async fn run_async(&mut self) -> Ended;
}

impl Run for Command {
    fn run(&mut self) -> Ended {
        self.output().into()
    }

    fn run_with_input(&mut self, input: &[u8]) -> Ended {
        self.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = self.spawn().expect("the program starts");
        let mut stdin = child.stdin.take().expect("stdin is piped");
        std::thread::scope(|scope| {
            // A program that fails stops reading; its output shows why.
            scope.spawn(move || stdin.write_all(input));
            child.wait_with_output().into()
        })
    }

    async fn run_async(&mut self) -> Ended {
        let mut command = tokio::process::Command::from(std::mem::replace(self, Self::new("")));
        command.stdin(Stdio::null()).kill_on_drop(true).output().await.into()
    }
}
