//! The values in frame bodies.
//!
//! The sender serializes the core's own types. The receiver decodes into mirror types that borrow
//! from the frame, so every payload is a slice of the frame and none is copied. Tests check that
//! the mirror types match the core's.

use bytes::Bytes;
use jetwake::command::{Answer, Message};
use jetwake::event::Request;
use jetwake::ids::{ByteCount, PeerId, Sequence};
use jetwake::subject::Subject;
use jetwake::time::Time;
use postcard::{DecodeError, DeserializerError};
use serde::{Deserialize, Serialize};

use super::frame::{FRAME_FULL, Frame, FrameError};

/// The first frame in each direction: the sender's identity and size limit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hello {
    /// The sender's name. A server's peer ID is derived from it.
    pub name: String,
    /// The cluster that the sender belongs to, or expects to reach.
    pub cluster: String,
    /// Whether the sender is a peer or a client.
    pub role: Role,
    /// Maximum size of one item in a frame that the sender accepts, in bytes.
    pub largest: u64,
}

/// The role of one end of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Role {
    /// A server of the cluster. The dialing server sends messages, the other only receives.
    Peer,
    /// A client, which sends requests and receives answers.
    Client,
}

/// An outgoing message between peers.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Envelope<'a> {
    #[serde(borrow, with = "serde_bytes")]
    pub(super) subject: &'a [u8],
    #[serde(borrow, with = "serde_bytes")]
    pub(super) reply: Option<&'a [u8]>,
    #[serde(borrow, with = "serde_bytes")]
    pub(super) payload: &'a [u8],
}

/// A message received from a peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerMessage {
    /// The subject.
    pub subject: Subject,
    /// The reply subject, if the sender expects a response.
    pub reply: Option<Subject>,
    /// The payload.
    pub payload: Bytes,
}

/// A client's request in a frame.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Asked<S, R> {
    /// The ID that the client chose. The answer carries it.
    pub id: u64,
    /// The name of the target stream.
    pub stream: S,
    /// The request.
    pub request: R,
}

/// An answer to a client in a frame.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Answered<A> {
    /// The ID of the request.
    pub id: u64,
    /// The answer.
    pub answer: A,
}

/// Decodes the body of a hello or refusal: exactly one value, without trailing bytes.
///
/// # Errors
/// [`FrameError::Body`].
pub fn decode_one<'a, T: Deserialize<'a>>(frame: &'a Frame) -> Result<T, FrameError> {
    let mut values = Values { frame, rest: &frame.body };
    let value = values.next_value()?;
    if !values.rest.is_empty() {
        return Err(values.error(&format!("{} trailing bytes", values.rest.len())));
    }
    Ok(value)
}

/// Decodes messages between peers.
///
/// # Errors
/// [`FrameError::Body`].
pub fn decode_messages(frame: &Frame) -> Result<Vec<PeerMessage>, FrameError> {
    let mut values = Values { frame, rest: &frame.body };
    let mut messages = Vec::new();
    while !values.rest.is_empty() {
        values.check_count(messages.len())?;
        let envelope: Envelope<'_> = values.next_value()?;
        messages.push(PeerMessage {
            subject: Subject::from_bytes(values.share(envelope.subject)),
            reply: envelope.reply.map(|reply| Subject::from_bytes(values.share(reply))),
            payload: values.share(envelope.payload),
        });
    }
    Ok(messages)
}

/// Decodes up to `max` requests from a client. A frame with more is an error.
///
/// # Errors
/// [`FrameError::Body`].
pub fn decode_requests(
    frame: &Frame,
    max: usize,
) -> Result<Vec<Asked<Bytes, Request>>, FrameError> {
    let mut values = Values { frame, rest: &frame.body };
    let mut requests = Vec::new();
    while !values.rest.is_empty() {
        if requests.len() == max {
            return Err(values.error(&format!("more than {max} requests")));
        }
        let asked: Asked<&str, BorrowedRequest<'_>> = values.next_value()?;
        let stream = values.share(asked.stream.as_bytes());
        let request = asked.request.into_owned(&values);
        requests.push(Asked { id: asked.id, stream, request });
    }
    Ok(requests)
}

/// Decodes answers to a client and appends them to `answers`.
///
/// # Errors
/// [`FrameError::Body`].
pub fn decode_answers(
    frame: &Frame,
    answers: &mut Vec<Answered<Answer>>,
) -> Result<(), FrameError> {
    let (mut values, before) = (Values { frame, rest: &frame.body }, answers.len());
    while !values.rest.is_empty() {
        values.check_count(answers.len() - before)?;
        let answered: Answered<BorrowedAnswer<'_>> = values.next_value()?;
        let answer = answered.answer.into_owned(&values);
        answers.push(Answered { id: answered.id, answer });
    }
    Ok(())
}

/// Maximum items in a frame. The sender closes a frame at `FRAME_FULL` bytes, and every item takes
/// at least two bytes.
const MAX_ITEMS: usize = FRAME_FULL / 2;

/// The part of a frame's body that is not yet decoded.
struct Values<'a> {
    frame: &'a Frame,
    rest: &'a [u8],
}

impl<'a> Values<'a> {
    fn next_value<T: Deserialize<'a>>(&mut self) -> Result<T, FrameError> {
        let (value, rest) = postcard::take_from_bytes(self.rest).map_err(|error| {
            // The error's own text is only the name of a variant.
            let what = match error {
                DeserializerError::Decode(DecodeError::Pop(_)) => "a truncated value",
                _ => "an invalid value",
            };
            self.error(&format!("{what} at byte {}", self.frame.body.len() - self.rest.len()))
        })?;
        self.rest = rest;
        Ok(value)
    }

    /// Checks that another item may follow `items` items. The count needs its own limit because a
    /// decoded item takes more memory than its encoding.
    fn check_count(&self, items: usize) -> Result<(), FrameError> {
        match items < MAX_ITEMS {
            true => Ok(()),
            false => Err(self.error(&format!("more than {MAX_ITEMS} items"))),
        }
    }

    /// Converts a slice of the body into `Bytes` that share the frame's memory.
    fn share(&self, slice: &'a [u8]) -> Bytes {
        self.frame.body.slice_ref(slice)
    }

    fn error(&self, what: &str) -> FrameError {
        FrameError::Body { kind: self.frame.kind, what: what.to_owned() }
    }
}

/// The borrowing mirror of [`Request`].
#[derive(Deserialize)]
enum BorrowedRequest<'a> {
    Publish { subject: &'a [u8], header: &'a [u8], payload: &'a [u8] },
    Read { first: Sequence, most: usize, bytes: ByteCount },
    Delete { sequence: Sequence, no_erase: bool },
    Purge { filter: &'a [u8], before: Sequence, keep: u64 },
    Info,
    Snapshot,
    StepDown { to: Option<PeerId> },
    AddPeer { peer: PeerId },
    RemovePeer { peer: PeerId },
    Forward { payload: &'a [u8] },
    Campaign,
    Observe { observer: bool },
    Api { client: &'a [u8], subject: &'a [u8], payload: &'a [u8] },
}

impl<'a> BorrowedRequest<'a> {
    fn into_owned(self, values: &Values<'a>) -> Request {
        match self {
            Self::Publish { subject, header, payload } => Request::Publish {
                subject: values.share(subject),
                header: values.share(header),
                payload: values.share(payload),
            },
            Self::Read { first, most, bytes } => Request::Read { first, max_messages: most, bytes },
            Self::Delete { sequence, no_erase } => Request::Delete { sequence, no_erase },
            Self::Purge { filter, before, keep } => {
                Request::Purge { filter: values.share(filter), before, keep }
            }
            Self::Info => Request::Info,
            Self::Snapshot => Request::Snapshot,
            Self::StepDown { to } => Request::StepDown { to },
            Self::AddPeer { peer } => Request::AddPeer { peer },
            Self::RemovePeer { peer } => Request::RemovePeer { peer },
            Self::Forward { payload } => Request::Forward { payload: values.share(payload) },
            Self::Campaign => Request::Campaign,
            Self::Observe { observer } => Request::Observe { observer },
            Self::Api { client, subject, payload } => Request::Api {
                client: values.share(client),
                subject: values.share(subject),
                payload: values.share(payload),
            },
        }
    }
}

/// The borrowing mirror of [`Answer`].
#[derive(Deserialize)]
enum BorrowedAnswer<'a> {
    Json(&'a [u8]),
    Messages {
        #[serde(borrow)]
        messages: Vec<BorrowedMessage<'a>>,
        next: Option<Sequence>,
    },
}

/// The borrowing mirror of [`Message`].
#[derive(Deserialize)]
struct BorrowedMessage<'a> {
    sequence: Sequence,
    time: Time,
    subject: &'a [u8],
    header: &'a [u8],
    payload: &'a [u8],
}

impl<'a> BorrowedAnswer<'a> {
    fn into_owned(self, values: &Values<'a>) -> Answer {
        match self {
            Self::Json(json) => Answer::Json(values.share(json)),
            Self::Messages { messages, next } => {
                let share = |message: BorrowedMessage<'a>| Message {
                    sequence: message.sequence,
                    time: message.time,
                    subject: values.share(message.subject),
                    header: values.share(message.header),
                    payload: values.share(message.payload),
                };
                Answer::Messages { messages: messages.into_iter().map(share).collect(), next }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;

    use super::super::frame::{self, Kind};
    use super::*;

    fn frame_of<T: Serialize>(kind: Kind, values: &[T]) -> Frame {
        let mut buffer = BytesMut::new();
        frame::encode(&mut buffer, kind, values).expect("test values serialize");
        frame::decode(&mut buffer, usize::MAX).expect("a valid frame").expect("a whole frame")
    }

    fn bytes(text: &'static str) -> Bytes {
        Bytes::from_static(text.as_bytes())
    }

    #[test]
    fn every_request_arrives_as_it_was_sent() {
        let sequence = Sequence::new(300);
        let sent: Vec<_> = [
            Request::Publish { subject: bytes("a.b"), header: bytes("NATS"), payload: bytes("x") },
            Request::Publish { subject: bytes(""), header: bytes(""), payload: bytes("") },
            Request::Read { first: sequence, max_messages: 4096, bytes: ByteCount::MAX },
            Request::Delete { sequence, no_erase: true },
            Request::Purge { filter: bytes("a.>"), before: sequence, keep: u64::MAX },
            Request::Info,
            Request::Snapshot,
            Request::StepDown { to: None },
            Request::StepDown { to: Some(PeerId::from_name("n1")) },
            Request::AddPeer { peer: PeerId::from_name("n4") },
            Request::RemovePeer { peer: PeerId::from_name("n1") },
            Request::Forward { payload: bytes("entry") },
            Request::Campaign,
            Request::Observe { observer: true },
            Request::Api {
                client: bytes(""),
                subject: bytes("$JS.API.INFO"),
                payload: bytes("{}"),
            },
        ]
        .into_iter()
        .enumerate()
        .map(|(id, request)| Asked { id: id as u64, stream: bytes("ORDERS"), request })
        .collect();
        let out: Vec<_> = sent
            .iter()
            .map(|asked| Asked { id: asked.id, stream: "ORDERS", request: &asked.request })
            .collect();
        let frame = frame_of(Kind::Requests, &out);
        assert_eq!(decode_requests(&frame, sent.len()), Ok(sent.clone()));
        assert!(decode_requests(&frame, sent.len() - 1).is_err(), "the bound holds");
    }

    #[test]
    fn every_answer_arrives_as_it_was_sent() {
        let message = |sequence| Message {
            sequence: Sequence::new(sequence),
            time: Time::from_nanos(u64::MAX),
            subject: bytes("a"),
            header: bytes(""),
            payload: bytes("payload"),
        };
        let sent: Vec<_> = [
            Answer::Json(bytes("{\"seq\":1}")),
            Answer::Messages { messages: vec![], next: None },
            Answer::Messages {
                messages: vec![message(1), message(900)],
                next: Some(Sequence::new(901)),
            },
        ]
        .into_iter()
        .zip(7..)
        .map(|(answer, id)| Answered { id, answer })
        .collect();
        let mut got = Vec::new();
        decode_answers(&frame_of(Kind::Answers, &sent), &mut got).expect("valid answers");
        assert_eq!(got, sent);
    }

    #[test]
    fn payloads_are_slices_of_the_frame() {
        let envelope = Envelope { subject: b"$NRG.AE.x", reply: Some(b"r"), payload: b"entries" };
        let bare = Envelope { subject: b"s", reply: None, payload: b"" };
        let frame = frame_of(Kind::Messages, &[envelope, bare]);
        let messages = decode_messages(&frame).expect("valid messages");
        assert_eq!(messages[0].subject, Subject::from_static("$NRG.AE.x"));
        assert_eq!(messages[0].reply, Some(Subject::from_static("r")));
        assert_eq!(messages[1].reply, None);
        let inside = frame.body.as_ptr_range();
        assert!(inside.contains(&messages[0].payload.as_ptr()), "the payload was copied");
    }

    #[test]
    fn a_cut_body_is_an_error_at_every_byte() {
        let envelope = Envelope { subject: b"subject", reply: Some(b"reply"), payload: b"load" };
        let whole = frame_of(Kind::Messages, &[envelope]);
        for length in 1..whole.body.len() {
            let cut = Frame { kind: whole.kind, body: whole.body.slice(..length) };
            let error = decode_messages(&cut).expect_err("the body is cut").to_string();
            assert!(error.contains("a truncated value at byte 0"), "{length} bytes: {error}");
        }
        let hello = Frame { kind: Kind::Refusal, body: bytes("\u{1}ab") };
        assert!(decode_one::<&str>(&hello).is_err(), "a byte behind the end was overlooked");
    }
}
