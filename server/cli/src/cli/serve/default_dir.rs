//! Chooses the store directory if none is given.
//!
//! Invariant: a change of the server's name, or of `JETWAKE_NATS_DEFAULTS`, never starts an empty store
//! while the previous default has data.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use jetwake_serve::Config;
use jetwake_serve::internals::{Flags, data_dir, has_data, is_in_use};

use crate::cli::Failure;

/// The directory for a server with this configuration.
pub(super) fn default_dir(config: &mut Config) -> Result<PathBuf, Failure> {
    let base = std::env::var_os("TMPDIR").filter(|it| !it.is_empty());
    let temporary = PathBuf::from(base.unwrap_or_else(|| "/tmp".into())).join("nats");
    let (home, shown) = (dir_in_home(&config.server_name), temporary.display());
    let has_data = |dir: &PathBuf| has_data(&Config::in_directory(dir));
    // Any user can create it.
    let is_own =
        temporary.metadata().is_ok_and(|it| it.uid() == rustix::process::geteuid().as_raw());
    let ambiguous = |data: &str, home: &PathBuf| {
        Failure::Usage(format!(
            "{shown} has {data}: pass --dir with that directory, or with {}",
            home.display()
        ))
    };
    if !config.nats_defaults {
        let home = home?;
        if is_own && has_data(&temporary) && !has_data(&home) {
            return Err(ambiguous("data from a start with JETWAKE_NATS_DEFAULTS=true", &home));
        }
        check_other_names(&home)?;
        return Ok(home);
    }
    if let Some(home) = home.ok().filter(has_data) {
        if !has_data(&temporary) {
            if is_own && temporary.join("jetstream").read_dir().is_ok_and(|all| all.count() > 0) {
                return Err(ambiguous("nats-server's data, but jetwake has its own", &home));
            }
            return Ok(home);
        }
        config.warn(format!(
            "the data in {} is not used with JETWAKE_NATS_DEFAULTS, unless store_dir names it",
            home.display()
        ));
    }
    if let Ok(home) = dir_in_home(&config.server_name)
        && !temporary.exists()
    {
        check_other_names(&home)?;
    }
    config
        .warn(format!("{shown} is a temporary directory, which a reboot may empty: set store_dir"));
    Ok(temporary)
}

/// Refuses a new directory beside that of a stopped server. This may be that server, under a new name.
fn check_other_names(home: &Path) -> Result<(), Failure> {
    let Some(Ok(entries)) = home.parent().filter(|_| !home.exists()).map(Path::read_dir) else {
        return Ok(());
    };
    let is_left = |dir: &PathBuf| {
        let config = Config::in_directory(dir);
        has_data(&config) && !data_dir(&config).is_some_and(|dir| is_in_use(&dir))
    };
    let Some(other) = entries.flatten().map(|entry| entry.path()).filter(is_left).min() else {
        return Ok(());
    };
    let name = other.file_name().unwrap_or_default().display();
    let (other, home) = (other.display(), home.display());
    Err(Failure::Usage(format!(
        "{other} has data from a start under another name: pass --name {name} to go on with it, or \
         --dir {home} for a new server"
    )))
}

fn dir_in_home(name: &str) -> Result<PathBuf, Failure> {
    if name.contains('/') || name.starts_with('.') {
        return Err(Failure::Usage(format!(
            "the name {name:?} cannot name a directory: pass --dir"
        )));
    }
    let data = std::env::var_os("XDG_DATA_HOME").map(PathBuf::from).filter(|dir| dir.is_absolute());
    let data = data.or_else(|| Some(std::env::home_dir()?.join(".local/share")));
    let data =
        data.ok_or_else(|| Failure::Usage("there is no home directory: pass --dir".into()))?;
    Ok(data.join("jetwake").join(name))
}
