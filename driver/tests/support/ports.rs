//! Ports for clusters that run at the same time, in this process or another one.
//!
//! A killed server restarts on the same port. The ports are therefore below the ephemeral range,
//! where an outgoing connection could take one in the meantime.

use std::net::TcpListener;
use std::sync::atomic::{AtomicU32, Ordering};

/// The first port, the number of blocks, and the number of ports in a block.
const FIRST: u32 = 10_000;
const BLOCKS: u32 = 1_400;
const BLOCK: u16 = 16;

/// Ports that belong to one cluster until this is dropped.
pub(crate) struct Ports {
    first: u16,
    /// Listening on the first port reserves the whole block.
    _claim: TcpListener,
}

impl Ports {
    pub(crate) fn claim() -> Self {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        for _ in 0..BLOCKS {
            // A new block each time, since clients of an earlier cluster may still reconnect.
            let block = (std::process::id() + NEXT.fetch_add(1, Ordering::Relaxed)) % BLOCKS;
            let first = (FIRST + block * u32::from(BLOCK)) as u16;
            let bind = |port| TcpListener::bind(("127.0.0.1", port));
            if let Ok(_claim) = bind(first)
                && (first + 1..first + BLOCK).all(|port| bind(port).is_ok())
            {
                return Self { first, _claim };
            }
        }
        panic!("no {BLOCK} free ports");
    }

    /// The loopback address with one of the 15 ports, counted from 0.
    pub(crate) fn address(&self, index: usize) -> String {
        assert!(index + 1 < usize::from(BLOCK), "no port {index}");
        format!("127.0.0.1:{}", self.first + 1 + index as u16)
    }
}
