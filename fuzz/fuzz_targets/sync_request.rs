//! See `checks::formats::sync_request` and `structured::sync_request` in the library beside this.
#![no_main]

use jetwake_fuzz::{checks::formats, documents, structured};
use libfuzzer_sys::{fuzz_mutator, fuzz_target};

fuzz_target!(|input: &[u8]| {
    formats::sync_request(input);
    // Too short an input makes no value, and shows nothing.
    let _ = structured::sync_request(input);
});

fuzz_mutator!(|room: &mut [u8], length: usize, longest: usize, seed: u32| {
    documents::mutate(room, length, longest, seed)
});
