//! The NATS text protocol, as a client or a leaf speaks it to a server. This module does no I/O.
//!
//! Subjects, headers and payloads are bytes, and are neither validated nor changed. The decoder
//! accepts every message that a server forwards, and the encoder refuses every message for whose
//! syntax a server would close the connection.
//!
//! Upstream: `server/parser.go`, and `processLeafMsgArgs` in `server/leafnode.go`.

use bytes::{Buf, Bytes, BytesMut};
use jetwake::event::ClientMessage;
use thiserror::Error;

/// Maximum length of a line from the server. The longest is `INFO`, which lists permissions.
const MAX_LINE: usize = 1024 * 1024;

/// A request for a [`PONG`].
pub(crate) const PING: &[u8] = b"PING\r\n";
/// The response to a [`PING`].
pub(crate) const PONG: &[u8] = b"PONG\r\n";

/// The kind of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Dialect {
    /// An ordinary client.
    Client,
    /// A leaf node.
    Leaf,
}

/// An operation from the server.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Op {
    /// The server's description of itself, in JSON.
    Info(Bytes),
    /// A message, and the ID of its subscription (0 for a leaf). Its fields share the memory of the
    /// input, except in an API request.
    Message(ClientMessage, usize),
    /// `LS+` or `LS-`. The fields are copies.
    Interest {
        subject: Bytes,
        queue: Bytes,
        present: bool,
    },
    Ping,
    Pong,
    Ok,
    /// The text of an `-ERR`, without its quotes.
    Error(String),
}

/// The result of [`decode`].
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Decoded {
    Op(Op),
    /// At least this many bytes are missing.
    Missing(usize),
}

/// Input that no NATS server sends. The connection cannot continue after it.
#[derive(Debug, Error, PartialEq, Eq)]
pub(crate) enum ProtocolError {
    #[error("not the NATS protocol: \"{0}\"")]
    Line(String),
    #[error("a line is longer than {MAX_LINE} bytes")]
    LongLine,
    #[error("a message has {size} bytes, expected at most {max}")]
    LargeMessage { size: usize, max: usize },
    #[error("a message does not end where its size says")]
    Unterminated,
}

/// The fields of a message's first line.
struct Head<'a> {
    subject: &'a [u8],
    id: usize,
    reply: &'a [u8],
    header: usize,
    size: usize,
}

/// Removes the next operation from `input`. A message may have up to `max` bytes of header and
/// payload.
pub(crate) fn decode(
    dialect: Dialect,
    input: &mut BytesMut,
    max: usize,
) -> Result<Decoded, ProtocolError> {
    let Some(end) = memchr::memchr(b'\n', &input[..input.len().min(MAX_LINE)]) else {
        let is_short = input.len() < MAX_LINE;
        return if is_short { Ok(Decoded::Missing(1)) } else { Err(ProtocolError::LongLine) };
    };
    let line = input[..end].strip_suffix(b"\r").unwrap_or(&input[..end]);
    let invalid = || ProtocolError::Line(line[..line.len().min(80)].escape_ascii().to_string());
    // Only spaces and tabs separate fields: a server forwards subjects that contain a CR.
    let mut fields = line.split(|byte| matches!(byte, b' ' | b'\t')).filter(|it| !it.is_empty());
    let name = fields.next().unwrap_or_default();
    let rest = || line.trim_ascii().get(name.len()..).unwrap_or_default().trim_ascii();
    let op = match name {
        b"MSG" | b"LMSG" | b"HMSG" => {
            let Head { subject, id, reply, header, size } =
                head(dialect, name == b"HMSG", fields).ok_or_else(invalid)?;
            if size > max {
                return Err(ProtocolError::LargeMessage { size, max });
            }
            let (body, length) = (end + 1, (end + 3).saturating_add(size));
            if input.len() < length {
                return Ok(Decoded::Missing(length - input.len()));
            }
            if input[length - 2..length] != *b"\r\n" {
                return Err(ProtocolError::Unterminated);
            }
            let range = |field: &[u8]| match field.len() {
                0 => 0..0,
                length => {
                    let start = field.as_ptr().addr() - input.as_ptr().addr();
                    start..start + length
                }
            };
            let (subject, reply) = (range(subject), range(reply));
            let mut frame = input.split_to(length).freeze();
            // API requests and pulls may wait for long, and must not keep the whole read buffer
            // alive meanwhile. Publishes and acks are answered promptly.
            let name = &frame[subject.clone()];
            if name.starts_with(b"$JS.") && !name.starts_with(b"$JS.ACK.") {
                frame = Bytes::copy_from_slice(&frame);
            }
            let (subject, reply) = (frame.slice(subject), frame.slice(reply));
            let (payload, header) = (body + header, frame.slice(body..body + header));
            frame.truncate(length - 2);
            frame.advance(payload);
            let message = ClientMessage { subject, reply, header, payload: frame };
            return Ok(Decoded::Op(Op::Message(message, id)));
        }
        b"LS+" | b"LS-" => Op::Interest {
            subject: Bytes::copy_from_slice(fields.next().ok_or_else(invalid)?),
            queue: Bytes::copy_from_slice(fields.next().unwrap_or_default()),
            present: name == b"LS+",
        },
        b"PING" => Op::Ping,
        b"PONG" => Op::Pong,
        b"+OK" => Op::Ok,
        b"INFO" => Op::Info(Bytes::copy_from_slice(rest())),
        b"-ERR" => Op::Error(String::from_utf8_lossy(rest()).trim_matches('\'').to_owned()),
        _ => return Err(invalid()),
    };
    input.advance(end + 1);
    Ok(Decoded::Op(op))
}

/// Parses `subject sid [reply] sizes` for a client. For a leaf, parses `subject [reply] sizes`,
/// `subject + reply queues sizes` or `subject | queues sizes`.
fn head<'a>(
    dialect: Dialect,
    has_header: bool,
    mut fields: impl DoubleEndedIterator<Item = &'a [u8]>,
) -> Option<Head<'a>> {
    let subject = fields.next()?;
    let size = number(fields.next_back()?)?;
    let header = if has_header { number(fields.next_back()?)? } else { 0 };
    let (id, reply) = match (dialect, fields.next(), fields.next()) {
        (Dialect::Client, Some(id), reply) => (number(id)?, reply),
        (Dialect::Leaf, reply, None) | (Dialect::Leaf, Some(b"+"), reply) => (0, reply),
        (Dialect::Leaf, Some(b"|"), _) => (0, None),
        _ => return None,
    };
    (header <= size).then_some(Head { subject, id, reply: reply.unwrap_or_default(), header, size })
}

fn number(digits: &[u8]) -> Option<usize> {
    digits.iter().try_fold(0_usize, |number, digit| {
        number.checked_mul(10)?.checked_add(char::from(*digit).to_digit(10)? as usize)
    })
}

/// A message to send.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Outgoing<'a> {
    /// The subject that selects the subscribers.
    pub(crate) to: &'a [u8],
    pub(crate) reply: &'a [u8],
    /// The subject that subscribers see in place of `to`, or empty. The server honors it only from
    /// a leaf, and with a reply subject below `$JS.ACK`.
    pub(crate) shown: &'a [u8],
    /// The queue groups that receive a leaf's message.
    pub(crate) queues: &'a [Bytes],
    pub(crate) header: &'a [u8],
    pub(crate) payload: &'a [u8],
}

/// The server would close the connection because of an operation: a subject is empty or contains
/// white space, or the line is too long.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Unsendable;

impl Dialect {
    /// The longest arguments that a server accepts with its default `max_control_line`.
    const fn max_arguments(self) -> usize {
        match self {
            Self::Client => 4096,
            Self::Leaf => 16 * 4096,
        }
    }

    /// Appends a message to `output`. After an error, `output` is unchanged.
    pub(crate) fn publish(
        self,
        output: &mut Vec<u8>,
        message: &Outgoing<'_>,
    ) -> Result<(), Unsendable> {
        let Outgoing { to, reply, shown, queues, header, payload } = *message;
        let name: &[u8] = match (self, header.is_empty()) {
            (Self::Client, true) => b"PUB",
            (Self::Client, false) => b"HPUB",
            (Self::Leaf, true) => b"LMSG",
            (Self::Leaf, false) => b"HMSG",
        };
        let mut line = Line::new(output, name);
        line.field(b' ', to);
        if !queues.is_empty() {
            line.field(b' ', if reply.is_empty() { b"|" } else { b"+" });
        }
        if !reply.is_empty() {
            line.field(b' ', reply);
            if !shown.is_empty() {
                line.field(b'@', shown);
            }
        }
        queues.iter().for_each(|queue| line.field(b' ', queue));
        if !header.is_empty() {
            line.number(header.len());
        }
        line.number(header.len() + payload.len());
        line.end(self)?;
        output.reserve(header.len() + payload.len() + 2);
        for part in [header, payload, b"\r\n"] {
            output.extend_from_slice(part);
        }
        Ok(())
    }

    /// Appends a subscription to `output`. `queue` may be empty, and only a client uses `id`.
    pub(crate) fn subscribe(
        self,
        output: &mut Vec<u8>,
        (subject, queue): (&[u8], &[u8]),
        id: usize,
    ) -> Result<(), Unsendable> {
        let mut line = Line::new(output, if self == Self::Leaf { b"LS+" } else { b"SUB" });
        line.subscription(subject, queue);
        match self {
            Self::Client => line.number(id),
            // The number of members of the queue group.
            Self::Leaf if !queue.is_empty() => line.number(1),
            Self::Leaf => {}
        }
        line.end(self)
    }

    /// Appends the end of a subscription to `output`.
    pub(crate) fn unsubscribe(
        self,
        output: &mut Vec<u8>,
        (subject, queue): (&[u8], &[u8]),
        id: usize,
    ) -> Result<(), Unsendable> {
        let mut line = Line::new(output, if self == Self::Leaf { b"LS-" } else { b"UNSUB" });
        match self {
            Self::Client => line.number(id),
            Self::Leaf => line.subscription(subject, queue),
        }
        line.end(self)
    }
}

/// A line that is being appended to a buffer.
struct Line<'a> {
    output: &'a mut Vec<u8>,
    start: usize,
    arguments: usize,
    valid: bool,
}

impl<'a> Line<'a> {
    fn new(output: &'a mut Vec<u8>, name: &[u8]) -> Self {
        let start = output.len();
        output.extend_from_slice(name);
        Self { arguments: output.len() + 1, output, start, valid: true }
    }

    fn field(&mut self, separator: u8, field: &[u8]) {
        // Without an early exit, the compiler vectorizes the loop.
        let is_space = |found, byte: &u8| found | matches!(byte, b' ' | b'\t' | b'\r' | b'\n');
        self.valid &= !field.is_empty() && !field.iter().fold(false, is_space);
        self.output.push(separator);
        self.output.extend_from_slice(field);
    }

    fn subscription(&mut self, subject: &[u8], queue: &[u8]) {
        self.field(b' ', subject);
        if !queue.is_empty() {
            self.field(b' ', queue);
        }
    }

    fn number(&mut self, mut number: usize) {
        self.output.push(b' ');
        let start = self.output.len();
        loop {
            self.output.push(b'0' + (number % 10) as u8);
            number /= 10;
            if number == 0 {
                return self.output[start..].reverse();
            }
        }
    }

    fn end(self, dialect: Dialect) -> Result<(), Unsendable> {
        // A server may count the CR if a read ends with it.
        if !self.valid || self.output.len() - self.arguments >= dialect.max_arguments() {
            self.output.truncate(self.start);
            return Err(Unsendable);
        }
        self.output.extend_from_slice(b"\r\n");
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::Dialect::{Client, Leaf};
    use super::*;

    fn message(parts: [&'static [u8]; 4]) -> Op {
        let [subject, reply, header, payload] = parts.map(Bytes::from_static);
        Op::Message(ClientMessage { subject, reply, header, payload }, 0)
    }

    #[test]
    fn operations_are_decoded_however_the_input_is_split() {
        let interest = |queue: &'static str, present| Op::Interest {
            subject: "s.*".into(),
            queue: queue.into(),
            present,
        };
        let cases: [(_, &[u8], _); 15] = [
            (Client, b"MSG s 0 0\r\n\r\n", message([b"s", b"", b"", b""])),
            (
                Client,
                b"MSG s\xe9\rt 0 r 03\r\n\r\n.\r\n",
                message([b"s\xe9\rt", b"r", b"", b"\r\n."]),
            ),
            (Client, b"HMSG s 0 r 2 3\r\n\xff x\r\n", message([b"s", b"r", b"\xff ", b"x"])),
            (Leaf, b"LMSG s 1\r\nx\r\n", message([b"s", b"", b"", b"x"])),
            (Leaf, b"LMSG $JS.API.INFO r 1\r\nx\r\n", message([b"$JS.API.INFO", b"r", b"", b"x"])),
            (Leaf, b"LMSG s + 1\r\nx\r\n", message([b"s", b"+", b"", b"x"])),
            (Leaf, b"LMSG s + r a b 1\r\nx\r\n", message([b"s", b"r", b"", b"x"])),
            (Leaf, b"HMSG s | a 1 1\r\nh\r\n", message([b"s", b"", b"h", b""])),
            (Leaf, b"LS+ s.*\r\n", interest("", true)),
            (Leaf, b"LS+ s.* q 2\r\n", interest("q", true)),
            (Leaf, b"LS- s.* q\r\n", interest("q", false)),
            (Leaf, b"INFO {\"a\": 1} \r\n", Op::Info("{\"a\": 1}".into())),
            (Leaf, b"-ERR 'Stale Connection'\r\n", Op::Error("Stale Connection".into())),
            (Leaf, PING, Op::Ping),
            (Leaf, PONG, Op::Pong),
        ];
        for (dialect, wire, expected) in cases {
            for length in 0..wire.len() {
                let decoded = decode(dialect, &mut BytesMut::from(&wire[..length]), 3);
                assert!(matches!(decoded, Ok(Decoded::Missing(n)) if length + n <= wire.len()));
            }
            let mut input = BytesMut::from(&[wire, b"next"].concat()[..]);
            assert_eq!(decode(dialect, &mut input, 3), Ok(Decoded::Op(expected)));
            assert_eq!(input, "next");
        }
    }

    #[test]
    fn invalid_input_is_an_error() {
        let long = "x".repeat(MAX_LINE);
        for (dialect, wire, expected) in [
            (Client, "HTTP/1.1 400\x1b\r\n", "not the NATS protocol: \"HTTP/1.1 400\\x1b\""),
            (Client, "MSG s 1\r\n", "not the NATS protocol"),
            (Leaf, "LMSG s r q 1\r\n", "not the NATS protocol"),
            (Leaf, "LMSG s -1\r\n", "not the NATS protocol"),
            (Leaf, "LMSG s 99999999999999999999\r\n", "not the NATS protocol"),
            (Leaf, "HMSG s 2 1\r\n", "not the NATS protocol"),
            (Leaf, "LMSG s 4\r\n", "a message has 4 bytes, expected at most 3"),
            (Leaf, "LMSG s 1\r\nxy\r\n", "a message does not end"),
            (Leaf, &long, "a line is longer"),
        ] {
            let error = decode(dialect, &mut BytesMut::from(wire), 3).expect_err(expected);
            assert!(error.to_string().starts_with(expected), "{error}");
        }
    }

    #[test]
    fn only_api_requests_are_copied() {
        for (subject, copied) in [("s", false), ("$JS.ACK.S", false), ("$JS.API.INFO", true)] {
            let mut input = BytesMut::from(&format!("LMSG {subject} 1\r\nx\r\n")[..]);
            let buffer = input.as_ptr_range();
            let Ok(Decoded::Op(Op::Message(message, _))) = decode(Leaf, &mut input, 1) else {
                panic!("expected a message");
            };
            assert_eq!(buffer.contains(&message.payload.as_ptr()), !copied, "{subject}");
        }
    }

    #[test]
    fn messages_are_encoded_or_refused_whole() {
        let plain = Outgoing { to: b"s", payload: b"0123456789", ..Outgoing::default() };
        let full = Outgoing { reply: b"r", header: b"h", ..plain };
        let (queues, long) = (&[Bytes::from("a"), Bytes::from("b")][..], &[b's'; 4093][..]);
        for (dialect, message, expected) in [
            (Client, plain, Some("PUB s 10\r\n")),
            (Client, full, Some("HPUB s r 1 11\r\nh")),
            (Leaf, Outgoing { queues, ..plain }, Some("LMSG s | a b 10\r\n")),
            (Leaf, Outgoing { queues, shown: b"t", ..full }, Some("HMSG s + r@t a b 1 11\r\nh")),
            (Leaf, Outgoing { to: b"", ..plain }, None),
            (Leaf, Outgoing { to: b"a\rb", ..plain }, None),
            (Leaf, Outgoing { shown: b"a b", ..full }, None),
            (Client, Outgoing { to: long, ..plain }, None),
        ] {
            let mut output = b"before ".to_vec();
            assert_eq!(dialect.publish(&mut output, &message).is_ok(), expected.is_some());
            let expected = expected.map(|head| format!("{head}0123456789\r\n")).unwrap_or_default();
            assert_eq!(String::from_utf8_lossy(&output), format!("before {expected}"));
        }
    }
}
