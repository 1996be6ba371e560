//! Keeps the registry of accounts and the resolver's directory the same.
//!
//! Invariant: once the directory has failed to take a change, [`Books::storage_fault`] says so until it has it.

mod loading;

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::sync::Arc;

use jetwake::Time;
use jetwake_auth::internals::{Account, Change, Deletion, PublicKey, Registry, Source};

use super::directory::Directory;
use super::unsaved::{Unsaved, Write};
use crate::LOG;
use crate::config::operator::{FullResolver, OperatorMode};
use crate::shared::wall_clock;

pub(super) type Outcome<T> = Result<T, Box<dyn Error + Send + Sync>>;

pub(crate) struct Books {
    pub(super) mode: OperatorMode,
    pub(super) registry: Arc<Registry>,
    /// The accounts that have changed since the router was last told.
    pub(super) changed: Vec<PublicKey>,
    /// A change applies even if the disk fails, because it may be a revocation.
    pub(super) unsaved: Unsaved,
    /// The accounts whose file a reload has found missing or outdated. The registry keeps no JWT's text.
    lost: BTreeSet<PublicKey>,
    /// The last JWT, with its stamp, of each account that a reload has removed. A later one may add it again.
    withdrawn: BTreeMap<PublicKey, (Arc<Account>, Time)>,
    /// The position of each account in `resolver_preload`.
    preloaded: BTreeMap<PublicKey, usize>,
}

impl Books {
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

    /// An account's JWT in the configuration.
    fn preloaded_jwt(&self, key: PublicKey) -> Option<&str> {
        Some(&self.mode.preload[*self.preloaded.get(&key)?].jwt)
    }

    fn commit(&mut self, change: Change, jwt: &str) -> Outcome<()> {
        let is_new =
            matches!(change, Change::Update(..)) && self.registry.account(change.key()).is_none();
        let limit = self.full().map_or(FullResolver::MAX_ACCOUNTS, |full| full.limit);
        if is_new && self.registry.accounts().len() >= limit {
            return Err(format!("jwt store is full: it holds at most {limit} accounts").into());
        }
        let key = change.key();
        match &change {
            _ if self.full().is_none() => {}
            Change::Update(_, stamp) => self.unsaved.of(key).jwt = Some((jwt.into(), *stamp)),
            Change::Delete(_, record) => self.unsaved.of(key).deletion = Some(record.clone()),
        }
        let is_update = matches!(change, Change::Update(..));
        self.changed.push(key);
        Arc::make_mut(&mut self.registry).apply(change);
        if is_update || self.registry.is_deleted(key) {
            self.lost.remove(&key);
        }
        Ok(())
    }

    /// Notes a JWT for the directory, if it is the present one of an account whose file is lost.
    fn restore(&mut self, key: PublicKey, jwt: &str) {
        if self.registry.has_jwt(key, jwt) && self.lost.remove(&key) {
            let stamp = self.registry.stamp_of(key);
            self.unsaved.of(key).jwt = stamp.map(|stamp| (jwt.into(), stamp));
        }
    }

    /// The write that gives the directory what it lacks of an account.
    pub(super) fn plan_write(&self, key: PublicKey) -> Option<Write> {
        let (resolver, files) = (self.full()?.clone(), self.unsaved.get(key)?.clone());
        Some(Write { resolver, key, files, is_deleted: self.registry.is_deleted(key) })
    }

    /// Notes that the directory's disk does not respond.
    pub(super) fn note_stall(&mut self) {
        if let Some(FullResolver { dir, .. }) = &self.mode.full {
            self.unsaved.fail_all(&format!("a write in {} hangs: check its disk", dir.display()));
        }
    }

    /// The cause and the remedy, if a restart would undo a change.
    pub(super) fn storage_fault(&self) -> Option<String> {
        let cause = if let Some(fault) = self.unsaved.faults().values().next() {
            fault.clone()
        } else {
            let path = Directory(self.full()?).jwt_path(*self.lost.first()?);
            format!("{} is missing or outdated: push the account again", path.display())
        };
        Some(format!("its directory lacks a change, which a restart would undo: {cause}"))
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
        if self.full().is_some() && self.registry.has_jwt(key, jwt) && self.jwt(key).is_none() {
            self.lost.insert(key);
        }
        self.restore(key, jwt);
        Ok(if self.registry.is_deleted(key) {
            "jwt update skipped: the account is deleted, and only a changed JWT restores it"
        } else if self.full().is_none() && self.preloaded_jwt(key) != Some(jwt) {
            "jwt updated, but a restart undoes that: also put the JWT into resolver_preload"
        } else {
            "jwt updated"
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

    /// Performs an operator's request to delete accounts. Returns their keys.
    pub(super) fn delete(&mut self, request: &str, stamp: Time) -> Outcome<Vec<PublicKey>> {
        self.check_deletes()?;
        let planned = self.registry.plan_deletions(request, stamp)?;
        let keys = Vec::from_iter(planned.iter().map(|(key, _)| *key));
        for change in planned.into_iter().filter_map(|(_, change)| change) {
            self.commit(change, "")?;
        }
        match keys.iter().find(|key| !self.registry.is_deleted(**key)) {
            Some(key) => Err(format!("account {key} has been pushed since the request").into()),
            None => Ok(keys),
        }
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
        if let Some((jwt, _)) = self.unsaved.get(key).and_then(|files| files.jwt.as_ref()) {
            return Some(jwt.clone());
        }
        let read =
            directory.jwt(key).inspect_err(|why| tracing::warn!(target: LOG, "cannot read {why}"));
        // A file that has been replaced since the last reload must not get the old one's stamp.
        read.ok().map(|(jwt, _)| jwt).filter(|jwt| self.registry.has_jwt(key, jwt))
    }
}
