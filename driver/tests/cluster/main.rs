//! Three real nodes, run and asked as a user would: kills of leaders, disks that go bad, and a fourth that joins.

mod access;
mod cli;
mod damage;
mod embedded;
mod joins;
mod kills;
mod meta;
mod monitoring;
#[path = "../ports/mod.rs"]
mod ports;
mod rig;
mod safety;
mod settings;
mod upgrade;
