//! Carries the requests of the system account's users to JetStream, and the responses back.
//!
//! Invariant: a message enters the system account only as an advisory or event of a server, or as the one
//! response to such a request. An application can make JetStream publish to any subject, for example with `republish`. So the reply
//! subject is replaced with a random ticket, which no client sees and only this router can redeem.

mod events;
mod listings;
mod pages;
mod requests;

use std::collections::VecDeque;

use jetwake::random::Random;
use jetwake::subject::TICKET;

pub(crate) use self::events::{Events, report_refusal};
pub use self::requests::Request;
pub(crate) use self::requests::{Requests, take_imported_request};
use crate::accounts::Space;
use crate::forward::Origin;
use crate::frame::{Audience, Routed};
use crate::protocol::Message;
use crate::{Identity, Router};

/// Maximum requests without a response. The oldest is forgotten.
const MAX_TICKETS: usize = 1024;

/// The requests that wait for a response.
#[derive(Debug)]
pub(crate) struct Tickets {
    /// Separate from the router's generator, whose choices clients can observe.
    random: Random,
    /// Each ticket with the operator's reply subject, and whether every server responds to it.
    open: VecDeque<(Vec<u8>, Vec<u8>, bool)>,
    /// The number of subjects made without the generator.
    made: u64,
}

impl Tickets {
    pub(crate) fn new(seed: u64) -> Self {
        Self { random: Random::new(Random::salt(seed, "tickets")), open: VecDeque::new(), made: 0 }
    }

    /// A subject for the local node's report of a trace. It is as long as `trace disabled`, which replaces it
    /// in the stored message, so a stream's size limit applies to what it stores.
    pub(crate) fn short(&mut self) -> Vec<u8> {
        self.made += 1;
        [TICKET, format!("{:08x}", self.made as u32).as_bytes()].concat()
    }

    /// A subject in the form of a ticket, which is new in the cluster but no secret.
    pub(crate) fn unique(&mut self, server: &Identity) -> Vec<u8> {
        self.made += 1;
        [TICKET, format!("{:016x}{:016x}", Random::salt(0, &server.id), self.made).as_bytes()]
            .concat()
    }

    fn secret(&mut self) -> Vec<u8> {
        let digits = format!("{:016x}{:016x}", self.random.bits(), self.random.bits());
        [TICKET, digits.as_bytes()].concat()
    }

    fn issue(&mut self, request: &Message<'_>) -> Vec<u8> {
        let ticket = self.secret();
        self.open.truncate(MAX_TICKETS - 1);
        self.open.push_front((
            ticket.clone(),
            request.reply.into(),
            request.subject == b"$JS.API.META.RESCUE",
        ));
        ticket
    }

    fn redeem(&mut self, ticket: &[u8]) -> Option<Vec<u8>> {
        let position = self.open.iter().position(|(open, ..)| open == ticket)?;
        match &self.open[position] {
            (_, reply, true) => Some(reply.clone()),
            _ => self.open.remove(position).map(|(_, reply, _)| reply),
        }
    }
}

pub(crate) fn is_ticket(subject: &[u8]) -> bool {
    subject
        .strip_prefix(TICKET)
        .is_some_and(|it| matches!(it.len(), 8 | 32) && it.iter().all(u8::is_ascii_hexdigit))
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
        let (to, reply) = (message.subject, &self.tickets.issue(&message));
        let named =
            named_account(to).and_then(|name| self.accounts.configured(str::from_utf8(name).ok()?));
        let named = named.filter(|space| self.accounts.served_as(*space).is_some());
        let (space, message) = (named.unwrap_or(Space::GLOBAL), Message { reply, ..message });
        self.forward(origin, &Routed { space, to, audience: Audience::Nodes, message })
    }

    /// Delivers a response to the operator if its subject is an open ticket of this router.
    pub(crate) fn redeem_ticket(&mut self, response: Message<'_>) -> bool {
        let Some(to) = &self.tickets.redeem(response.subject) else {
            return self.requests.keep_response(&response);
        };
        let message = Message { subject: to, ..response };
        self.forward(
            Origin::Node(None),
            &Routed { space: Space::System, to, audience: Audience::Clients, message },
        );
        true
    }
}
