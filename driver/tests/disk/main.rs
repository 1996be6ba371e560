//! The disk of a node, on real files.

mod encryption;
mod faults;
mod format_3;
mod full_start;
mod groups;
mod log;
mod parts;
mod rig;
mod served;
mod starts;
mod store;
mod streams;
#[path = "../support/mod.rs"]
mod support;
