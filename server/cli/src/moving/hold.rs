//! The move *holds* a consumer by pausing it until a distant time, which also says why.
//!
//! A client's update of a consumer replaces its metadata, but keeps its pause. So only the pause can
//! carry the move's state.

use std::time::{Duration, UNIX_EPOCH};

use serde_json::{Value, json};
use twox_hash::XxHash3_64;

use super::info::{ConsumerInfo, text};

/// 2200-01-01, in seconds since 1970. The servers' times end in 2262.
const FIRST: u64 = 7_258_118_400;
/// The number of different checksums. They take one second each, and 34 years in all.
const CHECKSUMS: u64 = 1 << 30;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Hold {
    /// It has its position: on the origin, and in a snapshot of the origin.
    Waiting,
    /// The move has created it on the target, where it has yet to get its final position.
    Unplaced,
    /// On the origin: the target has taken over, with the configuration that has this checksum.
    HandedOver(u64),
}

impl Hold {
    /// The hold of a consumer, unless it runs or its users have paused it.
    pub(super) fn of(consumer: &ConsumerInfo) -> Option<Self> {
        let until = humantime::parse_rfc3339(text(&consumer.config, "pause_until")).ok()?;
        match until.duration_since(UNIX_EPOCH).ok()?.as_secs().checked_sub(FIRST)? {
            0 => Some(Self::Waiting),
            1 => Some(Self::Unplaced),
            later => (later - 2 < CHECKSUMS).then_some(Self::HandedOver(later - 2)),
        }
    }

    /// The hold that says that the target has this consumer's current configuration.
    pub(super) fn handed_over(consumer: &ConsumerInfo) -> Self {
        let config = json!(consumer.own_config()).to_string();
        Self::HandedOver(XxHash3_64::oneshot(config.as_bytes()) % CHECKSUMS)
    }

    /// Its `pause_until`.
    pub(super) fn until(self) -> Value {
        let offset = match self {
            Self::Waiting => 0,
            Self::Unplaced => 1,
            Self::HandedOver(checksum) => 2 + checksum,
        };
        let time = UNIX_EPOCH + Duration::from_secs(FIRST + offset);
        humantime::format_rfc3339_seconds(time).to_string().into()
    }
}
