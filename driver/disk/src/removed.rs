//! A bitmap of a block's removed messages. It allocates nothing until the first removal.

/// The positions of the removed messages in a block.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Removed {
    bits: Vec<u8>,
    count: u32,
}

impl Removed {
    /// The number of removed messages.
    pub(super) const fn count(&self) -> u32 {
        self.count
    }

    /// Whether the message at this position is removed.
    pub(super) fn contains(&self, at: usize) -> bool {
        self.bits.get(at / 8).is_some_and(|byte| byte & (1 << (at % 8)) != 0)
    }

    /// Marks the positions `low..high` as removed, in a block of `size` messages.
    pub(super) fn set(&mut self, low: u32, high: u32, size: u32) {
        self.bits.resize(size.div_ceil(8) as usize, 0);
        for at in low..high.min(size) {
            let (byte, bit) = (&mut self.bits[at as usize / 8], 1 << (at % 8));
            if *byte & bit == 0 {
                *byte |= bit;
                self.count += 1;
            }
        }
    }

    /// Encodes the bitmap, least significant bit first.
    pub(super) fn encode(&self) -> Vec<u8> {
        self.bits.clone()
    }

    /// Decodes the bitmap of a block of `size` messages. Returns `None` if it does not fit that
    /// size.
    pub(super) fn decode(bits: &[u8], size: u32) -> Option<Self> {
        let count = bits.iter().map(|byte| byte.count_ones()).sum();
        let fits = bits.len() == size.div_ceil(8) as usize && count <= size;
        fits.then(|| Self { bits: bits.to_vec(), count })
    }
}
