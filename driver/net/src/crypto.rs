//! The cryptography under every TLS connection.

use tokio_rustls::rustls::crypto::{CryptoProvider, ring};

/// Returns the algorithms of *ring*.
///
/// rustls deprecates them because they have no post-quantum key exchange. Its other provider, AWS-LC,
/// would add a large C library to every build.
#[expect(deprecated)]
pub fn provider() -> CryptoProvider {
    ring::default_provider()
}
