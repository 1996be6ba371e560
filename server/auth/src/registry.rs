//! The accounts that a server knows in operator mode, and the decisions about their users.
//!
//! Invariant: a trusted operator has signed every account here, except a
//! [provisional](Registry::await_system_account) system account.

mod changes;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use jetwake::Time;
use jetwake_router::AccountSubjects;

pub use self::changes::{Change, Deletion, Source};
use crate::account::Account;
use crate::applicant::Applicant;
use crate::key::PublicKey;
use crate::pass::{Credential, Dismissal, Pass};
use crate::refusal::Refusal;
use crate::times::Zone;
use crate::trust::Trust;
use crate::user::Grant;

/// The accounts of a server. A driver plans a [`Change`], stores it, and then [applies](Self::apply) it.
#[derive(Clone, Debug)]
pub struct Registry {
    trust: Trust,
    accounts: BTreeMap<PublicKey, Entry>,
    /// The accounts that have been deleted at some time.
    deletions: BTreeMap<PublicKey, Deletion>,
    /// The stand-in for a system account that has no JWT yet.
    provisional: Option<Arc<Account>>,
}

#[derive(Clone, Debug)]
struct Entry {
    account: Arc<Account>,
    /// The time at which the first server received this JWT.
    stamp: Time,
}

impl Registry {
    /// A registry without accounts.
    pub const fn new(trust: Trust) -> Self {
        Self { trust, accounts: BTreeMap::new(), deletions: BTreeMap::new(), provisional: None }
    }

    /// Admits the users that the system account's own key has signed until that account has a JWT, so that
    /// they can push the first one. That needs a single operator which does not require signing keys.
    pub fn await_system_account(&mut self) {
        if let (Some(key), [operator]) = (self.trust.system_account, &self.trust.operators[..]) {
            self.provisional = Some(Arc::new(Account::provisional(key, operator.key())));
        }
    }

    /// An account, which may have expired.
    pub fn account(&self, key: PublicKey) -> Option<&Arc<Account>> {
        self.accounts.get(&key).map(|entry| &entry.account)
    }

    /// All accounts, the expired ones included.
    pub fn accounts(&self) -> impl ExactSizeIterator<Item = &Account> {
        self.accounts.values().map(|entry| &*entry.account)
    }

    /// Whether an account's operator requires signing keys.
    pub fn has_strict_operator(&self, account: &Account) -> bool {
        self.trust.is_strict(account.issuer)
    }

    /// Whether an account is valid at this time, and its operator too, and whether its algorithm is allowed.
    pub fn is_valid(&self, now: Time, account: &Account) -> bool {
        self.check_valid(now, account).is_ok()
    }

    fn check_valid(&self, now: Time, account: &Account) -> Result<(), Refusal> {
        let key = account.key;
        let in_force = self.trust.check_in_force(now, account.issuer, account.algorithm);
        in_force.map_err(|cause| cause.within(&format!("account {key}")))?;
        if !account.is_valid(now) {
            return Err(Refusal::new(format!("account {key} has expired, or is not yet valid")));
        }
        Ok(())
    }

    /// A valid account, and whether its operator requires signing keys.
    fn valid(&self, now: Time, key: PublicKey) -> Result<(&Account, bool), Refusal> {
        let provisional = self.provisional.as_ref().filter(|account| account.key == key);
        let Some(account) = self.account(key).or(provisional) else {
            let state = if self.is_deleted(key) { "is deleted" } else { "is unknown" };
            return Err(Refusal::new(format!("account {key} {state}")));
        };
        self.check_valid(now, account)?;
        Ok((account, self.has_strict_operator(account)))
    }

    /// The cause for each operator that is not valid at this time.
    pub fn operator_faults(&self, now: Time) -> impl Iterator<Item = Refusal> {
        self.trust.operators.iter().filter_map(move |operator| operator.check_time(now).err())
    }

    /// A warning for each valid operator that expires within this time.
    pub fn operators_expiring(&self, now: Time, notice: Duration) -> impl Iterator<Item = String> {
        self.trust.operators.iter().filter_map(move |operator| operator.expiring(now, notice))
    }

    /// Checks that an account's JWT has an allowed algorithm.
    ///
    /// # Errors
    /// It has another.
    pub fn check_algorithm(&self, account: &Account) -> Result<(), Refusal> {
        self.trust.algorithms.check(account.algorithm)
    }

    fn open_to_users(&self, now: Time, key: PublicKey) -> Result<(&Account, bool), Dismissal> {
        if !self.trust.admits_users_of(key) {
            return Err(Dismissal::new(
                Dismissal::VIOLATION,
                format!("account {key} is not among resolver_pinned_accounts"),
            ));
        }
        self.valid(now, key)
            .map_err(|cause| Dismissal { error: Some(Dismissal::ACCOUNT_EXPIRED), cause })
    }

    /// Decides about a login. The zone applies to the `times` of users that name none.
    ///
    /// # Errors
    /// The account does not honour the JWT, or the client does not meet its conditions.
    pub fn admit(
        &self,
        now: Time,
        local: &Zone,
        applicant: &Applicant,
        credential: &Credential,
    ) -> Result<Pass, Refusal> {
        let account =
            self.open_to_users(now, credential.account()).map_err(|dismissal| dismissal.cause)?;
        let pass = Pass::issue(now, local, applicant, credential, account);
        let pass = pass.map_err(|cause| cause.within("the user JWT"))?;
        pass.review(now, account, self.trust.algorithms).map_err(|dismissal| dismissal.cause)?;
        Ok(pass)
    }

    /// The present rights of a client that has logged in.
    ///
    /// # Errors
    /// It may not stay.
    pub fn review(&self, now: Time, pass: &Pass) -> Result<Grant, Dismissal> {
        pass.review(now, self.open_to_users(now, pass.account)?, self.trust.algorithms)
    }

    /// The exports, imports and mappings of all valid accounts, by their keys, and the causes for which
    /// imports are left out.
    pub fn subjects(&self, now: Time) -> (BTreeMap<String, AccountSubjects>, Vec<Refusal>) {
        let mut faults = Vec::new();
        let resolve = |account: &Account| {
            let name = account.key.to_string();
            let find = |key| self.valid(now, key).ok();
            let subjects = account.subjects.as_ref().map(|subjects| {
                subjects.resolve(now, &name, find, self.trust.algorithms, &mut faults)
            });
            let mut subjects = subjects.unwrap_or_default();
            subjects.has_callout = account.callout().is_some();
            (name, subjects)
        };
        (
            self.accounts().filter(|account| self.is_valid(now, account)).map(resolve).collect(),
            faults,
        )
    }

    /// The next time at which an operator, an account or an activation begins or ends.
    pub fn next_change(&self, now: Time) -> Option<Time> {
        let of_account = |account: &Account| {
            let of_imports =
                account.subjects.as_ref().and_then(|subjects| subjects.next_change(now));
            account.validity.next_change(now).into_iter().chain(of_imports)
        };
        let operators = self.trust.operators.iter();
        let of_operators = operators.filter_map(|operator| operator.validity.next_change(now));
        self.accounts().flat_map(of_account).chain(of_operators).min()
    }
}
