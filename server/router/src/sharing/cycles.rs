//! Finds the imports that lead back to themselves.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::{Grant, SharingKind};

/// The positions of each account's imports of one kind.
type Importers<'a> = BTreeMap<(SharingKind, &'a str), Vec<usize>>;

/// The positions, in order, of imports without which no cycle remains. An account that imports from itself
/// forms none.
pub(super) fn find(grants: &[Arc<Grant>]) -> Vec<usize> {
    let mut importers = Importers::new();
    let foreign = (0..grants.len()).filter(|at| grants[*at].importer != grants[*at].exporter);
    for position in foreign.clone() {
        importers
            .entry((grants[position].kind, &grants[position].importer))
            .or_default()
            .push(position);
    }
    let mut cyclic = Vec::new();
    for position in foreign {
        if returns(grants, &importers, position) {
            cyclic.push(position);
            let Grant { kind, importer, .. } = &*grants[position];
            importers.entry((*kind, importer)).or_default().retain(|other| *other != position);
        }
    }
    cyclic
}

/// Follows the subjects of an import through the imports of its exporter, and so on.
fn returns(grants: &[Arc<Grant>], importers: &Importers<'_>, start: usize) -> bool {
    let mut open = vec![(start, grants[start].rename.remote().as_bytes().to_vec())];
    let mut visited = BTreeSet::new();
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
