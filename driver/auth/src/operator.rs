//! An operator's JWT. Upstream: `operator_claims.go`, and `jwt.go`.

use jetwake_router::NATS_VERSION;

use crate::key::{KeyKind, PublicKey};
use crate::refusal::Refusal;
use crate::token::Token;

/// The party whose keys sign accounts. A server trusts it because its configuration names it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Operator {
    key: PublicKey,
    signing_keys: Vec<PublicKey>,
    /// Whether only signing keys may sign, the operator's and its accounts' alike.
    is_strict: bool,
    system_account: Option<PublicKey>,
}

impl Operator {
    /// Reads an operator's JWT, which may stand between the lines of dashes that `nsc` writes.
    ///
    /// # Errors
    /// It is invalid, or asks for a newer server.
    pub fn decode(text: &str) -> Result<Self, Refusal> {
        let mut lines = text.lines().map(str::trim).filter(|line| !line.is_empty());
        let jwt = lines.find(|line| !line.starts_with("---")).unwrap_or_default();
        let token = Token::decode_versioned(jwt, "operator", KeyKind::Operator)?;
        let (claims, nats) = (token.claims(), token.claims().object("nats")?);
        let is_current = token.version > 1;
        if is_current {
            check_version(nats.text("assert_server_version")?)?;
        }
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
            is_strict: is_current && nats.boolean("strict_signing_key_usage")?,
            system_account: system.transpose()?,
        })
    }

    /// The system account that it names, if any.
    pub const fn system_account(&self) -> Option<PublicKey> {
        self.system_account
    }

    /// Whether this key signs in the operator's name.
    pub(crate) fn has_key(&self, key: PublicKey) -> bool {
        self.signing_keys.contains(&key) || key == self.key && !self.is_strict
    }

    pub(crate) const fn key(&self) -> PublicKey {
        self.key
    }

    pub(crate) const fn is_strict(&self) -> bool {
        self.is_strict
    }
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
