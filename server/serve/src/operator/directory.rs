//! The files of the resolver `full`. Upstream: `dirstore.go`, whose directory this one can be.
//!
//! `KEY.jwt` has an account's JWT. Its time of modification is that JWT's stamp.
//! `KEY.deletion` has a version line and the record of the account's last deletion.
//! `KEY.jwt.deleted` has a deleted JWT, or the request for which nats-server has deleted it.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use jetwake::Time;
use jetwake_auth::internals::{Deletion, KeyKind, PublicKey};
use jetwake_net::internals::text::read_file;

use crate::config::operator::FullResolver;
use crate::shared::wall_clock;

const JWT: &str = "jwt";
const DELETION: &str = "deletion";
const TOMBSTONE: &str = "jwt.deleted";
const DELETION_VERSION: &str = "jetwake deletion 1\n";

pub(super) struct Directory<'a>(pub(super) &'a FullResolver);

/// The accounts that have files.
#[derive(Default)]
pub(super) struct Listing {
    pub(super) jwts: Vec<PublicKey>,
    pub(super) deletions: Vec<PublicKey>,
    pub(super) tombstones: Vec<PublicKey>,
}

/// Adds a file's name to an error.
fn about(path: &Path) -> impl Fn(io::Error) -> io::Error {
    move |error| io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}

fn read(path: &Path) -> io::Result<(String, Time)> {
    let read = || {
        let modified = path.metadata()?.modified()?.duration_since(UNIX_EPOCH).unwrap_or_default();
        Ok((read_file(path)?, Time::ZERO + modified))
    };
    read().map_err(about(path))
}

impl Directory<'_> {
    fn path(&self, key: PublicKey, extension: &str) -> PathBuf {
        self.0.dir.join(format!("{key}.{extension}"))
    }

    pub(super) fn jwt_path(&self, key: PublicKey) -> PathBuf {
        self.path(key, JWT)
    }

    pub(super) fn create(&self) -> io::Result<()> {
        let dir = &self.0.dir;
        if !dir.is_dir() {
            fs::DirBuilder::new().recursive(true).mode(0o700).create(dir).map_err(about(dir))?;
            let parent = dir.join("..");
            File::open(&parent).and_then(|parent| parent.sync_all()).map_err(about(&parent))?;
        }
        Ok(())
    }

    /// A directory that does not exist yet is empty.
    pub(super) fn list(&self) -> io::Result<Listing> {
        let (dir, mut listing) = (&self.0.dir, Listing::default());
        let entries = match fs::read_dir(dir) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(listing),
            entries => entries.map_err(about(dir))?,
        };
        for entry in entries {
            let name = entry.map_err(about(dir))?.file_name();
            let (key, extension) =
                name.to_str().and_then(|name| name.split_once('.')).unwrap_or_default();
            match (PublicKey::parse(KeyKind::Account, key), extension) {
                (Some(key), JWT) => listing.jwts.push(key),
                (Some(key), DELETION) => listing.deletions.push(key),
                (Some(key), TOMBSTONE) => listing.tombstones.push(key),
                _ => {}
            }
        }
        Ok(listing)
    }

    /// An account's JWT, and its stamp.
    pub(super) fn jwt(&self, key: PublicKey) -> io::Result<(String, Time)> {
        read(&self.jwt_path(key)).map(|(text, stamp)| (text.trim().into(), stamp))
    }

    /// The last deletion of each listed account, by jetwake or by nats-server.
    pub(super) fn deletions(&self, listing: &Listing) -> io::Result<BTreeMap<PublicKey, Deletion>> {
        let mut all = BTreeMap::new();
        for key in &listing.deletions {
            all.insert(*key, self.deletion(*key)?);
        }
        for key in &listing.tombstones {
            let (text, _) = read(&self.path(*key, TOMBSTONE))?;
            let record = Deletion::of_tombstone(wall_clock(), *key, &text);
            all.extend(
                record.filter(|it| all.get(key).is_none_or(|own| own < it)).map(|it| (*key, it)),
            );
        }
        Ok(all)
    }

    fn deletion(&self, key: PublicKey) -> io::Result<Deletion> {
        let path = self.path(key, DELETION);
        let (text, _) = read(&path)?;
        let record = text
            .strip_prefix(DELETION_VERSION)
            .and_then(|line| Deletion::parse(line.trim_end()).ok());
        let why = "expected the record of a deletion; remove the file to let the account return";
        record.ok_or_else(|| about(&path)(io::Error::new(io::ErrorKind::InvalidData, why)))
    }

    pub(super) fn store_jwt(&self, key: PublicKey, jwt: &str, stamp: Time) -> io::Result<()> {
        self.replace(&self.jwt_path(key), jwt, Some(stamp))
    }

    pub(super) fn store_deletion(&self, key: PublicKey, record: &Deletion) -> io::Result<()> {
        self.replace(&self.path(key, DELETION), &format!("{DELETION_VERSION}{record}\n"), None)
    }

    /// Removes or renames the JWT of an account whose deletion is stored.
    pub(super) fn remove_jwt(&self, key: PublicKey) -> io::Result<()> {
        let path = self.jwt_path(key);
        let removed = match self.0.hard_delete {
            _ if !path.exists() => Ok(()),
            true => fs::remove_file(&path),
            false => fs::rename(&path, self.path(key, TOMBSTONE)),
        };
        removed.map_err(about(&path))
    }

    fn replace(&self, path: &Path, text: &str, modified: Option<Time>) -> io::Result<()> {
        // Several servers on one machine may share the directory.
        let draft =
            self.0.dir.join(format!("draft-{:016x}", jetwake_net::internals::randomness::draw()));
        let write = || {
            let mut file = File::options().write(true).create_new(true).mode(0o600).open(&draft)?;
            file.write_all(text.as_bytes())?;
            if let Some(time) = modified {
                file.set_modified(UNIX_EPOCH + time.since(Time::ZERO))?;
            }
            file.sync_all()?;
            fs::rename(&draft, path)?;
            File::open(&self.0.dir)?.sync_all()
        };
        write().inspect_err(|_| drop(fs::remove_file(&draft))).map_err(about(path))
    }
}
