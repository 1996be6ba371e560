//! The AVL tree of a sequence set. It has the same order and shape as in nats-server's `avl`
//! package, because the shape is part of the encoding.
//!
//! Nodes live in one vector and refer to each other by index, so that a decoded set is one
//! allocation, in wire order.

use alloc::vec::Vec;

/// The number of 64-bit words in a node's bitmap.
pub(super) const WORDS: usize = 32;
/// The number of sequences that one node covers.
pub(super) const SPAN: u64 = WORDS as u64 * 64;
/// The null node index.
pub(super) const NONE: u32 = u32::MAX;
/// A limit on the height. A balanced tree with 32-bit indexes is at most 46 high.
pub(super) const HEIGHT_MAX: usize = 64;

/// A bitmap of 2,048 consecutive sequences.
#[derive(Clone, Debug)]
pub(super) struct Node {
    /// The first sequence; a multiple of 2,048.
    pub(super) base: u64,
    /// A bit for each sequence, lowest first. Never all zero in a tree.
    pub(super) words: [u64; WORDS],
    pub(super) left: u32,
    pub(super) right: u32,
    pub(super) height: u16,
}

/// Nodes ordered by base.
#[derive(Clone, Debug)]
pub(super) struct Tree {
    nodes: Vec<Node>,
    root: u32,
    /// The head of the list of removed nodes to reuse, linked through `left`.
    free: u32,
    live: u32,
}

impl Tree {
    pub(super) const fn new() -> Self {
        Self { nodes: Vec::new(), root: NONE, free: NONE, live: 0 }
    }

    /// Creates a tree from nodes that are already linked, with the root first.
    pub(super) fn from_linked(nodes: Vec<Node>) -> Self {
        let root = if nodes.is_empty() { NONE } else { 0 };
        let live = nodes.len() as u32;
        Self { nodes, root, free: NONE, live }
    }

    /// Reserves capacity for exactly `nodes` more nodes.
    pub(super) fn reserve(&mut self, nodes: usize) {
        self.nodes.reserve_exact(nodes);
    }

    pub(super) const fn node_count(&self) -> u32 {
        self.live
    }

    pub(super) const fn root(&self) -> u32 {
        self.root
    }

    pub(super) fn node(&self, index: u32) -> Option<&Node> {
        self.nodes.get(index as usize)
    }

    /// The node that covers a sequence.
    pub(super) fn find(&self, sequence: u64) -> Option<&Node> {
        self.nodes.get(self.find_index(sequence)?)
    }

    fn find_index(&self, sequence: u64) -> Option<usize> {
        let base = base_of(sequence);
        let mut index = self.root;
        while let Some(node) = self.node(index) {
            if base == node.base {
                return Some(index as usize);
            }
            index = if base < node.base { node.left } else { node.right };
        }
        None
    }

    /// Sets bits in the aligned word at `start`, and returns how many are new.
    pub(super) fn set(&mut self, start: u64, bits: u64) -> u32 {
        if bits == 0 {
            return 0;
        }
        let mut added = 0;
        self.root = self.insert(self.root, start, bits, &mut added);
        added
    }

    /// Sets bits in all words of the node that covers `base`, and returns how many are new.
    pub(super) fn set_all(&mut self, base: u64, bits: &[u64; WORDS]) -> u32 {
        let base = base_of(base);
        let Some(first) = bits.iter().position(|bits| *bits != 0) else { return 0 };
        let mut added = self.set(base + 64 * first as u64, bits[first]);
        if let Some(node) = self.find_index(base).and_then(|index| self.nodes.get_mut(index)) {
            for (word, bits) in node.words.iter_mut().zip(bits) {
                added += (bits & !*word).count_ones();
                *word |= bits;
            }
        }
        added
    }

    fn insert(&mut self, index: u32, start: u64, bits: u64, added: &mut u32) -> u32 {
        let base = base_of(start);
        let Some(node) = self.nodes.get_mut(index as usize) else {
            *added = bits.count_ones();
            return self.add(start, bits);
        };
        if base == node.base {
            let word = &mut node.words[word_of(start)];
            *added = (bits & !*word).count_ones();
            *word |= bits;
            return index;
        }
        let (left, right) = (node.left, node.right);
        let before = self.live;
        if base < self.at(index).base {
            self.at_mut(index).left = self.insert(left, start, bits, added);
        } else {
            self.at_mut(index).right = self.insert(right, start, bits, added);
        }
        // Without a new node no height has changed.
        if self.live == before { index } else { self.balance(index) }
    }

    fn add(&mut self, start: u64, bits: u64) -> u32 {
        let mut words = [0; WORDS];
        words[word_of(start)] = bits;
        let node = Node { base: base_of(start), words, left: NONE, right: NONE, height: 1 };
        self.live += 1;
        if let Some(slot) = self.nodes.get_mut(self.free as usize) {
            let reused = self.free;
            self.free = slot.left;
            *slot = node;
            return reused;
        }
        self.nodes.push(node);
        // 2^32 nodes would be 1 TiB.
        (self.nodes.len() - 1) as u32
    }

    /// Clears bits in the aligned word at `start`, and returns how many were set. Removes the node
    /// if it becomes empty.
    pub(super) fn clear(&mut self, start: u64, bits: u64) -> u32 {
        let Some(node) = self.find(start) else { return 0 };
        let bits = node.words[word_of(start)] & bits;
        if bits != 0 {
            self.root = self.remove(self.root, start, bits);
        }
        bits.count_ones()
    }

    /// Clears bits that are known to be set in the subtree at `index`. Returns the subtree's new
    /// root.
    fn remove(&mut self, index: u32, start: u64, bits: u64) -> u32 {
        let base = base_of(start);
        let node = self.at_mut(index);
        let (left, right) = (node.left, node.right);
        if base == node.base {
            node.words[word_of(start)] &= !bits;
            if node.words != [0; WORDS] {
                return index;
            }
            return self.unlink(index);
        }
        if base < node.base {
            self.at_mut(index).left = self.remove(left, start, bits);
        } else {
            self.at_mut(index).right = self.remove(right, start, bits);
        }
        self.balance(index)
    }

    /// Removes a node, and returns the new root of its subtree.
    fn unlink(&mut self, index: u32) -> u32 {
        let (left, right) = (self.at(index).left, self.at(index).right);
        let replacement = match (left, right) {
            (NONE, only) | (only, NONE) => only,
            (left, right) => {
                let mut first = NONE;
                let right = self.take_first(right, &mut first);
                self.at_mut(first).left = left;
                self.at_mut(first).right = right;
                self.balance(first)
            }
        };
        self.at_mut(index).left = self.free;
        self.free = index;
        self.live -= 1;
        replacement
    }

    /// Detaches the lowest node of a subtree into `first`, and returns the root of the rest.
    fn take_first(&mut self, index: u32, first: &mut u32) -> u32 {
        let (left, right) = (self.at(index).left, self.at(index).right);
        if left == NONE {
            *first = index;
            return right;
        }
        self.at_mut(index).left = self.take_first(left, first);
        self.balance(index)
    }

    /// The node at `index`, which must be live.
    fn at(&self, index: u32) -> &Node {
        &self.nodes[index as usize]
    }

    fn at_mut(&mut self, index: u32) -> &mut Node {
        &mut self.nodes[index as usize]
    }

    fn height(&self, index: u32) -> u16 {
        self.node(index).map_or(0, |node| node.height)
    }

    /// The height of the left subtree minus that of the right.
    fn balance_factor(&self, index: u32) -> i32 {
        self.node(index).map_or(0, |node| {
            i32::from(self.height(node.left)) - i32::from(self.height(node.right))
        })
    }

    fn update_height(&mut self, index: u32) {
        let node = self.at(index);
        let height = self.height(node.left).max(self.height(node.right));
        self.at_mut(index).height = height.saturating_add(1);
    }

    /// Updates a node's height and rotates it if it is unbalanced. Returns the subtree's new root.
    fn balance(&mut self, index: u32) -> u32 {
        self.update_height(index);
        let balance_factor = self.balance_factor(index);
        let (left, right) = (self.at(index).left, self.at(index).right);
        if balance_factor > 1 {
            if self.balance_factor(left) < 0 {
                self.at_mut(index).left = self.rotate_left(left);
            }
            return self.rotate_right(index);
        }
        if balance_factor < -1 {
            if self.balance_factor(right) > 0 {
                self.at_mut(index).right = self.rotate_right(right);
            }
            return self.rotate_left(index);
        }
        index
    }

    /// Makes the right child the root. The child exists, because the node is right-heavy.
    fn rotate_left(&mut self, index: u32) -> u32 {
        let child = self.at(index).right;
        self.at_mut(index).right = self.at(child).left;
        self.at_mut(child).left = index;
        self.update_height(index);
        self.update_height(child);
        child
    }

    /// Makes the left child the root.
    fn rotate_right(&mut self, index: u32) -> u32 {
        let child = self.at(index).left;
        self.at_mut(index).left = self.at(child).right;
        self.at_mut(child).right = index;
        self.update_height(index);
        self.update_height(child);
        child
    }

    /// Iterates over the nodes in ascending order of base.
    pub(super) fn ascending(&self) -> Ascending<'_> {
        let mut nodes = Ascending { tree: self, stack: [NONE; HEIGHT_MAX], depth: 0 };
        nodes.descend(self.root);
        nodes
    }

    /// Iterates over the nodes in wire order (pre-order): node, left subtree, right subtree.
    pub(super) fn root_first(&self) -> impl Iterator<Item = &Node> {
        // The right subtrees still to visit, with the next node on top. At most one is pending per
        // level, and the height is limited.
        let (mut stack, mut depth) = ([self.root; HEIGHT_MAX], 1_usize);
        core::iter::from_fn(move || {
            depth = depth.checked_sub(1)?;
            let node = self.node(stack[depth])?;
            for child in [node.right, node.left].into_iter().filter(|child| *child != NONE) {
                stack[depth] = child;
                depth += 1;
            }
            Some(node)
        })
    }
}

/// Iterates over the nodes in ascending order of base.
#[derive(Clone, Debug)]
pub(super) struct Ascending<'a> {
    tree: &'a Tree,
    /// Nodes whose left subtrees are being visited.
    stack: [u32; HEIGHT_MAX],
    depth: usize,
}

impl Ascending<'_> {
    fn descend(&mut self, mut index: u32) {
        while let Some(node) = self.tree.node(index) {
            // The stack cannot overflow: decoding checks the height, and modifications keep the
            // tree balanced.
            self.stack[self.depth] = index;
            self.depth += 1;
            index = node.left;
        }
    }
}

impl<'a> Iterator for Ascending<'a> {
    type Item = &'a Node;

    fn next(&mut self) -> Option<&'a Node> {
        self.depth = self.depth.checked_sub(1)?;
        let node = self.tree.node(self.stack[self.depth])?;
        self.descend(node.right);
        Some(node)
    }
}

/// The base of the node that covers a sequence.
pub(super) const fn base_of(sequence: u64) -> u64 {
    sequence & !(SPAN - 1)
}

/// The index of a sequence's word in its node, always below 32.
pub(super) const fn word_of(sequence: u64) -> usize {
    (sequence % SPAN / 64) as usize
}
