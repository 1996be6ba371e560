//! A reload that takes the right to pull from one worker, and a later one that returns it.

use jetwake::event::ClientMessage;
use jetwake::time::{Duration, Time};
use jetwake_router::User;

pub(crate) const ENDED: &str = "a pull ends with the right to make it";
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

    /// Whether a client's input is the refusal of one pull.
    pub(super) fn is_refusal(input: &[u8]) -> bool {
        let line = input.strip_prefix(
            b"-ERR 'Permissions Violation for Publish to \"$JS.API.CONSUMER.MSG.NEXT.",
        );
        line.and_then(|line| line.strip_suffix(b"\"'\r\n"))
            .is_some_and(|names| !names.contains(&b'\n'))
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
