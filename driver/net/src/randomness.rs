//! The driver's only source of system randomness.

/// Returns an unpredictable random number.
pub fn draw() -> u64 {
    let mut bytes = [0; 8];
    if crate::crypto::provider().secure_random.fill(&mut bytes).is_err() {
        // Fall back to the clock and the process ID.
        return crate::wall_clock().as_nanos() ^ u64::from(std::process::id());
    }
    u64::from_le_bytes(bytes)
}
