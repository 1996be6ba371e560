//! The operators that a server trusts, and the accounts that it admits.

use jetwake::Time;

use crate::algorithm::{Algorithm, AllowedAlgorithms};
use crate::key::PublicKey;
use crate::operator::Operator;
use crate::refusal::Refusal;

/// The part of a configuration that decides which accounts count.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Trust {
    /// The operators.
    pub operators: Vec<Operator>,
    /// The system account, which cannot be deleted.
    pub system_account: Option<PublicKey>,
    /// If there are any, the only accounts beside the system account whose users may log in.
    pub pinned_accounts: Vec<PublicKey>,
    /// The algorithms that a JWT may name.
    pub algorithms: AllowedAlgorithms,
}

impl Trust {
    /// The operator in whose name a key signs.
    pub(crate) fn operator_of(&self, key: PublicKey) -> Option<&Operator> {
        self.operators.iter().find(|operator| operator.has_key(key))
    }

    /// Whether a key signs for an operator that requires signing keys.
    pub(crate) fn is_strict(&self, key: PublicKey) -> bool {
        self.operators.iter().any(|operator| operator.has_key(key) && operator.is_strict())
    }

    /// Checks that a JWT with this issuer and algorithm counts at this time. One valid operator with the key suffices.
    pub(crate) fn check_in_force(
        &self,
        now: Time,
        issuer: PublicKey,
        algorithm: Algorithm,
    ) -> Result<(), Refusal> {
        self.algorithms.check(algorithm)?;
        let owners = self.operators.iter().filter(|operator| operator.has_key(issuer));
        let verdict = owners.map(|operator| operator.check_time(now)).reduce(Result::or);
        verdict.unwrap_or_else(|| Err(Refusal::new("iss: no trusted operator has this key")))
    }

    pub(crate) fn admits_users_of(&self, account: PublicKey) -> bool {
        self.pinned_accounts.is_empty()
            || self.pinned_accounts.contains(&account)
            || self.system_account == Some(account)
    }
}
