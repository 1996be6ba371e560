//! A stream's position in each of its sources, which may be beyond all messages that it still has.
//!
//! Upstream: `streamAndSeq` in `server/stream.go`, and `decodeSourcesState` in `server/filestore.go`.

use std::collections::BTreeMap;
use std::path::Path;

use jetwake::stream::header_field;
use jetwake::wire::StreamSource;

use super::blocks::Record;
use super::files::{Cursor, MAX_BLOCK, read};
use crate::{At, Result};

/// Maximum positions beyond one for each source. Clients can publish the header too.
const MAX_UNCONFIGURED: usize = 1024;

#[derive(Default)]
pub(crate) struct Positions {
    sources: Vec<StreamSource>,
    /// The last `Nats-Stream-Source` for each origin, filter and destination.
    fields: BTreeMap<String, String>,
    /// The first sequence that `sources.db` does not cover.
    next: u64,
}

impl Positions {
    pub(super) fn read(dir: &Path, sources: &[StreamSource]) -> Result<Self> {
        let path = dir.join("sources.db");
        let mut positions = Self { sources: sources.into(), ..Self::default() };
        if let Some(file) = read(&path, MAX_BLOCK)? {
            positions.decode(Cursor(&file)).ok_or("the file is corrupt").at(&path)?;
        }
        Ok(positions)
    }

    fn decode(&mut self, mut rest: Cursor<'_>) -> Option<()> {
        let count = rest.fixed::<1>().filter(|version| *version == 1).and(rest.fixed::<8>())?;
        self.next = rest.fixed::<8>()?;
        for _ in 0..count {
            let (key, sequence) = (String::from_utf8_lossy(rest.text()?), rest.varint()?);
            let identity = String::from_utf8_lossy(rest.text()?);
            let (origin, filters) = key.split_once(' ').unwrap_or((&key, "> >"));
            self.set(format!("{origin} {sequence} {filters} _ {identity}").trim_end());
        }
        Some(())
    }

    /// Follows a record, also one whose message was removed.
    pub(super) fn note(&mut self, record: &Record<'_>) {
        if !self.sources.is_empty()
            && record.sequence >= self.next
            && let Some(field) = header_field(record.header, "Nats-Stream-Source")
        {
            self.set(&String::from_utf8_lossy(field));
        }
    }

    fn set(&mut self, field: &str) {
        match field.split(' ').collect::<Vec<_>>()[..] {
            [origin, _, filters, destinations, ..] => {
                let key = format!("{origin} {filters} {destinations}");
                let has_room = self.fields.len() < self.sources.len() + MAX_UNCONFIGURED;
                if has_room || self.fields.contains_key(&key) {
                    self.fields.insert(key, field.into());
                }
            }
            // Before 2.10, a stream had one source for each origin.
            [origin, sequence] => {
                let is_named = |it: &&StreamSource| origin.split(':').next() == Some(&it.name);
                let filter = self.sources.iter().find(is_named).map(|it| &it.filter_subject[..]);
                let filter = filter.filter(|it| !it.is_empty()).unwrap_or(">");
                self.set(&format!("{origin} {sequence} {filter} >"));
            }
            _ => {}
        }
    }

    /// One `Nats-Stream-Source` a line, if the stream has sources.
    pub(crate) fn lines(&self) -> Option<String> {
        let lines = self.fields.values().flat_map(|field| [field, "\n"]);
        (!self.sources.is_empty()).then(|| lines.collect())
    }
}
