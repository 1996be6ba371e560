//! See `structured::node_events` and `structured::interface` in the library beside this.
#![no_main]

use jetwake_fuzz::structured;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|input: &[u8]| {
    // An input that makes no value shows nothing.
    let _ = structured::node_events(input);
    let _ = structured::interface(input);
});
