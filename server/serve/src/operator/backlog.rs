//! The other servers' responses in a [round](super::rounds), until this server has taken them.
//!
//! It takes them in slices, so that thousands of accounts delay neither a push nor the connected clients.

use std::collections::BTreeMap;

use jetwake_auth::internals::{KeyKind, PublicKey};

/// The accounts in one slice. Each costs two fsyncs, and with JetStream some subscriptions on every route.
const SLICE: usize = 32;
/// Maximum bytes of the lines. A later round brings those that do not fit.
const MAX_BYTES: usize = 64 << 20;

#[derive(Default)]
pub(super) struct Backlog {
    /// The lines about each account, without its key.
    lines: BTreeMap<PublicKey, Vec<String>>,
    bytes: usize,
    /// The number of a round, for each server that has ended its responses in it.
    pub(super) ends: Vec<u64>,
}

impl Backlog {
    pub(super) fn is_empty(&self) -> bool {
        self.lines.is_empty()
    }

    /// Adds a line about an account. Returns whether the key is valid, and there is room.
    pub(super) fn add(&mut self, name: &str, rest: &str) -> bool {
        let Some(key) = PublicKey::parse(KeyKind::Account, name).filter(|_| self.bytes < MAX_BYTES)
        else {
            return false;
        };
        let lines = self.lines.entry(key).or_default();
        if !lines.iter().any(|known| known == rest) {
            self.bytes += rest.len();
            lines.push(rest.into());
        }
        true
    }

    /// Takes the lines about the accounts that logins wait for, or else about the next few.
    pub(super) fn take_slice(&mut self, wanted: &[PublicKey]) -> Vec<(PublicKey, String)> {
        let mut slice: Vec<_> =
            wanted.iter().filter_map(|key| self.lines.remove_entry(key)).collect();
        if slice.is_empty() {
            slice.extend(std::iter::from_fn(|| self.lines.pop_first()).take(SLICE));
        }
        let lines = slice
            .into_iter()
            .flat_map(|(key, lines)| lines.into_iter().map(move |line| (key, line)));
        lines.inspect(|(_, line)| self.bytes -= line.len()).collect()
    }

    /// Takes the ends, once all lines before them have been taken.
    pub(super) fn take_ends(&mut self) -> Vec<u64> {
        if self.is_empty() { std::mem::take(&mut self.ends) } else { Vec::new() }
    }
}
