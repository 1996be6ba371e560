//! Decides which updates and deletions of accounts a server takes, from clients and from other servers.
//!
//! Each account has two values that only grow, so servers that exchange them agree in the end:
//!
//! * Its JWT, by the time of issue. Within one second, the one that a server has received later is newer.
//! * The number of its deletions and restorations. The account is deleted while that is odd.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use jetwake::Time;
use jetwake_router::{AccountSubjects, Sharing};

use super::{Entry, Registry};
use crate::account::{Account, digest_of};
use crate::key::PublicKey;
use crate::operator::DeleteRequest;
use crate::refusal::{Refusal, require};

/// The way in which a JWT has reached a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Source {
    /// A client has pushed it at this time. That restores a deleted account, unless it is the deleted JWT.
    Push(Time),
    /// A server has stored it, and had received it at this time.
    Store(Time),
}

/// The record of an account's last deletion. `Display` gives one line, which [`parse`](Self::parse) reads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Deletion {
    /// The number of deletions and restorations so far.
    count: u64,
    /// The time of issue and the digest of the last JWT that the account had here.
    issued_at: i64,
    digest: u128,
    /// The operator's request, by which each server checks the deletion for itself.
    request: Arc<str>,
}

impl Deletion {
    /// Reads a record.
    ///
    /// # Errors
    /// It is malformed.
    pub fn parse(line: &str) -> Result<Self, Refusal> {
        let read = || {
            let [count, issued_at, digest, request] = line.split(' ').collect::<Vec<_>>()[..]
            else {
                return None;
            };
            Some(Self {
                count: count.parse().ok()?,
                issued_at: issued_at.parse().ok()?,
                digest: u128::from_str_radix(digest, 16).ok()?,
                request: request.into(),
            })
        };
        read().ok_or_else(|| Refusal::new("expected three numbers and a JWT"))
    }

    /// Whether no push has restored the account since.
    pub const fn is_in_force(&self) -> bool {
        self.count % 2 == 1
    }
}

impl fmt::Display for Deletion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} {:x} {}", self.count, self.issued_at, self.digest, self.request)
    }
}

/// A change of one account.
#[derive(Debug)]
#[non_exhaustive]
pub struct Change {
    /// The account.
    pub key: PublicKey,
    /// Its new claims with the time at which a server first got them, if it has new ones.
    pub claims: Option<(Arc<Account>, Time)>,
    /// Its new record of deletions, if it has one.
    pub deletion: Option<Deletion>,
}

impl Registry {
    /// Whether an operator has deleted an account, and no push has restored it.
    pub fn is_deleted(&self, key: PublicKey) -> bool {
        self.deletions.get(&key).is_some_and(Deletion::is_in_force)
    }

    /// Whether this is the present JWT of an account. Asking is much cheaper than decoding it.
    pub fn has_jwt(&self, key: PublicKey, jwt: &str) -> bool {
        self.account(key).is_some_and(|account| account.digest == digest_of(jwt))
    }

    /// Plans to take an account's JWT. Returns `None` if that would change nothing.
    ///
    /// # Errors
    /// No trusted operator has signed it, or a client has pushed an outdated or unusable one.
    pub fn plan_update(&self, account: Account, source: Source) -> Result<Option<Change>, Refusal> {
        if self.trust.operator_of(account.issuer).is_none() {
            let cause =
                format!("iss: {} is not a key with which a trusted operator signs", account.issuer);
            return Err(Refusal::new(cause));
        }
        let (key, present) = (account.key, self.accounts.get(&account.key));
        let deletion = self.deletions.get(&key);
        let is_older = account.issued_at < self.last_issue(key);
        if present.is_some_and(|entry| entry.account.digest == account.digest) {
            return Ok(None);
        }
        let (received, deletion) = match source {
            Source::Push(now) => {
                require(!is_older, "it is older than the account's last JWT")?;
                check_mappings(&account)?;
                let in_force = deletion.filter(|deletion| deletion.is_in_force());
                if in_force.is_some_and(|deletion| deletion.digest == account.digest) {
                    return Ok(None);
                }
                let restored = in_force
                    .map(|old| Deletion { count: old.count.saturating_add(1), ..old.clone() });
                // The clock of the server that got the last JWT may be ahead.
                let after_last = present.map(|entry| entry.received + Duration::from_millis(1));
                (now.max(after_last.unwrap_or(now)), restored)
            }
            Source::Store(received) => {
                let order =
                    |account: &Account, received| (account.issued_at, received, account.digest);
                let is_outdated = present.is_some_and(|entry| {
                    order(&account, received) < order(&entry.account, entry.received)
                });
                if is_older || is_outdated || self.is_deleted(key) {
                    return Ok(None);
                }
                (received, None)
            }
        };
        Ok(Some(Change { key, claims: Some((Arc::new(account), received)), deletion }))
    }

    fn check_request(&self, jwt: &str) -> Result<DeleteRequest, Refusal> {
        let request = DeleteRequest::decode(jwt)?;
        require(self.trust.operator_of(request.issuer).is_some(), "not trusted")?;
        let names_system =
            self.trust.system_account.is_some_and(|key| request.accounts.contains(&key));
        require(!names_system, "not allowed to delete system account")?;
        Ok(request)
    }

    fn last_issue(&self, key: PublicKey) -> i64 {
        let of_deletion = self.deletions.get(&key).map(|deletion| deletion.issued_at);
        self.account(key).map(|account| account.issued_at).max(of_deletion).unwrap_or(i64::MIN)
    }

    fn last_digest(&self, key: PublicKey) -> Option<u128> {
        let of_deletion = self.deletions.get(&key).map(|deletion| deletion.digest);
        self.account(key).map(|account| account.digest).or(of_deletion)
    }

    /// Plans the deletions that an operator asks for, one for each account that its request names.
    ///
    /// # Errors
    /// No trusted operator has signed the request, or it names the system account.
    pub fn plan_deletions(&self, jwt: &str) -> Result<Vec<Change>, Refusal> {
        let request: Arc<str> = jwt.split_whitespace().collect::<String>().into();
        let delete = |key| {
            let count = self.deletions.get(&key).map_or(0, |old| old.count) | 1;
            let (issued_at, digest) = (self.last_issue(key), self.last_digest(key).unwrap_or(0));
            let deletion = Deletion { count, issued_at, digest, request: Arc::clone(&request) };
            Change { key, claims: None, deletion: Some(deletion) }
        };
        Ok(self.check_request(&request)?.accounts.into_iter().map(delete).collect())
    }

    /// Plans to take another server's record of deletions. Returns `None` if it is no news.
    ///
    /// # Errors
    /// No trusted operator has asked to delete the account.
    pub fn plan_record(&self, key: PublicKey, record: Deletion) -> Result<Option<Change>, Refusal> {
        if record.count <= self.deletions.get(&key).map_or(0, |own| own.count) {
            return Ok(None);
        }
        let request = self.check_request(&record.request)?;
        require(request.accounts.contains(&key), "the request is for other accounts")?;
        let deletion = Some(Deletion { issued_at: self.last_issue(key), ..record });
        Ok(Some(Change { key, claims: None, deletion }))
    }

    /// Takes a record that this server has stored. It holds even if the key that signed it has gone.
    pub fn load_record(&mut self, key: PublicKey, record: Deletion) {
        self.apply(Change { key, claims: None, deletion: Some(record) });
    }

    /// Makes a change that this registry has planned.
    pub fn apply(&mut self, Change { key, claims, deletion }: Change) {
        if let Some((account, received)) = claims {
            self.accounts.insert(key, Entry { account, received });
        }
        if let Some(mut deletion) = deletion {
            // One request may name thousands of accounts, whose records then share its text.
            let mut requests = self.deletions.values().map(|other| &other.request);
            if let Some(same) = requests.find(|request| **request == deletion.request) {
                deletion.request = Arc::clone(same);
            }
            self.deletions.insert(key, deletion);
        }
        if self.is_deleted(key) {
            self.accounts.remove(&key);
        }
    }

    /// A digest from which another server finds the accounts on which the two may differ. It has eight
    /// bytes for each first byte of a key.
    pub fn summary(&self) -> Vec<u8> {
        let mut buckets = [0_u64; 256];
        for (key, entry) in &self.accounts {
            buckets[usize::from(key.bytes[0])] ^= entry.account.digest as u64;
        }
        for (key, deletion) in &self.deletions {
            buckets[usize::from(key.bytes[0])] ^=
                digest_of(&format!("{key} {}", deletion.count)) as u64;
        }
        buckets.into_iter().flat_map(u64::to_le_bytes).collect()
    }

    /// What a server with this summary may lack. It must take the deletions first.
    pub fn news_for(&self, summary: &[u8]) -> Vec<Change> {
        let own = self.summary();
        let differs = |key: &PublicKey| {
            let start = usize::from(key.bytes[0]) * 8;
            summary.get(start..start + 8) != own.get(start..start + 8)
        };
        let deletions = self.deletions.iter().filter(|(key, _)| differs(key));
        let deletions = deletions.map(|(&key, record)| Change {
            key,
            claims: None,
            deletion: Some(record.clone()),
        });
        let accounts =
            self.accounts.iter().filter(|(key, _)| differs(key)).map(|(&key, entry)| Change {
                key,
                claims: Some((Arc::clone(&entry.account), entry.received)),
                deletion: None,
            });
        deletions.chain(accounts).collect()
    }
}

/// The router would leave out mappings that it cannot use, so a push of them is refused.
fn check_mappings(account: &Account) -> Result<(), Refusal> {
    let mut subjects = AccountSubjects::default();
    subjects.mappings.extend(account.subjects.iter().flat_map(|all| all.mappings.iter().cloned()));
    let alone = BTreeMap::from([(String::new(), subjects)]);
    Sharing::new(&alone, "$SYS")
        .map(drop)
        .map_err(|error| Refusal::new(format!("mappings: {}", error.why)))
}
