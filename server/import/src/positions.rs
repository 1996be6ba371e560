//! Finds a source's position from its origin, where the stream has removed the copies that showed it.
//!
//! Before 2.15, nats-server keeps the position only in those copies. Without one, it goes on at the time
//! of the stream's last message, and so skips what it had yet to copy. The import also counts the
//! stream's sequences against the origin's messages, so it never skips more than nats-server does.

use std::collections::{BTreeMap, BTreeSet};

use jetwake::internals::stream::header_field;
use jetwake::subject::matches;
use jetwake::wire::RetentionPolicy;
use serde::{Deserialize, Serialize};

use crate::exchange::digest;
use crate::inventory::key;
use crate::plan::Job;
use crate::store::Scan;
use crate::store::stream::Messages;
use crate::{ImportError, Result};

/// Maximum message ids that the count remembers.
const MAX_IDS: usize = 1 << 20;

/// What a stream's files say of a source whose position may be after `after`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Doubt {
    /// The source's origin, filters and destinations, as in `Nats-Stream-Source`.
    pub(crate) source: String,
    pub(crate) origin: String,
    pub(crate) filters: Vec<String>,
    pub(crate) after: u64,
    /// The source copies no earlier message.
    pub(crate) start_time: i64,
    /// The stream's sequences that may be further copies.
    pub(crate) copies: u64,
    /// The time of the stream's last sequence. No later message was copied.
    pub(crate) until: i64,
    /// Whether a removed or duplicate message of the origin counts as copied. The position is then never too high.
    pub(crate) counts_removed: bool,
}

/// By the key of a stream and then by the source, the positions that were in doubt.
pub(crate) type Positions = BTreeMap<String, BTreeMap<String, u64>>;

impl Doubt {
    /// The job of the origin, unless that is a work queue, which has only the messages that were not copied.
    pub(crate) fn origin_in<'a>(&self, copy: &Job<'_>, jobs: &'a [Job<'a>]) -> Option<&'a Job<'a>> {
        let key = key(&copy.stream.account, &self.origin);
        let origin = jobs.iter().find(|job| job.key == key && job.messages > 0)?;
        (origin.stream.definition.config.retention != RetentionPolicy::WorkQueue).then_some(origin)
    }

    fn resolve(&self, origin: &Messages) -> Result<u64> {
        let (mut position, mut previous, mut left) = (self.after, self.after, self.copies);
        let mut ids = BTreeSet::new();
        origin.each::<ImportError>(|record| {
            let Some(record) = record.filter(|it| it.sequence > self.after) else { return Ok(()) };
            let removed = record.sequence - 1 - std::mem::replace(&mut previous, record.sequence);
            left = left.saturating_sub(if self.counts_removed { removed } else { 0 });
            if record.time > self.until {
                left = 0;
                ids.clear();
            } else if record.time >= self.start_time
                && self.filters.iter().any(|filter| matches(filter.as_bytes(), record.subject))
            {
                // The stream may have dropped a duplicate, which then took no sequence. The first
                // message that was not copied ends that.
                let id = header_field(record.header, "Nats-Msg-Id").map(digest);
                if !self.counts_removed && id.is_some_and(|id| ids.contains(&id)) {
                    position = record.sequence;
                } else if left > 0 {
                    (position, left) = (record.sequence, left - 1);
                    ids.extend(id.filter(|_| ids.len() < MAX_IDS));
                } else {
                    ids.clear();
                }
            }
            Ok(())
        })?;
        Ok(position)
    }
}

/// Resolves the doubts about the origins that this server imports.
pub(crate) fn resolve(jobs: &[Job<'_>], server: &str, scan: &Scan) -> Result<Positions> {
    let mut found = Positions::new();
    for (job, doubt) in jobs.iter().flat_map(|job| job.doubts.iter().map(move |it| (job, it))) {
        let origin = doubt.origin_in(job, jobs).filter(|origin| origin.server == server);
        let Some(origin) = origin.and_then(|origin| scan.messages.get(origin.key)) else {
            continue;
        };
        let position = doubt.resolve(origin)?;
        if position > doubt.after {
            found.entry(job.key.into()).or_default().insert(doubt.source.clone(), position);
        }
    }
    Ok(found)
}
