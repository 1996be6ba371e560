//! Parity files of version 1, which format 5 wrote. Their stripes are not interleaved.
//!
//! Such a file restores sectors until it is replaced: at the start for the newest segment, and in the
//! background for the others. A directory of a later format may therefore still have some.

use std::io;

use crate::parity::{LANES, Layout, Parity, Patch, Stripe, read_slot};
use crate::volume::File;

/// The layout of a file, as its first valid slot shows.
pub(crate) fn layout_of(file: &dyn File, current: Layout) -> io::Result<Layout> {
    for slot in 0..file.length()? / current.slot() {
        let bytes = read_slot(file, current, slot)?;
        for layout in [current, Layout { lanes: 1, ..current }] {
            if Stripe::decode(layout, &bytes).is_some() {
                return Ok(layout);
            }
        }
    }
    Ok(current)
}

/// Gives up parity of version 1, so that it is computed again like missing parity. The file is not replaced
/// atomically, so this first writes the sectors that it restores. Returns those, which may still be bad.
pub(crate) fn give_up(
    parity: &mut Parity<'_>,
    segment: &dyn File,
    end: u64,
) -> io::Result<Vec<Patch>> {
    if parity.layout.lanes == LANES {
        return Ok(Vec::new());
    }
    let mut patches = parity.patches(segment, &(0..end))?.unwrap_or_default();
    for patch in &mut patches {
        patch.bytes.truncate(end.saturating_sub(patch.offset) as usize);
        parity.rewrite(segment, patch);
    }
    if !patches.is_empty() {
        segment.sync()?;
    }
    parity.layout.lanes = LANES;
    Ok(patches)
}
