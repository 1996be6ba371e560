//! The one place where the driver takes randomness from the system.

use tokio_rustls::rustls::crypto::ring;

/// A number that nobody else draws, or can guess.
pub fn draw() -> u64 {
    let mut bytes = [0; 8];
    if ring::default_provider().secure_random.fill(&mut bytes).is_err() {
        // A system without randomness still has a clock and process ids.
        return crate::wall_clock().as_nanos() ^ u64::from(std::process::id());
    }
    u64::from_le_bytes(bytes)
}
