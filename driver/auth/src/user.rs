//! A user's JWT: the conditions of a login, and the rights that it gives. Upstream: `user_claims.go`.

use std::time::Duration;

use jetwake::Time;
use jetwake_router::Permissions;

use crate::applicant::Applicant;
use crate::json::Fields;
use crate::key::{KeyKind, PublicKey};
use crate::networks::check_source;
use crate::permissions;
use crate::refusal::{Refusal, require};
use crate::times::{Zone, check_times};
use crate::token::Token;

const NO_LIMIT: i64 = -1;

/// The rights of an admitted client.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Grant {
    /// The user's name, or empty if the claims have none.
    pub name: String,
    /// The name of the user's account. The driver must check that it exists.
    pub account: String,
    /// The subjects that the user may use.
    pub permissions: Permissions,
    /// Maximum subscriptions of the connection. Zero allows no connection either.
    pub max_subscriptions: usize,
    /// Maximum bytes of a message's header and payload.
    pub max_payload: usize,
    /// The time after which the connection must end, if any. It may be zero.
    pub lifetime: Option<Duration>,
}

/// The claims about a user, with a valid signature.
pub(crate) struct UserClaims(Token);

impl UserClaims {
    pub(crate) fn decode(token: &str) -> Result<Self, Refusal> {
        let token = Token::decode(token.as_bytes(), "user", KeyKind::Account)?;
        require(token.version >= 1, "it has no version")?;
        Ok(Self(token))
    }

    pub(crate) const fn issuer(&self) -> PublicKey {
        self.0.issuer
    }

    /// The user's public key.
    pub(crate) fn subject(&self) -> Result<&str, Refusal> {
        self.0.claims().text("sub")
    }

    pub(crate) fn audience(&self) -> Result<&str, Refusal> {
        self.0.claims().text("aud")
    }

    /// The account of which the issuer is a signing key, or empty.
    pub(crate) fn issuer_account(&self) -> Result<&str, Refusal> {
        let claims = self.0.claims();
        if self.0.version == 1 { claims } else { claims.object("nats")? }.text("issuer_account")
    }

    /// Checks the conditions of the claims. The caller must trust their issuer for this account.
    pub(crate) fn admit(
        &self,
        now: Time,
        local: &Zone,
        applicant: &Applicant,
        account: &str,
    ) -> Result<Grant, Refusal> {
        let (claims, user) = (self.0.claims(), self.0.claims().object("nats")?);
        let until_expiry = self.0.check_validity(now)?;
        let until_closing = check_times(user, now, local)?;
        check_source(user, applicant.host)?;
        // These have no effect, but nats-server refuses a wrong type.
        user.boolean("bearer_token")?;
        user.integer("data")?;
        if self.0.version == 1 {
            user.integer("max")?;
            claims.texts("tags")?;
        } else {
            require(!user.boolean("proxy_required")?, "proxy_required: no proxy is trusted")?;
            check_connection_type(user, applicant)?;
        }
        Ok(Grant {
            name: claims.text("name")?.into(),
            account: account.into(),
            permissions: permissions::read(user)?,
            max_subscriptions: self.limit(user, "subs")?,
            max_payload: self.limit(user, "payload")?,
            lifetime: until_expiry.into_iter().chain(until_closing).min(),
        })
    }

    /// An absent limit is zero, except in version 1.
    fn limit(&self, user: Fields<'_>, key: &str) -> Result<usize, Refusal> {
        let is_unset = self.0.version == 1 && !user.has(key);
        Ok(match if is_unset { NO_LIMIT } else { user.integer(key)? } {
            NO_LIMIT => usize::MAX,
            limit => limit.max(0).try_into().unwrap_or(usize::MAX),
        })
    }
}

fn check_connection_type(user: Fields<'_>, applicant: &Applicant) -> Result<(), Refusal> {
    let own = if applicant.is_websocket { "WEBSOCKET" } else { "STANDARD" };
    let types = user.texts("allowed_connection_types")?;
    let is_allowed = types.is_empty() || types.iter().any(|name| name.eq_ignore_ascii_case(own));
    require(is_allowed, &format!("allowed_connection_types: {own} is not among them"))
}
