//! The envelope of all claims: a JWT that an nkey has signed. Upstream: `decoder.go` and `claims.go`.

use std::time::Duration;

use jetwake::Time;

use crate::encoding;
use crate::json::{Document, Fields};
use crate::key::{KeyKind, PublicKey, SigningKey};
use crate::refusal::{Refusal, require};

/// Maximum bytes of a token, as in nats-server.
pub(crate) const MAX_TOKEN: usize = 1 << 20;
/// The newest version of claims.
pub(crate) const VERSION: i64 = 2;
const HEADER: &str = r#"{"typ":"JWT","alg":"ed25519-nkey"}"#;

pub(crate) fn unix_seconds(time: Time) -> i64 {
    time.as_timestamp() / 1_000_000_000
}

impl SigningKey {
    /// Signs the JSON of claims, and returns their JWT.
    pub fn issue(&self, claims: &[u8]) -> String {
        let signed = format!("{}.{}", encoding::encode(HEADER), encoding::encode(claims));
        format!("{signed}.{}", encoding::encode(self.pair.sign(signed.as_bytes())))
    }
}

/// Claims with a valid signature of their issuer. Whether that issuer is trusted is yet to be checked.
pub(crate) struct Token {
    document: Document,
    pub(crate) issuer: PublicKey,
    pub(crate) version: i64,
    pub(crate) issued_at: i64,
    pub(crate) validity: Validity,
}

/// The `nbf` and `exp` of claims, in seconds. Zero is no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Validity {
    not_before: i64,
    expires: i64,
}

impl Validity {
    /// The rule for accounts and activations, which end at the start of their last second.
    pub(crate) fn includes(self, now: Time) -> bool {
        self.has_begun(now) && (self.expires == 0 || unix_seconds(now) < self.expires)
    }

    pub(crate) fn has_begun(self, now: Time) -> bool {
        self.not_before <= unix_seconds(now)
    }

    /// In the claims of an operator and in its requests, a negative `exp` is no limit.
    pub(crate) fn without_negative_expiry(self) -> Self {
        Self { expires: self.expires.max(0), ..self }
    }

    /// The next time at which [`includes`](Self::includes) may change.
    pub(crate) fn next_change(self, now: Time) -> Option<Time> {
        let later =
            [self.not_before, self.expires].into_iter().filter(|at| *at > unix_seconds(now));
        let nanos = u64::try_from(later.min()?).ok()?.checked_mul(1_000_000_000)?;
        Some(Time::ZERO + Duration::from_nanos(nanos))
    }
}

impl Token {
    /// Reads claims of the type `expected`, or of any if that is empty. A key of the kind `signer` must
    /// have issued them.
    pub(crate) fn decode(token: &[u8], expected: &str, signer: KeyKind) -> Result<Self, Refusal> {
        require(token.len() <= MAX_TOKEN, "it is larger than 1 MiB")?;
        let parts: Vec<_> = token.splitn(4, |byte| *byte == b'.').collect();
        let [header, payload, signature] = parts[..] else {
            return Err(Refusal::new("expected a JWT, which has three parts"));
        };
        check_header(Document::parse(&decode_part(header)?)?.fields())?;
        let document = Document::parse(&decode_part(payload)?)?;
        let (claims, nats) = (document.fields(), document.fields().object("nats")?);
        let (found, version) = type_and_version(claims)?;
        if found != expected && !expected.is_empty() {
            return Err(Refusal::quoting(&format!("expected the type {expected}, found"), found));
        }
        require(version <= VERSION, "its version is newer than 2")?;
        // Version 1 does not sign the header.
        let signed = if version < 2 { payload } else { &token[..header.len() + 1 + payload.len()] };
        let issuer = PublicKey::parse(signer, claims.text("iss")?)
            .ok_or_else(|| Refusal::new("iss: expected the public key of the right kind"))?;
        require(issuer.has_signed(signed, &decode_part(signature)?), "its signature is invalid")?;
        // Where these have no effect, nats-server still refuses a wrong type.
        for key in ["jti", "name", "sub", "aud"] {
            claims.text(key)?;
        }
        nats.texts("tags")?;
        let issued_at = claims.integer("iat")?;
        let validity =
            Validity { not_before: claims.integer("nbf")?, expires: claims.integer("exp")? };
        Ok(Self { document, issuer, version, issued_at, validity })
    }

    /// Whether a text is a JWT that states this type. Nothing else is checked, not even its signature.
    pub(crate) fn states_type(token: &str, expected: &str) -> bool {
        let read = || -> Result<bool, Refusal> {
            require(token.len() <= MAX_TOKEN, "it is larger than 1 MiB")?;
            let payload = token.split('.').nth(1).unwrap_or_default();
            let document = Document::parse(&decode_part(payload.as_bytes())?)?;
            Ok(type_and_version(document.fields())?.0 == expected)
        };
        read().unwrap_or(false)
    }

    /// The `iat` that a JWT states. Nothing else is checked, not even its signature.
    pub(crate) fn stated_issue(token: &str) -> Result<i64, Refusal> {
        let payload = token.split('.').nth(1).unwrap_or_default();
        Document::parse(&decode_part(payload.as_bytes())?)?.fields().integer("iat")
    }

    /// Like [`decode`](Self::decode), for the claims that have a version.
    pub(crate) fn decode_versioned(
        token: &str,
        expected: &str,
        signer: KeyKind,
    ) -> Result<Self, Refusal> {
        let token = Self::decode(token.as_bytes(), expected, signer)?;
        require(token.version >= 1, "it has no version")?;
        Ok(token)
    }

    pub(crate) const fn claims(&self) -> Fields<'_> {
        self.document.fields()
    }

    /// The object with `tags` and `issuer_account`, which version 2 has moved into `nats`.
    fn moved_fields(&self) -> Result<Fields<'_>, Refusal> {
        if self.version == 1 { Ok(self.claims()) } else { self.claims().object("nats") }
    }

    pub(crate) fn tags(&self) -> Result<Vec<String>, Refusal> {
        Ok(self.moved_fields()?.texts("tags")?.into_iter().map(String::from).collect())
    }

    /// The account of which the issuer claims to be a signing key, if any.
    pub(crate) fn issuer_account(&self) -> Result<Option<PublicKey>, Refusal> {
        let text =
            Some(self.moved_fields()?.text("issuer_account")?).filter(|text| !text.is_empty());
        text.map(|text| PublicKey::of_field("issuer_account", KeyKind::Account, text)).transpose()
    }

    /// Checks `nbf` and `exp`. Returns the time until the claims expire, if they do.
    pub(crate) fn check_validity(&self, now: Time) -> Result<Option<Duration>, Refusal> {
        let (Validity { not_before, expires }, now) = (self.validity, unix_seconds(now));
        require(expires <= 0 || now <= expires, "it has expired")?;
        require(not_before <= now, "it is not yet valid")?;
        let seconds = expires.saturating_sub(now).try_into().unwrap_or(0);
        Ok((expires != 0).then_some(Duration::from_secs(seconds)))
    }
}

fn type_and_version(claims: Fields<'_>) -> Result<(&str, i64), Refusal> {
    let nats = claims.object("nats")?;
    let current = (nats.text("type")?, nats.integer("version")?);
    // Version 1 has its type at the top.
    Ok(match claims.text("type")? {
        "" => current,
        found => (found, 1),
    })
}

fn check_header(header: Fields<'_>) -> Result<(), Refusal> {
    require(header.text("typ")?.eq_ignore_ascii_case("JWT"), "typ: expected JWT")?;
    let algorithm = header.text("alg")?;
    match &*algorithm.to_ascii_lowercase() {
        "ed25519" | "ed25519-nkey" => Ok(()),
        other if other.starts_with("ml-dsa") => Err(Refusal::new(
            "alg: post-quantum keys are not supported: create a new operator with `nsc add operator --alg ed25519`",
        )),
        _ => Err(Refusal::quoting("alg: expected ed25519-nkey, found", algorithm)),
    }
}

fn decode_part(part: &[u8]) -> Result<Vec<u8>, Refusal> {
    encoding::decode(part).ok_or_else(|| Refusal::new("expected a JWT, found invalid base64"))
}
