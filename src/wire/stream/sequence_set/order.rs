//! Checks that nodes arrive in pre-order, and finds each node's parent.

use super::tree::{HEIGHT_MAX, base_of};

/// The position of the next node in the tree.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Link {
    Root,
    LeftOf(u32),
    RightOf(u32),
}

/// Validates that a list of bases is the pre-order of a search tree: node, left subtree, right
/// subtree.
#[derive(Debug)]
pub(super) struct RootFirstOrder {
    /// Indexes and bases of the nodes whose right subtree has not started.
    stack: [(u32, u64); HEIGHT_MAX],
    depth: usize,
    /// Every later base must be greater than this.
    above: Option<u64>,
    next: u32,
}

impl RootFirstOrder {
    pub(super) const fn new() -> Self {
        Self { stack: [(0, 0); HEIGHT_MAX], depth: 0, above: None, next: 0 }
    }

    /// Consumes the next base. Returns `None` if it is unaligned or out of order, or the tree is
    /// too high.
    pub(super) fn take(&mut self, base: u64) -> Option<Link> {
        if base != base_of(base) || self.above.is_some_and(|above| base <= above) {
            return None;
        }
        let mut link = Link::Root;
        while let Some(&(index, lower)) = self.stack[..self.depth].last()
            && lower < base
        {
            link = Link::RightOf(index);
            self.above = Some(lower);
            self.depth -= 1;
        }
        if let Some(&(index, upper)) = self.stack[..self.depth].last() {
            if upper == base {
                return None;
            }
            if link == Link::Root {
                link = Link::LeftOf(index);
            }
        }
        *self.stack.get_mut(self.depth)? = (self.next, base);
        self.depth += 1;
        self.next += 1;
        Some(link)
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use super::super::tree::SPAN;
    use super::*;

    fn is_tree(bases: &[u64]) -> bool {
        let mut order = RootFirstOrder::new();
        bases.iter().all(|base| order.take(*base).is_some())
    }

    #[test]
    fn no_base_comes_twice() {
        assert!(is_tree(&[4096, 0, 2048]));
        assert!(!is_tree(&[2048, 2048]));
        assert!(!is_tree(&[0, 2048, 0]));
        assert!(!is_tree(&[2048, 0, 2048]), "the root again, right of its left side");
    }

    /// A root, then a tree of smaller bases, then one of larger ones.
    fn is_tree_by_definition(bases: &[u64]) -> bool {
        let Some((root, rest)) = bases.split_first() else { return true };
        let (left, right) = rest.split_at(rest.iter().take_while(|base| *base < root).count());
        right.iter().all(|base| base > root)
            && is_tree_by_definition(left)
            && is_tree_by_definition(right)
    }

    #[test]
    fn every_list_of_up_to_six_bases_is_judged_as_by_the_definition() {
        for length in 0..=6 {
            for list in 0..6_u64.pow(length) {
                let bases: Vec<u64> =
                    (0..length).map(|index| list / 6_u64.pow(index) % 6 * SPAN).collect();
                assert_eq!(is_tree(&bases), is_tree_by_definition(&bases), "{bases:?}");
            }
        }
    }
}
