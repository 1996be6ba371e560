//! `jetwake fork`: gives copies of data directories a new cluster identity.

use std::io::{Write, stdout};
use std::path::PathBuf;

use anyhow::anyhow;
use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use jetwake_disk::internals::roster;
use jetwake_serve::Config;
use jetwake_serve::internals::data_dir;

use super::Failure;
use crate::text::printable;

/// Give copies of data directories a new cluster identity, for drills and staging.
///
/// Copies of one cluster's servers that get the same label form one new cluster, which refuses the
/// original's servers. Streams and server names stay. A fork cannot be undone, so never run the
/// command on an original. Copies from different moments also need `jetwake declare-restore`.
#[derive(Args)]
#[command(after_help = EXAMPLE)]
pub(super) struct ForkArguments {
    /// The copied directories. No server may run on them.
    #[arg(value_name = "DIR", required = true)]
    dirs: Vec<PathBuf>,

    /// Any text that no other fork of this cluster has. Repeating the command changes nothing.
    #[arg(long, value_parser = NonEmptyStringValueParser::new())]
    label: String,
}

const EXAMPLE: &str = "\
Example:
  jetwake fork --label drill-1 copy/n1 copy/n2 copy/n3";

/// Runs the command.
pub(super) fn run(ForkArguments { dirs, label }: &ForkArguments) -> Result<(), Failure> {
    let mut printed = Ok(());
    for dir in dirs {
        let data = data_dir(&Config::in_directory(dir)).unwrap_or_else(|| dir.clone());
        let dir = dir.display();
        let is_new = roster::fork(&data, label)?.ok_or_else(|| {
            anyhow!("{dir}: found no intact file `cluster`, expected the directory of a server that has run with routes")
        })?;
        let when = if is_new { "now" } else { "already" };
        let line = format!("{dir} {when} belongs to the fork {label:?}");
        // A closed pipe must not leave the other directories unchanged.
        printed = printed.and(writeln!(stdout(), "{}", printable(&line)));
    }
    Ok(printed?)
}
