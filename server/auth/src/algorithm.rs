//! The signature algorithm that a JWT's header names, and those that a server allows. Upstream: `header.go`,
//! and `expandAllowedAlgorithms` in `jwt.go`.

use crate::json::Fields;
use crate::refusal::{Refusal, require};

/// The names of ML-DSA, in which case matters.
const POST_QUANTUM: [&str; 3] = ["ML-DSA-44", "ML-DSA-65", "ML-DSA-87"];

/// One of the two names of Ed25519.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Algorithm {
    /// `ed25519`, which claims of version 1 need.
    Legacy,
    /// `ed25519-nkey`.
    Current,
}

impl Algorithm {
    fn named(name: &str) -> Option<Self> {
        match &*name.to_lowercase() {
            "ed25519" => Some(Self::Legacy),
            "ed25519-nkey" => Some(Self::Current),
            _ => None,
        }
    }

    /// Checks a header. Unlike the keys of claims, its keys match only in lower case.
    pub(crate) fn of_header(header: Fields<'_>) -> Result<Self, Refusal> {
        require(header.exact("crit").is_none(), "crit: no critical header is supported")?;
        let is_encoded = header.exact("b64").is_none_or(Fields::is_true);
        require(is_encoded, "b64: expected true")?;
        require(header.exact_text("typ").eq_ignore_ascii_case("JWT"), "typ: expected JWT")?;
        require(
            !is_post_quantum(header),
            "alg: post-quantum keys are not supported: create a new operator with `nsc add operator --alg ed25519`",
        )?;
        let name = header.exact_text("alg");
        Self::named(name).ok_or_else(|| Refusal::quoting("alg: expected ed25519-nkey, found", name))
    }
}

pub(crate) fn is_post_quantum(header: Fields<'_>) -> bool {
    POST_QUANTUM.contains(&header.exact_text("alg"))
}

/// The setting `allowed_algorithms`. The default allows both names of Ed25519.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AllowedAlgorithms {
    refuses_legacy: bool,
    names_post_quantum: bool,
}

impl AllowedAlgorithms {
    /// Reads the names in the setting. `ed25519` includes `ed25519-nkey`.
    ///
    /// # Errors
    /// A name is unknown, or none is a name of Ed25519.
    pub fn from_names(names: &[String]) -> Result<Self, Refusal> {
        let mut known = Vec::new();
        let mut names_post_quantum = false;
        for name in names {
            match Algorithm::named(name) {
                Some(algorithm) => known.push(algorithm),
                None if POST_QUANTUM.contains(&&**name) => names_post_quantum = true,
                None => {
                    let others = POST_QUANTUM.join(", ");
                    let cause = format!("expected one of ed25519, ed25519-nkey, {others}, found");
                    return Err(Refusal::quoting(&cause, name));
                }
            }
        }
        require(!known.is_empty(), "expected ed25519 among them: jetwake supports no other")?;
        Ok(Self { refuses_legacy: !known.contains(&Algorithm::Legacy), names_post_quantum })
    }

    /// Whether the setting names a post-quantum algorithm, whose keys are still refused.
    pub const fn names_post_quantum(self) -> bool {
        self.names_post_quantum
    }

    pub(crate) fn check(self, algorithm: Algorithm) -> Result<(), Refusal> {
        require(
            algorithm == Algorithm::Current || !self.refuses_legacy,
            "alg: ed25519 is not among allowed_algorithms: add it there, or issue the JWT again",
        )
    }
}
