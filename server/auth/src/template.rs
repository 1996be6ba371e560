//! Fills in the permissions of a scoped signing key for one user. Upstream:
//! `processUserPermissionsTemplate` in `auth.go`.

use jetwake::subject::is_valid_filter;

use crate::permissions::{Lists, Stated};
use crate::refusal::{Refusal, require};

/// Maximum rules that one list becomes, as in nats-server.
const MAX_RULES: usize = 4096;
/// Maximum bytes of those rules.
const MAX_BYTES: usize = 1 << 20;

/// A user or an account, as a template sees it.
pub(crate) struct Party<'a> {
    pub(crate) name: &'a str,
    pub(crate) key: &'a str,
    pub(crate) tags: &'a [String],
}

/// The values of a template's functions.
pub(crate) struct Values<'a> {
    pub(crate) user: Party<'a>,
    pub(crate) account: Party<'a>,
}

/// A rule's texts, and the calls in double braces between them.
struct Rule<'a> {
    /// The text before each call, and the call.
    parts: Vec<(&'a str, &'a str)>,
    end: &'a str,
}

impl<'a> Rule<'a> {
    fn split(mut text: &'a str) -> Self {
        let (mut parts, mut from) = (Vec::new(), 0);
        while let Some(start) = text[from..].find("{{").map(|found| from + found)
            && let Some((call, rest)) = text[start + 2..].split_once('}')
        {
            match rest.strip_prefix('}').filter(|_| !call.is_empty()) {
                Some(rest) => {
                    parts.push((&text[..start], call));
                    (text, from) = (rest, 0);
                }
                None => from = text.len() - rest.len(),
            }
        }
        Self { parts, end: text }
    }
}

impl Values<'_> {
    pub(crate) fn fill(&self, stated: &mut Stated) -> Result<(), Refusal> {
        self.fill_lists(&mut stated.publish)?;
        self.fill_lists(&mut stated.subscribe)
    }

    /// A rule that cannot be filled in allows nothing, and as a denial it refuses the user.
    fn fill_lists(&self, lists: &mut Lists) -> Result<(), Refusal> {
        let restricts = !lists.allow.is_empty();
        lists.allow = self.fill_list(&lists.allow)?.into_iter().flatten().collect();
        let deny: Option<_> = self.fill_list(&lists.deny)?.into_iter().collect();
        lists.deny = deny.ok_or_else(|| Refusal::new("deny: a rule gives no valid subject"))?;
        if restricts && lists.allow.is_empty() {
            lists.deny.push(">".into());
        }
        Ok(())
    }

    /// Returns `None` for each result that is not a subject.
    fn fill_list(&self, list: &[String]) -> Result<Vec<Option<String>>, Refusal> {
        let rules: Vec<_> = list.iter().map(|text| Rule::split(text)).collect();
        if rules.iter().all(|rule| rule.parts.is_empty()) {
            return Ok(list.iter().cloned().map(Some).collect());
        }
        let (mut filled, mut bytes) = (Vec::new(), 0);
        for rule in rules {
            let mut calls: Vec<_> = rule.parts.iter().map(|(_, call)| *call).collect();
            calls.sort_unstable();
            calls.dedup();
            let values = calls.iter().map(|call| self.of(call.trim()));
            let values = values.collect::<Result<Vec<_>, _>>()?;
            let count = values.iter().fold(1_usize, |count, all| count.saturating_mul(all.len()));
            require(
                count.saturating_add(filled.len()) <= MAX_RULES,
                "it gives more than 4,096 rules",
            )?;
            if count == 0 {
                filled.push(None);
            }
            for combination in 0..count {
                let (chosen, mut subject) = (choose(&values, combination), String::new());
                for (text, call) in &rule.parts {
                    subject.extend([text, chosen[calls.partition_point(|other| other < call)]]);
                    require(
                        bytes + subject.len() <= MAX_BYTES,
                        "it gives more than 1 MiB of rules",
                    )?;
                }
                subject += rule.end;
                bytes += subject.len();
                let is_valid = is_valid_filter(subject.as_bytes()) && !subject.contains(' ');
                filled.push(is_valid.then_some(subject));
            }
        }
        Ok(filled)
    }

    /// The values of a call. A tag may have none, or several.
    fn of(&self, call: &str) -> Result<Vec<&str>, Refusal> {
        let lower = call.to_lowercase();
        let (party, function) = match lower.strip_prefix("account-") {
            Some(function) => (&self.account, function),
            None => (&self.user, &*lower),
        };
        let tag = function.strip_prefix("tag(").and_then(|rest| rest.strip_suffix(')'));
        match (function, tag) {
            ("name()", _) => Ok(vec![party.name]),
            ("subject()", _) => Ok(vec![party.key]),
            // nats-server knows this function in any case, but finds its tags only in lower case.
            (_, Some(_)) if !call.starts_with("tag(") && !call.starts_with("account-tag(") => {
                Ok(Vec::new())
            }
            (_, Some(name)) => {
                let values = party.tags.iter().map(|tag| tag.strip_prefix(name)?.strip_prefix(':'));
                Ok(values.flatten().collect())
            }
            _ => Err(Refusal::quoting("found the unknown function", call)),
        }
    }
}

/// One value of each list, by the number of their combination.
fn choose<'a>(lists: &[Vec<&'a str>], mut combination: usize) -> Vec<&'a str> {
    let next = |values: &Vec<&'a str>| {
        let value = values[combination % values.len()];
        combination /= values.len();
        value
    };
    lists.iter().map(next).collect()
}
