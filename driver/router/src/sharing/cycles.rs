//! Finds the imports that lead back to themselves.

use std::sync::Arc;

use jetwake::sorted::{SortedMap, SortedSet};

use super::{Grant, SharingKind};

/// The positions of each account's imports of one kind.
type Importers<'a> = SortedMap<(SharingKind, &'a str), Vec<usize>>;

/// The first import on a cycle, if there is one. An account that imports from itself forms none.
pub(super) fn find(grants: &[Arc<Grant>]) -> Option<&Grant> {
    let mut importers = Importers::new();
    let foreign = grants.iter().enumerate().filter(|(_, grant)| grant.importer != grant.exporter);
    for (position, grant) in foreign {
        importers.entry((grant.kind, &grant.importer)).or_default().push(position);
    }
    let first = importers.values().flatten().find(|start| returns(grants, &importers, **start))?;
    Some(&grants[*first])
}

/// Follows the subjects of an import through the imports of its exporter, and so on.
fn returns(grants: &[Arc<Grant>], importers: &Importers<'_>, start: usize) -> bool {
    let mut open = vec![(start, grants[start].rename.remote().as_bytes().to_vec())];
    let mut visited = SortedSet::new();
    while let Some((position, filter)) = open.pop() {
        let Grant { kind, exporter, .. } = &*grants[position];
        for &next in importers.get(&(*kind, exporter)).into_iter().flatten() {
            let Some(part) = grants[next].rename.remote_part(&filter) else { continue };
            if next == start {
                return true;
            }
            if visited.insert(next) {
                open.push((next, part));
            }
        }
    }
    false
}
