//! The program and the library as their users meet them, with one node or none.

mod client;
mod conformance;
mod decode;
mod demo;
#[path = "../ports/mod.rs"]
mod ports;
mod program;
mod replay;
mod sim;
mod transport;
