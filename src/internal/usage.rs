//! Storage accounting: the message bytes on a node, in total and per account.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;

/// Message bytes, as streams count them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stored {
    /// The total of all stream replicas on the node.
    pub node: u64,
    /// The total of one account's stream replicas.
    pub account: u64,
}

/// A handle for an account that has had a stream on the node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct AccountNumber(usize);

/// The message bytes per account. An account is never removed once it has had a stream here.
#[derive(Debug, Default)]
pub struct Usage {
    node: u64,
    accounts: Vec<(String, u64)>,
    /// By account, the part of `Limits::account_bytes` that it may not use.
    withheld: BTreeMap<usize, u64>,
    /// The accounts that have JetStream, if the driver has named them.
    enabled: Option<BTreeSet<AccountNumber>>,
}

impl Usage {
    /// Returns the account's handle for constant-time access, adding the account if it is new.
    pub fn account(&mut self, name: &str) -> AccountNumber {
        let known = self.accounts.iter().position(|(account, _)| account == name);
        AccountNumber(known.unwrap_or_else(|| {
            self.accounts.push((name.into(), 0));
            self.accounts.len() - 1
        }))
    }

    /// Lowers an account's limit by counting so many bytes as used.
    pub(crate) fn withhold(&mut self, account: AccountNumber, bytes: u64) {
        self.withheld.insert(account.0, bytes);
    }

    /// Disables all accounts but these.
    pub(crate) fn enable_only(&mut self, names: &[String]) {
        self.enabled = Some(names.iter().map(|name| self.account(name)).collect());
    }

    pub(crate) fn is_disabled(&self, account: AccountNumber) -> bool {
        self.enabled.as_ref().is_some_and(|enabled| !enabled.contains(&account))
    }

    /// The bytes stored on the node and by one account.
    pub fn stored(&self, account: AccountNumber) -> Stored {
        let withheld = self.withheld.get(&account.0).copied().unwrap_or(0);
        let account = self.accounts.get(account.0).map_or(0, |(_, bytes)| *bytes);
        Stored { node: self.node, account: account.saturating_add(withheld) }
    }

    /// Records that one of the account's streams changed in size from `before` to `now` bytes.
    pub fn changed(&mut self, account: AccountNumber, (before, now): (u64, u64)) {
        if before == now {
            return;
        }
        let change = |bytes: u64| (bytes + now).saturating_sub(before);
        self.node = change(self.node);
        if let Some((_, bytes)) = self.accounts.get_mut(account.0) {
            *bytes = change(*bytes);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_account_counts_for_itself_and_for_the_node() {
        let mut usage = Usage::default();
        let [one, two] = ["one", "two"].map(|name| usage.account(name));
        assert_eq!(usage.account("one"), one);
        usage.changed(one, (0, 10));
        usage.changed(two, (0, 5));
        usage.changed(one, (10, 4));
        assert_eq!(usage.stored(one), Stored { node: 9, account: 4 });
        assert_eq!(usage.stored(two), Stored { node: 9, account: 5 });
    }
}
