//! An operator's request to delete accounts. Upstream: `validateDeleteClaim` in `accounts.go`.

use jetwake::Time;

use crate::algorithm::Algorithm;
use crate::json::Fields;
use crate::key::{KeyKind, PublicKey};
use crate::refusal::{Refusal, require};
use crate::token::{ClaimType, Token, Unverified};
use crate::trust::Trust;
use crate::validity::Validity;

/// The types that a request cannot have, so that no claims with another purpose delete an account.
const OTHER_TYPES: [&str; 8] = [
    "operator",
    "account",
    "user",
    "activation",
    "authorization_request",
    "authorization_response",
    "cluster",
    "server",
];

/// A request to delete accounts, with a valid signature. Whether its issuer is trusted is yet to be checked.
#[derive(Debug)]
pub(crate) struct DeleteRequest {
    algorithm: Algorithm,
    issuer: PublicKey,
    pub(crate) issued_at: i64,
    validity: Validity,
    pub(crate) accounts: Vec<PublicKey>,
}

impl DeleteRequest {
    pub(crate) fn decode(jwt: &str) -> Result<Self, Refusal> {
        let token = Token::decode(jwt, ClaimType::Generic)?;
        let (claims, nats) = (token.claims(), token.claims().object("nats")?);
        require(claims.text("sub")? == token.issuer.to_string(), "not self signed")?;
        let accounts = nats.exact("accounts").and_then(Fields::as_texts);
        let accounts =
            accounts.ok_or_else(|| Refusal::new("malformed request: expected accounts"))?;
        let is_generic = !OTHER_TYPES.contains(&token.claim_type()?);
        require(is_generic, "malformed request: type: expected generic, or none")?;
        let account =
            |text| PublicKey::of_field("malformed request: accounts", KeyKind::Account, text);
        Ok(Self {
            algorithm: token.algorithm,
            issuer: token.issuer,
            issued_at: token.issued_at,
            validity: token.validity.without_negative_expiry(),
            accounts: accounts.into_iter().map(account).collect::<Result<_, _>>()?,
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
        trust.check_in_force(now, request.issuer, request.algorithm)?;
        let names_system = trust.system_account.is_some_and(|key| request.accounts.contains(&key));
        require(!names_system, "not allowed to delete system account")?;
        require(request.validity.has_begun(now), "nbf: the request is not yet valid")?;
        Ok(request)
    }

    /// The `iat` of a request, or zero. Its signature is not checked, because that is costly.
    pub(crate) fn stated_issue(jwt: &str) -> i64 {
        let request = Unverified::parse(jwt.as_bytes(), ClaimType::Generic);
        request.map_or(0, |request| request.stated().issued_at)
    }
}
