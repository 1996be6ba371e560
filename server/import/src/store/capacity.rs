//! Whether a stream with the discard policy "new" was too full for a logged message.
//!
//! Upstream: `storeRawMsg` in `server/filestore.go`.

use std::collections::{BTreeMap, VecDeque};

use jetwake::internals::file_store::Record;
use jetwake::internals::stream::header_field;
use jetwake::wire::StreamConfig;

use super::blocks::Blocks;
use crate::{ImportError, Result};

/// What a stream held at least.
#[derive(Default)]
pub(super) struct Usage {
    messages: u64,
    bytes: u64,
    /// Under a limit per subject, the sizes of each one's last messages, with 0 for a removed one.
    subjects: BTreeMap<Vec<u8>, VecDeque<u64>>,
}

fn limit(value: i64) -> u64 {
    u64::try_from(value).ok().filter(|it| *it > 0).unwrap_or(u64::MAX)
}

impl Usage {
    /// Counts the live messages that cannot have expired at `time`.
    pub(super) fn measure(
        blocks: &Blocks,
        config: &StreamConfig,
        time: i64,
        is_live: impl Fn(&Record<'_>) -> bool,
    ) -> Result<Self> {
        let mut usage = Self::default();
        blocks.each::<ImportError>(|record| {
            if record.is_removal {
                return Ok(());
            }
            let counts = is_live(&record)
                && time.abs_diff(record.time) < limit(config.max_age)
                && header_field(record.header, "Nats-TTL").is_none();
            let (size, mut evicted) = (if counts { record.size() } else { 0 }, 0);
            if config.max_msgs_per_subject > 0 {
                let sizes = usage.subjects.entry(record.subject.into()).or_default();
                sizes.push_back(size);
                if sizes.len() as u64 > limit(config.max_msgs_per_subject) {
                    evicted = sizes.pop_front().unwrap_or(0);
                }
            }
            usage.messages = usage.messages + u64::from(counts) - u64::from(evicted > 0);
            usage.bytes = usage.bytes + size - evicted;
            Ok(())
        })?;
        Ok(usage)
    }

    /// A count above a limit proves nothing: it includes what an earlier policy has removed.
    pub(super) fn refuses(&self, config: &StreamConfig, record: &Record<'_>) -> bool {
        let is_full = |sizes: &&VecDeque<u64>| {
            sizes.len() as u64 == limit(config.max_msgs_per_subject) && !sizes.contains(&0)
        };
        let evicted = self.subjects.get(record.subject).filter(is_full).and_then(VecDeque::front);
        let after = self.bytes + record.size() - evicted.unwrap_or(&0);
        (self.bytes..after).contains(&limit(config.max_bytes))
            || match evicted {
                Some(_) => config.discard_new_per_subject,
                None => self.messages == limit(config.max_msgs),
            }
    }
}
