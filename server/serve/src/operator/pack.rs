//! Takes the accounts of a hub that is a nats-server, which knows no [rounds](super::rounds).
//!
//! It responds to `CLAIMS.PACK` with a line `KEY|JWT` for each account, unless the request has their hash.
//! Upstream: `DirJWTStore` in `dirstore.go`.

use ring::digest::{SHA256, digest};

/// The XOR of the SHA-256 of each JWT.
type Hash = [u8; 32];

/// The hub's accounts, as far as this server has had them. A wrong hash only makes the hub send all again.
#[derive(Default)]
pub(super) struct Pack {
    /// That of the last response.
    hash: Hash,
    /// The round in which that response has come.
    round: String,
}

impl Pack {
    pub(super) const fn hash(&self) -> &Hash {
        &self.hash
    }

    /// Notes a JWT that this server has taken in a round.
    pub(super) fn note(&mut self, round: &str, jwt: &str) {
        if self.round != round {
            *self = Self { hash: Hash::default(), round: round.into() };
        }
        let own = digest(&SHA256, jwt.as_bytes());
        self.hash.iter_mut().zip(own.as_ref()).for_each(|(sum, byte)| *sum ^= byte);
    }
}
