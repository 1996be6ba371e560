//! The keys that sign in an account's name, and their scopes. Upstream: `signingkeys.go`.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::json::{Document, Fields};
use crate::key::{KeyKind, PublicKey};
use crate::refusal::{Refusal, require};
use crate::user::{NO_LIMIT, Terms};

/// The terms that a signing key imposes on all its users, with their description.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Scope {
    /// It has no entries that state a default, so that those do not count as a change.
    template: Document,
    role: Box<str>,
    description: Box<str>,
}

impl Scope {
    pub(crate) fn terms(&self) -> Terms<'_> {
        Terms::of_scope(self.template.fields())
    }
}

/// The signing keys in order, each with its scope if it has one.
#[derive(Debug, Default)]
pub(crate) struct Signers(Box<[(PublicKey, Option<Arc<Scope>>)]>);

impl Signers {
    pub(super) fn read(account: Fields<'_>) -> Result<Self, Refusal> {
        let key = |text| PublicKey::of_field("signing_keys", KeyKind::Account, text);
        let mut all = BTreeMap::new();
        for item in account.items("signing_keys")? {
            let (key, scope) = if let Some(text) = item.as_text() {
                (key(text)?, None)
            } else {
                require(item.is_object(), "signing_keys: expected a key or a scope")?;
                let scope = read_scope(item).map_err(|cause| cause.within("signing_keys"))?;
                (key(item.text("key")?)?, Some(Arc::new(scope)))
            };
            let is_scoped = scope.is_some();
            let is_consistent = all.insert(key, scope).is_none_or(|old| old.is_some() == is_scoped);
            require(is_consistent, "signing_keys: a key is listed both with and without a scope")?;
        }
        Ok(Self(all.into_iter().collect()))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The scope of a key, if that is a signing key.
    pub(crate) fn get(&self, key: PublicKey) -> Option<Option<&Arc<Scope>>> {
        let position = self.0.binary_search_by_key(&key, |(other, _)| *other).ok()?;
        Some(self.0[position].1.as_ref())
    }
}

fn read_scope(fields: Fields<'_>) -> Result<Scope, Refusal> {
    require(fields.exact_text("kind") == "user_scope", "kind: expected user_scope")?;
    let template = fields.object("template")?;
    // A wrong type makes the whole account invalid, also before the key has a user.
    Terms::of_scope(template).check_types()?;
    Ok(Scope {
        template: template.to_document(is_default),
        role: fields.text("role")?.into(),
        description: fields.text("description")?.into(),
    })
}

fn is_default(key: &str, value: Fields<'_>) -> bool {
    match key {
        "subs" | "data" | "payload" => value.as_integer() == Some(NO_LIMIT),
        "pub" | "sub" => value.is_empty_object(),
        _ => false,
    }
}
