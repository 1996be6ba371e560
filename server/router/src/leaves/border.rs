//! Decides which subjects may cross a leaf connection, beside the permissions of its user.
//!
//! JetStream's own subjects stay on their side, so that each request reaches one JetStream. The other side
//! names a domain to reach them. Upstream: `addLeafNodeConnection`.

use std::sync::Arc;

use jetwake::subject::{collide, is_subset};

use crate::policy::Policy;
use crate::subjects::{API, is_of_bucket};
use crate::{Permissions, Rules, User};

/// The prefixes that stay on their side in the system account.
const OF_META_GROUP: [&[u8]; 2] = [b"$JSC.", b"$NRG."];

/// Whether rules may allow some subject of a filter. It ignores the queue groups that allow.
pub(crate) fn allow_any_of(Rules { allow, deny }: &Rules, filter: &[u8]) -> bool {
    let overlaps = |rule: &String| {
        rule.split_ascii_whitespace().next().is_some_and(|own| collide(filter, own.as_bytes()))
    };
    let covers = |rule: &String| !rule.contains(' ') && is_subset(filter, rule.as_bytes());
    allow.as_ref().is_none_or(|allow| allow.iter().any(overlaps)) && !deny.iter().any(covers)
}

#[derive(Debug)]
pub(crate) struct Border {
    /// The other side as a user: it publishes what comes in, and subscribes to what goes out.
    policy: Policy,
    shares_api: bool,
    is_system: bool,
}

impl Default for Border {
    fn default() -> Self {
        Self::new(Rules::default(), Rules::default(), false, false)
    }
}

impl Border {
    pub(crate) fn new(inbound: Rules, outbound: Rules, shares_api: bool, is_system: bool) -> Self {
        let permissions = Permissions { publish: inbound, subscribe: outbound, responses: None };
        let policy = Policy::new(Arc::new(User { permissions, ..User::default() }));
        Self { policy, shares_api, is_system }
    }

    /// The rules for what comes in.
    pub(crate) fn inbound(&self) -> &Rules {
        &self.policy.user.permissions.publish
    }

    fn stays(&self, subject: &[u8]) -> bool {
        !self.shares_api && (subject.starts_with(API) || is_of_bucket(subject))
            || self.is_system && OF_META_GROUP.iter().any(|prefix| subject.starts_with(prefix))
    }

    /// Whether a message may come in.
    pub(crate) fn admits(&self, subject: &[u8]) -> bool {
        !self.stays(subject) && self.policy.allows_publish(subject)
    }

    /// Whether a message may go out, to this queue group.
    pub(crate) fn releases(&self, subject: &[u8], queue: &[u8]) -> bool {
        !self.stays(subject) && self.policy.allows_delivery(subject, queue)
    }

    /// Whether a rule denies that a subject goes out, to this queue group.
    pub(crate) fn hides(&self, subject: &[u8], queue: &[u8]) -> bool {
        self.policy.hides(subject, queue)
    }

    pub(crate) fn admits_any_of(&self, filter: &[u8]) -> bool {
        !self.stays(filter) && allow_any_of(&self.policy.user.permissions.publish, filter)
    }

    pub(crate) fn releases_any_of(&self, filter: &[u8]) -> bool {
        !self.stays(filter) && allow_any_of(&self.policy.user.permissions.subscribe, filter)
    }
}
