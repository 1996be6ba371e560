//! Republishing: the leader publishes each message that it stores once more, under another subject.
//!
//! Upstream: `processJetStreamMsg` in `server/stream.go`. As there, a message is republished at most
//! once: not at all if the leader changes between its commit and its application.

use alloc::collections::VecDeque;
use alloc::format;
use alloc::vec::Vec;

use bytes::Bytes;

use super::Stream;
use crate::event::ClientMessage;
use crate::ids::Sequence;
use crate::internal::stored_header::for_client;
use crate::subject;
use crate::subject_transform::Transform;
use crate::wire::{GoTime, Republish, StreamMessageView};

/// The fields that a republished message gains. The first is only for one without its payload.
const ADDED: [&str; 6] = [
    "Nats-Msg-Size",
    "Nats-Stream",
    "Nats-Subject",
    "Nats-Sequence",
    "Nats-Time-Stamp",
    "Nats-Last-Sequence",
];

/// The messages to republish, until the driver next polls.
#[derive(Debug, Default)]
pub(super) struct Republisher {
    /// The rule that was last used, and its transform.
    rule: Option<(Republish, Option<Transform>)>,
    queue: VecDeque<ClientMessage>,
}

impl Republisher {
    pub(super) fn is_due(&self) -> bool {
        !self.queue.is_empty()
    }

    /// The subject under which a message is republished, if it is.
    fn destination(&mut self, rule: &Republish, subject: &[u8], at: Sequence) -> Option<Vec<u8>> {
        if self.rule.as_ref().is_none_or(|(last, _)| last != rule) {
            self.rule = Some((rule.clone(), Transform::new(&rule.src, &rule.dest).ok().flatten()));
        }
        let transform = self.rule.as_ref()?.1.as_ref()?;
        let matches = rule.src.is_empty() || subject::matches(rule.src.as_bytes(), subject);
        let changed = transform.apply(subject, at.get()).ok().filter(|_| matches)?;
        Some(changed.unwrap_or_else(|| subject.into()))
            .filter(|to| subject::is_valid_publish(to) && !is_reserved(to))
    }
}

/// Whether publishing to a subject would make a request on the server's behalf. Upstream:
/// `isReservedDestination`.
fn is_reserved(subject: &[u8]) -> bool {
    let mut tokens = subject.split(|byte| *byte == b'.');
    matches!(
        [(); 3].map(|()| tokens.next().unwrap_or_default()),
        [b"_R_" | b"_GR_", ..]
            | [b"$JS", b"API" | b"ACK" | b"FC" | b"SNAPSHOT" | b"EVENT", _]
            | [b"$JS", _, b"API"]
    )
}

impl Stream {
    /// Queues a message for republishing, if the configuration asks for it. Call it just before the
    /// message is added to the index.
    pub(super) fn republish(&mut self, sequence: Sequence, message: &StreamMessageView<'_>) {
        let Some(rule) = self.config.republish.as_ref().filter(|_| self.leadership.is_some())
        else {
            return;
        };
        let Some(to) = self.republisher.destination(rule, message.subject, sequence) else {
            return;
        };
        let previous = self.contents.index.last_of(message.subject).unwrap_or_default();
        let time = GoTime::from_unix_nanos(message.timestamp);
        let start = format!("Nats-Stream: {}\r\nNats-Subject: ", self.config.name);
        let mut end = format!(
            "\r\nNats-Sequence: {sequence}\r\nNats-Time-Stamp: {time}\r\nNats-Last-Sequence: {previous}\r\n"
        );
        let mut payload = message.payload;
        if rule.headers_only {
            end += &format!("Nats-Msg-Size: {}\r\n", core::mem::take(&mut payload).len());
        }
        let added = if rule.headers_only { &ADDED[..] } else { &ADDED[1..] };
        let own = for_client(message.header, !payload.is_empty(), added);
        let own = own.strip_suffix(b"\r\n").unwrap_or(b"NATS/1.0\r\n");
        self.republisher.queue.push_back(ClientMessage {
            subject: to.into(),
            reply: Bytes::new(),
            header: [own, start.as_bytes(), message.subject, end.as_bytes(), b"\r\n"]
                .concat()
                .into(),
            payload: Bytes::copy_from_slice(payload),
        });
    }

    /// Takes the messages to republish.
    pub(crate) fn take_republished(&mut self) -> VecDeque<ClientMessage> {
        core::mem::take(&mut self.republisher.queue)
    }
}
