//! The changes that apply, and that the resolver's directory has yet to get.

use std::collections::BTreeMap;
use std::io;

use jetwake::Time;
use jetwake_auth::internals::{Deletion, PublicKey};

use super::directory::Directory;
use crate::config::operator::FullResolver;

/// The reason why the directory lacks the change of each of these accounts.
pub(super) type Faults = BTreeMap<PublicKey, String>;

/// What the files of one account lack.
#[derive(Clone, Default, PartialEq, Eq)]
pub(super) struct Files {
    /// The JWT and its stamp.
    pub(super) jwt: Option<(String, Time)>,
    pub(super) deletion: Option<Deletion>,
}

/// All that is needed to store one account, so that no lock is held meanwhile.
pub(super) struct Write {
    pub(super) resolver: FullResolver,
    pub(super) key: PublicKey,
    pub(super) files: Files,
    pub(super) is_deleted: bool,
}

impl Write {
    /// A crash between the steps leaves a deleted account deleted.
    pub(super) fn run(&self) -> io::Result<()> {
        let (directory, Files { jwt, deletion }) = (Directory(&self.resolver), &self.files);
        deletion.iter().try_for_each(|record| directory.store_deletion(self.key, record))?;
        match jwt {
            _ if self.is_deleted => directory.remove_jwt(self.key),
            Some((jwt, stamp)) => directory.store_jwt(self.key, jwt, *stamp),
            None => Ok(()),
        }
    }
}

#[derive(Clone, Default)]
pub(super) struct Unsaved {
    accounts: BTreeMap<PublicKey, Files>,
    /// An account whose first write has not ended has no fault yet.
    faults: Faults,
}

impl Unsaved {
    pub(super) fn keys(&self) -> Vec<PublicKey> {
        self.accounts.keys().copied().collect()
    }

    pub(super) fn keys_without_fault(&self) -> Vec<PublicKey> {
        self.accounts.keys().filter(|key| !self.faults.contains_key(key)).copied().collect()
    }

    pub(super) fn get(&self, key: PublicKey) -> Option<&Files> {
        self.accounts.get(&key)
    }

    pub(super) fn of(&mut self, key: PublicKey) -> &mut Files {
        self.accounts.entry(key).or_default()
    }

    pub(super) const fn faults(&self) -> &Faults {
        &self.faults
    }

    /// Takes the result of a write. A change that has come meanwhile stays.
    pub(super) fn note_result(&mut self, Write { key, files, .. }: &Write, result: io::Result<()>) {
        match result {
            Ok(()) if self.get(*key) == Some(files) => {
                self.accounts.remove(key);
                if self.faults.remove(key).is_some() {
                    tracing::info!(target: crate::LOG, "account {key}: its change is stored now");
                }
            }
            Ok(()) => {}
            Err(why) => {
                let fault =
                    format!("{why}: make the directory writable, or free space on its disk");
                self.faults.insert(*key, fault);
            }
        }
    }

    /// Gives all accounts the same fault.
    pub(super) fn fail_all(&mut self, fault: &str) {
        self.faults.extend(self.accounts.keys().map(|key| (*key, fault.into())));
    }
}
