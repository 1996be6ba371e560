//! `jetwake completions`: prints a completion script for a shell.

use std::io::Write;

use clap::{Args, CommandFactory};
use clap_complete::Shell;

use super::{CommandLine, Failure};

/// Print a script that completes commands and flags in a shell.
#[derive(Args)]
#[command(after_help = EXAMPLES)]
pub(super) struct CompletionsArguments {
    /// The shell.
    shell: Shell,
}

const EXAMPLES: &str = "\
Examples:
  source <(jetwake completions bash)
  jetwake completions zsh > ~/.zfunc/_jetwake
  jetwake completions fish > ~/.config/fish/completions/jetwake.fish";

pub(super) fn run(arguments: &CompletionsArguments) -> Result<(), Failure> {
    // The generator panics on a write error, such as a closed pipe, so it writes to memory.
    let mut script = Vec::new();
    clap_complete::generate(arguments.shell, &mut CommandLine::command(), "jetwake", &mut script);
    Ok(std::io::stdout().write_all(&script)?)
}
