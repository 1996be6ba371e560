//! Tells a server that has moved from a copy that runs beside the original.
//!
//! Invariant: a process counts as a copy only if the original has responded to a call that began
//! after that process appeared. It then stays one, so it cannot take over when the original restarts.

use alloc::string::String;

use super::{Card, MAX_SERVERS};
use crate::internal::sorted::SortedMap;
use crate::time::Time;

/// The processes with data that have claimed the name of a running server, by their numbers.
#[derive(Debug, Default)]
pub(super) struct Namesakes(SortedMap<u64, Namesake>);

#[derive(Debug)]
struct Namesake {
    appeared: Time,
    /// The process that had the name then.
    original: u64,
    /// The address at which that one has responded since.
    original_at: Option<String>,
}

impl Namesakes {
    /// Notes a claim to the name of `original`. Returns whether it is new, and needs a call to that server.
    pub(super) fn note(&mut self, now: Time, card: &Card, original: &Card) -> bool {
        if !card.has_data || self.0.contains_key(&card.process) {
            return false;
        }
        if self.0.len() >= MAX_SERVERS {
            self.0.pop_first();
        }
        let namesake = Namesake { appeared: now, original: original.process, original_at: None };
        self.0.insert(card.process, namesake);
        true
    }

    /// Notes a server's response to a call that `began` at that time.
    pub(super) fn responded(&mut self, card: &Card, address: &str, began: Time) {
        let is_original = |namesake: &Namesake| namesake.original == card.process;
        for namesake in self.0.values_mut().filter(|it| is_original(it) && it.appeared <= began) {
            namesake.original_at = Some(address.into());
        }
    }

    /// The address of the original, if this is the card of a copy.
    pub(super) fn original_of(&self, card: &Card) -> Option<&str> {
        self.0.get(&card.process)?.original_at.as_deref()
    }
}
