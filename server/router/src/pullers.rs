//! What a client's pulls depend on.
//!
//! A pull must not outlast the right to make it. So it has its client's number in a header. When the client loses
//! that right, every node ends the pulls with that number, and the client gets a new one.

use std::ops::RangeInclusive;

use jetwake::internals::Random;

use crate::policy::Policy;
use crate::subjects::{ACK, NEXT, consumer_of, without_ack_numbers};

/// Maximum bytes of the subjects that are kept of one client.
const MAX_BYTES: usize = 2048;
/// The bits of a number that are random. The others name its server.
const RANDOM_BITS: u64 = (1 << 48) - 1;

/// The numbers that the server with this ID gives to its clients.
pub(crate) fn numbers_of(server: &str) -> RangeInclusive<u64> {
    let first = Random::salt(0, server) & !RANDOM_BITS;
    first..=first | RANDOM_BITS
}

#[derive(Debug)]
pub(crate) struct Puller {
    pub(crate) number: u64,
    /// The subjects of its pulls, with one for each consumer's acks.
    subjects: Vec<Box<[u8]>>,
    /// Whether it has pulled by further subjects.
    has_others: bool,
}

impl Puller {
    pub(crate) fn new(server: &str, random: u64) -> Self {
        let number = numbers_of(server).start() | random & RANDOM_BITS;
        Self { number, subjects: Vec::new(), has_others: false }
    }

    pub(crate) fn note(&mut self, subject: &[u8]) {
        let plain = without_ack_numbers(subject);
        if self.has_others || self.subjects.iter().any(|own| without_ack_numbers(own) == plain) {
            return;
        }
        if self.subjects.iter().map(|own| own.len()).sum::<usize>() + subject.len() <= MAX_BYTES {
            self.subjects.push(subject.into());
        } else {
            self.has_others = true;
        }
    }

    /// Whether a policy certainly allows all of its pulls.
    pub(crate) fn is_allowed_by(&self, policy: &Policy) -> bool {
        !self.has_others && self.subjects.iter().all(|subject| policy.allows_publish(subject))
    }

    /// Whether a delivery with this reply subject may be for a pull that a policy denies.
    pub(crate) fn has_lost(&self, policy: &Policy, ack: &[u8]) -> bool {
        let consumer = consumer_of(ack);
        let is_denied = |subject: &[u8]| !policy.allows_publish(subject);
        ack.starts_with(ACK)
            && (self.subjects.iter().any(|own| consumer_of(own) == consumer && is_denied(own))
                || self.has_others && is_denied(&[NEXT, consumer].concat()))
    }
}
