//! See `checks::formats::consumer_assignment` and `structured::consumer_assignment` in the library beside this.
#![no_main]

use jetwake_fuzz::{checks::formats, documents, structured};
use libfuzzer_sys::{fuzz_mutator, fuzz_target};

fuzz_target!(|input: &[u8]| {
    formats::consumer_assignment(input);
    // Too short an input makes no value, and shows nothing.
    let _ = structured::consumer_assignment(input);
});

fuzz_mutator!(|room: &mut [u8], length: usize, longest: usize, seed: u32| {
    documents::mutate(room, length, longest, seed)
});
