//! A user's JWT: the conditions of a login, and the rights that it gives. Upstream: `user_claims.go`.

use std::time::Duration;

use jetwake::Time;
use jetwake_router::{Labels, Permissions};

use crate::applicant::Applicant;
use crate::json::Fields;
use crate::key::{KeyKind, PublicKey};
use crate::networks::{check_source, sources, validate_sources};
use crate::permissions::Stated;
use crate::refusal::{Refusal, require};
use crate::times::{Zone, check_times, check_window_types, stated_zone};
use crate::token::{ClaimType, Token, Unverified};

pub(crate) const NO_LIMIT: i64 = -1;

/// The rights of an admitted client.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Grant {
    /// The user's name or public key, or empty if the claims have none.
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
    /// The description of a user in operator mode.
    pub labels: Option<Box<Labels>>,
    /// Whether the user may serve the callout of its account.
    pub is_auth_user: bool,
}

/// A limit in claims, in which only -1 is none.
pub(crate) fn limit(number: i64) -> usize {
    if number == NO_LIMIT { usize::MAX } else { number.max(0).try_into().unwrap_or(usize::MAX) }
}

/// The permissions, limits and conditions of a user, or of all users of a scoped signing key.
#[derive(Clone, Copy)]
pub(crate) struct Terms<'a> {
    pub(crate) fields: Fields<'a>,
    origin: Origin,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Origin {
    /// A user of version 1, which has no connection types and no proxies.
    OldUser,
    User,
    Scope,
}

impl<'a> Terms<'a> {
    pub(crate) const fn of_scope(fields: Fields<'a>) -> Self {
        Self { fields, origin: Origin::Scope }
    }

    fn of_user(token: &'a Token) -> Result<Self, Refusal> {
        let origin = if token.version == 1 { Origin::OldUser } else { Origin::User };
        Ok(Self { fields: token.claims().object("nats")?, origin })
    }

    /// The object for the fields that version 2 has added.
    fn added_fields(self) -> Fields<'a> {
        if self.origin == Origin::OldUser { Fields::NONE } else { self.fields }
    }

    /// Checks the JSON type of each field, as nats-server does even for those without an effect.
    pub(crate) fn check_types(self) -> Result<(), Refusal> {
        Stated::read(self.fields)?;
        sources(self.fields)?;
        check_window_types(self.fields)?;
        self.fields.text("times_location")?;
        for key in ["subs", "data", "payload"] {
            self.fields.integer(key)?;
        }
        if self.origin == Origin::OldUser {
            self.fields.integer("max")?;
        }
        self.is_bearer()?;
        self.added_fields().boolean("proxy_required")?;
        self.added_fields().texts("allowed_connection_types").map(drop)
    }

    /// Checks the conditions on a client. Returns the time until its `times` end, if it has any.
    pub(crate) fn check(
        self,
        now: Time,
        local: &Zone,
        applicant: &Applicant,
    ) -> Result<Option<Duration>, Refusal> {
        let until_closing = check_times(self.fields, now, local)?;
        check_source(self.fields, applicant.host)?;
        let added = self.added_fields();
        require(!added.boolean("proxy_required")?, "proxy_required: no proxy is trusted")?;
        check_connection_type(added, applicant)?;
        Ok(until_closing)
    }

    /// Whether the JWT alone admits a client, without a signature of the nonce.
    pub(crate) fn is_bearer(self) -> Result<bool, Refusal> {
        self.fields.boolean("bearer_token")
    }

    /// An absent limit is zero only in a user of version 2.
    fn number(self, key: &str) -> Result<i64, Refusal> {
        let is_unset = self.origin != Origin::User && !self.fields.has(key);
        if is_unset { Ok(NO_LIMIT) } else { self.fields.integer(key) }
    }

    pub(crate) fn limit(self, key: &str) -> Result<usize, Refusal> {
        self.number(key).map(limit)
    }

    /// Whether nothing is set, as a scoped signing key requires of its users.
    pub(crate) fn are_empty(self) -> Result<bool, Refusal> {
        let fields = self.fields;
        let (publish, subscribe) = (fields.object("pub")?, fields.object("sub")?);
        let has_rules =
            [publish, subscribe].iter().any(|rules| rules.has("allow") || rules.has("deny"));
        let added = self.added_fields();
        let has_lists = ["resp", "src", "times"].iter().any(|key| fields.has(key))
            || added.has("allowed_connection_types");
        let limits = [self.number("subs")?, self.number("data")?, self.number("payload")?];
        let has_flags = self.is_bearer()? || added.boolean("proxy_required")?;
        Ok(!(has_rules || has_lists || has_flags)
            && limits == [0; 3]
            && fields.text("times_location")?.is_empty())
    }
}

/// The claims about a user, with a valid signature.
pub(crate) struct UserClaims(pub(crate) Token);

impl UserClaims {
    /// Reads a user's JWT, and checks all that depends neither on the client, nor on the time, nor on its account.
    pub(crate) fn decode(jwt: &str) -> Result<Self, Refusal> {
        let token = Token::decode(jwt, ClaimType::User)?;
        check_form(&token)?;
        // A bearer token needs no subject.
        let subject = token.claims().text("sub")?;
        if !subject.is_empty() {
            PublicKey::of_field("sub", KeyKind::User, subject)?;
        }
        let fields = token.claims().object("nats")?;
        Stated::read(fields)?.checked()?;
        validate_sources(fields)?;
        stated_zone(fields)?;
        Ok(Self(token))
    }

    /// Whether a text has the form of a user's JWT. Its signature and its values are not checked.
    pub(crate) fn has_form(jwt: &str) -> bool {
        let parsed = Unverified::parse(jwt.as_bytes(), ClaimType::User);
        parsed.is_ok_and(|parsed| check_form(parsed.stated()).is_ok())
    }

    /// The user's public key, or empty.
    pub(crate) fn subject(&self) -> Result<&str, Refusal> {
        self.0.claims().text("sub")
    }

    pub(crate) fn name(&self) -> Result<&str, Refusal> {
        self.0.claims().text("name")
    }

    pub(crate) fn terms(&self) -> Result<Terms<'_>, Refusal> {
        Terms::of_user(&self.0)
    }

    /// Checks the claims' own time, and these terms. Returns the time until the connection must end.
    pub(crate) fn lifetime(
        &self,
        terms: Terms<'_>,
        now: Time,
        local: &Zone,
        applicant: &Applicant,
    ) -> Result<Option<Duration>, Refusal> {
        let until_expiry = self.0.validity.remainder(now)?;
        Ok(until_expiry.into_iter().chain(terms.check(now, local, applicant)?).min())
    }

    /// Admits a client to the account in `aud`. The caller must trust the issuer for all accounts.
    pub(crate) fn admit(
        &self,
        now: Time,
        local: &Zone,
        applicant: &Applicant,
    ) -> Result<Grant, Refusal> {
        let terms = self.terms()?;
        Ok(Grant {
            lifetime: self.lifetime(terms, now, local, applicant)?,
            name: self.name()?.into(),
            account: self.0.claims().text("aud")?.into(),
            permissions: Stated::read(terms.fields)?.build().unwrap_or_default(),
            max_subscriptions: terms.limit("subs")?,
            max_payload: terms.limit("payload")?,
            labels: None,
            is_auth_user: false,
        })
    }
}

/// The checks by which nats-server recognises a user's JWT. Upstream: `ParseUnverified`.
fn check_form(token: &Token) -> Result<(), Refusal> {
    let has_own_layout = token.version > 1 || !token.claims().text("type")?.is_empty();
    require(has_own_layout, "type: expected it beside `nats` in a JWT of version 1")?;
    token.added_fields()?.text("issuer_account")?;
    token.check_public_key()?;
    Terms::of_user(token)?.check_types()
}

fn check_connection_type(user: Fields<'_>, applicant: &Applicant) -> Result<(), Refusal> {
    let own = match (applicant.is_leaf, applicant.is_websocket) {
        (false, false) => "STANDARD",
        (false, true) => "WEBSOCKET",
        (true, false) => "LEAFNODE",
        (true, true) => "LEAFNODE_WS",
    };
    let types = user.texts("allowed_connection_types")?;
    let is_allowed = types.is_empty() || types.iter().any(|name| name.eq_ignore_ascii_case(own));
    require(is_allowed, &format!("allowed_connection_types: {own} is not among them"))
}
