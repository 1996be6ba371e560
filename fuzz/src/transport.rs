//! The files of the driver that read what a connection carries, with their private items.
#![allow(dead_code, unreachable_pub, reason = "the driver uses and exports more of them")]

#[path = "../../driver/net/src/transport/body.rs"]
pub(crate) mod body;
#[path = "../../driver/net/src/transport/nats/codec.rs"]
pub(crate) mod codec;
#[path = "../../driver/net/src/transport/frame.rs"]
pub(crate) mod frame;
