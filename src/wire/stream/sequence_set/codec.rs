//! The encoding of a sequence set.

use alloc::vec::Vec;

use bytes::{Bytes, BytesMut};

use super::SequenceSet;
use super::order::{Link, RootFirstOrder};
use super::tree::{HEIGHT_MAX, NONE, Node, SPAN, Tree, WORDS};
use crate::limits::Limits;
use crate::wire::codec::buffer::Buffer;
use crate::wire::error::{Fault, WireError};

const FORMAT: &str = "sequence_set";

/// The first byte of every encoded set.
pub(in crate::wire) const MAGIC: u8 = 22;
const VERSION: u8 = 2;
const OLD_VERSION: u8 = 1;
const HEAD: usize = 1 + 1 + 4 + 4;
const NODE: usize = 8 + WORDS * 8 + 2;
const OLD_NODE: usize = 8 + 2 * WORDS * 8 + 2;

/// An encoded set whose lengths have been checked.
struct Encoded<'a> {
    old: bool,
    size: u32,
    /// The encoded nodes, all of the same length.
    nodes: &'a [u8],
    /// The length of the entire set in bytes.
    length: usize,
}

fn error(field: &'static str, offset: usize, fault: Fault) -> WireError {
    WireError { format: FORMAT, field, offset, fault }
}

/// The little-endian `u32` at `offset`, if it is in bounds.
fn u32_at(bytes: &[u8], offset: usize) -> Option<u32> {
    bytes.get(offset..)?.first_chunk().map(|chunk| u32::from_le_bytes(*chunk))
}

impl<'a> Encoded<'a> {
    /// Checks the header and length of the set at the start of `bytes`.
    fn new(bytes: &'a [u8], limits: &Limits) -> Result<Self, WireError> {
        let short = |expected: usize| {
            error("set", 0, Fault::Short { expected: expected as u64, found: bytes.len() })
        };
        let (Some(count), Some(size)) = (u32_at(bytes, 2), u32_at(bytes, 6)) else {
            return Err(short(HEAD));
        };
        let value = |field, offset, expected, found: u8| {
            Err(error(field, offset, Fault::Value { expected, found: u64::from(found) }))
        };
        if bytes[0] != MAGIC {
            return value("magic", 0, "22", bytes[0]);
        }
        let (old, node) = match bytes[1] {
            VERSION => (false, NODE),
            OLD_VERSION => (true, OLD_NODE),
            other => return value("version", 1, "1 or 2", other),
        };
        let length = (count as usize).saturating_mul(node).saturating_add(HEAD);
        let nodes = bytes.get(HEAD..length).ok_or_else(|| short(length))?;
        // The cost of decoding depends on the encoded length, not on the number of sequences.
        let (limit, found) = (limits.peer_message.get(), length as u64);
        if found > limit {
            return Err(error("set", 0, Fault::TooLarge { limit, found }));
        }
        Ok(Self { old, size, nodes, length })
    }

    /// Whether the nodes form a tree of aligned, distinct bitmaps, so that no sequence counts
    /// twice.
    fn is_tree(&self) -> bool {
        let mut order = RootFirstOrder::new();
        !self.old
            && self.nodes.as_chunks::<NODE>().0.iter().all(|node| order.take(base(node)).is_some())
    }

    /// The number of set bits in all bitmaps.
    fn bits(&self) -> u64 {
        let node = if self.old { OLD_NODE } else { NODE };
        self.nodes
            .chunks_exact(node)
            .map(|node| u64::from(count_bits(&node[8..node.len() - 2])))
            .sum()
    }

    fn wrong_size(&self) -> WireError {
        let found = u64::from(self.size);
        error("size", 6, Fault::Value { expected: "the number of bits set in the bitmaps", found })
    }
}

fn base(node: &[u8]) -> u64 {
    node.first_chunk().map_or(0, |base| u64::from_le_bytes(*base))
}

fn words(node: &[u8]) -> impl Iterator<Item = u64> {
    node[8..].as_chunks::<8>().0.iter().map(|word| u64::from_le_bytes(*word))
}

/// The number of set bits in one bitmap.
fn count_bits(bitmap: &[u8]) -> u32 {
    bitmap.as_chunks::<8>().0.iter().map(|word| u64::from_le_bytes(*word).count_ones()).sum()
}

/// Validates the set at the start of `bytes`. Returns its length in bytes and its number of
/// sequences. Does not allocate for a set encoded as by servers since 2.10.
pub(in crate::wire) fn verify_prefix(
    bytes: &[u8],
    limits: &Limits,
) -> Result<(usize, u32), WireError> {
    let encoded = Encoded::new(bytes, limits)?;
    if encoded.is_tree() {
        if encoded.bits() != u64::from(encoded.size) {
            return Err(encoded.wrong_size());
        }
    } else {
        decode(&encoded)?;
    }
    Ok((encoded.length, encoded.size))
}

/// Decodes the set at the start of `bytes`. Also returns its length in bytes.
pub(in crate::wire) fn decode_prefix(
    bytes: &[u8],
    limits: &Limits,
) -> Result<(SequenceSet, usize), WireError> {
    let encoded = Encoded::new(bytes, limits)?;
    Ok((decode(&encoded)?, encoded.length))
}

fn decode(encoded: &Encoded<'_>) -> Result<SequenceSet, WireError> {
    let size = u64::from(encoded.size);
    // Check this first, so that no more is decoded than the header declares.
    if encoded.bits() != size {
        return Err(encoded.wrong_size());
    }
    let set = match link(encoded) {
        Some(set) => set,
        None => insert_all(encoded)?,
    };
    // Overlapping bitmaps have fewer sequences than bits.
    if set.len != size { Err(encoded.wrong_size()) } else { Ok(set) }
}

/// Links the nodes unchanged, with one allocation, if they form a tree with correct heights.
fn link(encoded: &Encoded<'_>) -> Option<SequenceSet> {
    if encoded.old {
        return None;
    }
    let mut order = RootFirstOrder::new();
    let mut nodes: Vec<Node> = Vec::with_capacity(encoded.nodes.len() / NODE);
    for bytes in encoded.nodes.as_chunks::<NODE>().0 {
        let mut node = Node {
            base: base(bytes),
            words: [0; WORDS],
            left: NONE,
            right: NONE,
            height: bytes.last_chunk().map_or(0, |height| u16::from_le_bytes(*height)),
        };
        for (word, found) in node.words.iter_mut().zip(words(bytes)) {
            *word = found;
        }
        let index = nodes.len() as u32;
        match order.take(node.base)? {
            Link::Root if index > 0 => return None,
            Link::Root => {}
            Link::LeftOf(parent) => nodes.get_mut(parent as usize)?.left = index,
            Link::RightOf(parent) => nodes.get_mut(parent as usize)?.right = index,
        }
        if node.words == [0; WORDS] {
            return None;
        }
        nodes.push(node);
    }
    let balanced = check_heights(&nodes)?;
    Some(SequenceSet { tree: Tree::from_linked(nodes), len: u64::from(encoded.size), balanced })
}

/// Returns whether the tree is balanced, or `None` if a height is wrong or too great to traverse.
fn check_heights(nodes: &[Node]) -> Option<bool> {
    let height = |index: u32| nodes.get(index as usize).map_or(0, |node| node.height);
    let mut balanced = true;
    for node in nodes {
        let (left, right) = (height(node.left), height(node.right));
        if node.height != left.max(right).checked_add(1)? {
            return None;
        }
        balanced &= left.abs_diff(right) <= 1;
    }
    (usize::from(height(0)) < HEIGHT_MAX).then_some(balanced)
}

/// Rebuilds the tree from bitmaps of the old version or of an irregular shape.
fn insert_all(encoded: &Encoded<'_>) -> Result<SequenceSet, WireError> {
    let node = if encoded.old { OLD_NODE } else { NODE };
    let mut set = SequenceSet::new();
    // An unaligned bitmap spills into one additional node.
    let bitmaps = encoded.nodes.chunks_exact(node);
    let shifted = bitmaps.clone().filter(|bytes| !base(bytes).is_multiple_of(SPAN)).count();
    set.tree.reserve(bitmaps.len() * if encoded.old { 2 } else { 1 } + shifted);
    for (position, bytes) in bitmaps.enumerate() {
        let mut start = Some(base(bytes));
        for bits in words(bytes) {
            let offset = HEAD + position * node;
            insert_unaligned(&mut set, start, bits).ok_or_else(|| {
                error("base", offset, Fault::Text("sequences of at most 64 bits"))
            })?;
            start = start.and_then(|start| start.checked_add(64));
        }
    }
    Ok(set)
}

/// Inserts a bitmap of 64 consecutive sequences that need not start at a multiple of 64. Returns
/// `None` if one overflows `u64`.
fn insert_unaligned(set: &mut SequenceSet, start: Option<u64>, bits: u64) -> Option<()> {
    if bits == 0 {
        return Some(());
    }
    let start = start?;
    let shift = start % 64;
    set.insert_word(start - shift, bits << shift);
    if shift > 0 && bits >> (64 - shift) != 0 {
        set.insert_word((start - shift).checked_add(64)?, bits >> (64 - shift));
    }
    Some(())
}

impl SequenceSet {
    /// Decodes a set of version 1 or 2. Allocates once, 280 bytes per node. A version 1 node counts
    /// as two, and a node whose base is not a multiple of 2,048 as one more.
    ///
    /// Unaligned bases and wrong heights, which nats-server accepts, are corrected.
    ///
    /// # Errors
    /// [`WireError`] if the length does not match the node count, the declared size does not match
    /// the bitmaps (nats-server trusts it), the set is longer than `limits.peer_message`, bitmaps
    /// overlap, or there are trailing bytes.
    pub fn decode(bytes: &Bytes, limits: &Limits) -> Result<Self, WireError> {
        let (set, length) = decode_prefix(bytes, limits)?;
        match bytes.len() - length {
            0 => Ok(set),
            more => Err(error("end", length, Fault::Trailing(more))),
        }
    }

    /// The number of bytes that [`encode`](Self::encode) appends.
    pub fn encoded_len(&self) -> usize {
        HEAD + self.tree.node_count() as usize * NODE
    }

    /// Appends the set in version 2. Copies each node once.
    ///
    /// # Errors
    /// [`WireError`] if the set has more than 2^32 - 1 sequences, which the format cannot
    /// represent. Nothing is appended on error.
    pub fn encode(&self, buffer: &mut impl Buffer) -> Result<(), WireError> {
        let Ok(size) = u32::try_from(self.len) else {
            let fault = Fault::TooLarge { limit: u64::from(u32::MAX), found: self.len };
            return Err(error("size", 6, fault));
        };
        buffer.reserve(self.encoded_len());
        buffer.put_u8(MAGIC);
        buffer.put_u8(VERSION);
        buffer.put_u32_le(self.tree.node_count());
        buffer.put_u32_le(size);
        for node in self.tree.root_first() {
            put_node(buffer, node);
        }
        Ok(())
    }

    /// Encodes the set into a new buffer.
    ///
    /// # Errors
    /// As [`encode`](Self::encode).
    pub fn to_bytes(&self) -> Result<Bytes, WireError> {
        let mut buffer = BytesMut::with_capacity(self.encoded_len());
        self.encode(&mut buffer)?;
        Ok(buffer.freeze())
    }
}

fn put_node(buffer: &mut impl Buffer, node: &Node) {
    let mut bytes = [0; NODE];
    let (head, rest) = bytes.split_at_mut(8);
    head.copy_from_slice(&node.base.to_le_bytes());
    let (bitmap, height) = rest.split_at_mut(WORDS * 8);
    for (slot, word) in bitmap.as_chunks_mut::<8>().0.iter_mut().zip(&node.words) {
        *slot = word.to_le_bytes();
    }
    height.copy_from_slice(&node.height.to_le_bytes());
    buffer.put_slice(&bytes);
}
