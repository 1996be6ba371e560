//! The envelope of all claims: a JWT that an nkey has signed. Upstream: `decoder.go` and `claims.go`.

use jetwake::Time;

use crate::algorithm::{Algorithm, is_post_quantum};
use crate::encoding;
use crate::json::{Document, Fields};
use crate::key::{KeyKind, PublicKey, SigningKey};
use crate::refusal::{Refusal, require};
use crate::validity::Validity;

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

/// The types of claims that a server reads.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ClaimType {
    Operator,
    Account,
    User,
    Activation,
    /// The response of a callout service.
    Response,
    /// An operator's request, which needs no type and no version.
    Generic,
}

impl ClaimType {
    /// The kinds of keys that can issue such claims. The second kind is valid, but is never trusted.
    const fn issuers(self) -> &'static [KeyKind] {
        match self {
            Self::Operator | Self::Generic => &[KeyKind::Operator],
            Self::Account => &[KeyKind::Operator, KeyKind::Account],
            Self::Activation => &[KeyKind::Account, KeyKind::Operator],
            Self::User | Self::Response => &[KeyKind::Account],
        }
    }

    /// Checks the type and the version that claims state.
    fn check(self, found: &str, version: i64, algorithm: Algorithm) -> Result<(), Refusal> {
        require(version <= VERSION, "its version is newer than 2")?;
        let expected = match self {
            Self::Operator => "operator",
            Self::Account => "account",
            Self::User => "user",
            Self::Activation => "activation",
            Self::Response => "authorization_response",
            Self::Generic => return Ok(()),
        };
        if found != expected {
            return Err(Refusal::quoting(&format!("expected the type {expected}, found"), found));
        }
        require(version >= 1, "it has no version")?;
        require(version == VERSION || self != Self::Response, "version: expected 2")?;
        require(
            version == VERSION || algorithm == Algorithm::Legacy,
            "alg: expected ed25519 in a JWT of version 1",
        )
    }
}

/// A well-formed JWT, whose signature is yet to be checked.
pub(crate) struct Unverified<'a> {
    token: Token,
    signed: &'a [u8],
    signature: Vec<u8>,
}

impl<'a> Unverified<'a> {
    pub(crate) fn parse(jwt: &'a [u8], expected: ClaimType) -> Result<Self, Refusal> {
        let [header, payload, signature] = split(jwt)?;
        let algorithm = Algorithm::of_header(parse_part(header)?.fields())?;
        let document = parse_part(payload)?;
        let claims = document.fields();
        let (found, version) = type_and_version(claims)?;
        expected.check(found, version, algorithm)?;
        let named = claims.text("iss")?;
        let issuer = expected.issuers().iter().find_map(|kind| PublicKey::parse(*kind, named));
        let issuer =
            issuer.ok_or_else(|| Refusal::new("iss: expected the public key of the right kind"))?;
        // Where these have no effect, nats-server still refuses a wrong type.
        for key in ["jti", "name", "sub", "aud"] {
            claims.text(key)?;
        }
        claims.object("nats")?.texts("tags")?;
        let issued_at = claims.integer("iat")?;
        let validity = Validity::read(claims)?;
        let token = Token { document, algorithm, issuer, version, issued_at, validity };
        if expected != ClaimType::Generic && version == 1 {
            token.claims().texts("tags")?;
            token.claims().text("issuer_account")?;
        }
        let signs_header = algorithm == Algorithm::Current || version == VERSION;
        let signed = if signs_header { &jwt[..header.len() + 1 + payload.len()] } else { payload };
        Ok(Self { token, signed, signature: decode_part(signature)? })
    }

    /// What the JWT states. Anyone may have written it.
    pub(crate) const fn stated(&self) -> &Token {
        &self.token
    }
}

/// The claims of a JWT, with a valid signature of their issuer unless an [`Unverified`] lends them. Whether that
/// issuer is trusted is yet to be checked.
pub(crate) struct Token {
    document: Document,
    pub(crate) algorithm: Algorithm,
    pub(crate) issuer: PublicKey,
    pub(crate) version: i64,
    pub(crate) issued_at: i64,
    pub(crate) validity: Validity,
}

impl Token {
    pub(crate) fn decode(jwt: impl AsRef<[u8]>, expected: ClaimType) -> Result<Self, Refusal> {
        let Unverified { token, signed, signature } = Unverified::parse(jwt.as_ref(), expected)?;
        require(token.issuer.has_signed(signed, &signature), "its signature is invalid")?;
        Ok(token)
    }

    pub(crate) const fn claims(&self) -> Fields<'_> {
        self.document.fields()
    }

    pub(crate) fn claim_type(&self) -> Result<&str, Refusal> {
        Ok(type_and_version(self.claims())?.0)
    }

    /// The object `nats` for the fields that version 2 has added, which version 1 ignores.
    pub(crate) fn added_fields(&self) -> Result<Fields<'_>, Refusal> {
        if self.version == 1 { Ok(Fields::NONE) } else { self.claims().object("nats") }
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

    /// Checks `public_key`, which may differ from the subject only for post-quantum keys.
    pub(crate) fn check_public_key(&self) -> Result<(), Refusal> {
        let key = self.added_fields()?.text("public_key")?;
        let is_subject = key == self.claims().text("sub")?;
        require(key.is_empty() || is_subject, "public_key: expected the key in sub, or none")
    }
}

/// Whether a text is a JWT whose header names a post-quantum algorithm.
pub(crate) fn has_post_quantum_header(jwt: &str) -> bool {
    let header = split(jwt.as_bytes()).and_then(|[header, ..]| parse_part(header));
    header.is_ok_and(|header| is_post_quantum(header.fields()))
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

/// The header, the claims and the signature.
fn split(jwt: &[u8]) -> Result<[&[u8]; 3], Refusal> {
    require(jwt.len() <= MAX_TOKEN, "it is larger than 1 MiB")?;
    let parts: Vec<_> = jwt.splitn(4, |byte| *byte == b'.').collect();
    parts.try_into().map_err(|_| Refusal::new("expected a JWT, which has three parts"))
}

fn parse_part(part: &[u8]) -> Result<Document, Refusal> {
    Document::parse(&decode_part(part)?)
}

fn decode_part(part: &[u8]) -> Result<Vec<u8>, Refusal> {
    encoding::decode(part).ok_or_else(|| Refusal::new("expected a JWT, found invalid base64"))
}
