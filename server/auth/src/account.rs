//! An account's JWT. Upstream: `account_claims.go`.
//!
//! Invariant: only claims that nats-server finds valid are decoded, apart from their time and their issuer.

mod activation;
mod info;
mod limits;
mod revocations;
mod signers;
mod subjects;
mod syntax;

use std::sync::Arc;

use jetwake::Time;
use jetwake_router::Permissions;
use ring::digest::{SHA256, digest};

use self::info::check_info;
pub use self::limits::JetStreamLimits;
pub(crate) use self::limits::Limits;
pub(crate) use self::revocations::Revocations;
pub(crate) use self::signers::{Scope, Signers};
pub use self::subjects::AccountHashes;
pub(crate) use self::subjects::Subjects;
use crate::algorithm::Algorithm;
use crate::json::Fields;
use crate::key::{KeyKind, PublicKey};
use crate::permissions::Stated;
use crate::refusal::{Refusal, require};
use crate::settings::{ANY_ACCOUNT, CalloutSettings};
use crate::token::{ClaimType, Token};
use crate::validity::Validity;

/// The claims about an account, with a valid signature. Whether its issuer is trusted is yet to be checked.
#[derive(Debug)]
pub struct Account {
    pub(crate) key: PublicKey,
    pub(crate) algorithm: Algorithm,
    pub(crate) issuer: PublicKey,
    pub(crate) issued_at: i64,
    pub(crate) validity: Validity,
    /// The start of the JWT's SHA-256.
    pub(crate) digest: u128,
    pub(crate) name: Box<str>,
    pub(crate) tags: Box<[String]>,
    pub(crate) limits: Limits,
    pub(crate) signers: Signers,
    /// Whether only its signing keys may sign.
    is_strict: bool,
    pub(crate) revocations: Revocations,
    pub(crate) default_permissions: Option<Box<Permissions>>,
    pub(crate) subjects: Option<Box<Subjects>>,
    callout: Option<Arc<CalloutSettings>>,
    has_trace: bool,
}

pub(crate) fn digest_of(jwt: &str) -> u128 {
    let hash = digest(&SHA256, jwt.as_bytes());
    hash.as_ref().first_chunk().copied().map_or(0, u128::from_le_bytes)
}

impl Account {
    /// Reads an account's JWT.
    ///
    /// # Errors
    /// Its signature or one of its claims is invalid.
    pub fn decode(jwt: &str) -> Result<Self, Refusal> {
        let token = Token::decode(jwt, ClaimType::Account)?;
        token.check_public_key()?;
        let (claims, nats) = (token.claims(), token.claims().object("nats")?);
        let key = PublicKey::of_field("sub", KeyKind::Account, claims.text("sub")?)?;
        let added = token.added_fields()?;
        if token.version == 1 {
            // It has no scopes.
            nats.texts("signing_keys")?;
        }
        check_info(added)?;
        let traffic = added.text("cluster_traffic")?;
        require(
            ["", "system", "owner"].contains(&traffic),
            "cluster_traffic: expected system or owner",
        )?;
        let (signers, is_strict) =
            (Signers::read(nats)?, added.boolean("strict_signing_key_usage")?);
        require(
            !is_strict || !signers.is_empty(),
            "strict_signing_key_usage: expected a signing key",
        )?;
        let limits = nats.object("limits")?;
        let defaults = Stated::read(added.object("default_permissions")?).and_then(Stated::checked);
        Ok(Self {
            key,
            algorithm: token.algorithm,
            issuer: token.issuer,
            issued_at: token.issued_at,
            validity: token.validity,
            digest: digest_of(jwt),
            name: claims.text("name")?.into(),
            tags: token.tags()?.into(),
            limits: Limits::read(limits, added.object("limits")?)
                .map_err(|cause| cause.within("limits"))?,
            signers,
            is_strict,
            revocations: Revocations::read(nats)?,
            default_permissions: defaults
                .map_err(|cause| cause.within("default_permissions"))?
                .build()
                .map(Box::new),
            subjects: Subjects::read(key, nats, added)?.map(Box::new),
            callout: read_callout(key, added.object("authorization")?)?.map(Arc::new),
            has_trace: check_trace(added)?,
        })
    }

    /// An account without limits, whose own key alone signs users.
    pub(crate) fn provisional(key: PublicKey, issuer: PublicKey) -> Self {
        Self {
            key,
            algorithm: Algorithm::Current,
            issuer,
            issued_at: 0,
            validity: Validity::default(),
            digest: 0,
            name: Box::default(),
            tags: Box::default(),
            limits: Limits::NONE,
            signers: Signers::default(),
            is_strict: false,
            revocations: Revocations::default(),
            default_permissions: None,
            subjects: None,
            callout: None,
            has_trace: false,
        }
    }

    /// The account that a JWT is about. Its signature is checked, but none of its other claims.
    ///
    /// # Errors
    /// It is no account's JWT.
    pub fn subject_of(jwt: &str) -> Result<PublicKey, Refusal> {
        let token = Token::decode(jwt, ClaimType::Account)?;
        PublicKey::of_field("sub", KeyKind::Account, token.claims().text("sub")?)
    }

    /// The public key, which is also the account's name in the server.
    pub const fn key(&self) -> PublicKey {
        self.key
    }

    /// The name in the JWT, which only describes the account.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Whether the account has begun, and has not expired. [`Registry::is_valid`](crate::Registry::is_valid)
    /// also checks its operator.
    pub fn is_valid(&self, now: Time) -> bool {
        self.validity.includes(now)
    }

    /// Whether it has an export, an import, a mapping or the subjects of a callout.
    pub const fn has_subjects(&self) -> bool {
        self.subjects.is_some() || self.callout.is_some()
    }

    /// Maximum subscriptions of each connection, if there is a limit.
    pub fn max_subscriptions(&self) -> Option<usize> {
        Some(self.limits.subscriptions).filter(|most| *most < usize::MAX)
    }

    /// Maximum bytes of a message, if there is a limit.
    pub fn max_payload(&self) -> Option<usize> {
        Some(self.limits.payload).filter(|most| *most < usize::MAX)
    }

    /// Maximum clients in the whole cluster, if there is a limit.
    pub fn max_connections(&self) -> Option<usize> {
        Some(self.limits.connections).filter(|most| *most < usize::MAX)
    }

    /// Maximum leaf connections in the whole cluster, if there is a limit.
    pub fn max_leaves(&self) -> Option<usize> {
        Some(self.limits.leaves).filter(|most| *most < usize::MAX)
    }

    /// The limits of its JetStream, if it has that.
    pub fn jetstream(&self) -> Option<&JetStreamLimits> {
        self.limits.jetstream.as_deref()
    }

    /// The service that decides about its logins, if it has one.
    pub const fn callout(&self) -> Option<&Arc<CalloutSettings>> {
        self.callout.as_ref()
    }

    /// The scope of a key that signs in its name. Its own key does not if it or its operator is strict.
    pub(crate) fn scope_of(
        &self,
        key: PublicKey,
        is_strict: bool,
    ) -> Result<Option<&Arc<Scope>>, Refusal> {
        if key == self.key {
            require(!is_strict && !self.is_strict, "iss: expected a signing key of the account")?;
            return Ok(None);
        }
        self.signers
            .get(key)
            .ok_or_else(|| Refusal::new(format!("iss: {key} is not a signing key of the account")))
    }

    /// Checks that a key may sign more than users in its name. One with a scope may not.
    pub(crate) fn check_unscoped(&self, key: PublicKey, is_strict: bool) -> Result<(), Refusal> {
        require(
            self.scope_of(key, is_strict)?.is_none(),
            "iss: a key with a scope signs only users",
        )
    }

    /// The names of its claims that have no effect in jetwake.
    pub fn ignored_claims(&self) -> impl Iterator<Item = &'static str> {
        let has_latency = self.subjects.as_ref().is_some_and(|subjects| subjects.has_latency);
        [("trace", self.has_trace), ("service_latency", has_latency)]
            .into_iter()
            .filter_map(|(name, is_set)| is_set.then_some(name))
    }
}

/// Returns whether there is a `trace`.
fn check_trace(fields: Fields<'_>) -> Result<bool, Refusal> {
    if !fields.has("trace") {
        return Ok(false);
    }
    let trace = fields.object("trace")?;
    let destination = syntax::subject(trace, "dest").map_err(|cause| cause.within("trace"))?;
    require(!syntax::has_wildcards(destination), "trace: dest: expected no wildcard")?;
    require((0..=100).contains(&trace.integer("sampling")?), "trace: sampling: expected 1 to 100")?;
    Ok(true)
}

fn read_callout(
    account: PublicKey,
    fields: Fields<'_>,
) -> Result<Option<CalloutSettings>, Refusal> {
    let (users, allowed) = (fields.texts("auth_users")?, fields.texts("allowed_accounts")?);
    for user in &users {
        PublicKey::of_field("auth_users", KeyKind::User, user)?;
    }
    for other in allowed.iter().filter(|_| allowed != [ANY_ACCOUNT]) {
        PublicKey::of_field("allowed_accounts", KeyKind::Account, other)?;
    }
    let xkey = Some(fields.text("xkey")?).filter(|text| !text.is_empty());
    let xkey = xkey.map(|text| PublicKey::of_field("xkey", KeyKind::Curve, text)).transpose()?;
    require(allowed.is_empty() || !users.is_empty(), "allowed_accounts: expected auth_users too")?;
    Ok((!users.is_empty()).then(|| CalloutSettings {
        issuer: account,
        account: account.to_string(),
        auth_users: users.into_iter().map(String::from).collect(),
        xkey,
        allowed_accounts: allowed.into_iter().map(String::from).collect(),
    }))
}
