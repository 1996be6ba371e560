//! Decides what a user may do. A denial always wins, and no check grows with the number of rules.
//!
//! Upstream: `canSubscribe`, `checkDenySub` and `pubAllowed` in `client.go`.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use jetwake::internals::FilterTree;
use jetwake::subject::{is_subset, matches};

use crate::access::User;

/// The rules for one subject filter.
#[derive(Debug, Default)]
struct Rule {
    filter: Box<[u8]>,
    /// Whether a rule names no queue group.
    is_plain: bool,
    /// The filters for queue groups.
    queues: Vec<Box<[u8]>>,
}

impl Rule {
    /// Whether the rule applies to a subscriber in this queue group.
    fn covers(&self, queue: &[u8]) -> bool {
        self.is_plain || !queue.is_empty() && self.queues.iter().any(|it| matches(it, queue))
    }
}

#[derive(Debug)]
struct RuleSet(FilterTree<Rule>);

impl RuleSet {
    fn new(rules: &[String]) -> Self {
        let mut tree = FilterTree::<Rule>::default();
        for text in rules {
            let mut words = text.split_ascii_whitespace().map(str::as_bytes);
            let filter = words.next().unwrap_or_default();
            let mut rule =
                Rule { filter: filter.into(), ..tree.remove(filter).unwrap_or_default() };
            match words.next() {
                Some(queue) => rule.queues.push(queue.into()),
                None => rule.is_plain = true,
            }
            tree.insert(filter, rule);
        }
        Self(tree)
    }

    /// Whether a matching rule `holds`. A wildcard in the subject is an ordinary token.
    fn any(&self, subject: &[u8], holds: impl Fn(&Rule) -> bool) -> bool {
        let mut found = false;
        if !self.0.is_empty() {
            self.0.matching(subject, &mut |rule| found |= holds(rule));
        }
        found
    }
}

/// A user with indexed permissions. All its connections share it.
#[derive(Debug)]
pub(crate) struct Policy {
    pub(crate) user: Arc<User>,
    may_publish: Option<RuleSet>,
    may_not_publish: RuleSet,
    may_subscribe: Option<RuleSet>,
    may_not_subscribe: RuleSet,
}

impl Policy {
    pub(crate) fn new(user: Arc<User>) -> Self {
        let (publish, subscribe) = (&user.permissions.publish, &user.permissions.subscribe);
        Self {
            may_publish: publish.allow.as_deref().map(RuleSet::new),
            may_not_publish: RuleSet::new(&publish.deny),
            may_subscribe: subscribe.allow.as_deref().map(RuleSet::new),
            may_not_subscribe: RuleSet::new(&subscribe.deny),
            user,
        }
    }

    pub(crate) fn allows_publish(&self, subject: &[u8]) -> bool {
        self.may_publish.as_ref().is_none_or(|rules| rules.any(subject, |rule| rule.is_plain))
            && !self.may_not_publish.any(subject, |_| true)
    }

    /// Whether two policies let their users send and get the same messages.
    pub(crate) fn grants_the_same(&self, other: &Self) -> bool {
        let (own, other) = (&self.user, &other.user);
        own.permissions == other.permissions
            && own.role == other.role
            && own.is_auth_user == other.is_auth_user
    }

    pub(crate) fn hides_any(&self) -> bool {
        !self.may_not_subscribe.0.is_empty()
    }

    /// Whether a subscriber in this queue group must not get a subject.
    pub(crate) fn hides(&self, subject: &[u8], queue: &[u8]) -> bool {
        self.may_not_subscribe.any(subject, |rule| rule.covers(queue))
    }

    /// Whether a subscriber in this queue group may get a subject, whatever its filter is.
    pub(crate) fn allows_delivery(&self, subject: &[u8], queue: &[u8]) -> bool {
        self.may_subscribe
            .as_ref()
            .is_none_or(|rules| rules.any(subject, |rule| rule.covers(queue)))
            && !self.hides(subject, queue)
    }

    /// A filter that is denied only in part is allowed, and each delivery is checked.
    pub(crate) fn allows_subscription(&self, filter: &[u8], queue: &[u8]) -> bool {
        let is_allowed = self.may_subscribe.as_ref().is_none_or(|rules| {
            // Rules that name queue groups limit a queue subscription, even beside a plain rule.
            let by_queue = !queue.is_empty() && rules.any(filter, |rule| !rule.queues.is_empty());
            rules.any(filter, |rule| {
                let names = || rule.queues.iter().any(|it| is_subset(queue, it));
                is_subset(filter, &rule.filter) && if by_queue { names() } else { rule.is_plain }
            })
        });
        let is_denied = self
            .may_not_subscribe
            .any(filter, |rule| is_subset(filter, &rule.filter) && rule.covers(queue));
        is_allowed && !is_denied
    }
}

/// The policies of the connected users, by the address of the driver's [`User`]. A policy keeps
/// that address in use.
#[derive(Debug, Default)]
pub(crate) struct Policies {
    known: BTreeMap<usize, Weak<Policy>>,
    prune_at: usize,
}

impl Policies {
    pub(crate) fn of(&mut self, user: Arc<User>) -> Arc<Policy> {
        if self.known.len() >= self.prune_at {
            self.known.retain(|_, policy| policy.strong_count() > 0);
            self.prune_at = 2 * self.known.len() + 64;
        }
        let known = self.known.entry(Arc::as_ptr(&user).addr()).or_default();
        let policy = known.upgrade().unwrap_or_else(|| Arc::new(Policy::new(user)));
        *known = Arc::downgrade(&policy);
        policy
    }
}
