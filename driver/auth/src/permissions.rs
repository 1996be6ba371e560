//! The permissions in a user's claims. Upstream: `buildPermissionsFromJwt` and `setPermissions`.

use std::time::Duration;

use jetwake::subject::is_valid_filter;
use jetwake_router::{Permissions, Rules};

use crate::json::Fields;
use crate::refusal::Refusal;

const RESPONSE_TIME: Duration = Duration::from_mins(2);
const FOREVER: Duration = Duration::from_nanos(i64::MAX as u64);

/// Reads `pub`, `sub` and `resp`.
pub(crate) fn read(user: Fields<'_>) -> Result<Permissions, Refusal> {
    let mut permissions = Permissions::default();
    permissions.publish = publish_rules(user.object("pub")?)?;
    permissions.subscribe = subscribe_rules(user.object("sub")?)?;
    if user.has("resp") {
        permissions.responses = Some(responses(user.object("resp")?)?);
        permissions.publish.allow.get_or_insert_default();
    }
    Ok(permissions)
}

fn publish_rules(fields: Fields<'_>) -> Result<Rules, Refusal> {
    let (allow, deny) = (list(fields, "allow", 1)?, list(fields, "deny", 1)?);
    let mut rules = Rules::default();
    // An empty list allows nothing, but only beside a denial.
    if !allow.is_empty() || fields.has("allow") && !deny.is_empty() {
        let valid = allow.into_iter().filter(|subject| is_valid_filter(subject.as_bytes()));
        rules.allow = Some(valid.map(String::from).collect());
    }
    rules.deny = effective(&deny);
    Ok(rules)
}

fn subscribe_rules(fields: Fields<'_>) -> Result<Rules, Refusal> {
    let (allow, mut rules) = (list(fields, "allow", 2)?, Rules::default());
    rules.allow = (!allow.is_empty()).then(|| effective(&allow));
    rules.deny = effective(&list(fields, "deny", 2)?);
    Ok(rules)
}

/// Reads rules, each of which has a subject and, if it may have two words, a queue group.
fn list<'a>(fields: Fields<'a>, key: &str, max_words: usize) -> Result<Vec<&'a str>, Refusal> {
    let is_malformed = |rule: &&&str| {
        rule.split(' ').count() > max_words || rule.split([' ', '.']).any(str::is_empty)
    };
    let rules = fields.texts(key)?;
    match rules.iter().find(is_malformed) {
        Some(rule) => Err(Refusal::quoting(&format!("{key}: expected a subject, found"), rule)),
        None => Ok(rules),
    }
}

/// Leaves out the rules that nats-server accepts and then ignores, such as `a.>.b`.
fn effective(rules: &[&str]) -> Vec<String> {
    let normalize = |rule: &&str| {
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
