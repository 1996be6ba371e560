//! A message within one account, with its two subjects.
//!
//! A consumer's delivery is routed by its deliver subject, and shows the subject under which it is stored. Only
//! the first has passed the sender's permissions, so nothing routes by the second.

use std::ops::Deref;

use bytes::Bytes;

use crate::accounts::Space;
use crate::protocol::Message;
use crate::subjects::ACK;

/// The subject that selects a message's receivers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RoutingSubject<'a>(pub(crate) &'a [u8]);

impl Deref for RoutingSubject<'_> {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        self.0
    }
}

/// The subject that a subscriber sees.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ShownSubject<'a>(&'a [u8]);

impl<'a> ShownSubject<'a> {
    pub(crate) const fn new(text: &'a [u8]) -> Self {
        Self(text)
    }

    pub(crate) const fn text(self) -> &'a [u8] {
        self.0
    }
}

/// The subscribers that may receive a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Audience {
    All,
    /// The clients and the leaf connections.
    Clients,
    /// Only the JetStream of each node.
    Nodes,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Envelope<'a> {
    pub(crate) space: Space,
    pub(crate) audience: Audience,
    pub(crate) to: RoutingSubject<'a>,
    pub(crate) shown: ShownSubject<'a>,
    pub(crate) reply: &'a [u8],
    pub(crate) header: &'a [u8],
    pub(crate) payload: &'a [u8],
}

impl<'a> Envelope<'a> {
    /// A message for clients that shows the subject to which it is sent.
    pub(crate) const fn new(space: Space, message: Message<'a>) -> Self {
        let Message { subject, reply, header, payload } = message;
        Self {
            space,
            audience: Audience::Clients,
            to: RoutingSubject(subject),
            shown: ShownSubject(subject),
            reply,
            header,
            payload,
        }
    }

    pub(crate) const fn size(&self) -> usize {
        self.header.len() + self.payload.len()
    }

    /// Whether it is a consumer's message, which shows another subject than the one that it is sent to.
    #[inline]
    pub(crate) fn is_delivery(&self) -> bool {
        !std::ptr::eq(self.to.0, self.shown.0) && self.to.0 != self.shown.0
    }

    /// The same message in another account. A delivery still shows its stored subject.
    pub(crate) fn moved(&self, space: Space, to: RoutingSubject<'a>) -> Self {
        // That may equal the subject to which it is sent.
        let is_stored = self.is_delivery() || self.reply.starts_with(ACK);
        let shown = if is_stored { self.shown } else { ShownSubject(to.0) };
        Self { space, to, shown, ..*self }
    }

    /// The message under the subject by which it is routed.
    pub(crate) const fn as_routed(&self) -> Message<'a> {
        let Self { reply, header, payload, .. } = *self;
        Message { subject: self.to.0, reply, header, payload }
    }

    /// The message as a subscriber sees it.
    pub(crate) const fn as_shown(&self) -> Message<'a> {
        Message { subject: self.shown.0, ..self.as_routed() }
    }

    /// The reply subject of a delivery for a server, which finds the stored subject behind the ack subject.
    pub(crate) fn reply_with_shown_subject(&self) -> Option<Vec<u8>> {
        (self.is_delivery() && !self.reply.is_empty())
            .then(|| [self.reply, b"@", self.shown.0].concat())
    }
}

/// An [`Envelope`] that outlasts its input.
#[derive(Debug)]
pub(crate) struct OwnedEnvelope {
    space: Space,
    audience: Audience,
    to: Box<[u8]>,
    shown: Box<[u8]>,
    reply: Box<[u8]>,
    header: Box<[u8]>,
    payload: Bytes,
}

impl OwnedEnvelope {
    /// `shared` is the payload, if that is not to be copied.
    pub(crate) fn new(envelope: &Envelope<'_>, shared: Option<&Bytes>) -> Self {
        Self {
            space: envelope.space,
            audience: envelope.audience,
            to: envelope.to.0.into(),
            shown: envelope.shown.0.into(),
            reply: envelope.reply.into(),
            header: envelope.header.into(),
            payload: shared.cloned().unwrap_or_else(|| Bytes::copy_from_slice(envelope.payload)),
        }
    }

    pub(crate) fn get(&self) -> Envelope<'_> {
        Envelope {
            space: self.space,
            audience: self.audience,
            to: RoutingSubject(&self.to),
            shown: ShownSubject(&self.shown),
            reply: &self.reply,
            header: &self.header,
            payload: &self.payload,
        }
    }

    pub(crate) fn bytes(&self) -> usize {
        self.to.len() + self.shown.len() + self.reply.len() + self.header.len() + self.payload.len()
    }
}
