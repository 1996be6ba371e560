//! The reply subjects by which JetStream responds to the requests of the system account's users.
//!
//! Invariant: a message enters the system account only as an advisory or event of a server, or as the one
//! response to such a request. An application can make JetStream publish to any subject, for example with `republish`. So the reply
//! subject is replaced with a random ticket, which no client sees and only this router can redeem.

use std::collections::VecDeque;

use jetwake::internals::Random;
use jetwake::internals::listener::TICKET;

use crate::Identity;
use crate::envelope::Envelope;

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

    /// A subject in the form of a ticket, which is new in the cluster but no secret.
    pub(crate) fn unique(&mut self, server: &Identity) -> Vec<u8> {
        self.made += 1;
        [TICKET, format!("{:016x}{:016x}", Random::salt(0, &server.id), self.made).as_bytes()]
            .concat()
    }

    /// A number that no client can guess.
    pub(crate) fn secret_number(&mut self) -> u64 {
        self.random.bits()
    }

    pub(crate) fn secret(&mut self) -> Vec<u8> {
        let digits = format!("{:016x}{:016x}", self.random.bits(), self.random.bits());
        [TICKET, digits.as_bytes()].concat()
    }

    pub(crate) fn issue(&mut self, request: &Envelope<'_>) -> Vec<u8> {
        let ticket = self.secret();
        self.open.truncate(MAX_TICKETS - 1);
        self.open.push_front((
            ticket.clone(),
            request.reply.into(),
            request.to.0 == b"$JS.API.META.RESCUE",
        ));
        ticket
    }

    /// The reply subject of the operator whose request has this ticket.
    pub(crate) fn redeem(&mut self, ticket: &[u8]) -> Option<Vec<u8>> {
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
