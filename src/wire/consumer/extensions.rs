//! The consumer settings that nats-server lacks. They are keys of `metadata`, so that every client
//! library can set them.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use twox_hash::XxHash3_64;

use crate::subject::is_valid_publish;
use crate::wire::api_level::REQUIRED_LEVEL;
use crate::wire::{AckPolicy, ConsumerConfig};

const ORDER_BY: &str = "jetwake.order_by";
const PER_KEY: &str = "jetwake.max_ack_pending_per_key";
const DEAD_LETTER: &str = "jetwake.dead_letter";

/// The API level that a consumer with these settings requires. The releases that cannot read its
/// steps have a lower one, and therefore do not run it.
pub(crate) const LEVEL: u32 = 4;

/// The way in which a consumer groups its messages by key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct KeyOrder {
    /// The positions of the subject's tokens that form the key, from 1. Empty for all of them.
    tokens: Vec<usize>,
    /// Maximum unacknowledged messages of one key.
    pub(crate) limit: usize,
}

impl KeyOrder {
    /// The order of a consumer without one.
    pub(crate) const NONE: Self = Self { tokens: Vec::new(), limit: usize::MAX };

    /// The hash of a subject's key. Keys with the same hash share their limit, which keeps the order.
    pub(crate) fn key(&self, subject: &[u8]) -> u64 {
        if self.tokens.is_empty() {
            return XxHash3_64::oneshot(subject);
        }
        let token = |at: usize| subject.split(|byte| *byte == b'.').nth(at - 1).unwrap_or_default();
        self.tokens.iter().fold(0, |hash, at| XxHash3_64::oneshot_with_seed(hash, token(*at)))
    }
}

impl ConsumerConfig {
    /// The keys of these settings.
    pub(crate) const EXTENSIONS: [&str; 3] = [ORDER_BY, PER_KEY, DEAD_LETTER];

    /// Whether the metadata has one of these settings.
    pub(crate) fn has_extensions(&self) -> bool {
        Self::EXTENSIONS.iter().any(|key| self.metadata.contains_key(*key))
    }

    /// Whether a server that knows these settings has accepted the configuration.
    fn allows_extensions(&self) -> bool {
        let level = self.metadata.get(REQUIRED_LEVEL).and_then(|level| level.parse().ok());
        self.ack_policy == AckPolicy::Explicit && level >= Some(LEVEL)
    }

    /// The consumer's order by key, if it has one.
    pub(crate) fn key_order(&self) -> Option<KeyOrder> {
        self.parse_key_order().ok()?.filter(|_| self.allows_extensions())
    }

    /// The subject of the consumer's dead letters, if it has one.
    pub(crate) fn dead_letter_subject(&self) -> Option<&str> {
        self.requested_dead_letter_subject().filter(|_| self.allows_extensions())
    }

    /// The same subject, also before the meta leader has given the configuration its API level.
    pub(crate) fn requested_dead_letter_subject(&self) -> Option<&str> {
        self.metadata.get(DEAD_LETTER).map(String::as_str)
    }

    fn parse_key_order(&self) -> Result<Option<KeyOrder>, String> {
        let positive = |text: &str| text.trim().parse().ok().filter(|number| *number > 0);
        let (by, limit) = (self.metadata.get(ORDER_BY), self.metadata.get(PER_KEY));
        let tokens = match by.map(String::as_str) {
            None if limit.is_none() => return Ok(None),
            None | Some("subject") => Some(Vec::new()),
            Some(list) => list.split(',').map(positive).collect(),
        };
        let tokens = tokens.filter(|tokens: &Vec<usize>| tokens.len() <= 16).ok_or_else(|| {
            format!("{ORDER_BY} must be 'subject', or up to 16 positions of tokens such as '2,3'")
        })?;
        let limit = limit.map_or(Some(1), |limit| positive(limit));
        let limit = limit.ok_or_else(|| format!("{PER_KEY} must be a positive number"))?;
        Ok(Some(KeyOrder { tokens, limit }))
    }

    /// Validates these settings. `is_forbidden` refuses a subject for dead letters.
    pub(crate) fn check_extensions(
        &self,
        is_forbidden: impl Fn(&str) -> bool,
    ) -> Result<(), String> {
        self.parse_key_order()?;
        let subject = self.metadata.get(DEAD_LETTER);
        if self.has_extensions() && self.ack_policy != AckPolicy::Explicit {
            Err("order by key and dead letters require the ack policy explicit".into())
        } else if subject.is_some_and(|it| !is_valid_publish(it.as_bytes()) || it.len() > 1024) {
            Err(format!("{DEAD_LETTER} must be a subject without wildcards, of up to 1024 bytes"))
        } else if subject.is_some_and(|subject| is_forbidden(subject)) {
            Err(format!(
                "{DEAD_LETTER} must not be a reserved subject, or one that the consumer reads"
            ))
        } else {
            Ok(())
        }
    }
}
