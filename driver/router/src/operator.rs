//! Carries the requests of the system account's users to JetStream, and the responses back.
//!
//! Invariant: a message enters the system account only as the one response to such a request. An
//! application can make JetStream publish to any subject, for example with `republish`. So the reply
//! subject is replaced with a random ticket, which no client sees and only this router can redeem.

use std::collections::VecDeque;

use jetwake::random::Random;

use crate::Router;
use crate::forward::Origin;
use crate::frame::{Audience, Routed};
use crate::protocol::Message;
use crate::table::Space;

/// The beginning of a ticket. 32 hexadecimal digits follow.
pub(crate) const TICKET: &[u8] = b"_SYS_.";
/// Maximum requests without a response. The oldest is forgotten.
const MAX_TICKETS: usize = 1024;
/// The JetStream requests that change the cluster, and need a privileged role.
const OPERATOR_API: [&[u8]; 3] = [b"$JS.API.SERVER.", b"$JS.API.META.", b"$JS.API.ACCOUNT."];

/// The requests that wait for a response.
#[derive(Debug)]
pub(crate) struct Tickets {
    /// Separate from the router's generator, whose choices clients can observe.
    random: Random,
    /// Each ticket with the operator's reply subject.
    open: VecDeque<(Vec<u8>, Vec<u8>)>,
}

impl Tickets {
    pub(crate) fn new(seed: u64) -> Self {
        Self { random: Random::new(Random::salt(seed, "tickets")), open: VecDeque::new() }
    }

    fn issue(&mut self, reply: &[u8]) -> Vec<u8> {
        let digits = format!("{:016x}{:016x}", self.random.bits(), self.random.bits());
        let ticket = [TICKET, digits.as_bytes()].concat();
        self.open.truncate(MAX_TICKETS - 1);
        self.open.push_front((ticket.clone(), reply.into()));
        ticket
    }

    fn redeem(&mut self, ticket: &[u8]) -> Option<Vec<u8>> {
        let position = self.open.iter().position(|(open, _)| open == ticket)?;
        self.open.remove(position).map(|(_, reply)| reply)
    }
}

pub(crate) fn needs_operator(subject: &[u8]) -> bool {
    OPERATOR_API.iter().any(|prefix| subject.starts_with(prefix))
}

pub(crate) fn is_ticket(subject: &[u8]) -> bool {
    subject
        .strip_prefix(TICKET)
        .is_some_and(|it| it.len() == 32 && it.iter().all(u8::is_ascii_hexdigit))
}

/// The account that a request about an account names.
fn named_account(subject: &[u8]) -> Option<&[u8]> {
    let mut tokens = subject.strip_prefix(b"$JS.API.ACCOUNT.")?.split(|byte| *byte == b'.');
    let skipped = usize::from(tokens.next()? == b"STREAM");
    tokens.nth(skipped)
}

impl Router {
    /// Sends an operator's request to JetStream. Returns whether a node receives it.
    pub(crate) fn send_operator_request(
        &mut self,
        origin: Origin<'_>,
        message: Message<'_>,
    ) -> bool {
        let (to, reply) = (message.subject, &self.tickets.issue(message.reply));
        let named = named_account(to).and_then(|name| Space::named(&self.identity.accounts, name));
        let (space, message) = (named.unwrap_or(Space::GLOBAL), Message { reply, ..message });
        self.forward(origin, &Routed { space, to, audience: Audience::Nodes, message })
    }

    /// Delivers a response to the operator if its subject is an open ticket of this router.
    pub(crate) fn redeem_ticket(&mut self, response: Message<'_>) -> bool {
        let Some(to) = &self.tickets.redeem(response.subject) else { return false };
        let message = Message { subject: to, ..response };
        self.forward(
            Origin::Node,
            &Routed { space: Space::System, to, audience: Audience::Clients, message },
        );
        true
    }
}
