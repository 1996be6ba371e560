//! `jetwake import`: converts the store of a stopped nats-server in place.

use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow, ensure};
use clap::Args;
use jetwake_import::internals::{Store, Summary};
use jetwake_serve::Config;
use jetwake_serve::internals::{
    Flags, Obstacle, Rehearsal, data_dir, import, is_clustered, rehearse_import,
};

use super::keys::KeyArguments;
use super::{Failure, block_on};
use crate::text::printable;

/// Import the streams and consumers of a stopped nats-server.
///
/// It changes none of nats-server's files, and writes to DIR/jetstream/$G/_jetwake, where `jetwake
/// serve --dir DIR` finds the result. The servers of a cluster must compare their replicas, so there
/// it rehearses the import, and has the next start import it.
#[derive(Args)]
pub(super) struct ImportArguments {
    /// nats-server's store_dir, which contains `jetstream` [default: that of the configuration]
    #[arg(required_unless_present = "config")]
    dir: Option<PathBuf>,

    /// The server's configuration file, for its name, accounts and keys.
    #[arg(short, long, value_name = "FILE")]
    config: Option<PathBuf>,

    /// The server's name. A first start under another one imports again [default: jetwake]
    #[arg(short, long)]
    name: Option<String>,

    /// Only rehearse the import, and write nothing. It lists every obstacle, and estimates the downtime.
    #[arg(long)]
    pub(super) check: bool,

    #[command(flatten)]
    keys: KeyArguments,
}

pub(super) fn run(arguments: ImportArguments) -> Result<(), Failure> {
    let ImportArguments { dir, config: file, name, check, keys } = arguments;
    let mut config = Config::in_memory();
    config.nats_defaults = true;
    file.as_ref().map_or(Ok(()), |file| config.read(file))?;
    config.enable_jetstream();
    let dir =
        dir.or(config.store_dir.take()).context("the configuration has no store_dir: give DIR")?;
    let mut dir = dir.canonicalize().with_context(|| dir.display().to_string())?;
    // nats-server logs its store directory with that last part.
    if dir.ends_with("jetstream") && !dir.join("jetstream").exists() {
        dir.pop();
    }
    let shown = dir.display();
    let store = Store::open(&dir)?.with_context(|| {
        format!("{shown}: found no streams of a nats-server, expected jetstream/ACCOUNT/streams")
    })?;
    config.server_name = name.unwrap_or(config.server_name);
    (config.store_dir, config.encryption) = (Some(dir.clone()), keys.sources());
    if check || store.is_clustered() {
        let mut rehearsal =
            block_on(async { Ok(rehearse_import(&config).await?) })?.unwrap_or_default();
        if file.is_some() && store.is_clustered() && !is_clustered(&config) {
            let cause = "the store belongs to a cluster, and the configuration has no routes";
            let remedy =
                "add them, or move jetstream/*/_js_ away to import only this server's replicas";
            rehearsal.obstacles.push(Obstacle::new(cause, Some(remedy)));
        }
        report(&dir, &rehearsal, store.is_clustered())?;
    }
    if check {
        return Ok(());
    }
    let Some(data) = data_dir(&config).filter(|data| *data != dir) else {
        return Err(
            anyhow!("{shown}: found jetwake's own data beside `jetstream`: move it away").into()
        );
    };
    if store.is_clustered() {
        std::fs::create_dir_all(&data).with_context(|| data.display().to_string())?;
        println!(
            "this store belongs to a cluster, which imports when all its servers run `jetwake serve`"
        );
    } else if block_on(async { Ok(import(&config).await?) })? {
        let file = file.map(|file| format!(" -c {}", file.display())).unwrap_or_default();
        println!("imported: run `jetwake serve --dir {shown}{file}`");
    } else {
        println!("{shown} is imported already");
    }
    Ok(())
}

/// Prints the outcome of a rehearsal, and fails if it has met an obstacle.
fn report(dir: &Path, rehearsal: &Rehearsal, is_clustered: bool) -> anyhow::Result<()> {
    let Rehearsal { summary, bytes, downtime, is_done, obstacles, .. } = rehearsal;
    let (Summary { streams, consumers, messages, .. }, shown) = (summary, dir.display());
    for Obstacle { cause, remedy, .. } in obstacles {
        eprintln!("obstacle: {}", printable(cause));
        remedy.iter().for_each(|remedy| eprintln!("  remedy: {remedy}"));
    }
    if *is_done {
        println!("{shown} is imported already");
    } else if *streams > 0 || obstacles.is_empty() {
        println!(
            "{shown}: {streams} streams, {consumers} consumers and {messages} messages are readable"
        );
        let (mib, seconds) = (bytes.div_ceil(1 << 20), downtime.as_secs() + 1);
        println!("the import needs up to {mib} MiB, and about {seconds} s without clients");
    }
    // The other servers' replicas may make up for this one's.
    let would = if is_clustered { "may" } else { "would" };
    ensure!(
        obstacles.is_empty(),
        "{shown}: the import {would} fail, for the {} reason(s) above",
        obstacles.len()
    );
    if is_clustered && !is_done {
        println!("that covers this server's replicas: check the other servers too");
    }
    Ok(())
}
