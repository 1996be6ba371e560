//! `jetwake declare-restore`: marks data directories as restored from snapshots.

use std::io::{Write, stdout};
use std::path::PathBuf;

use clap::Args;
use jetwake::DeclaredRestore;
use jetwake_serve::Config;
use jetwake_serve::internals::data_dir;
use jetwake_tokio::disk::declare_restore;
use jetwake_tokio::internals::Clock;

use super::Failure;
use super::keys::KeyArguments;
use crate::text::printable;

/// Declare that data directories were restored from snapshots, before their servers start.
///
/// The declaration is the consent for one recovery. Once all servers of a group run, it continues
/// from its newest replica, and a stream skips the sequences that it may have used since. An intact
/// replica on a directory without the mark outranks all marked ones. Beside an intact quorum, a marked
/// server only catches up.
#[derive(Args)]
#[command(after_help = EXAMPLE)]
pub(super) struct DeclareRestoreArguments {
    /// The restored directories. No server may run on them.
    #[arg(value_name = "DIR", required = true)]
    dirs: Vec<PathBuf>,

    #[command(flatten)]
    keys: KeyArguments,
}

const EXAMPLE: &str = "\
Example:
  jetwake declare-restore data/n1 data/n2 data/n3";

/// Runs the command.
pub(super) fn run(
    DeclareRestoreArguments { dirs, keys }: &DeclareRestoreArguments,
) -> Result<(), Failure> {
    let encryption = keys.sources().map(|sources| sources.read()).transpose()?;
    let declaration = DeclaredRestore::at(Clock::start().now());
    let mut printed = Ok(());
    for dir in dirs {
        // After a swap, the operator knows only nats-server's store_dir.
        let data = data_dir(&Config::in_directory(dir)).filter(|data| data.is_dir());
        let replicas =
            declare_restore(data.as_ref().unwrap_or(dir), declaration, encryption.as_ref())?;
        let line = format!("{} is marked as restored, with {replicas} replica(s)", dir.display());
        // A closed pipe must not leave the other directories unmarked.
        printed = printed.and(writeln!(stdout(), "{}", printable(&line)));
    }
    Ok(printed?)
}
