//! The keys of NATS and their text form. `jetwake-net` logs in with them, and `jetwake-auth` verifies logins.
//!
//! This crate has no API for other programs. Upstream: `strkey.go` in `nats-io/nkeys`.

#[doc(hidden)]
pub mod internals;
mod pair;
mod text;
