//! Memory use, measured by a counting allocator.

mod catchup_scale;
#[path = "../support/cluster.rs"]
mod cluster;
#[path = "../golden/formats.rs"]
mod formats;
#[path = "../golden/mod.rs"]
mod golden;
mod index;
mod large_state;
mod ledger;
mod pages;
mod wire;
mod wire_json;
