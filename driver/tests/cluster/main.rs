//! Real servers, operated as a user would: killed leaders, damaged disks, and a fourth server.

mod access;
mod cli;
mod configured;
mod damage;
mod embedded;
mod joins;
mod kills;
mod meta;
mod monitoring;
mod rig;
mod service_examples;
mod services;
mod settings;
#[path = "../support/mod.rs"]
mod support;
mod upgrade;
