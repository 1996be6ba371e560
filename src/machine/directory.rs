//! The addresses of a cluster's servers, as a replicated state.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use super::{RestoreError, StateMachine};
use crate::ids::Index;

/// A state machine that maps server names to addresses. A driver replicates it to all servers, and
/// connects to the servers that it lists.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Directory {
    /// The last record that changed it. Of two copies, the one with the higher index is newer.
    pub index: Index,
    /// Each server's address; `None` for a server that must no longer be connected.
    pub servers: BTreeMap<String, Option<String>>,
}

impl Directory {
    /// The entry that sets or removes a server's address.
    pub fn entry(server: &str, address: Option<&str>) -> Vec<u8> {
        serde_json::to_vec(&(server, address)).expect("strings are valid JSON")
    }
}

impl StateMachine for Directory {
    type Output = ();

    fn apply(&mut self, index: Index, entry: &[u8]) {
        if let Ok((server, address)) = serde_json::from_slice(entry) {
            self.index = index;
            self.servers.insert(server, address);
        }
    }

    fn snapshot(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("a map of strings is valid JSON")
    }

    fn restore(&mut self, snapshot: &[u8]) -> Result<(), RestoreError> {
        *self = serde_json::from_slice(snapshot).map_err(|error| alloc::format!("{error}"))?;
        Ok(())
    }
}
