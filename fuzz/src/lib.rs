//! What the fuzz targets check.
//!
//! [`checks`], [`frames`] and [`nats`] take bytes as somebody else wrote them; [`structured`] makes values of
//! them first. [`documents`] helps the fuzzer to inputs that are JSON.

pub mod checks;
pub mod documents;
pub mod frames;
pub mod nats;
pub mod structured;
mod transport;
