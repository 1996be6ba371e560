//! The users of an account, or the importers of an export, whose older JWTs no longer count.

use crate::json::Fields;
use crate::refusal::Refusal;

/// The key that stands for all.
const ALL: &str = "*";

/// Public keys in order, each with the last second of issue that is revoked.
#[derive(Debug, Default)]
pub(crate) struct Revocations(Box<[(Box<str>, i64)]>);

impl Revocations {
    pub(super) fn read(fields: Fields<'_>) -> Result<Self, Refusal> {
        let entries = fields.map("revocations", "integers", Fields::as_integer)?;
        let mut all: Box<[_]> =
            entries.into_iter().map(|(key, until)| (key.into(), until)).collect();
        all.sort_unstable();
        Ok(Self(all))
    }

    pub(crate) fn cover(&self, key: &str, issued_at: i64) -> bool {
        [key, ALL].into_iter().any(|key| {
            let found = self.0.binary_search_by(|(other, _)| (**other).cmp(key));
            found.is_ok_and(|position| issued_at <= self.0[position].1)
        })
    }
}
