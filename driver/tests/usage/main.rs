//! The program and the library as their users see them, with one node or none.

mod client;
mod conformance;
mod decode;
mod demo;
mod embedding_guide;
mod program;
mod replay;
mod sim;
#[path = "../support/mod.rs"]
mod support;
mod transport;
