//! An operator's JWT. Upstream: `operator_claims.go`, and `jwt.go`.

use std::time::Duration;

use jetwake::Time;
use jetwake_router::NATS_VERSION;

use crate::algorithm::{Algorithm, AllowedAlgorithms};
use crate::key::{KeyKind, PublicKey};
use crate::refusal::Refusal;
use crate::token::{ClaimType, Token};
use crate::validity::Validity;

/// The party whose keys sign accounts. A server trusts it because its configuration names it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Operator {
    key: PublicKey,
    signing_keys: Vec<PublicKey>,
    /// Whether only signing keys may sign, the operator's and its accounts' alike.
    is_strict: bool,
    system_account: Option<PublicKey>,
    algorithm: Algorithm,
    pub(crate) validity: Validity,
}

impl Operator {
    /// Reads an operator's JWT, which may stand between the lines of dashes that `nsc` writes.
    ///
    /// # Errors
    /// It is invalid, or asks for a newer server.
    pub fn decode(text: &str) -> Result<Self, Refusal> {
        let token = Token::decode(undecorated(text), ClaimType::Operator)?;
        token.check_public_key()?;
        let (claims, nats) = (token.claims(), token.claims().object("nats")?);
        let added = token.added_fields()?;
        check_version(added.text("assert_server_version")?)?;
        // These have no effect, but nats-server refuses a wrong type.
        nats.text("account_server_url")?;
        nats.texts("operator_service_urls")?;
        let signing_key = |text| PublicKey::of_field("signing_keys", KeyKind::Operator, text);
        let system = Some(nats.text("system_account")?).filter(|text| !text.is_empty());
        let system =
            system.map(|text| PublicKey::of_field("system_account", KeyKind::Account, text));
        Ok(Self {
            key: PublicKey::of_field("sub", KeyKind::Operator, claims.text("sub")?)?,
            signing_keys: nats
                .texts("signing_keys")?
                .into_iter()
                .map(signing_key)
                .collect::<Result<_, _>>()?,
            is_strict: added.boolean("strict_signing_key_usage")?,
            system_account: system.transpose()?,
            algorithm: token.algorithm,
            validity: token.validity.without_negative_expiry(),
        })
    }

    /// The system account that it names, if any.
    pub const fn system_account(&self) -> Option<PublicKey> {
        self.system_account
    }

    /// Checks the algorithm of its own JWT.
    ///
    /// # Errors
    /// That is not allowed.
    pub fn check_algorithm(&self, allowed: AllowedAlgorithms) -> Result<(), Refusal> {
        allowed.check(self.algorithm)
    }

    /// Checks that its JWT is valid at this time.
    ///
    /// # Errors
    /// It has expired, or is not yet valid.
    pub fn check_time(&self, now: Time) -> Result<(), Refusal> {
        let Some(violation) = self.validity.violation(now) else { return Ok(()) };
        let key = self.key;
        Err(Refusal::new(format!(
            "the JWT of the operator {key} {violation}: put a renewed one into the configuration"
        )))
    }

    /// A warning, if it is valid and expires within this time.
    pub(crate) fn expiring(&self, now: Time, notice: Duration) -> Option<String> {
        let is_due = self.validity.includes(now) && !self.validity.includes(now + notice);
        let (key, date) = (self.key, self.validity.expiry());
        is_due.then(|| {
            format!("the JWT of the operator {key} expires at {date}, which closes all of its clients: put a renewed one into the configuration, and reload")
        })
    }

    /// Whether any key signs in its name.
    pub fn can_sign(&self) -> bool {
        self.signing_keys.iter().chain([&self.key]).any(|key| self.has_key(*key))
    }

    /// Whether this key signs in the operator's name. A strict operator's own key does not, even as a signing key.
    pub(crate) fn has_key(&self, key: PublicKey) -> bool {
        if key == self.key { !self.is_strict } else { self.signing_keys.contains(&key) }
    }

    pub(crate) const fn key(&self) -> PublicKey {
        self.key
    }

    pub(crate) const fn is_strict(&self) -> bool {
        self.is_strict
    }
}

/// The line after the dashes that announce a JWT, or else the first line without dashes.
fn undecorated(text: &str) -> &str {
    let is_rule = |line: &&str| line.starts_with("---");
    let mut lines = text.lines().map(str::trim).filter(|line| !line.is_empty());
    let announced =
        lines.clone().skip_while(|line| !(is_rule(line) && line.contains("JWT"))).nth(1);
    announced.or_else(|| lines.find(|line| !is_rule(line))).unwrap_or_default()
}

fn check_version(asserted: &str) -> Result<(), Refusal> {
    let numbers = |text: &str| {
        let numbers: Option<Vec<u32>> = text.split('.').map(|part| part.parse().ok()).collect();
        numbers.filter(|numbers| numbers.len() == 3)
    };
    match numbers(asserted) {
        None if asserted.is_empty() => Ok(()),
        found @ Some(_) if found <= numbers(NATS_VERSION) => Ok(()),
        _ => {
            let cause = format!("assert_server_version: expected at most {NATS_VERSION}, found");
            Err(Refusal::quoting(&cause, asserted))
        }
    }
}
