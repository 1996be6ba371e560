//! A stream's position in each of its sources, which may be beyond all messages that it still has.
//!
//! Upstream: `streamAndSeq` in `server/stream.go`, and `decodeSourcesState` in `server/filestore.go`.

use std::collections::BTreeMap;
use std::path::Path;

use jetwake::internals::file_store::{Cursor, Record};
use jetwake::internals::stream::header_field;
use jetwake::wire::{StreamConfig, StreamSource};

use super::files::{MAX_BLOCK, read};
use crate::positions::Doubt;
use crate::{LOG, Result};

/// Maximum positions beyond one for each source. Clients can publish the header too.
const MAX_UNCONFIGURED: usize = 1024;

#[derive(Default)]
pub(crate) struct Sources {
    sources: Vec<StreamSource>,
    /// The last `Nats-Stream-Source` for each origin, filter and destination, and its message's sequence.
    fields: BTreeMap<String, (String, u64)>,
    /// The first sequence that `sources.db` does not cover; zero without that file.
    next: u64,
    /// The number of records that are no removals, and the latest time of any.
    records: u64,
    time: i64,
}

impl Sources {
    pub(super) fn read(dir: &Path, config: &StreamConfig) -> Result<Self> {
        let path = dir.join("sources.db");
        let blank = || Self { sources: config.sources.clone(), ..Self::default() };
        let mut sources = blank();
        if read(&path, MAX_BLOCK)?.is_some_and(|file| sources.decode(Cursor(&file)).is_none()) {
            tracing::warn!(target: LOG, "{path:?} is corrupt: using only the messages");
            return Ok(blank());
        }
        Ok(sources)
    }

    fn decode(&mut self, mut rest: Cursor<'_>) -> Option<()> {
        let count = rest.fixed::<1>().filter(|version| *version == 1).and(rest.fixed::<8>())?;
        self.next = rest.fixed::<8>()?;
        for _ in 0..count {
            let (key, sequence) = (String::from_utf8_lossy(rest.text()?), rest.varint()?);
            let identity = String::from_utf8_lossy(rest.text()?);
            let (origin, filters) = key.split_once(' ').unwrap_or((&key, "> >"));
            self.set(format!("{origin} {sequence} {filters} _ {identity}").trim_end(), 0);
        }
        Some(())
    }

    /// Follows a record, also one whose message was removed.
    pub(super) fn note(&mut self, record: &Record<'_>) {
        self.records += u64::from(!record.is_removal);
        self.time = self.time.max(record.time);
        if !self.sources.is_empty()
            && record.sequence >= self.next
            && let Some(field) = header_field(record.header, "Nats-Stream-Source")
        {
            self.set(&String::from_utf8_lossy(field), record.sequence);
        }
    }

    fn set(&mut self, field: &str, at: u64) {
        match field.split(' ').collect::<Vec<_>>()[..] {
            [origin, _, filters, destinations, ..] => {
                let key = format!("{origin} {filters} {destinations}");
                let has_room = self.fields.len() < self.sources.len() + MAX_UNCONFIGURED;
                if has_room || self.fields.contains_key(&key) {
                    self.fields.insert(key, (field.into(), at));
                }
            }
            // Before 2.10, a stream had one source for each origin.
            [origin, sequence] => {
                let is_named = |it: &&StreamSource| origin.split(':').next() == Some(&it.name);
                let filter = self.sources.iter().find(is_named).map(|it| &it.filter_subject[..]);
                let filter = filter.filter(|it| !it.is_empty()).unwrap_or(">");
                self.set(&format!("{origin} {sequence} {filter} >"), at);
            }
            _ => {}
        }
    }

    /// The local sources whose last copies may be gone without a record. `last` and `time` are those of the
    /// stream's last sequence, as far as the index knows the time.
    pub(super) fn doubts(
        &self,
        config: &StreamConfig,
        (last, time): (u64, i64),
        has_messages: bool,
    ) -> Vec<Doubt> {
        let has_only_copies = config.sources.len() == 1
            && config.subjects.is_empty()
            && config.subject_delete_marker_ttl == 0;
        let unrecorded = last.saturating_sub(config.first_seq.saturating_sub(1) + self.records);
        let doubt = |(key, source): (String, &StreamSource)| {
            let known = self.fields.get(&key);
            let (after, copies) = match known {
                None => (source.opt_start_seq.saturating_sub(1), unrecorded),
                Some((field, at)) if has_only_copies => {
                    (field.split(' ').nth(1)?.parse().ok()?, last.saturating_sub(*at))
                }
                Some(_) => return None,
            };
            let filters = key.split(' ').nth(1)?.split('\x0c').map(String::from).collect();
            Some(Doubt {
                origin: source.name.clone(),
                filters,
                after,
                start_time: source.opt_start_time.and_then(|it| it.unix_nanos()).unwrap_or(0),
                copies,
                until: time.max(self.time),
                counts_removed: known.is_some() && has_messages,
                source: key,
            })
        };
        let sources = config.source_keys().zip(&config.sources);
        let local = sources.filter(|(_, source)| self.next == 0 && source.external.is_none());
        local.filter_map(doubt).filter(|doubt| doubt.copies > 0).collect()
    }

    /// One `Nats-Stream-Source` a line, if the stream has sources. The `resolved` positions come last,
    /// and so prevail.
    pub(crate) fn lines(&self, resolved: Option<&BTreeMap<String, u64>>) -> Option<String> {
        let found = self.fields.values().map(|(field, _)| format!("{field}\n"));
        let resolved = resolved.into_iter().flatten().filter_map(|(source, position)| {
            let (origin, subjects) = source.split_once(' ')?;
            Some(format!("{origin} {position} {subjects} _\n"))
        });
        (!self.sources.is_empty()).then(|| found.chain(resolved).collect())
    }
}
