//! Every message that leaves a stream has a reason in that stream's own configuration and history.
//!
//! The reference model reports each removal in a stream's committed log, and a replica may remove no
//! other message. A message that only consumers have released is still owed to the stream's mirrors
//! and sources.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use jetwake::ids::Sequence;
use jetwake::wire::{RetentionPolicy, StreamConfig};

use crate::reference::{Gone, Reference, Removal};

pub(crate) const RULE: &str = "every removed message has a reason";

/// The reason for a removal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reason {
    /// A client deleted or purged the message.
    Request,
    Limit,
    /// `max_age`, or the message's TTL.
    Age,
    Rollup,
    /// No consumer of a work queue or interest stream needs the message.
    Release,
}

/// The state of a message in its stream's consumers, mirrors and sources.
#[derive(Clone, Debug, Default)]
pub(crate) struct Readers<'a> {
    /// Whether a consumer has committed a client's ack.
    pub(crate) acked: bool,
    /// A consumer that must deliver the message, and has not finished with it.
    pub(crate) waiting: Option<&'a str>,
    /// Whether a mirror or source selects the message.
    pub(crate) copied: bool,
}

/// Checks a range that a replica removes, once the model has applied the record that causes this.
pub(crate) fn check_replica(
    model: &Reference,
    (first, last): (Sequence, Sequence),
) -> Result<(), String> {
    let Some((kept, _)) = model.messages().range(first..=last.max(first)).next() else {
        return Ok(());
    };
    let name = &model.config().name;
    Err(format!("a replica of {name} removes message {kept}, which its log and configuration keep"))
}

/// The removals from one stream.
#[derive(Debug, Default)]
pub(crate) struct Account {
    /// The sequences that clients have asked to delete or purge.
    requests: Vec<RangeInclusive<Sequence>>,
    reasons: BTreeMap<Sequence, Reason>,
}

impl Account {
    pub(crate) fn request(&mut self, sequences: RangeInclusive<Sequence>) {
        self.requests.push(sequences);
    }

    /// Finds the reason for a removal. `now` is the timestamp on the clock that is furthest ahead.
    pub(crate) fn explain(
        &mut self,
        config: &StreamConfig,
        removal: &Removal,
        readers: &Readers<'_>,
        now: i64,
    ) -> Result<Reason, String> {
        let Removal { sequence, why, expires, .. } = *removal;
        let reason = match why {
            // The model derives these two from the configuration.
            Gone::NoRoom => Ok(Reason::Limit),
            Gone::Ended => Ok(Reason::Age),
            Gone::RolledUp if config.allow_rollup_hdrs => Ok(Reason::Rollup),
            Gone::RolledUp => Err("by a rollup, which the stream forbids".into()),
            Gone::Removed if self.requests.iter().any(|it| it.contains(&sequence)) => {
                Ok(Reason::Request)
            }
            Gone::Removed if expires.is_some_and(|at| at <= now) => Ok(Reason::Age),
            Gone::Removed => match (config.retention, readers.waiting) {
                (RetentionPolicy::Limits, _) => Err("before its time, and on no request".into()),
                (_, Some(consumer)) => Err(format!("without an ack of {consumer}")),
                (RetentionPolicy::WorkQueue, None) if !readers.acked && !readers.copied => {
                    Err("without an ack".into())
                }
                _ => Ok(Reason::Release),
            },
        };
        let reason =
            reason.map_err(|how| format!("{} removes message {sequence} {how}", config.name))?;
        if !self.was_discarded(sequence) {
            self.reasons.insert(sequence, reason);
        }
        Ok(reason)
    }

    /// Forgets the removals at the sequences that a stream will use again.
    pub(crate) fn forget_from(&mut self, first: Sequence) {
        self.reasons.split_off(&first);
    }

    /// Whether a message was removed whatever its readers had done. A rescue may undo that removal, but a
    /// copy has passed the message by then.
    pub(crate) fn was_discarded(&self, sequence: Sequence) -> bool {
        self.reasons.get(&sequence).is_some_and(|it| *it != Reason::Release)
    }

    /// The removed messages that mirrors and sources must have nevertheless.
    pub(crate) fn owed(&self) -> BTreeSet<Sequence> {
        let released = self.reasons.iter().filter(|(_, reason)| **reason == Reason::Release);
        released.map(|(sequence, _)| *sequence).collect()
    }
}

#[cfg(test)]
mod tests {
    use RetentionPolicy::{Interest, Limits, WorkQueue};

    use super::*;
    use crate::checkers::acked_kept::tests::contents;
    use crate::reference::tests::left;

    const SECOND: Sequence = Sequence::new(2);
    const NOW: i64 = 100;

    fn removal(why: Gone, expires: Option<i64>) -> Removal {
        let message = contents(&[(2, "a")]).remove(&SECOND).unwrap();
        Removal { sequence: SECOND, message, why, expires }
    }

    #[test]
    fn a_stream_with_limits_needs_a_request_an_age_or_permission_for_a_rollup() {
        for (why, expires, requested, allow_rollup_hdrs, reason) in [
            (Gone::Removed, None, 2, false, Some(Reason::Request)),
            (Gone::Removed, None, 1, true, None),
            (Gone::Removed, Some(NOW), 1, false, Some(Reason::Age)),
            (Gone::Removed, Some(NOW + 1), 1, false, None),
            (Gone::NoRoom, None, 1, false, Some(Reason::Limit)),
            (Gone::RolledUp, None, 1, true, Some(Reason::Rollup)),
            (Gone::RolledUp, None, 1, false, None),
        ] {
            let config = StreamConfig { allow_rollup_hdrs, ..StreamConfig::new("S", []) };
            let mut account = Account::default();
            account.request(Sequence::ZERO..=Sequence::new(requested));
            let readers = Readers { acked: true, ..Readers::default() };
            let found = account.explain(&config, &removal(why, expires), &readers, NOW);
            assert_eq!(found.ok(), reason, "{why:?} {expires:?} {requested}");
            assert!(account.owed().is_empty());
        }
    }

    #[test]
    fn a_discarded_message_that_a_rescue_brings_back_is_not_owed_to_copies() {
        let config = StreamConfig { retention: Interest, ..StreamConfig::new("S", []) };
        let mut account = Account::default();
        for why in [Gone::NoRoom, Gone::Removed] {
            account.explain(&config, &removal(why, None), &Readers::default(), NOW).unwrap();
        }
        assert!(account.owed().is_empty());
    }

    #[test]
    fn a_replica_may_follow_a_copied_rollup_only_if_its_stream_allows_rollups() {
        let header = "Nats-Rollup: all\r\nNats-Stream-Source: O 7 > >\r\n";
        for allow_rollup_hdrs in [false, true] {
            let config = StreamConfig { allow_rollup_hdrs, ..StreamConfig::new("S", []) };
            let model = left(config, &[(1, "s", ""), (1, "s", ""), (1, "s", header)]);
            assert_eq!(check_replica(&model, (Sequence::ZERO, SECOND)).is_ok(), allow_rollup_hdrs);
            assert!(check_replica(&model, (SECOND, SECOND.next())).is_err());
        }
    }

    #[test]
    fn a_message_is_released_only_if_no_consumer_waits_and_then_is_owed_to_copies() {
        for (retention, acked, waiting, copied, is_released) in [
            (Interest, false, None, false, true),
            (Interest, true, Some("c1"), true, false),
            (WorkQueue, true, None, false, true),
            (WorkQueue, false, None, true, true),
            (WorkQueue, false, None, false, false),
            (WorkQueue, false, Some("c1"), true, false),
            (Limits, true, None, true, false),
        ] {
            let config = StreamConfig { retention, ..StreamConfig::new("S", []) };
            let (mut account, readers) = (Account::default(), Readers { acked, waiting, copied });
            let found = account.explain(&config, &removal(Gone::Removed, None), &readers, NOW);
            assert_eq!(found.is_ok(), is_released, "{retention:?} {readers:?}");
            assert_eq!(account.owed().contains(&SECOND), is_released);
        }
    }
}
