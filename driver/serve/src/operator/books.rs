//! Keeps the registry of accounts and the resolver's directory the same.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use jetwake::Time;
use jetwake_auth::{Account, Change, Deletion, PublicKey, Registry, Source};

use super::directory::Directory;
use crate::LOG;
use crate::config::operator::{FullResolver, OperatorMode, RESOLVER};
use crate::error::ServeError;
use crate::shared::wall_clock;

pub(super) type Outcome<T> = Result<T, Box<dyn Error + Send + Sync>>;

/// A file whose time is less than this after 1970 has lost its stamp, as in some container images.
const EARLIEST_STAMP: Duration = Duration::from_hours(40 * 365 * 24);

/// What a directory has yet to get of one account.
#[derive(Default)]
struct Unsaved {
    jwt: Option<(String, Time)>,
    deletion: Option<Deletion>,
}

pub(crate) struct Books {
    pub(super) mode: OperatorMode,
    pub(super) registry: Arc<Registry>,
    /// The accounts that have changed since the router was last told.
    pub(super) changed: Vec<PublicKey>,
    /// A change applies even if the disk fails, because it may be a revocation.
    unsaved: BTreeMap<PublicKey, Unsaved>,
}

fn unusable(error: impl ToString) -> ServeError {
    ServeError::setting(RESOLVER, error.to_string())
}

impl Books {
    /// Reads the directory, and changes nothing. An invalid JWT only keeps its own account out.
    pub(crate) fn read(mode: &OperatorMode) -> Result<Self, ServeError> {
        let mut registry = Registry::new(mode.trust.clone());
        if let Some(directory) = mode.full.as_ref().map(Directory) {
            let listing = directory.list().map_err(unusable)?;
            // A JWT that is there but unusable may have revoked some of those users.
            if mode.trust.system_account.is_some_and(|key| !listing.jwts.contains(&key)) {
                registry.await_system_account();
            }
            for (key, record) in directory.deletions(&listing).map_err(unusable)? {
                registry.apply(Change::Delete(key, record));
            }
            for key in listing.jwts {
                if let Err(why) = load(&mut registry, &directory, key) {
                    tracing::warn!(target: LOG, "account {key} is left out until its JWT is pushed again: {why}");
                }
            }
        }
        Ok(Self {
            mode: mode.clone(),
            registry: Arc::new(registry),
            changed: Vec::new(),
            unsaved: BTreeMap::new(),
        })
    }

    /// Reads the directory, and adds the preloaded JWTs that are newer than its own.
    pub(crate) fn open(mode: &OperatorMode) -> Result<Self, ServeError> {
        mode.full.iter().try_for_each(|full| Directory(full).create()).map_err(unusable)?;
        let mut books = Self::read(mode)?;
        for preload in mode.preload.iter() {
            let planned = Account::decode(&preload.jwt).and_then(|account| {
                books.registry.plan_update(wall_clock(), account, Source::Undated)
            });
            match planned {
                Ok(Some(change)) => books.commit(change, &preload.jwt).map_err(unusable)?,
                Ok(None) => {}
                Err(why) => {
                    tracing::warn!(target: LOG, "{}: the account is left out: {why}", preload.place)
                }
            }
        }
        if let Some(key) =
            mode.trust.system_account.filter(|key| books.registry.account(*key).is_none())
        {
            tracing::warn!(target: LOG, "the system account {key} has no usable JWT here: add it to resolver_preload, or push it");
        }
        Ok(books)
    }

    /// Warns of the accounts in nats-server's store whose streams no client could use.
    pub(super) fn warn_of_streams_without_account<'a>(
        &self,
        names: impl Iterator<Item = &'a String>,
    ) {
        let usable = self.registry.accounts().filter(|account| account.jetstream().is_some());
        let usable: BTreeSet<_> = usable.map(|account| account.key().to_string()).collect();
        for name in names.filter(|name| !usable.contains(*name)) {
            tracing::warn!(target: LOG, "nats-server's store has streams of the account {name:?}, which has no JWT with JetStream here: they wait for one");
        }
    }

    fn full(&self) -> Option<&FullResolver> {
        self.mode.full.as_ref()
    }

    fn commit(&mut self, change: Change, jwt: &str) -> Outcome<()> {
        let is_new =
            matches!(change, Change::Update(..)) && self.registry.account(change.key()).is_none();
        let limit = self.full().map_or(FullResolver::MAX_ACCOUNTS, |full| full.limit);
        if is_new && self.registry.accounts().len() >= limit {
            return Err(format!("jwt store is full: it holds at most {limit} accounts").into());
        }
        let key = change.key();
        let unsaved = self.unsaved.entry(key).or_default();
        match &change {
            Change::Update(_, stamp) => unsaved.jwt = Some((jwt.into(), *stamp)),
            Change::Delete(_, record) => unsaved.deletion = Some(record.clone()),
        }
        self.changed.push(key);
        Arc::make_mut(&mut self.registry).apply(change);
        self.save(key)
            .map_err(|why| format!("the change applies, but a restart would undo it: {why}").into())
    }

    /// Writes an account's changes. A crash between the steps leaves a deleted account deleted.
    fn save(&mut self, key: PublicKey) -> std::io::Result<()> {
        if let (Some(directory), Some(Unsaved { jwt, deletion })) =
            (self.full().map(Directory), self.unsaved.get(&key))
        {
            deletion.iter().try_for_each(|record| directory.store_deletion(key, record))?;
            match jwt {
                _ if self.registry.is_deleted(key) => directory.remove_jwt(key)?,
                Some((jwt, stamp)) => directory.store_jwt(key, jwt, *stamp)?,
                None => {}
            }
        }
        self.unsaved.remove(&key);
        Ok(())
    }

    /// Tries again to write the changes that the directory lacks.
    pub(crate) fn save_all(&mut self) -> Result<(), ServeError> {
        while let Some(key) = self.unsaved.keys().next().copied() {
            self.save(key)
                .map_err(|why| unusable(format!("its directory lacks a change: {why}")))?;
        }
        Ok(())
    }

    /// Takes the JWT that a client has pushed. Returns the message for that client.
    pub(super) fn push(
        &mut self,
        account: Account,
        jwt: &str,
        stamp: Time,
    ) -> Outcome<&'static str> {
        let key = account.key();
        if self.full().is_none() && self.registry.account(key).is_none() {
            return Ok("jwt update skipped");
        }
        if let Some(change) =
            self.registry.plan_update(wall_clock(), account, Source::Push(stamp))?
        {
            self.commit(change, jwt)?;
        }
        self.save(key)?;
        Ok(match self.registry.is_deleted(key) {
            true => {
                "jwt update skipped: the account is deleted, and only a changed JWT restores it"
            }
            false => "jwt updated",
        })
    }

    /// Takes another server's JWT, if it is newer.
    pub(super) fn merge(&mut self, key: PublicKey, jwt: &str, source: Source) -> Outcome<()> {
        if self.registry.has_jwt(key, jwt) {
            return Ok(());
        }
        let change = self.registry.plan_update(wall_clock(), Account::decode(jwt)?, source)?;
        change.map_or(Ok(()), |change| self.commit(change, jwt))
    }

    fn check_deletes(&self) -> Outcome<()> {
        match self.full() {
            Some(full) if full.allow_delete => Ok(()),
            _ => Err("delete must be enabled in server config".into()),
        }
    }

    /// Performs an operator's request to delete accounts. Returns their number.
    pub(super) fn delete(&mut self, request: &str, stamp: Time) -> Outcome<usize> {
        self.check_deletes()?;
        let planned = self.registry.plan_deletions(request, stamp)?;
        let mut outcome = Ok(planned.len());
        for (key, change) in planned {
            if let Some(Err(why)) = change.map(|change| self.commit(change, "")) {
                outcome = Err(why);
            } else if !self.registry.is_deleted(key) {
                outcome = Err(format!("account {key} has been pushed since the request").into());
            }
        }
        outcome
    }

    /// Takes another server's record of a deletion, if it is newer.
    pub(super) fn merge_record(&mut self, key: PublicKey, record: Deletion) -> Outcome<()> {
        let Some(change) = self.registry.plan_record(wall_clock(), key, record)? else {
            return Ok(());
        };
        self.check_deletes()?;
        self.commit(change, "")
    }

    /// The text of an account's JWT, if the account is in the directory.
    pub(super) fn jwt(&self, key: PublicKey) -> Option<String> {
        let directory = self.registry.account(key).and(self.full()).map(Directory)?;
        if let Some((jwt, _)) = self.unsaved.get(&key).and_then(|unsaved| unsaved.jwt.as_ref()) {
            return Some(jwt.clone());
        }
        let read =
            directory.jwt(key).inspect_err(|why| tracing::warn!(target: LOG, "cannot read {why}"));
        // A file that has been replaced since the last reload must not get the old one's stamp.
        read.ok().map(|(jwt, _)| jwt).filter(|jwt| self.registry.has_jwt(key, jwt))
    }
}

fn load(registry: &mut Registry, directory: &Directory<'_>, key: PublicKey) -> Outcome<()> {
    let (jwt, stamp) = directory.jwt(key)?;
    let source =
        if stamp < Time::ZERO + EARLIEST_STAMP { Source::Undated } else { Source::Store(stamp) };
    let about_file =
        |why: &dyn std::fmt::Display| format!("{}: {why}", directory.jwt_path(key).display());
    let account = Account::decode(&jwt).map_err(|why| about_file(&why))?;
    if account.key() != key {
        return Err(about_file(&"found the JWT of another account").into());
    }
    if let Some(change) =
        registry.plan_update(wall_clock(), account, source).map_err(|why| about_file(&why))?
    {
        registry.apply(change);
    }
    Ok(())
}
