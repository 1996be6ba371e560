//! An operator's request to delete accounts. Upstream: `validateDeleteClaim` in `accounts.go`.

use jetwake::Time;

use crate::key::{KeyKind, PublicKey};
use crate::refusal::{Refusal, require};
use crate::token::{Token, Validity};
use crate::trust::Trust;

/// A request to delete accounts, with a valid signature. Whether its issuer is trusted is yet to be checked.
#[derive(Debug)]
pub(crate) struct DeleteRequest {
    issuer: PublicKey,
    pub(crate) issued_at: i64,
    validity: Validity,
    pub(crate) accounts: Vec<PublicKey>,
}

impl DeleteRequest {
    pub(crate) fn decode(jwt: &str) -> Result<Self, Refusal> {
        let token = Token::decode(jwt.as_bytes(), "", KeyKind::Operator)?;
        let (claims, nats) = (token.claims(), token.claims().object("nats")?);
        require(claims.text("sub")? == token.issuer.to_string(), "not self signed")?;
        require(nats.has("accounts"), "malformed request: expected accounts")?;
        let account =
            |text| PublicKey::of_field("malformed request: accounts", KeyKind::Account, text);
        Ok(Self {
            issuer: token.issuer,
            issued_at: token.issued_at,
            validity: token.validity.without_negative_expiry(),
            accounts: nats.texts("accounts")?.into_iter().map(account).collect::<Result<_, _>>()?,
        })
    }

    /// Reads a request that a client has sent at this time.
    pub(crate) fn from_client(jwt: &str, trust: &Trust, now: Time) -> Result<Self, Refusal> {
        let request = Self::from_record(jwt, trust, now)?;
        require(request.validity.includes(now), "exp: the request has expired: sign a new one")?;
        Ok(request)
    }

    /// Reads the request in the record of a deletion. It may have expired since the deletion.
    pub(crate) fn from_record(jwt: &str, trust: &Trust, now: Time) -> Result<Self, Refusal> {
        let request = Self::decode(jwt)?;
        require(trust.operator_of(request.issuer).is_some(), "not trusted")?;
        let names_system = trust.system_account.is_some_and(|key| request.accounts.contains(&key));
        require(!names_system, "not allowed to delete system account")?;
        require(request.validity.has_begun(now), "nbf: the request is not yet valid")?;
        Ok(request)
    }

    /// The `iat` of a request, or zero. Its signature is not checked, because that is costly.
    pub(crate) fn stated_issue(jwt: &str) -> i64 {
        Token::stated_issue(jwt).unwrap_or(0)
    }
}
