//! The keys that sign in an account's name, and their scopes. Upstream: `signingkeys.go`.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::json::{Document, Fields};
use crate::key::{KeyKind, PublicKey};
use crate::permissions::Stated;
use crate::refusal::{Refusal, require};
use crate::user::Terms;

/// The terms that a signing key imposes on all its users, with their description.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Scope(Document);

impl Scope {
    pub(crate) fn terms(&self) -> Terms<'_> {
        Terms::of_scope(self.0.fields().object("template").unwrap_or(Fields::NONE))
    }
}

/// The signing keys in order, each with its scope if it has one.
#[derive(Debug, Default)]
pub(crate) struct Signers(Box<[(PublicKey, Option<Arc<Scope>>)]>);

impl Signers {
    pub(super) fn read(account: Fields<'_>) -> Result<Self, Refusal> {
        let key = |text| PublicKey::of_field("signing_keys", KeyKind::Account, text);
        let mut all = BTreeMap::new();
        // nats-server skips an item of any other type.
        for item in account.items("signing_keys")? {
            if let Some(text) = item.as_text() {
                all.insert(key(text)?, None);
            } else if item.is_object() {
                let scope = read_scope(item).map_err(|cause| cause.within("signing_keys"))?;
                all.insert(key(item.text("key")?)?, Some(Arc::new(scope)));
            }
        }
        Ok(Self(all.into_iter().collect()))
    }

    /// The scope of a key, if that is a signing key.
    pub(crate) fn get(&self, key: PublicKey) -> Option<Option<&Arc<Scope>>> {
        let position = self.0.binary_search_by_key(&key, |(other, _)| *other).ok()?;
        Some(self.0[position].1.as_ref())
    }
}

fn read_scope(fields: Fields<'_>) -> Result<Scope, Refusal> {
    require(fields.text("kind")? == "user_scope", "kind: expected user_scope")?;
    let template = fields.object("template")?;
    // A wrong type makes the whole account invalid, also before the key has a user.
    Stated::read(template)?;
    Terms::of_scope(template).are_empty()?;
    template.objects("times")?;
    template.texts("allowed_connection_types")?;
    fields.text("role")?;
    fields.text("description")?;
    Ok(Scope(fields.to_document()))
}
