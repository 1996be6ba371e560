//! Represents the subscriptions of an importer in the account that exports the stream.
//!
//! A *shadow* is an entry in the exporter's space for the imported part of an importer's entry. It selects
//! the imports that a message takes, and shows the exporter's JetStream that a consumer has a reader, and
//! whether that keeps up. Each server derives the shadows by itself, so none is announced.

use std::collections::BTreeSet;
use std::mem::take;

use super::Subscriptions;
use crate::imports::Bridge;
use crate::table::Key;

/// The memory of one link in both sets.
const LINK_BYTES: u64 = 96;

#[derive(Debug, Default)]
pub(crate) struct Shadows {
    /// The shadow, the position of the import, and the importer's entry.
    by_shadow: BTreeSet<(usize, usize, usize)>,
    /// The same in reverse order.
    by_original: BTreeSet<(usize, usize, usize)>,
}

/// The other two members of the triples that begin with an entry.
fn of(set: &BTreeSet<(usize, usize, usize)>, entry: usize) -> impl Iterator<Item = (usize, usize)> {
    let range = set.range((entry, 0, 0)..(entry + 1, 0, 0));
    range.map(|(_, import, other)| (*import, *other))
}

impl Shadows {
    pub(super) fn bytes(&self) -> u64 {
        self.by_shadow.len() as u64 * LINK_BYTES
    }

    /// The importers' entries whose shadow an entry is.
    pub(super) fn originals_of(&self, shadow: usize) -> impl Iterator<Item = usize> {
        of(&self.by_shadow, shadow).map(|(_, original)| original)
    }

    pub(super) fn shadows_of(&self, original: usize) -> Vec<usize> {
        of(&self.by_original, original).map(|(_, shadow)| shadow).collect()
    }

    /// Replaces `found` with the positions of the stream imports that have a subscriber for one of these entries of
    /// their exporter.
    pub(crate) fn imports_of(&self, entries: &[usize], found: &mut Vec<usize>) {
        found.clear();
        for shadow in entries {
            found.extend(of(&self.by_shadow, *shadow).map(|(import, _)| import));
        }
        found.sort_unstable();
        found.dedup();
    }

    fn link(&mut self, original: usize, import: usize, shadow: usize) {
        self.by_original.insert((original, import, shadow));
        self.by_shadow.insert((shadow, import, original));
    }

    /// Removes one link of an importer's entry, and returns its shadow.
    fn unlink_next(&mut self, original: usize) -> Option<usize> {
        let (import, shadow) = of(&self.by_original, original).next()?;
        self.by_original.remove(&(original, import, shadow));
        self.by_shadow.remove(&(shadow, import, original));
        Some(shadow)
    }
}

impl Subscriptions<'_> {
    /// Adds the shadows of an entry that has gained its first subscriber.
    pub(super) fn add_shadows(&mut self, original: usize, key: &Key) {
        for &import in self.imports.streams(key.space) {
            let Bridge { exporter, grant, .. } = self.imports.bridge(import);
            if let Some(filter) = grant.rename.remote_part(&key.subject) {
                let shadow = self.table.entry(Key::new(*exporter, &filter, &key.queue));
                self.shadows.link(original, import, shadow);
                self.change(shadow, |entry| entry.links.shadows += 1);
            }
        }
    }

    /// Removes the shadows of an entry that has lost its last subscriber.
    pub(super) fn remove_shadows(&mut self, original: usize) {
        while let Some(shadow) = self.shadows.unlink_next(original) {
            self.change(shadow, |entry| entry.links.shadows -= 1);
        }
    }

    /// Passes a change in the congestion of an importer's entry on to the exporters.
    pub(super) fn review_shadows(&mut self, original: usize) {
        for shadow in self.shadows.shadows_of(original) {
            self.review_congestion(shadow);
        }
    }

    /// Follows a change of the imports. The new shadows come first, so that no consumer misses its reader.
    pub(crate) fn follow_imports(&mut self) {
        let old = take(self.shadows);
        // Any server's JetStream may respond, so all must know the way back before the first request.
        for service in self.imports.all_services() {
            self.listen_for_responses(service.exporter);
        }
        let originals = self.table.entries.iter().filter(|(_, entry)| {
            entry.has_subscribers() && !self.imports.streams(entry.key.space).is_empty()
        });
        for (original, key) in Vec::from_iter(originals.map(|(id, entry)| (id, entry.key.clone())))
        {
            self.add_shadows(original, &key);
            self.review_shadows(original);
        }
        for (shadow, ..) in old.by_shadow {
            self.change(shadow, |entry| entry.links.shadows -= 1);
        }
        self.refresh_branches();
    }
}
