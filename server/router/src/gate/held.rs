//! A message that waits, with the rights on which it depends.
//!
//! Invariant: it goes on only while those rights last, in the same account and to the same subject.

use std::sync::Arc;

use bytes::Bytes;
use jetwake::event::ClientMessage;
use jetwake::internals::listener::needs_operator;

use super::{Cleared, Gate, Origin, Way, denied_dead_letter};
use crate::accounts::Space;
use crate::connection::ConnectionKey;
use crate::envelope::{Audience, Envelope, OwnedEnvelope};
use crate::imports::Passage;
use crate::policy::Policy;
use crate::protocol::Message;
use crate::replies::OpenRequest;
use crate::revocations::puller_of;
use crate::subjects::RESTORE;

/// The memory of a held message beyond its contents.
const OVERHEAD: usize = 256;

#[derive(Debug)]
pub(crate) struct Held {
    envelope: OwnedEnvelope,
    is_confidential: bool,
    is_from_leaf: bool,
    is_imported: bool,
    publisher: Option<Publisher>,
    /// The imports that it has crossed.
    passages: Vec<Passage>,
    /// The sender and the subject of the request to which it responds through an import.
    request: Option<(ConnectionKey, Bytes)>,
}

/// The local connection that has sent a message.
#[derive(Debug)]
struct Publisher {
    key: ConnectionKey,
    /// The policy that has allowed the message.
    policy: Arc<Policy>,
    /// The subjects with which it was published.
    subject: Box<[u8]>,
    reply: Box<[u8]>,
}

/// The reason why a held message does not go on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Obstacle {
    /// The driver is checking the sender's login again. The message waits for the result.
    Undecided,
    /// The sender may no longer publish it.
    Denied,
    /// An import that it has crossed is gone, or its account no longer takes it.
    NoWay,
    /// It is a pull whose client has lost the right to it.
    RevokedPull,
}

impl Held {
    /// A request that the local node has got, and returns for its successor.
    pub(crate) fn returned(space: Space, message: &ClientMessage) -> Self {
        let ClientMessage { subject, reply, header, payload } = message;
        let envelope = Envelope::new(space, Message { subject, reply, header, payload });
        let envelope = Envelope { audience: Audience::Nodes, ..envelope };
        Self {
            envelope: OwnedEnvelope::new(&envelope, None),
            is_confidential: false,
            is_from_leaf: false,
            is_imported: false,
            publisher: None,
            passages: Vec::new(),
            request: None,
        }
    }

    pub(crate) fn envelope(&self) -> Envelope<'_> {
        self.envelope.get()
    }

    pub(crate) fn publisher(&self) -> Option<ConnectionKey> {
        self.publisher.as_ref().map(|publisher| publisher.key)
    }

    /// The subject of this connection's request, if the message responds to one through an import.
    pub(crate) fn request_of(&self, connection: ConnectionKey) -> Option<&[u8]> {
        self.request.as_ref().filter(|(key, _)| *key == connection).map(|(_, subject)| &subject[..])
    }

    /// The subject to which its sender has published it.
    pub(crate) fn published_subject(&self) -> &[u8] {
        self.publisher.as_ref().map_or(self.envelope().to.0, |publisher| &publisher.subject)
    }

    /// The reply subject that its sender has named.
    pub(crate) fn published_reply(&self) -> &[u8] {
        self.publisher.as_ref().map_or(self.envelope().reply, |publisher| &publisher.reply)
    }

    pub(crate) fn bytes(&self) -> usize {
        let published = self.publisher.as_ref();
        OVERHEAD
            + self.envelope.bytes()
            + published.map_or(0, |publisher| publisher.subject.len() + publisher.reply.len())
    }
}

impl Cleared<'_> {
    /// Copies the message for a receiver whose rights are being checked. `shared` is its payload, if that is not
    /// to be copied.
    pub(crate) fn hold_for_receiver(&self, shared: Option<&Bytes>) -> Held {
        Held {
            envelope: OwnedEnvelope::new(&self.envelope, shared),
            is_confidential: self.is_confidential,
            is_from_leaf: self.provenance.is_from_leaf,
            is_imported: self.provenance.is_imported,
            publisher: None,
            passages: Vec::new(),
            request: self.step.and_then(|step| match step.way {
                Way::Response(OpenRequest { terms, passage, .. }) => {
                    Some((terms.sender?, passage.published_subject().clone()))
                }
                Way::Import(_) => None,
            }),
        }
    }
}

impl Gate<'_> {
    /// Copies a message that has no receiver yet, together with its sender's rights.
    pub(crate) fn hold(&self, message: &Cleared<'_>) -> Held {
        let first = message.steps().last().map_or(message, |step| step.from);
        let publisher = message.origin.connection().and_then(|key| {
            let client = self.connections.client(key.id);
            Some(Publisher {
                key,
                policy: Arc::clone(client.policy.as_ref()?),
                subject: first.envelope.to.0.into(),
                reply: first.envelope.reply.into(),
            })
        });
        let passages = message.steps().map(|step| step.passage()).collect();
        Held { publisher, passages, ..message.hold_for_receiver(None) }
    }

    /// Checks the rights of a held message again.
    pub(crate) fn clear_held<'m>(&self, held: &'m Held) -> Result<Cleared<'m>, Obstacle> {
        let envelope = held.envelope();
        if let Some(publisher) = &held.publisher {
            self.check_publisher(publisher, held)?;
            // An operator's request may concern an account that has lost its JetStream.
            if !self.accounts.has_jetstream(envelope.space) && !needs_operator(&envelope.to) {
                return Err(Obstacle::NoWay);
            }
        }
        if !held.passages.iter().all(|passage| self.imports.still_allow(passage))
            || !held.is_confidential && self.is_reserved(&envelope)
        {
            return Err(Obstacle::NoWay);
        }
        if self.is_revoked_pull(&envelope) {
            return Err(Obstacle::RevokedPull);
        }
        let mut message = Cleared::new(envelope, Origin::Held);
        message.is_confidential = held.is_confidential;
        message.provenance.is_from_leaf = held.is_from_leaf;
        message.provenance.is_imported = held.is_imported;
        Ok(message)
    }

    /// Whether a message is a pull whose number was revoked while it waited, or while a leader passed it on.
    pub(crate) fn is_revoked_pull(&self, envelope: &Envelope<'_>) -> bool {
        envelope.audience == Audience::Nodes
            && puller_of(envelope.header).is_some_and(|puller| self.revocations.contains(puller))
    }

    /// The router discards the messages of a sender that loses its login. One that has merely left keeps its rights.
    fn check_publisher(&self, publisher: &Publisher, held: &Held) -> Result<(), Obstacle> {
        let connection = self.connections.open_by_key(publisher.key);
        let Some(client) = connection.and_then(|connection| connection.client()) else {
            return Ok(());
        };
        if client.is_waiting() {
            return Err(Obstacle::Undecided);
        }
        let policy = client.policy.as_ref().ok_or(Obstacle::Denied)?;
        if policy.grants_the_same(&publisher.policy) {
            return Ok(());
        }
        let envelope = held.envelope();
        // These have passed further checks, whose results they carry.
        let depends_on_old_rules = envelope.to.starts_with(RESTORE)
            || needs_operator(&envelope.to) && policy.user.role != publisher.policy.user.role;
        let may_name = |to: &[u8]| held.passages.is_empty() && self.may_name(publisher.key.id, to);
        let is_allowed = policy.allows_publish(&publisher.subject)
            && !depends_on_old_rules
            && denied_dead_letter(&envelope, may_name).is_none();
        if is_allowed { Ok(()) } else { Err(Obstacle::Denied) }
    }
}
