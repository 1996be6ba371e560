//! The permissions in claims. Upstream: `buildPermissionsFromJwt` and `setPermissions`.

use std::time::Duration;

use jetwake::subject::is_valid_filter;
use jetwake_router::{Permissions, Rules};

use crate::json::Fields;
use crate::refusal::Refusal;

const RESPONSE_TIME: Duration = Duration::from_mins(2);
const FOREVER: Duration = Duration::from_nanos(i64::MAX as u64);

/// The rules of `pub` or `sub`, as they are written.
pub(crate) struct Lists {
    pub(crate) allow: Vec<String>,
    pub(crate) deny: Vec<String>,
    /// Whether `allow` is there, even if it is empty.
    has_allow: bool,
}

/// The fields `pub`, `sub` and `resp`.
pub(crate) struct Stated {
    pub(crate) publish: Lists,
    pub(crate) subscribe: Lists,
    responses: Option<(u64, Duration)>,
}

impl Stated {
    pub(crate) fn read(fields: Fields<'_>) -> Result<Self, Refusal> {
        Ok(Self {
            publish: Lists::read(fields.object("pub")?)?,
            subscribe: Lists::read(fields.object("sub")?)?,
            responses: fields.has("resp").then(|| responses(fields.object("resp")?)).transpose()?,
        })
    }

    /// Refuses a malformed rule. Only one for subscribing may have a queue group as its second word.
    pub(crate) fn checked(self) -> Result<Self, Refusal> {
        self.publish.check(1)?;
        self.subscribe.check(2)?;
        Ok(self)
    }

    /// Returns `None` if there is no rule, so that the account's default applies.
    pub(crate) fn build(self) -> Option<Permissions> {
        let Self { publish, subscribe, responses } = self;
        if publish.is_empty() && subscribe.is_empty() && responses.is_none() {
            return None;
        }
        let mut permissions = Permissions::default();
        permissions.publish = publish.for_publishing();
        permissions.subscribe = subscribe.for_subscribing();
        permissions.responses = responses;
        if responses.is_some() {
            permissions.publish.allow.get_or_insert_default();
        }
        Some(permissions)
    }
}

impl Lists {
    fn read(fields: Fields<'_>) -> Result<Self, Refusal> {
        let list = |key| Ok(fields.texts(key)?.into_iter().map(String::from).collect());
        Ok(Self { allow: list("allow")?, deny: list("deny")?, has_allow: fields.has("allow") })
    }

    const fn is_empty(&self) -> bool {
        self.allow.is_empty() && self.deny.is_empty()
    }

    fn check(&self, max_words: usize) -> Result<(), Refusal> {
        let is_malformed = |rule: &&String| {
            rule.split(' ').count() > max_words || rule.split([' ', '.']).any(str::is_empty)
        };
        for (key, rules) in [("allow", &self.allow), ("deny", &self.deny)] {
            if let Some(rule) = rules.iter().find(is_malformed) {
                return Err(Refusal::quoting(&format!("{key}: expected a subject, found"), rule));
            }
        }
        Ok(())
    }

    fn for_publishing(self) -> Rules {
        let mut rules = Rules::default();
        // An empty list allows nothing, but only beside a denial.
        if self.has_allow && !self.is_empty() {
            let valid =
                self.allow.into_iter().filter(|subject| is_valid_filter(subject.as_bytes()));
            rules.allow = Some(valid.collect());
        }
        rules.deny = effective(&self.deny);
        rules
    }

    fn for_subscribing(self) -> Rules {
        let mut rules = Rules::default();
        rules.allow = (!self.allow.is_empty()).then(|| effective(&self.allow));
        rules.deny = effective(&self.deny);
        rules
    }
}

/// Leaves out the rules that nats-server accepts and then ignores, such as `a.>.b`.
fn effective(rules: &[String]) -> Vec<String> {
    let normalize = |rule: &String| {
        let words: Vec<_> = rule.split_whitespace().collect();
        let is_valid = matches!(words.len(), 1 | 2)
            && words.iter().all(|word| is_valid_filter(word.as_bytes()));
        is_valid.then(|| words.join(" "))
    };
    rules.iter().filter_map(normalize).collect()
}

/// Zero selects the default, and a negative number lifts the limit.
fn responses(fields: Fields<'_>) -> Result<(u64, Duration), Refusal> {
    let most = u64::try_from(fields.integer("max")?).map_or(u64::MAX, |most| most.max(1));
    let time = match u64::try_from(fields.integer("ttl")?) {
        Ok(0) => RESPONSE_TIME,
        Ok(nanos) => Duration::from_nanos(nanos),
        Err(_) => FOREVER,
    };
    Ok((most, time))
}
