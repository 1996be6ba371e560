//! What the fuzz targets check.
//!
//! [`checks`], [`frames`] and [`nats`] take bytes as somebody else wrote them; [`structured`] makes values of
//! them first. [`documents`] helps the fuzzer to inputs that are JSON.

pub mod checks;
pub mod conf;
pub mod documents;
pub mod frames;
pub mod nats;
pub mod router;
pub mod structured;
mod transport;

/// Defines a fuzz target that runs these checks on each input. With `; json`, the inputs are also
/// mutated as JSON documents.
#[macro_export]
macro_rules! target {
    ($($($segment:ident)::+),+) => {
        // A structured check fails if the input is too short to make a value, which is no finding.
        libfuzzer_sys::fuzz_target!(|input: &[u8]| {
            $(let _ = $crate::$($segment)::+(input);)+
        });
    };
    ($($($segment:ident)::+),+; json) => {
        $crate::target!($($($segment)::+),+);
        libfuzzer_sys::fuzz_mutator!(|room: &mut [u8], length: usize, longest: usize, seed: u32| {
            $crate::documents::mutate(room, length, longest, seed)
        });
    };
}
