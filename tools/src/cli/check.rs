//! `jetwake check`: verifies the data directory of a stopped node.

use std::io::{Write, stdout};
use std::path::PathBuf;

use anyhow::anyhow;
use clap::Args;
use jetwake_tokio::disk::check::check_encrypted;

use super::Failure;
use super::keys::KeyArguments;
use crate::text::printable;

/// Verify the data directory of a stopped node, without changing it.
///
/// The command reads every log record, snapshot and message, and prints what each group holds and
/// what is damaged. It exits with 1 if anything is damaged, unless --salvage made a copy.
#[derive(Args)]
#[command(after_help = EXAMPLE)]
pub(super) struct CheckArguments {
    /// The node's data directory.
    #[arg(value_name = "DIR")]
    dir: PathBuf,

    /// Copy everything that is readable to this new or empty directory. A node that starts on the
    /// copy knows what was lost.
    #[arg(long, value_name = "NEWDIR")]
    salvage: Option<PathBuf>,

    #[command(flatten)]
    keys: KeyArguments,
}

const EXAMPLE: &str = "\
Examples:
  jetwake check data/n1
  jetwake check data/n1 --salvage /mnt/new/n1";

/// Runs the command.
pub(super) fn run(CheckArguments { dir, salvage, keys }: &CheckArguments) -> Result<(), Failure> {
    let encryption = keys.sources().map(|sources| sources.read()).transpose()?;
    let checked = check_encrypted(dir, salvage.as_deref(), encryption.as_ref())?;
    let damage = checked.damage.iter().map(|found| format!("damaged: {found}"));
    let (last, result) = match (salvage, checked.damage.len()) {
        (Some(to), _) => (Some(format!("copied what is readable to {}", to.display())), Ok(())),
        (None, 0) => (Some("no damage found".into()), Ok(())),
        (None, count) => (None, Err(anyhow!("{}: damaged in {count} place(s)", dir.display()))),
    };
    let mut lines = checked.contents.iter().cloned().chain(damage).chain(last);
    let printed = lines.try_for_each(|line| writeln!(stdout(), "{}", printable(&line)));
    // A closed pipe must not hide the damage.
    result?;
    Ok(printed?)
}
