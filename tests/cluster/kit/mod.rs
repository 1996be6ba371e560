//! What an embedder builds on: the state machine adapter, the in-memory disk, the conformance
//! suite, simulations of an application, and the examples.

mod adapter;
mod conformance;
mod examples;
mod sessions;
mod simulation;
