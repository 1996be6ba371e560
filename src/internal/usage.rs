//! What the messages of a node's streams take up: of all accounts, and of each.

use alloc::string::String;
use alloc::vec::Vec;

/// Bytes of messages, as the streams count them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stored {
    /// Of all streams that the node has a replica of.
    pub node: u64,
    /// Of those that belong to the account in question.
    pub account: u64,
}

/// An account that has had a stream on the node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AccountNumber(usize);

/// The bytes of a node's accounts. As many are known as have ever had a stream there.
#[derive(Debug, Default)]
pub struct Usage {
    node: u64,
    accounts: Vec<(String, u64)>,
}

impl Usage {
    /// The number of an account, by which it is found at once.
    pub fn account(&mut self, name: &str) -> AccountNumber {
        let known = self.accounts.iter().position(|(account, _)| account == name);
        AccountNumber(known.unwrap_or_else(|| {
            self.accounts.push((name.into(), 0));
            self.accounts.len() - 1
        }))
    }

    /// What is stored, with an eye on one account.
    pub fn stored(&self, account: AccountNumber) -> Stored {
        let account = self.accounts.get(account.0).map_or(0, |(_, bytes)| *bytes);
        Stored { node: self.node, account }
    }

    /// A stream of an account had so many bytes, and has so many now.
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
