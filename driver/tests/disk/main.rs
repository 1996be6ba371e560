//! The disk of a node, on real files.

mod faults;
mod files;
mod groups;
mod log;
mod parts;
mod rig;
mod starts;
mod store;
mod streams;
