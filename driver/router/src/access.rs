//! Users and their permissions. A denial always wins. Upstream: `canSubscribe` and `pubAllowed`.

use std::time::Duration;

use jetwake::subject::{is_subset, matches};

/// The identity and rights of a client that has logged in.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct User {
    /// The user's name or public nkey; empty for a token or without authentication.
    pub name: String,
    /// The user's account, or empty for the global one. [`Role::System`] overrides it.
    pub account: String,
    /// The user's privileges.
    pub role: Role,
    /// The subjects that the user may use.
    pub permissions: Permissions,
}

/// Whether a user may operate the cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Role {
    /// A user of an application's account.
    #[default]
    Application,
    /// A user of the system account, whose subjects are separate. It may monitor servers, remove
    /// them, and make the meta leader step down.
    System,
    /// A user of an application's account with the privileges of the system account. Every client
    /// has this role if the server requires no login.
    Unrestricted,
}

/// The subjects that a user may publish and subscribe to. The default allows all.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Permissions {
    /// The rules for publishing.
    pub publish: Rules,
    /// The rules for subscribing.
    pub subscribe: Rules,
    /// The number of responses that the user may publish to the reply subject of a message that it
    /// has received, and the time within which it may.
    pub responses: Option<(u64, Duration)>,
}

/// Lists of subject filters. For subscribing, a space and a queue group may follow a filter.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Rules {
    /// The allowed subjects, or `None` for all.
    pub allow: Option<Vec<String>>,
    /// The denied subjects.
    pub deny: Vec<String>,
}

/// Splits a rule into its subject filter and its filter for queue groups.
fn split(rule: &str) -> (&[u8], Option<&[u8]>) {
    match rule.split_once(' ') {
        Some((subject, queue)) => (subject.as_bytes(), Some(queue.as_bytes())),
        None => (rule.as_bytes(), None),
    }
}

fn names(queues: &[u8], queue: &[u8]) -> bool {
    !queue.is_empty() && matches(queues, queue)
}

impl Rules {
    /// Whether a rule denies a message to a subscriber in this queue group, or to a publisher.
    pub(crate) fn denies(&self, subject: &[u8], queue: &[u8]) -> bool {
        self.deny.iter().map(|rule| split(rule)).any(|(filter, queues)| {
            matches(filter, subject) && queues.is_none_or(|queues| names(queues, queue))
        })
    }

    pub(crate) fn allows_publish(&self, subject: &[u8]) -> bool {
        let covers = |rule: &String| matches(rule.as_bytes(), subject);
        self.allow.as_ref().is_none_or(|allow| allow.iter().any(covers))
            && !self.denies(subject, b"")
    }

    /// A filter that is denied only in part is allowed, and each delivery is checked.
    pub(crate) fn allows_subscription(&self, filter: &[u8], queue: &[u8]) -> bool {
        fn covering<'a>(rules: &'a [String], filter: &[u8]) -> Vec<Option<&'a [u8]>> {
            let rules = rules.iter().map(|rule| split(rule));
            rules.filter(|(of, _)| is_subset(filter, of)).map(|(_, queues)| queues).collect()
        }
        let is_allowed = self.allow.as_ref().is_none_or(|allow| {
            let rules = covering(allow, filter);
            // Rules that name queue groups limit a queue subscription, even beside a plain rule.
            if !queue.is_empty() && rules.iter().any(Option::is_some) {
                rules.iter().flatten().any(|queues| names(queues, queue))
            } else {
                rules.contains(&None)
            }
        });
        let denied = covering(&self.deny, filter);
        is_allowed && !denied.iter().any(|queues| queues.is_none_or(|it| names(it, queue)))
    }
}
