//! See `fuzzing::read_files` in `jetwake-disk`.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|input: &[u8]| jetwake_disk::internals::fuzzing::read_files(input));
