//! A login with a user's JWT, and the rights that its account gives it from then on.
//!
//! Upstream: `processClientOrLeafAuthentication` in `auth.go`, and `updateAccountClaimsWithRefresh`.

use std::sync::Arc;

use jetwake::Time;
use jetwake_router::{Labels, Permissions};

use crate::account::{Account, Scope};
use crate::algorithm::{Algorithm, AllowedAlgorithms};
use crate::applicant::Applicant;
use crate::key::{KeyKind, PublicKey};
use crate::permissions::Stated;
use crate::refusal::{Refusal, require};
use crate::template::{Party, Values};
use crate::times::Zone;
use crate::token::has_post_quantum_header;
use crate::user::{Grant, UserClaims};

/// A user's JWT with a valid signature. Whether its account honours it is yet to be checked.
pub struct Credential {
    claims: UserClaims,
    account: PublicKey,
    proof: Proof,
}

/// The reason to believe that a client is the user of its JWT.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Proof {
    None,
    /// It has signed the server's nonce.
    Signature,
    /// A callout service has issued the JWT for this connection.
    Callout,
}

impl Credential {
    /// Verifies a JWT, and the client's signature of its nonce. This is the costly part of a login.
    ///
    /// # Errors
    /// The JWT is invalid.
    pub fn verify(jwt: &str, applicant: &Applicant) -> Result<Self, Refusal> {
        let read = || {
            let claims = UserClaims::decode(jwt)?;
            let has_signed = PublicKey::parse(KeyKind::User, claims.subject()?)
                .is_some_and(|key| key.has_signed_nonce(&applicant.nonce, &applicant.connect.sig));
            Self::new(claims, if has_signed { Proof::Signature } else { Proof::None })
        };
        read().map_err(|cause| cause.within("the user JWT"))
    }

    /// Whether a text has the form of a user's JWT, which may still be invalid, or has a post-quantum key.
    pub fn is_offered_in(jwt: &str) -> bool {
        UserClaims::has_form(jwt) || has_post_quantum_header(jwt)
    }

    pub(crate) fn from_callout(claims: UserClaims) -> Result<Self, Refusal> {
        Self::new(claims, Proof::Callout)
    }

    fn new(claims: UserClaims, proof: Proof) -> Result<Self, Refusal> {
        let account = claims.0.issuer_account()?.unwrap_or(claims.0.issuer);
        Ok(Self { claims, account, proof })
    }

    /// The account that the user claims to belong to.
    pub const fn account(&self) -> PublicKey {
        self.account
    }

    /// The start of the user's name, for a log.
    pub fn name(&self) -> String {
        self.claims.name().unwrap_or_default().chars().take(100).collect()
    }

    /// Whether the JWT may admit a client that has no key: by itself, or through the scope of its issuer.
    pub fn may_be_bearer(&self) -> bool {
        let has_signing_key = self.claims.0.issuer_account().is_ok_and(|account| account.is_some());
        self.claims.terms().is_ok_and(|terms| {
            terms.is_bearer() == Ok(true) || has_signing_key && terms.are_empty() == Ok(true)
        })
    }
}

/// What a server keeps of a login, to judge it again whenever its account changes.
#[derive(Debug)]
pub struct Pass {
    pub(crate) account: PublicKey,
    subject: Box<str>,
    name: Box<str>,
    tags: Box<[String]>,
    algorithm: Algorithm,
    issuer: PublicKey,
    issued_at: i64,
    scope: Option<Arc<Scope>>,
    proof: Proof,
    is_bearer: bool,
    /// `None` if the account's default applies.
    permissions: Option<Box<Permissions>>,
    max_subscriptions: usize,
    max_payload: usize,
    ends: Option<Time>,
}

/// The reason why a client may not stay.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Dismissal {
    /// The `-ERR` for a connected client. Without one, it is only disconnected, and logs in again.
    pub error: Option<&'static str>,
    /// The cause, for the log.
    pub cause: Refusal,
}

impl Dismissal {
    pub(crate) const ACCOUNT_EXPIRED: &str = "Account Authentication Expired";
    pub(crate) const VIOLATION: &str = "Authorization Violation";
    const REVOKED: &str = "User Authentication Revoked";

    pub(crate) fn new(error: &'static str, cause: impl Into<String>) -> Self {
        Self { error: Some(error), cause: Refusal::new(cause) }
    }
}

impl Pass {
    /// Checks what only matters at a login. [`review`](Self::review) checks the rest.
    pub(crate) fn issue(
        now: Time,
        local: &Zone,
        applicant: &Applicant,
        credential: &Credential,
        (account, is_strict): (&Account, bool),
    ) -> Result<Self, Refusal> {
        let Credential { claims, proof, .. } = credential;
        let (subject, name, tags) = (claims.subject()?, claims.name()?, claims.0.tags()?);
        let scope = account.scope_of(claims.0.issuer, is_strict)?;
        let (terms, stated) = match scope {
            None => (claims.terms()?, Stated::read(claims.terms()?.fields)?),
            Some(scope) => {
                require(
                    claims.terms()?.are_empty()?,
                    "its signing key has a scope, so it must set no permission or limit",
                )?;
                let key = account.key.to_string();
                let values = Values {
                    user: Party { name, key: subject, tags: &tags },
                    account: Party { name: &account.name, key: &key, tags: &account.tags },
                };
                let mut stated = Stated::read(scope.terms().fields)?;
                values.fill(&mut stated).map_err(|cause| cause.within("the scope's template"))?;
                (scope.terms(), stated)
            }
        };
        let is_bearer = terms.is_bearer()? && *proof != Proof::Callout;
        require(
            is_bearer || *proof != Proof::None,
            "the client has not signed the nonce with its key",
        )?;
        Ok(Self {
            ends: claims.lifetime(terms, now, local, applicant)?.map(|lifetime| now + lifetime),
            account: account.key,
            subject: subject.into(),
            name: name.into(),
            tags: tags.into(),
            algorithm: claims.0.algorithm,
            issuer: claims.0.issuer,
            issued_at: claims.0.issued_at,
            scope: scope.cloned(),
            proof: *proof,
            is_bearer,
            permissions: stated.build().map(Box::new),
            max_subscriptions: terms.limit("subs")?,
            max_payload: terms.limit("payload")?,
        })
    }

    /// Whether the account's callout service must decide about the client, in place of this pass.
    pub fn needs_callout(&self, account: &Account) -> bool {
        let is_exempt = |users: &[String]| users.iter().any(|user| **user == *self.subject);
        self.proof != Proof::Callout
            && account.callout().is_some_and(|callout| !is_exempt(&callout.auth_users))
    }

    /// The user's rights under the account's present claims.
    pub(crate) fn review(
        &self,
        now: Time,
        (account, is_strict): (&Account, bool),
        algorithms: AllowedAlgorithms,
    ) -> Result<Grant, Dismissal> {
        if let Err(cause) = algorithms.check(self.algorithm) {
            return Err(Dismissal {
                error: Some(Dismissal::VIOLATION),
                cause: cause.within("the user JWT"),
            });
        }
        if self.is_bearer && account.limits.disallows_bearer {
            return Err(Dismissal::new(Dismissal::VIOLATION, "the account allows no bearer token"));
        }
        if account.revocations.cover(&self.subject, self.issued_at) {
            return Err(Dismissal::new(Dismissal::REVOKED, "the account has revoked the user"));
        }
        let scope = account.scope_of(self.issuer, is_strict);
        if scope.map_err(|cause| Dismissal { error: None, cause })? != self.scope.as_ref() {
            return Err(Dismissal {
                error: None,
                cause: Refusal::new("the scope of its signing key has changed"),
            });
        }
        let (key, is_delegated) = (account.key.to_string(), self.proof == Proof::Callout);
        let permissions = self.permissions.as_deref().or(account.default_permissions.as_deref());
        let mut permissions = permissions.cloned().unwrap_or_default();
        let mut is_auth_user = false;
        if let Some(callout) = account.callout() {
            callout.deny_requests(&key, &mut permissions);
            is_auth_user = !is_delegated && callout.is_served_by(&self.subject, &key);
        }
        let mut labels = Labels::default();
        labels.name = self.name.to_string();
        labels.account_name = account.name.to_string();
        labels.issuer_key.clone_from(&key);
        labels.tags = self.tags.to_vec();
        // The key of a callout's user is random, and so says less than its name.
        let name = if is_delegated && !self.name.is_empty() { &self.name } else { &self.subject };
        Ok(Grant {
            name: name.to_string(),
            account: key,
            permissions,
            max_subscriptions: self.max_subscriptions.min(account.limits.subscriptions),
            max_payload: self.max_payload.min(account.limits.payload),
            lifetime: self.ends.map(|ends| ends.since(now)),
            labels: Some(Box::new(labels)),
            is_auth_user,
        })
    }
}
