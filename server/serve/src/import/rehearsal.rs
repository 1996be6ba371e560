//! Rehearses a start on nats-server's store, with a server in memory.

use std::path::Path;

use jetwake_disk::internals::{check_key, spare_space};
use jetwake_import::internals::Store;
use jetwake_import::{Obstacle, Rehearsal};
use rustix::fs::Access;

use super::{Importer, add_accounts, target, with_connections, without_listeners};
use crate::config::Config;
use crate::{ServeError, Server};

impl Server {
    /// Rehearses the import of the nats-server's store in `store_dir`, and changes no file. Returns
    /// `None` if there is no such store.
    ///
    /// In a cluster, it covers this server's replicas.
    ///
    /// # Errors
    /// The rehearsal itself cannot run. What would prevent the import is among its obstacles.
    pub(crate) async fn rehearse_import(config: &Config) -> Result<Option<Rehearsal>, ServeError> {
        let store = config.store_dir.as_deref().map(Store::open).transpose()?.flatten();
        let Some(store) = store.map(|it| it.with_keys(config.keys.of_store())) else {
            return Ok(None);
        };
        let Some(target) = target(config, true) else {
            let (mut rehearsal, cause) =
                (Rehearsal::default(), "found jetwake's own data beside `jetstream`");
            rehearsal.obstacles.push(Obstacle::new(cause, Some("move it away")));
            return Ok(Some(rehearsal));
        };
        let (mut config, accounts) = (config.clone(), store.accounts());
        let mut faults = add_accounts(&mut config, accounts.iter().cloned());
        faults.extend(config.check().err());

        let mut quiet = Config { store_dir: None, encryption: None, ..without_listeners(&config) };
        if quiet.check().is_err() {
            quiet = Config::in_memory();
        }
        add_accounts(&mut quiet, accounts.into_iter());
        let importer = Importer::prepare(&mut quiet, false)?;
        let (mut server, data_dir) =
            (Self::start_with(quiet, importer).await?, target.data_dir.clone());
        let rehearsal =
            with_connections(&mut server, move |local| store.rehearse(&target, local)).await;
        server.stop().await?;

        let mut rehearsal = rehearsal??;
        rehearsal.obstacles.splice(..0, faults.into_iter().map(|why| Obstacle::new(why, None)));
        if let Ok(Some(node)) = config.node_config()
            && data_dir.exists()
            && let Err(why) = check_key(&data_dir, node.encryption.as_ref())
        {
            let remedy = "give the key of the earlier start, as the key or the previous key";
            rehearsal.obstacles.push(Obstacle::new(why, Some(remedy)));
        }
        let files = [("pid_file", &config.pid_file), ("log_file", &config.log_file)];
        let unwritable =
            files.into_iter().filter_map(|(key, file)| check_file(key, file.as_ref()?));
        rehearsal.obstacles.extend(unwritable);
        if !rehearsal.is_done {
            rehearsal.obstacles.extend(check_disk(&data_dir, rehearsal.bytes));
        }
        Ok(Some(rehearsal))
    }
}

/// Checks that the server can write the file of a setting.
fn check_file(key: &str, file: &Path) -> Option<Obstacle> {
    let file = std::path::absolute(file).ok()?;
    let existing = if file.exists() { &file } else { file.parent()? };
    let why = rustix::fs::access(existing, Access::WRITE_OK).err()?;
    let remedy = "create its directory, and let the server's user write there";
    Some(Obstacle::new(format!("{key} {}: {why}", file.display()), Some(remedy)))
}

/// Checks that a data directory, which need not exist yet, can take so many bytes.
fn check_disk(data_dir: &Path, needed: u64) -> Option<Obstacle> {
    let existing = data_dir.ancestors().find(|dir| dir.exists())?;
    let shown = existing.display();
    if let Err(why) = rustix::fs::access(existing, Access::WRITE_OK) {
        let remedy = "run this as the server's user, and let that write there";
        return Some(Obstacle::new(format!("{shown}: {why}"), Some(remedy)));
    }
    // An interrupted import keeps or frees what it has written.
    let written: u64 =
        jetwake_disk::internals::usage(data_dir).parts.iter().map(|(_, bytes)| bytes).sum();
    let spare = spare_space(existing)? + written;
    let [needed_mib, spare_mib] = [needed.div_ceil(1 << 20), spare >> 20];
    let cause = format!(
        "{shown}: the import needs up to {needed_mib} MiB, and the disk can spare {spare_mib} MiB"
    );
    let remedy = "enlarge the volume, remove messages, or move the streams with a backup";
    (needed > spare).then(|| Obstacle::new(cause, Some(remedy)))
}
