//! The reply subjects of the messages that one connection has received, as far as its responses depend on them.

use std::collections::BTreeMap;
use std::time::Duration;

use jetwake::Time;

use crate::policy::Policy;
use crate::subjects::without_gateway;

/// The memory of an entry, besides its subjects.
const ENTRY_BYTES: usize = 96;
/// The time after which the interest in an inbox has passed a gateway. Upstream: `defaultGatewayRecentSubExpiration`.
const GATEWAY_DELAY: Duration = Duration::from_secs(2);

/// The time until which a subject needs its gateway's prefix, and the subject with that.
type Prefixed = (Time, Box<[u8]>);

#[derive(Debug, Default)]
pub(crate) struct Responses {
    /// The expiry and the remaining uses of each subject that only `allow_responses` permits.
    permitted: BTreeMap<Box<[u8]>, (Time, u64)>,
    /// The subjects that the client has seen without a gateway's prefix.
    of_gateways: BTreeMap<Box<[u8]>, Prefixed>,
    prune_at: usize,
    bytes: usize,
}

impl Responses {
    pub(crate) const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Notes the reply subject of a message that the connection receives.
    #[inline]
    pub(crate) fn allow(&mut self, policy: &Policy, now: Time, reply: &[u8]) {
        let Some((uses @ 1.., time)) = policy.user.permissions.responses else { return };
        if reply.is_empty() || policy.allows_publish(without_gateway(reply)) {
            return;
        }
        self.prune(now);
        if self.permitted.insert(reply.into(), (now + time, uses)).is_none() {
            self.bytes += reply.len() + ENTRY_BYTES;
        }
    }

    pub(crate) fn allows(&self, now: Time, subject: &[u8]) -> bool {
        self.permitted.get(subject).is_some_and(|(until, _)| now < *until)
    }

    /// Counts one permitted response.
    pub(crate) fn count(&mut self, subject: &[u8]) {
        let Some((_, uses)) = self.permitted.get_mut(subject) else { return };
        *uses -= 1;
        if *uses == 0 {
            self.permitted.remove(subject);
            self.bytes -= subject.len() + ENTRY_BYTES;
        }
    }

    /// Notes that the client sees the reply subject `prefixed` as `plain`.
    pub(crate) fn note_gateway(&mut self, now: Time, plain: &[u8], prefixed: &[u8]) {
        self.prune(now);
        self.bytes += plain.len() + prefixed.len() + ENTRY_BYTES;
        let entry = (now + GATEWAY_DELAY, prefixed.into());
        if let Some((_, earlier)) = self.of_gateways.insert(plain.into(), entry) {
            self.bytes -= plain.len() + earlier.len() + ENTRY_BYTES;
        }
    }

    /// The subject by which a response passes a gateway that may not know of its inbox yet.
    #[inline]
    pub(crate) fn through_gateway(&self, now: Time, plain: &[u8]) -> Option<&[u8]> {
        if self.of_gateways.is_empty() {
            return None;
        }
        let (until, prefixed) = self.of_gateways.get(plain)?;
        (now < *until).then_some(prefixed)
    }

    fn len(&self) -> usize {
        self.permitted.len() + self.of_gateways.len()
    }

    fn prune(&mut self, now: Time) {
        if self.len() >= self.prune_at {
            self.expire(now);
        }
    }

    pub(crate) fn expire(&mut self, now: Time) {
        for (reply, _) in self.permitted.extract_if(.., |_, (until, _)| *until <= now) {
            self.bytes -= reply.len() + ENTRY_BYTES;
        }
        for (plain, (_, prefixed)) in self.of_gateways.extract_if(.., |_, (until, _)| *until <= now)
        {
            self.bytes -= plain.len() + prefixed.len() + ENTRY_BYTES;
        }
        self.prune_at = 2 * self.len() + 64;
    }
}
