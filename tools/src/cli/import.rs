//! `jetwake import`: converts the store of a stopped nats-server in place.

use std::path::PathBuf;

use anyhow::{Context, anyhow};
use clap::Args;
use jetwake_import::{Store, Summary};
use jetwake_serve::{Config, Server};

use super::keys::KeyArguments;
use super::{Failure, block_on};

/// The `max_payload` unless a file states it: close to the highest that a node takes.
const MAX_PAYLOAD: usize = 63 << 20;

/// Import the streams and consumers of a stopped nats-server.
///
/// It changes none of nats-server's files, and writes to DIR/jetstream/$G/_jetwake, where `jetwake
/// serve --dir DIR` finds the result. The servers of a cluster must compare their replicas, so there
/// it checks the store, and has the next start import it.
#[derive(Args)]
pub(super) struct ImportArguments {
    /// nats-server's store_dir, which contains `jetstream`.
    dir: PathBuf,

    /// The server's configuration file, for its name and limits.
    #[arg(short, long, value_name = "FILE")]
    config: Option<PathBuf>,

    /// The server's name. A first start under another one imports again [default: jetwake]
    #[arg(short, long)]
    name: Option<String>,

    /// Only read the store and verify its checksums; write nothing.
    #[arg(long)]
    check: bool,

    #[command(flatten)]
    keys: KeyArguments,
}

pub(super) fn run(arguments: ImportArguments) -> Result<(), Failure> {
    let ImportArguments { dir, config: file, name, check, keys } = arguments;
    let mut dir = dir.canonicalize().with_context(|| dir.display().to_string())?;
    // nats-server logs its store directory with that last part.
    if dir.ends_with("jetstream") && !dir.join("jetstream").exists() {
        dir.pop();
    }
    let shown = dir.display();
    let store = Store::open(&dir)?.with_context(|| {
        format!("{shown}: found no streams of a nats-server, expected jetstream/ACCOUNT/streams")
    })?;
    let mut config = Config::in_memory();
    (config.nats_defaults, config.limits.max_payload) = (true, MAX_PAYLOAD);
    file.map_or(Ok(()), |file| config.read(&file))?;
    config.limits.max_pending = config.limits.max_pending.max(MAX_PAYLOAD);
    config.server_name = name.unwrap_or(config.server_name);
    (config.store_dir, config.encryption) = (Some(dir.clone()), keys.sources());
    if check || store.is_clustered() {
        let Summary { streams, consumers, messages, .. } = store.check()?;
        println!(
            "{shown}: {streams} streams, {consumers} consumers and {messages} messages are readable"
        );
    }
    if check {
        return Ok(());
    }
    let Some(data) = config.data_dir().filter(|data| *data != dir) else {
        return Err(
            anyhow!("{shown}: found jetwake's own data beside `jetstream`: move it away").into()
        );
    };
    if store.is_clustered() {
        std::fs::create_dir_all(&data).with_context(|| data.display().to_string())?;
        println!(
            "this store belongs to a cluster, which imports when all its servers run `jetwake serve`"
        );
    } else if block_on(async { Ok(Server::import(&config).await?) })? {
        println!("imported: run `jetwake serve --dir {shown}`");
    } else {
        println!("{shown} is imported already");
    }
    Ok(())
}
