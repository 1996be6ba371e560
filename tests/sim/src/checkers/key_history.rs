//! A key's history of creates, updates and linearizable gets is linearizable.
//!
//! Revisions order the writes of a key, so no search is needed. A stored write must expect the
//! revision before it. A refused write must never be stored, and the revision in its refusal must
//! not be older than one that any client knew before the write began. Neither may that of a get.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

pub(crate) const RULE: &str = "a key's history is linearizable";

/// The first response to a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Response {
    /// It is stored with this revision.
    Stored(u64),
    /// It is refused, because the key has this revision.
    Found(u64),
    /// It is refused, because another write is in flight.
    Conflict,
}

#[derive(Debug)]
struct Write {
    key: Bytes,
    expected: u64,
    /// The key's latest revision in any response before the write began.
    floor: u64,
    response: Option<Response>,
}

/// The writes of all clients, by their publish numbers.
#[derive(Debug, Default)]
pub(crate) struct KeyHistory {
    writes: BTreeMap<u64, Write>,
    floors: BTreeMap<Bytes, u64>,
    /// The answered gets: the key, its latest known revision when the get began, and the result.
    gets: Vec<(Bytes, u64, u64)>,
    /// The number of the first request since the bucket recovered from a loss.
    first: u64,
    /// The key of each revision that it had then.
    inherited: BTreeMap<u64, Bytes>,
    /// The same for its unreadable revisions. Each counts until a read finds the damage, and
    /// again if the disk recovers, but not after the key's next write.
    pub(crate) unreadable: BTreeMap<u64, Bytes>,
    /// The writes that a log held then. Each was accepted before, and may expect a revision that is lost.
    pub(crate) logged: BTreeSet<u64>,
}

impl KeyHistory {
    /// Starts over after a loss, from these revisions and the request with the number `first`.
    pub(crate) fn resume(&mut self, first: u64, inherited: BTreeMap<u64, Bytes>) {
        self.floors = inherited.iter().map(|(revision, key)| (key.clone(), *revision)).collect();
        self.gets.clear();
        self.first = first;
        self.inherited = inherited;
    }

    /// The numbers of the acknowledged writes.
    pub(crate) fn acknowledged(&self) -> impl Iterator<Item = u64> {
        let stored =
            self.writes.iter().filter(|(_, it)| matches!(it.response, Some(Response::Stored(_))));
        stored.map(|(number, _)| *number)
    }

    /// A key's latest revision in any response so far.
    pub(crate) fn floor(&self, key: &Bytes) -> u64 {
        self.floors.get(key).copied().unwrap_or(0)
    }

    /// Records the revision that a get returned, or zero, and the floor at which it began.
    pub(crate) fn got(&mut self, number: u64, key: Bytes, floor: u64, revision: u64) {
        if number < self.first {
            return;
        }
        self.floors.insert(key.clone(), revision.max(self.floor(&key)));
        self.gets.push((key, floor, revision));
    }

    pub(crate) fn begin(&mut self, number: u64, key: Bytes, expected: u64) {
        let floor = self.floor(&key);
        self.writes.insert(number, Write { key, expected, floor, response: None });
    }

    pub(crate) fn end(&mut self, number: u64, response: Response) {
        let Some(write) = self.writes.get_mut(&number) else { return };
        write.response = Some(response);
        if let Response::Stored(revision) | Response::Found(revision) = response
            && number >= self.first
            && !self.unreadable.contains_key(&revision)
        {
            let floor = self.floors.entry(write.key.clone()).or_default();
            *floor = revision.max(*floor);
        }
    }

    /// Checks the responses against the bucket: the publish number of every revision of its current history.
    pub(crate) fn check(&self, stored: &BTreeMap<u64, u64>) -> Result<(), String> {
        let mut latest: BTreeMap<_, _> =
            self.inherited.iter().map(|(at, key)| (key, *at)).collect();
        for (revision, number) in stored {
            let write =
                self.writes.get(number).ok_or(format!("no client wrote revision {revision}"))?;
            let previous = latest.insert(&write.key, *revision).unwrap_or(0);
            let follows_lost = write.expected > previous
                && (self.unreadable.get(&write.expected) == Some(&write.key)
                    || self.logged.contains(number));
            if write.expected != previous && !follows_lost
                || write.response.is_some_and(|response| response != Response::Stored(*revision))
            {
                return Err(format!("revision {revision} follows {previous}, and is {write:?}"));
            }
        }
        let key_of = |revision| {
            self.inherited
                .get(&revision)
                .or(self.unreadable.get(&revision))
                .or_else(|| Some(&self.writes.get(stored.get(&revision)?)?.key))
        };
        for (key, floor, revision) in &self.gets {
            if revision < floor || *revision > 0 && key_of(*revision) != Some(key) {
                return Err(format!("a get of {key:?} returns revision {revision} after {floor}"));
            }
        }
        for (number, write) in self.writes.range(self.first..) {
            let possible = match write.response {
                Some(Response::Stored(revision)) => stored.get(&revision) == Some(number),
                Some(Response::Found(revision)) => {
                    let existed = revision == 0 || key_of(revision) == Some(&write.key);
                    existed && revision >= write.floor && revision != write.expected
                }
                Some(Response::Conflict) | None => true,
            };
            if !possible {
                return Err(format!("no order of the writes explains write {number}: {write:?}"));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::Response::{Conflict, Found, Stored};
    use super::*;

    #[test]
    fn only_the_first_write_after_a_loss_may_expect_an_unreadable_revision() {
        for (expected, linearizable) in
            [([2, 3], true), ([1, 3], true), ([2, 2], false), ([0, 3], false)]
        {
            let mut history = KeyHistory::default();
            history.resume(3, [(1, "key".into())].into());
            history.unreadable.insert(2, "key".into());
            (3..).zip(expected).for_each(|(number, it)| history.begin(number, "key".into(), it));
            assert_eq!(
                history.check(&[(3, 3), (4, 4)].into()).is_ok(),
                linearizable,
                "{expected:?}"
            );
        }
    }

    #[test]
    fn no_get_returns_an_unreadable_revision_once_the_key_is_written_again() {
        for is_written in [false, true] {
            let mut history = KeyHistory::default();
            history.resume(3, BTreeMap::new());
            history.unreadable.insert(2, "key".into());
            history.begin(3, "key".into(), 0);
            if is_written {
                history.end(3, Stored(3));
            }
            history.got(4, "key".into(), history.floor(&"key".into()), 2);
            assert_eq!(history.check(&[(3, 3)].into()).is_err(), is_written);
        }
    }

    #[test]
    fn only_a_write_that_was_logged_before_a_loss_may_expect_a_lost_revision() {
        for is_logged in [false, true] {
            let mut history = KeyHistory::default();
            history.begin(2, "key".into(), 1);
            history.resume(3, BTreeMap::new());
            history.logged.extend(is_logged.then_some(2));
            assert_eq!(history.check(&[(2, 2)].into()).is_ok(), is_logged);
        }
    }

    #[test]
    fn finds_lost_updates_and_stale_or_false_refusals() {
        // Writes 1 and 2 are stored as revisions 1 and 2. Write 3 follows them.
        for (expected, response, is_stored, linearizable) in [
            (2, Some(Stored(3)), true, true),
            (2, None, true, true),
            (1, Some(Found(2)), false, true),
            (2, Some(Conflict), false, true),
            (1, Some(Stored(3)), true, false),
            (2, Some(Stored(3)), false, false),
            (2, Some(Conflict), true, false),
            (2, Some(Found(1)), false, false),
            (2, Some(Found(2)), false, false),
            (2, Some(Found(7)), false, false),
        ] {
            let mut history = KeyHistory::default();
            let writes = [(0, Some(Stored(1))), (1, Some(Stored(2))), (expected, response)];
            for (number, (expected, response)) in (1..).zip(writes) {
                history.begin(number, "key".into(), expected);
                response.into_iter().for_each(|response| history.end(number, response));
            }
            let stored = (1..=2 + u64::from(is_stored)).map(|number| (number, number)).collect();
            let checked = history.check(&stored);
            assert_eq!(checked.is_ok(), linearizable, "{expected} {response:?}: {checked:?}");
        }
    }
}
