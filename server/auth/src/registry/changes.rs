//! Decides which updates and deletions of accounts a server takes, from clients and from other servers.
//!
//! Each change has a *stamp*: the time at which the first server received it. All servers use that one, so
//! they agree in the end, in whatever order they learn of the changes:
//!
//! * Of two JWTs, the one that was issued later counts, and within one second the one with the later stamp.
//! * A deletion ends the account, unless it has a changed JWT with a later stamp, which was not issued before
//!   the request. It never ends a JWT that was issued after the request.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use jetwake::Time;
use jetwake_router::{AccountSubjects, Sharing};

use super::{Entry, Registry};
use crate::account::{Account, digest_of};
use crate::delete_request::DeleteRequest;
use crate::key::PublicKey;
use crate::refusal::{Refusal, require};
use crate::token::unix_seconds;

/// The time by which another clock may be ahead. A JWT that claims a later issue counts as issued at its
/// stamp, because it would otherwise block all updates until then.
const MAX_SKEW: Duration = Duration::from_mins(5);

/// The way in which a JWT has reached a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Source {
    /// A client has pushed it, with this stamp.
    Push(Time),
    /// A server has stored it with this stamp.
    Store(Time),
    /// It has no stamp, as in a configuration.
    Undated,
}

impl Source {
    /// The stamp with which a JWT counts. One from the future would keep a deletion from applying.
    fn stamp(self, now: Time, account: &Account) -> Time {
        match self {
            Self::Push(stamp) | Self::Store(stamp) if stamp <= now + MAX_SKEW => stamp,
            Self::Push(_) | Self::Store(_) => now,
            Self::Undated if account.issued_at <= unix_seconds(now + MAX_SKEW) => {
                Time::ZERO + Duration::from_secs(account.issued_at.max(0).unsigned_abs())
            }
            Self::Undated => Time::ZERO,
        }
    }
}

/// A JWT's place among those of its account. The greatest counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    issued_at: i64,
    stamp: Time,
    digest: u128,
}

impl Rank {
    fn of(account: &Account, stamp: Time) -> Self {
        Self { issued_at: credible(account.issued_at, stamp), stamp, digest: account.digest }
    }
}

/// The time of issue with which a JWT or a request with this stamp counts.
fn credible(issued_at: i64, stamp: Time) -> i64 {
    if issued_at <= unix_seconds(stamp + MAX_SKEW) { issued_at } else { unix_seconds(stamp) }
}

impl Account {
    /// The `iat` in seconds with which its JWT counts, if that has reached a server at this time.
    pub fn issued_as_of(&self, stamp: Time) -> i64 {
        credible(self.issued_at, stamp)
    }
}

impl Entry {
    fn rank(&self) -> Rank {
        Rank::of(&self.account, self.stamp)
    }
}

/// The record of an account's last deletion. `Display` gives one line, which [`parse`](Self::parse) reads.
/// Of two records, the greater counts.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Deletion {
    /// The time of issue of the request. It is first, so that a repeated old request replaces no newer one.
    requested_at: i64,
    stamp: Time,
    /// The later time of issue of the request and of the JWT that it has deleted.
    issued_at: i64,
    /// The digest of that JWT, which keeps it out even if a copy of its file has a later stamp.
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
            let [stamp, issued_at, digest, request] = line.split(' ').collect::<Vec<_>>()[..]
            else {
                return None;
            };
            let stamp = Time::ZERO + Duration::from_nanos(stamp.parse().ok()?);
            Some(Self {
                requested_at: credible(DeleteRequest::stated_issue(request), stamp),
                stamp,
                issued_at: issued_at.parse().ok()?,
                digest: u128::from_str_radix(digest, 16).ok()?,
                request: request.into(),
            })
        };
        read().ok_or_else(|| Refusal::new("expected three numbers and a JWT"))
    }

    /// Reads the operator's request that nats-server has kept in place of an account's JWT. Returns `None`
    /// for any other text: before 2.15.4 it kept the JWT itself, which a push could restore.
    pub fn of_tombstone(now: Time, key: PublicKey, text: &str) -> Option<Self> {
        let request: Arc<str> = text.split_whitespace().collect::<String>().into();
        let decoded =
            DeleteRequest::decode(&request).ok().filter(|it| it.accounts.contains(&key))?;
        let seconds = decoded.issued_at.clamp(0, unix_seconds(now));
        let stamp = Time::ZERO + Duration::from_secs(seconds.unsigned_abs());
        let requested_at = credible(decoded.issued_at, stamp);
        // The deleted JWT is unknown, so this covers all of the request's second, as in nats-server.
        Some(Self { requested_at, stamp, issued_at: seconds + 1, digest: 0, request })
    }

    fn covers(&self, jwt: Rank) -> bool {
        let is_reissued = jwt.issued_at > self.requested_at;
        let is_earlier = jwt.stamp <= self.stamp || jwt.issued_at < self.issued_at;
        !is_reissued && (is_earlier || jwt.digest == self.digest)
    }
}

impl fmt::Display for Deletion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { stamp, issued_at, digest, request, .. } = self;
        write!(f, "{} {issued_at} {digest:x} {request}", stamp.as_nanos())
    }
}

/// A change of one account.
#[derive(Clone, Debug)]
pub enum Change {
    /// It gets these claims, which have this stamp.
    Update(Arc<Account>, Time),
    /// It gets a record of its deletion, which ends it unless it has a later JWT.
    Delete(PublicKey, Deletion),
}

impl Change {
    /// The account.
    pub fn key(&self) -> PublicKey {
        match self {
            Self::Update(account, _) => account.key,
            Self::Delete(key, _) => *key,
        }
    }
}

impl Registry {
    /// Whether an operator has deleted an account, and no push has restored it.
    pub fn is_deleted(&self, key: PublicKey) -> bool {
        self.deletions.contains_key(&key) && !self.accounts.contains_key(&key)
    }

    /// Whether this is the present JWT of an account. Asking is much cheaper than decoding it.
    pub fn has_jwt(&self, key: PublicKey, jwt: &str) -> bool {
        self.account(key).is_some_and(|account| account.digest == digest_of(jwt))
    }

    /// Plans to take an account's JWT. Returns `None` if that would change nothing.
    ///
    /// # Errors
    /// No trusted operator has signed it, or a client has pushed an outdated or unusable one.
    pub fn plan_update(
        &self,
        now: Time,
        account: Account,
        source: Source,
    ) -> Result<Option<Change>, Refusal> {
        self.check_issuer(&account)?;
        // A stored JWT is kept while its operator is not valid, so that its revocations count after a renewal.
        if matches!(source, Source::Push(_)) {
            self.trust.check_in_force(now, account.issuer, account.algorithm)?;
        }
        let stamp = source.stamp(now, &account);
        let rank = Rank::of(&account, stamp);
        let present = self.accounts.get(&account.key).map(Entry::rank);
        if present.is_some_and(|present| present.digest == rank.digest) {
            return Ok(None);
        }
        let deletion = self.deletions.get(&account.key);
        let is_deleted = deletion.is_some_and(|deletion| deletion.covers(rank));
        let is_outranked = present.is_some_and(|present| rank < present);
        // Only a client learns why its JWT does not count. Servers exchange outdated ones routinely.
        if matches!(source, Source::Push(_)) {
            let precedes_restoration = is_deleted && present.is_some();
            require(
                !is_outranked && !precedes_restoration,
                "it is older than the account's last JWT",
            )?;
            let precedes_deletion =
                deletion.is_some_and(|deletion| rank.issued_at < deletion.issued_at);
            require(
                !precedes_deletion,
                "it is older than the account's deletion: edit the account to restore it",
            )?;
            check_mappings(&account)?;
        }
        Ok((!is_outranked && !is_deleted).then(|| Change::Update(Arc::new(account), stamp)))
    }

    /// Checks that a trusted operator has signed an account.
    ///
    /// # Errors
    /// None has.
    pub fn check_issuer(&self, Account { issuer, .. }: &Account) -> Result<(), Refusal> {
        let cause = || format!("iss: {issuer} is not a key with which a trusted operator signs");
        self.trust.operator_of(*issuer).map(drop).ok_or_else(|| Refusal::new(cause()))
    }

    /// The last deletion of each account that has had one.
    pub fn deletions(&self) -> impl Iterator<Item = (PublicKey, &Deletion)> {
        self.deletions.iter().map(|(key, record)| (*key, record))
    }

    /// All accounts, each with the stamp of its JWT.
    pub fn stamped_accounts(&self) -> impl Iterator<Item = (&Arc<Account>, Time)> {
        self.accounts.values().map(|entry| (&entry.account, entry.stamp))
    }

    /// The stamp of an account's JWT.
    pub fn stamp_of(&self, key: PublicKey) -> Option<Time> {
        self.accounts.get(&key).map(|entry| entry.stamp)
    }

    fn is_news(&self, key: PublicKey, record: &Deletion) -> bool {
        self.deletions.get(&key).is_none_or(|own| own < record)
    }

    /// Plans the deletions that an operator asks for with this stamp. Returns each account that the request
    /// names, with its change if there is one.
    ///
    /// # Errors
    /// No trusted operator has signed the request, it is not valid at this time, or it names the system account.
    pub fn plan_deletions(
        &self,
        jwt: &str,
        stamp: Time,
    ) -> Result<Vec<(PublicKey, Option<Change>)>, Refusal> {
        let request: Arc<str> = jwt.split_whitespace().collect::<String>().into();
        let DeleteRequest { issued_at, accounts, .. } =
            DeleteRequest::from_client(&request, &self.trust, stamp)?;
        let requested_at = credible(issued_at, stamp);
        let delete = |key| {
            // A JWT with a later stamp or time of issue has overtaken the request.
            let present = self
                .accounts
                .get(&key)
                .map(Entry::rank)
                .filter(|rank| rank.stamp <= stamp && rank.issued_at <= requested_at);
            let earlier = self.deletions.get(&key).map(|old| (old.issued_at, old.digest));
            let (issued_at, digest) = present
                .map(|rank| (rank.issued_at, rank.digest))
                .or(earlier)
                .unwrap_or((i64::MIN, 0));
            // A request from the future must not block the account's return.
            let issued_at = issued_at.max(requested_at.min(unix_seconds(stamp)));
            let record =
                Deletion { requested_at, stamp, issued_at, digest, request: Arc::clone(&request) };
            (key, self.is_news(key, &record).then_some(Change::Delete(key, record)))
        };
        Ok(accounts.into_iter().map(delete).collect())
    }

    /// Plans to take another server's record of a deletion. Returns `None` if it is no news.
    ///
    /// # Errors
    /// No trusted operator has asked to delete the account, or the record is from the future.
    pub fn plan_record(
        &self,
        now: Time,
        key: PublicKey,
        record: Deletion,
    ) -> Result<Option<Change>, Refusal> {
        if !self.is_news(key, &record) {
            return Ok(None);
        }
        let request = DeleteRequest::from_record(&record.request, &self.trust, now)?;
        require(request.accounts.contains(&key), "the request is for other accounts")?;
        let is_credible = record.stamp <= now + MAX_SKEW
            && record.issued_at <= unix_seconds(record.stamp + MAX_SKEW);
        require(is_credible, "its time is in the future")?;
        Ok(Some(Change::Delete(key, record)))
    }

    /// Makes a change that this registry has planned, or takes a record that this server has stored.
    pub fn apply(&mut self, change: Change) {
        match change {
            Change::Update(account, stamp) => {
                _ = self.accounts.insert(account.key, Entry { account, stamp })
            }
            Change::Delete(key, mut record) => {
                // One request may name thousands of accounts, whose records then share its text.
                let mut requests = self.deletions.values().map(|other| &other.request);
                if let Some(same) = requests.find(|request| **request == record.request) {
                    record.request = Arc::clone(same);
                }
                if self.accounts.get(&key).is_some_and(|entry| record.covers(entry.rank())) {
                    self.accounts.remove(&key);
                }
                self.deletions.insert(key, record);
            }
        }
    }

    /// A digest from which another server finds the accounts on which the two may differ. It has eight
    /// bytes for each first byte of a key.
    pub fn summary(&self) -> Vec<u8> {
        let mut buckets = [0_u64; 256];
        for (key, entry) in &self.accounts {
            buckets[usize::from(key.bytes[0])] ^= entry.account.digest as u64;
        }
        for (key, Deletion { stamp, digest, .. }) in &self.deletions {
            let text = format!("{key} {} {digest}", stamp.as_nanos());
            buckets[usize::from(key.bytes[0])] ^= digest_of(&text) as u64;
        }
        buckets.into_iter().flat_map(u64::to_le_bytes).collect()
    }

    /// What a server with this summary may lack, with the deletions first.
    pub fn news_for(&self, summary: &[u8]) -> Vec<Change> {
        let own = self.summary();
        let differs = |key: &PublicKey| {
            let start = usize::from(key.bytes[0]) * 8;
            summary.get(start..start + 8) != own.get(start..start + 8)
        };
        let deletions = self.deletions.iter().filter(|(key, _)| differs(key));
        let accounts = self.accounts.iter().filter(|(key, _)| differs(key));
        let updates =
            accounts.map(|(_, entry)| Change::Update(Arc::clone(&entry.account), entry.stamp));
        deletions.map(|(key, record)| Change::Delete(*key, record.clone())).chain(updates).collect()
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
