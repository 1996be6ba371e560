//! Facts about the configurations of streams and consumers, which both the API and the replicas need.

use alloc::string::String;

use crate::wire::{ConsumerConfig, RetentionPolicy, StreamConfig};

/// Maximum waiting pull requests of any consumer.
pub(crate) const MAX_WAITING: usize = 65_536;

/// The key that makes a stream's direct gets linearizable.
pub(crate) const LINEARIZABLE: &str = "jetwake.linearizable";

/// Whether a message to this subject would act as a request or a reply within the system.
/// Upstream: `isReservedDestination`.
pub(crate) fn is_reserved(subject: &str) -> bool {
    let mut tokens = subject.split('.');
    matches!(
        [tokens.next(), tokens.next(), tokens.next()],
        [Some("_R_" | "_GR_"), Some(_), _]
            | [Some("$JS"), Some("API" | "ACK" | "FC" | "SNAPSHOT" | "EVENT"), _]
            | [Some("$JS"), _, Some("API")]
    )
}

/// A consumer's filter subjects; empty if it is unfiltered.
pub fn filters(config: &ConsumerConfig) -> impl Iterator<Item = &str> {
    let one = Some(config.filter_subject.as_str()).filter(|filter| !filter.is_empty());
    config.filter_subjects.iter().map(String::as_str).chain(one)
}

/// The first changed field that is immutable on a running stream, if any. nats-server rejects some
/// of these changes too; [`check_update`](crate::api::check_update) reports those first, with nats-server's errors.
pub(crate) fn fixed(old: &StreamConfig, new: &StreamConfig) -> Option<&'static str> {
    let work = |config: &StreamConfig| config.retention == RetentionPolicy::WorkQueue;
    [
        ("retention", work(old) != work(new)),
        ("storage", old.storage != new.storage),
        ("mirror", new.mirror.is_some() && old.mirror != new.mirror),
        ("first_seq", old.first_seq != new.first_seq),
        ("allow_msg_counter", old.allow_msg_counter != new.allow_msg_counter),
        ("persist_mode", old.persist_mode != new.persist_mode),
    ]
    .into_iter()
    .find_map(|(field, differs)| differs.then_some(field))
}
