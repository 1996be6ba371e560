//! `jetwake check`: verifies the data directory of a stopped node.

mod backup;

use std::io::{Write, stdout};
use std::path::{Path, PathBuf};

use anyhow::anyhow;
use clap::Args;
use jetwake_disk::internals::check;
use jetwake_disk::internals::check::{StreamReplica, check_encrypted};
use jetwake_import::internals::Conversion;
use jetwake_serve::Config;
use jetwake_serve::internals::data_dir;

use self::backup::Backup;
use super::Failure;
use super::keys::KeyArguments;
use super::print::{Format, Printer};
use crate::text::printable;

/// Verify the data directory of a stopped node.
///
/// The command reads every log record, snapshot and message, and prints what each group holds and
/// what is damaged. It exits with 1 if anything is damaged, unless --salvage made a copy. Only
/// --discard changes the directory.
#[derive(Args)]
#[command(after_help = EXAMPLE)]
pub(super) struct CheckArguments {
    /// The node's data directory, or the store_dir of `jetwake serve`.
    #[arg(value_name = "DIR")]
    dir: PathBuf,

    /// Copy everything that is readable to this new or empty directory. A node that starts on the
    /// copy knows what was lost.
    #[arg(long, value_name = "NEWDIR", group = "action")]
    salvage: Option<PathBuf>,

    /// Print the messages of this group as JSON lines, as `get --format json` does. Messages that the
    /// replica logged but did not apply come last, with seq 0.
    #[arg(long, value_name = "GROUP", group = "action")]
    export: Option<String>,

    /// Write this group's stream as a backup that `nats backup restore stream` accepts. The backup has no
    /// consumers, and is not encrypted.
    #[arg(long, value_name = "GROUP", group = "action", requires = "to")]
    backup: Option<String>,

    /// The new or empty directory for --backup.
    #[arg(long, value_name = "NEWDIR", requires = "backup", conflicts_with_all = ["salvage", "export", "discard"])]
    to: Option<PathBuf>,

    /// Delete this group for good. It must be set aside, have no assignment, or be a stream that
    /// `jetwake convert` has left.
    #[arg(long, value_name = "GROUP", group = "action")]
    discard: Option<String>,

    #[command(flatten)]
    keys: KeyArguments,
}

const EXAMPLE: &str = "\
Examples:
  jetwake check data/n1
  jetwake check data/n1 --salvage /mnt/new/n1
  jetwake check data/n1 --backup S-R3F-4hTq9xLm.aside-1 --to backups/orders
  jetwake check data/n1 --export S-R3F-4hTq9xLm.aside-1 > orders.jsonl
  jetwake check data/n1 --discard S-R3F-4hTq9xLm.aside-1";

/// Runs the command.
pub(super) fn run(arguments: &CheckArguments) -> Result<(), Failure> {
    let CheckArguments { dir, salvage, export, backup, to, discard, keys } = arguments;
    // After a swap, the operator knows only nats-server's store_dir.
    let data = data_dir(&Config::in_directory(dir)).filter(|it| it.is_dir());
    let dir = data.as_ref().unwrap_or(dir);
    let encryption = keys.sources().map(|sources| sources.read()).transpose()?;
    if let Some(group) = export {
        let (mut printer, mut printed) = (Printer::new(Format::Json), Ok(()));
        let lost = check::export(dir, group, encryption.as_ref(), &mut |message| {
            printed = printer.print(&message);
            printed.is_ok()
        })?;
        printed.and_then(|()| printer.flush())?;
        return match lost.is_empty() {
            true => Ok(()),
            false => Err(anyhow!("group {group}: cannot read {}", lost.join(", ")).into()),
        };
    }
    if let Some((group, to)) = backup.as_ref().zip(to.as_ref()) {
        return back_up(&mut StreamReplica::open(dir, group, encryption.as_ref())?, to);
    }
    if let Some(group) = discard {
        match Conversion::has_run(dir) {
            true => check::discard_configured(dir, group, encryption.as_ref())?,
            false => check::discard(dir, group, encryption.as_ref())?,
        }
        return Ok(writeln!(stdout(), "discarded group {}", printable(group))?);
    }
    let checked = check_encrypted(dir, salvage.as_deref(), encryption.as_ref())?;
    let damage = checked.damage.iter().map(|found| format!("damaged: {found}"));
    let (last, result) = match (salvage, checked.damage.len()) {
        (Some(to), _) => (Some(format!("copied what is readable to {}", to.display())), Ok(())),
        (None, 0) => (Some("no damage found".into()), Ok(())),
        (None, count) => (None, Err(anyhow!("{}: damaged in {count} place(s)", dir.display()))),
    };
    let remedies = checked.unused_streams.iter().map(|group| {
        format!(
            "to make a backup that can be restored: jetwake check {} --backup {group} --to NEWDIR",
            dir.display()
        )
    });
    let mut lines = checked.contents.iter().cloned().chain(remedies).chain(damage).chain(last);
    let printed = lines.try_for_each(|line| writeln!(stdout(), "{}", printable(&line)));
    // A closed pipe must not hide the damage.
    result?;
    Ok(printed?)
}

fn back_up(replica: &mut StreamReplica, to: &Path) -> Result<(), Failure> {
    let Backup { config, state, missing } = backup::write(replica, to)?;
    let to = to.display();
    let line = format!(
        "wrote {} messages of stream {}, up to sequence {}; to restore them: nats backup restore stream {to}",
        state.messages, config.name, state.last_seq
    );
    let printed = writeln!(stdout(), "{}", printable(&line));
    if !missing.is_empty() {
        return Err(anyhow!("{to}: the backup is usable, but lacks {}", missing.join("; ")).into());
    }
    Ok(printed?)
}
