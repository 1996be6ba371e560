//! The operators that a server trusts, and the accounts that it admits.

use crate::key::PublicKey;
use crate::operator::Operator;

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
}

impl Trust {
    /// The operator in whose name a key signs.
    pub(crate) fn operator_of(&self, key: PublicKey) -> Option<&Operator> {
        self.operators.iter().find(|operator| operator.has_key(key))
    }

    pub(crate) fn admits_users_of(&self, account: PublicKey) -> bool {
        self.pinned_accounts.is_empty()
            || self.pinned_accounts.contains(&account)
            || self.system_account == Some(account)
    }
}
