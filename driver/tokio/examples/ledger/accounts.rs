//! The state machine of one shard.

use std::collections::BTreeMap;

use jetwake_tokio::jetwake::ids::Index;
use jetwake_tokio::jetwake::machine::{RestoreError, StateMachine};
use serde::{Deserialize, Serialize};

/// A change of balances.
#[derive(Serialize, Deserialize)]
pub(crate) enum Operation {
    Deposit { account: String, amount: u32 },
    Transfer { from: String, to: String, amount: u32 },
}

/// The result of an operation.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) enum Receipt {
    /// The new balance of the account that received the money.
    Credited(u64),
    InsufficientFunds,
    Malformed,
}

/// The balances by account.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Accounts(BTreeMap<String, u64>);

impl StateMachine for Accounts {
    type Output = Receipt;

    fn apply(&mut self, _: Index, entry: &[u8]) -> Receipt {
        let (to, amount) = match serde_json::from_slice(entry) {
            Ok(Operation::Deposit { account, amount }) => (account, amount),
            Ok(Operation::Transfer { from, to, amount }) => match self.0.get_mut(&from) {
                Some(balance) if *balance >= amount.into() => {
                    *balance -= u64::from(amount);
                    (to, amount)
                }
                _ => return Receipt::InsufficientFunds,
            },
            Err(_) => return Receipt::Malformed,
        };
        let balance = self.0.entry(to).or_default();
        *balance += u64::from(amount);
        Receipt::Credited(*balance)
    }

    fn snapshot(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("a map of strings is valid JSON")
    }

    fn restore(&mut self, snapshot: &[u8]) -> Result<(), RestoreError> {
        *self = serde_json::from_slice(snapshot)?;
        Ok(())
    }
}
