//! Builds the books at a start or a reload, from the running server, the directory and `resolver_preload`.
//!
//! Invariant: no account gets an older JWT than one that the server or its directory has had, and no
//! deletion is forgotten. An account whose last JWT is unusable is left out, because that JWT may have
//! revoked a user.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use jetwake::Time;
use jetwake_auth::internals::{Account, Change, PublicKey, Refusal, Registry, Source};

use super::{Books, Outcome};
use crate::LOG;
use crate::config::operator::{OperatorMode, Preload, RESOLVER};
use crate::error::ServeError;
use crate::operator::directory::{Directory, Listing};
use crate::operator::warn_of_expiry;
use crate::shared::wall_clock;

/// A file whose time is less than this after 1970 has lost its stamp, as in some container images.
const EARLIEST_STAMP: Duration = Duration::from_hours(40 * 365 * 24);

fn unusable(error: impl ToString) -> ServeError {
    ServeError::setting(RESOLVER, error.to_string())
}

fn unix_seconds(time: Time) -> i64 {
    time.since(Time::ZERO).as_secs().try_into().unwrap_or(i64::MAX)
}

fn warn_of(Preload { place, .. }: &Preload, why: &Refusal) {
    tracing::warn!(target: LOG, "{place}: the JWT is left out: {why}");
}

fn create_directory(mode: &OperatorMode) -> Result<(), ServeError> {
    mode.full.iter().try_for_each(|full| Directory(full).create()).map_err(unusable)
}

impl Books {
    /// Logs what a start would, and changes nothing. An invalid JWT only keeps its own account out.
    pub(crate) fn check(mode: &OperatorMode) -> Result<(), ServeError> {
        Loader::new(mode, None).load().map(drop)
    }

    /// Reads the directory, and adds the preloaded JWTs that are newer than its own.
    pub(crate) fn open(mode: &OperatorMode) -> Result<Self, ServeError> {
        create_directory(mode)?;
        let mut books = Loader::new(mode, None).load()?;
        for key in books.unsaved.keys() {
            if let Some(write) = books.plan_write(key) {
                write.run().map_err(unusable)?;
                books.unsaved.note_result(&write, Ok(()));
            }
        }
        Ok(books)
    }

    /// The books that follow these in a reload. All of their accounts count as changed.
    pub(crate) fn reload(&self, mode: &OperatorMode) -> Result<Self, ServeError> {
        if let Some(fault) = self.storage_fault().filter(|_| !self.unsaved.faults().is_empty()) {
            return Err(unusable(fault));
        }
        create_directory(mode)?;
        let mut books = Loader::new(mode, Some(self)).load()?;
        books.changed.extend(self.registry.accounts().map(Account::key));
        Ok(books)
    }
}

struct Loader<'a> {
    mode: &'a OperatorMode,
    /// The books of the running server, in a reload.
    previous: Option<&'a Books>,
    books: Books,
    /// The `iat` of each JWT that is known but not used. If a file is unreadable, its time stands in.
    unused: BTreeMap<PublicKey, i64>,
}

impl<'a> Loader<'a> {
    fn new(mode: &'a OperatorMode, previous: Option<&'a Books>) -> Self {
        let books = Books {
            mode: mode.clone(),
            registry: Arc::new(Registry::new(mode.trust.clone())),
            changed: Vec::new(),
            unsaved: previous
                .filter(|_| mode.full.is_some())
                .map(|books| books.unsaved.clone())
                .unwrap_or_default(),
            lost: BTreeSet::new(),
            withdrawn: BTreeMap::new(),
            preloaded: BTreeMap::new(),
        };
        Self { mode, previous, books, unused: BTreeMap::new() }
    }

    fn registry(&mut self) -> &mut Registry {
        Arc::make_mut(&mut self.books.registry)
    }

    fn load(mut self) -> Result<Books, ServeError> {
        let preloads = self.decode_preloads();
        self.inherit();
        self.read_directory()?;
        for (preload, account) in preloads {
            self.add_preload(preload, account).map_err(unusable)?;
        }
        self.log_faults();
        Ok(self.books)
    }

    fn log_faults(&self) {
        let registry = &self.books.registry;
        if let Some(fault) = self.books.storage_fault() {
            tracing::warn!(target: LOG, "{RESOLVER}: {fault}");
        }
        for account in registry.accounts() {
            if let Err(why) = registry.check_algorithm(account) {
                tracing::warn!(target: LOG, "account {} admits no client until its JWT is issued again: {why}", account.key());
            }
        }
        let system = self.mode.trust.system_account;
        if let Some(key) = system.filter(|key| registry.account(*key).is_none()) {
            tracing::warn!(target: LOG, "the system account {key} has no usable JWT here: add it to resolver_preload, or push it");
        }
        warn_of_expiry(registry);
    }

    fn decode_preloads(&mut self) -> Vec<(&'a Preload, Account)> {
        let mut decoded = Vec::new();
        for (position, preload) in self.mode.preload.iter().enumerate() {
            match Account::decode(&preload.jwt) {
                Ok(account) => {
                    self.books.preloaded.insert(account.key(), position);
                    decoded.push((preload, account));
                }
                Err(why) => warn_of(preload, &why),
            }
        }
        decoded
    }

    /// Keeps the running server's JWTs, as far as the new settings allow.
    fn inherit(&mut self) {
        let Some(Books { registry, withdrawn, .. }) = self.previous else { return };
        let is_superseded = |key| registry.account(key).is_some() || registry.is_deleted(key);
        let withdrawn = withdrawn.values().filter(|(account, _)| !is_superseded(account.key()));
        let withdrawn = withdrawn.map(|(account, stamp)| (account, *stamp));
        for (account, stamp) in registry.stamped_accounts().chain(withdrawn) {
            let key = account.key();
            // With `MEMORY`, the configuration decides which accounts exist.
            let exists = self.mode.full.is_some() || self.books.preloaded.contains_key(&key);
            if exists && self.books.registry.check_issuer(account).is_ok() {
                self.registry().apply(Change::Update(Arc::clone(account), stamp));
            } else {
                self.books.withdrawn.insert(key, (Arc::clone(account), stamp));
                self.note_unused(key, account.issued_as_of(stamp));
            }
        }
    }

    fn note_unused(&mut self, key: PublicKey, issued_at: i64) {
        let latest = self.unused.entry(key).or_insert(issued_at);
        *latest = issued_at.max(*latest);
    }

    fn read_directory(&mut self) -> Result<(), ServeError> {
        let Some(directory) = self.mode.full.as_ref().map(Directory) else { return Ok(()) };
        let listing = directory.list().map_err(unusable)?;
        // A JWT that is there but unusable may have revoked some of those users.
        if self.mode.trust.system_account.is_some_and(|key| !listing.jwts.contains(&key)) {
            self.registry().await_system_account();
        }
        self.read_deletions(&directory, &listing)?;
        let Books { registry, unsaved, lost, .. } = &mut self.books;
        let is_due = |key: &PublicKey| unsaved.get(*key).is_some_and(|files| files.jwt.is_some());
        *lost = registry.accounts().map(Account::key).filter(|key| !is_due(key)).collect();
        for key in listing.jwts {
            let Err(why) = self.read_jwt(&directory, key) else { continue };
            if self.books.registry.account(key).is_some() {
                tracing::warn!(target: LOG, "account {key} keeps its present JWT: {why}");
            } else {
                tracing::warn!(target: LOG, "account {key} is left out until its JWT is pushed again: {why}; to use its JWT in resolver_preload instead, remove that file and reload");
            }
        }
        Ok(())
    }

    fn read_deletions(
        &mut self,
        directory: &Directory<'_>,
        listing: &Listing,
    ) -> Result<(), ServeError> {
        let mut deletions = directory.deletions(listing).map_err(unusable)?;
        for (key, record) in self.previous.iter().flat_map(|books| books.registry.deletions()) {
            if deletions.get(&key).is_none_or(|stored| stored < record) {
                deletions.insert(key, record.clone());
                self.books.unsaved.of(key).deletion = Some(record.clone());
            }
        }
        for (key, record) in deletions {
            self.registry().apply(Change::Delete(key, record));
        }
        Ok(())
    }

    fn read_jwt(&mut self, directory: &Directory<'_>, key: PublicKey) -> Outcome<()> {
        let read = directory.jwt(key);
        let (jwt, stamp) =
            read.inspect_err(|_| self.note_unused(key, unix_seconds(wall_clock())))?;
        if !self.books.registry.has_jwt(key, &jwt) {
            let taken = self.take_stored(key, &jwt, stamp);
            taken.map_err(|why| format!("{}: {why}", directory.jwt_path(key).display()))?;
        }
        if self.books.registry.has_jwt(key, &jwt) {
            self.books.lost.remove(&key);
        }
        Ok(())
    }

    fn take_stored(&mut self, key: PublicKey, jwt: &str, stamp: Time) -> Outcome<()> {
        let account = match Account::decode(jwt) {
            Ok(account) if account.key() == key => account,
            other => {
                self.note_unused(key, unix_seconds(stamp));
                other?;
                return Err("found the JWT of another account".into());
            }
        };
        let (source, issued_at) = match stamp < Time::ZERO + EARLIEST_STAMP {
            true => (Source::Undated, account.issued_as_of(wall_clock())),
            false => (Source::Store(stamp), account.issued_as_of(stamp.min(wall_clock()))),
        };
        let planned = self.books.registry.plan_update(wall_clock(), account, source);
        if let Some(change) = planned.inspect_err(|_| self.note_unused(key, issued_at))? {
            self.registry().apply(change);
        }
        Ok(())
    }

    /// Takes a JWT of the configuration, unless the account has had a newer one.
    fn add_preload(&mut self, preload: &Preload, account: Account) -> Outcome<()> {
        let Preload { place, jwt } = preload;
        let key = account.key();
        let registry = &self.books.registry;
        if registry.has_jwt(key, jwt) {
            self.books.restore(key, jwt);
            return Ok(());
        }
        if let Err(why) = registry.check_issuer(&account) {
            warn_of(preload, &why);
            return Ok(());
        }
        let present = registry.account(key).zip(registry.stamp_of(key));
        let present = present.map(|(present, stamp)| present.issued_as_of(stamp));
        let latest = present.or_else(|| self.unused.get(&key).copied());
        let is_older = latest.is_some_and(|latest| account.issued_as_of(wall_clock()) < latest);
        let former = self.previous.and_then(|books| books.preloaded_jwt(key));
        // Whatever has replaced this JWT has come after it, even if their `iat` say otherwise.
        let is_replaced = present.is_some() && former == Some(jwt);
        // An edit of the file counts as a push, so that it wins within one second.
        let is_edit = former.is_some_and(|former| registry.has_jwt(key, former));
        let source = if is_edit { Source::Store(wall_clock()) } else { Source::Undated };
        let change = match is_older || is_replaced {
            true => None,
            false => registry.plan_update(wall_clock(), account, source)?,
        };
        match change {
            Some(change) => return self.books.commit(change, jwt),
            None if present.is_some() => {
                tracing::info!(target: LOG, "{place}: the account keeps its newer JWT");
            }
            None if registry.is_deleted(key) => {
                tracing::info!(target: LOG, "{place}: the account stays deleted");
            }
            None => {
                tracing::warn!(target: LOG, "{place}: the account is left out, because it has had a newer JWT, which is unusable: issue its JWT again");
            }
        }
        Ok(())
    }
}
