//! A reload that takes the right to pull from one worker, and a later one that returns it.

use bytes::{Buf, Bytes};
use jetwake::event::ClientMessage;
use jetwake::time::{Duration, Time};
use jetwake_router::User;

pub(crate) const ENDED: &str = "a pull ends with the right to make it";
/// The start of a pull's subject.
pub(super) const PULL: &[u8] = b"$JS.API.CONSUMER.MSG.NEXT.";
/// The time in which a revocation reaches every node, on connections without a fault.
const SPREAD: Duration = Duration::from_millis(20);

/// The time during which one client may not pull.
#[derive(Debug)]
pub(super) struct Denial {
    pub(super) client: usize,
    pub(super) until: Time,
    /// The time from which no fault delays the revocation.
    undelayed: Time,
    /// The number of the first publish after the revocation has reached every node.
    first_denied: Option<u64>,
}

impl Denial {
    pub(super) const fn new(client: usize, undelayed: Time, until: Time) -> Self {
        Self { client, until, undelayed, first_denied: None }
    }

    pub(super) fn restrict(user: &mut User) {
        user.permissions.publish.deny = vec!["$JS.API.CONSUMER.MSG.NEXT.>".into()];
    }

    /// Removes the refusal of one pull from the start of a client's input. Returns whether there was one.
    pub(super) fn take_refusal(input: &mut Bytes) -> bool {
        let end = input.iter().position(|byte| *byte == b'\n').map_or(0, |at| at + 1);
        let subject = input[..end].strip_prefix(b"-ERR 'Permissions Violation for Publish to \"");
        let is_refusal = subject.is_some_and(|it| it.starts_with(PULL) && it.ends_with(b"\"'\r\n"));
        input.advance(if is_refusal { end } else { 0 });
        is_refusal
    }

    pub(super) fn delay(&mut self, until: Time) {
        self.undelayed = self.undelayed.max(until);
    }

    /// Notes the number of the next publish.
    pub(super) fn advance(&mut self, now: Time, next_publish: u64) {
        if self.undelayed + SPREAD <= now {
            self.first_denied.get_or_insert(next_publish);
        }
    }

    /// Describes a delivery that the client should not have got. A payload begins with the number of its publish.
    pub(super) fn check(&self, message: &ClientMessage) -> Option<String> {
        let number = super::clients::publish_number(&message.payload)?;
        (number >= self.first_denied?)
            .then(|| format!("client {} gets publish {number}", self.client))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pulls_that_were_held_together_are_refused_together() {
        let refusal = |to| format!("-ERR 'Permissions Violation for Publish to \"{to}\"'\r\n");
        let (pull, other) = (refusal("$JS.API.CONSUMER.MSG.NEXT.S.C"), refusal("orders"));
        let mut input = Bytes::from(format!("{pull}{pull}{other}"));
        assert_eq!([(); 3].map(|()| Denial::take_refusal(&mut input)), [true, true, false]);
        assert_eq!(input, other);
    }
}
