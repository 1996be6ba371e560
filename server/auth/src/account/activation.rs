//! The JWT by which an exporter admits one importer. Upstream: `activation_claims.go`.

use jetwake::Time;
use jetwake_router::SharingKind;

use super::syntax::{contains, kind, subject};
use super::{Account, Revocations};
use crate::algorithm::Algorithm;
use crate::json::Fields;
use crate::key::PublicKey;
use crate::refusal::{Refusal, require};
use crate::times::check_window_types;
use crate::token::{ClaimType, Token};
use crate::validity::Validity;

/// An activation that fits its import. Whether the exporter still honours it is yet to be checked.
#[derive(Debug)]
pub(super) struct Activation {
    pub(super) algorithm: Algorithm,
    issuer: PublicKey,
    issued_at: i64,
    pub(super) validity: Validity,
}

/// The import that an activation must be for.
pub(super) struct Wanted<'a> {
    pub(super) importer: &'a str,
    pub(super) exporter: &'a str,
    pub(super) kind: SharingKind,
    pub(super) subject: &'a str,
}

impl Activation {
    pub(super) fn decode(jwt: &str, wanted: &Wanted<'_>) -> Result<Self, Refusal> {
        let token = Token::decode(jwt, ClaimType::Activation)?;
        let (claims, nats) = (token.claims(), token.claims().object("nats")?);
        if token.version == 1 {
            check_old_limits(nats)?;
        }
        let account = token.issuer_account()?.unwrap_or(token.issuer);
        require(account.to_string() == wanted.exporter, "the exporter has not issued it")?;
        require(claims.text("sub")? == wanted.importer, "sub: it is for another account")?;
        let found = kind(nats, if token.version == 1 { "type" } else { "kind" })?;
        require(found == wanted.kind, "it is for another type of import")?;
        require(
            contains(subject(nats, "subject")?, wanted.subject),
            "subject: it does not cover the import",
        )?;
        Ok(Self {
            algorithm: token.algorithm,
            issuer: token.issuer,
            issued_at: token.issued_at,
            validity: token.validity,
        })
    }

    /// Checks it against the exporter's present claims. `is_strict` is that of the exporter's operator.
    pub(super) fn check(
        &self,
        now: Time,
        importer: &str,
        (exporter, is_strict): (&Account, bool),
        revocations: &Revocations,
    ) -> Result<(), Refusal> {
        let signed = exporter.check_unscoped(self.issuer, is_strict);
        signed.map_err(|cause| cause.within("its activation"))?;
        require(self.validity.includes(now), "its activation has expired, or is not yet valid")?;
        require(!revocations.cover(importer, self.issued_at), "its activation is revoked")
    }
}

/// The limits of version 1 have no effect, but nats-server refuses a wrong type.
fn check_old_limits(nats: Fields<'_>) -> Result<(), Refusal> {
    nats.integer("max")?;
    nats.integer("payload")?;
    nats.text("src")?;
    check_window_types(nats)
}
