//! See `checks::formats::meta_snapshot` and `structured::meta_snapshot` in the library beside this.
#![no_main]

use jetwake_fuzz::{checks::formats, documents, structured};
use libfuzzer_sys::{fuzz_mutator, fuzz_target};

fuzz_target!(|input: &[u8]| {
    formats::meta_snapshot(input);
    // Too short an input makes no value, and shows nothing.
    let _ = structured::meta_snapshot(input);
});

fuzz_mutator!(|room: &mut [u8], length: usize, longest: usize, seed: u32| {
    documents::mutate(room, length, longest, seed)
});
