//! Represents the subscriptions of an importer in the account that exports the stream.
//!
//! A *shadow* is an entry in the exporter's space for the imported part of an importer's entry. It selects
//! the imports that a message takes, and shows the exporter's JetStream that a consumer has a reader, and
//! whether that keeps up. Each server derives the shadows by itself, so none is announced.

use std::mem::take;

use jetwake::sorted::SortedSet;

use super::Bridge;
use crate::accounts::Space;
use crate::table::Key;
use crate::{ConnectionId, Router};

/// The memory of one link in both sets.
const LINK_BYTES: u64 = 96;

/// The receivers that an entry has in other accounts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Links {
    /// The number of importers' entries whose shadow it is.
    pub(crate) shadows: u32,
    /// Whether this server takes the [responses](super::replies) to its subject.
    pub(crate) takes_replies: bool,
}

#[derive(Debug, Default)]
pub(super) struct Shadows {
    /// The shadow, the position of the import, and the importer's entry.
    by_shadow: SortedSet<(usize, usize, usize)>,
    /// The same in reverse order.
    by_original: SortedSet<(usize, usize, usize)>,
}

/// The other two members of the triples that begin with an entry.
fn of(
    set: &SortedSet<(usize, usize, usize)>,
    entry: usize,
) -> impl Iterator<Item = (usize, usize)> {
    let range = set.range((entry, 0, 0)..(entry + 1, 0, 0));
    range.map(|(_, import, other)| (*import, *other))
}

impl Shadows {
    pub(super) fn bytes(&self) -> u64 {
        self.by_shadow.len() as u64 * LINK_BYTES
    }
}

/// The importers' entries whose shadow an entry is.
pub(crate) fn originals_of(router: &Router, shadow: usize) -> impl Iterator<Item = usize> {
    of(&router.imports.shadows.by_shadow, shadow).map(|(_, original)| original)
}

pub(crate) fn shadows_of(router: &Router, original: usize) -> Vec<usize> {
    of(&router.imports.shadows.by_original, original).map(|(_, shadow)| shadow).collect()
}

/// Adds or removes the shadows of an entry that has gained its first subscriber, or lost its last.
#[inline]
pub(crate) fn follow(router: &mut Router, original: usize, key: &Key, is_present: bool) {
    if is_present {
        return add(router, original, key);
    }
    for (import, shadow) in Vec::from_iter(of(&router.imports.shadows.by_original, original)) {
        let shadows = &mut router.imports.shadows;
        shadows.by_original.remove(&(original, import, shadow));
        shadows.by_shadow.remove(&(shadow, import, original));
        router.change_entry(shadow, |entry| entry.links.shadows -= 1);
    }
}

fn add(router: &mut Router, original: usize, key: &Key) {
    let Some(member) = router.imports.members.get(&key.space) else { return };
    let shadow_of = |import: &usize| {
        let Bridge { exporter, grant, .. } = &router.imports.bridges[*import];
        Some((*import, Key::new(*exporter, &grant.rename.remote_part(&key.subject)?, &key.queue)))
    };
    for (import, key) in Vec::from_iter(member.streams.iter().filter_map(shadow_of)) {
        let (shadow, shadows) = (router.table.entry(key), &mut router.imports.shadows);
        shadows.by_original.insert((original, import, shadow));
        shadows.by_shadow.insert((shadow, import, original));
        router.change_entry(shadow, |entry| entry.links.shadows += 1);
    }
}

/// Follows a change of the imports. The new shadows come first, so that no consumer misses its reader.
pub(super) fn rebuild(router: &mut Router) {
    let old = take(&mut router.imports.shadows);
    let imports = |key: &Key| router.imports.members.contains_key(&key.space);
    let originals = router.table.entries.iter();
    let originals = originals.filter(|(_, entry)| entry.has_subscribers() && imports(&entry.key));
    for (original, key) in Vec::from_iter(originals.map(|(id, entry)| (id, entry.key.clone()))) {
        add(router, original, &key);
        review_shadows(router, original);
    }
    for (shadow, ..) in old.by_shadow {
        router.change_entry(shadow, |entry| entry.links.shadows -= 1);
    }
}

/// The positions of the stream imports that have a subscriber for a subject of their exporter.
pub(super) fn imports_of(router: &mut Router, exporter: Space, subject: &[u8]) -> Vec<usize> {
    router.table.matching(exporter, subject, &mut router.matched);
    let links =
        router.matched.iter().flat_map(|shadow| of(&router.imports.shadows.by_shadow, *shadow));
    let mut imports: Vec<_> = links.map(|(import, _)| import).collect();
    imports.sort_unstable();
    imports.dedup();
    imports
}

/// Whether all the local receivers that an entry has in other accounts are congested.
pub(crate) fn are_congested(router: &Router, id: usize) -> bool {
    let entry = &router.table.entries[id];
    let is_slow =
        |client: ConnectionId| router.connection(client).is_some_and(|it| it.is_congested);
    let mut originals = of(&router.imports.shadows.by_shadow, id);
    (!entry.links.takes_replies || router.replies.puller(&entry.key.subject).is_some_and(is_slow))
        && originals.all(|(_, original)| {
            router.table.entries.get(original).is_some_and(|original| original.strain.everywhere)
        })
}

/// Passes a change in the congestion of an importer's entry on to the exporters.
pub(crate) fn review_shadows(router: &mut Router, original: usize) {
    for (_, shadow) in Vec::from_iter(of(&router.imports.shadows.by_original, original)) {
        router.review_congestion(shadow);
    }
}
