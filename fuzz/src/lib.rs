//! What the fuzz targets check.
//!
//! [`checks`] covers the core with raw bytes, and [`structured`] with generated values. [`documents`]
//! mutates JSON. The other modules cover the drivers and tools, with the feature `driver`. The
//! checks that run their nodes in the simulator need the feature `simulator`.
//! `decoders.txt` names each decoder's target.
#![deny(missing_docs)]

pub mod checks;
#[cfg(feature = "driver")]
pub mod claims;
#[cfg(feature = "driver")]
pub mod conf;
pub mod documents;
#[cfg(feature = "driver")]
pub mod driver;
#[cfg(feature = "driver")]
pub mod format_2;
#[cfg(feature = "driver")]
pub mod frames;
#[cfg(feature = "driver")]
pub mod leaves;
#[cfg(feature = "driver")]
pub mod listener;
#[cfg(feature = "driver")]
pub mod nats;
#[cfg(feature = "driver")]
pub mod nats_store;
#[cfg(feature = "driver")]
pub mod operator;
#[cfg(feature = "driver")]
pub mod router;
pub mod structured;
#[cfg(feature = "driver")]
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
