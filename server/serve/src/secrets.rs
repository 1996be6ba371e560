//! Verifies passwords, tokens and signatures, without occupying a thread that serves clients.

use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard, PoisonError};

use jetwake_auth::internals::{KeyKind, PublicKey};
use ring::digest::{SHA256, digest};
use tokio::sync::Semaphore;

use crate::aside;

/// Maximum bcrypt checks at once in this process. Each occupies a processor.
static HASHING: Semaphore = Semaphore::const_new(2);
/// bcrypt ignores the rest of a longer secret.
const MAX_HASHED: usize = 72;

/// What a client must prove to become a user.
pub(crate) enum Claim {
    Nothing,
    /// That it has given the secret, which may be a bcrypt hash.
    Secret {
        secret: String,
        given: String,
    },
    /// That it has signed the nonce with the key.
    Signature {
        key: String,
        nonce: String,
        signature: String,
    },
}

/// The digests of the secrets that have matched a bcrypt hash, each taken together with that hash.
/// Further logins and reloads then need not compute it.
#[derive(Default)]
pub(crate) struct Verified(Mutex<BTreeSet<Vec<u8>>>);

impl Verified {
    fn digests(&self) -> MutexGuard<'_, BTreeSet<Vec<u8>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

pub(crate) fn is_bcrypt(secret: &str) -> bool {
    ["$2a$", "$2b$", "$2x$", "$2y$"].iter().any(|prefix| secret.starts_with(prefix))
}

fn hashed_part(given: &str) -> &[u8] {
    &given.as_bytes()[..given.len().min(MAX_HASHED)]
}

fn pair(hash: &str, given: &str) -> Vec<u8> {
    digest(&SHA256, &[hash.as_bytes(), b" ", hashed_part(given)].concat()).as_ref().to_vec()
}

impl Claim {
    /// The key that is to have signed, if any.
    pub(crate) fn key(&self) -> Option<Box<str>> {
        if let Self::Signature { key, .. } = self { Some(key[..].into()) } else { None }
    }

    /// Whether the claim holds, if that takes no long computation. `signed` is the key whose
    /// signature the connection has proven before.
    pub(crate) fn check_quickly(&self, verified: &Verified, signed: Option<&str>) -> Option<bool> {
        match self {
            Self::Nothing => Some(true),
            Self::Secret { secret, given } if is_bcrypt(secret) => {
                verified.digests().contains(&pair(secret, given)).then_some(true)
            }
            Self::Secret { secret, given } => {
                // The time that a comparison of digests takes reveals nothing about the secret.
                let [secret, given] = [secret, given].map(|text| digest(&SHA256, text.as_bytes()));
                Some(secret.as_ref() == given.as_ref())
            }
            Self::Signature { key, .. } => (signed == Some(key)).then_some(true),
        }
    }

    /// Whether the claim holds.
    pub(crate) async fn check(self, verified: &Verified) -> bool {
        let turn = match self {
            Self::Secret { .. } => HASHING.acquire().await.ok(),
            _ => None,
        };
        match (self.check_quickly(verified, None), self) {
            (None, Self::Secret { secret, given }) => {
                let pair = pair(&secret, &given);
                let verify = move || (bcrypt::verify(hashed_part(&given), &secret), drop(turn)).0;
                let matches = matches!(tokio::task::spawn_blocking(verify).await, Ok(Ok(true)));
                verified.digests().extend(matches.then_some(pair));
                matches
            }
            (None, Self::Signature { key, nonce, signature }) => {
                aside::compute(move || is_signed(&key, &nonce, &signature)).await.unwrap_or(false)
            }
            (known, _) => known == Some(true),
        }
    }
}

fn is_signed(nkey: &str, nonce: &str, signature: &str) -> bool {
    PublicKey::parse(KeyKind::User, nkey).is_some_and(|key| key.has_signed_nonce(nonce, signature))
}
