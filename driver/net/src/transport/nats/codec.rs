//! The NATS text protocol, as a client speaks it to a server. This module does no I/O.
//!
//! Subjects, headers and payloads are bytes, and are neither validated nor changed. The decoder
//! accepts every message that a server forwards, and the encoder refuses every message for whose
//! syntax a server would close the connection.
//!
//! Upstream: `server/parser.go`.

use bytes::{Buf, Bytes, BytesMut};
use jetwake::event::ClientMessage;
use thiserror::Error;

/// Maximum length of a line from the server. The longest is `INFO`.
const MAX_LINE: usize = 1024 * 1024;
/// The longest arguments that a server accepts with its default `max_control_line`.
const MAX_ARGUMENTS: usize = 4096;

/// A request for a [`PONG`].
pub(crate) const PING: &[u8] = b"PING\r\n";
/// The response to a [`PING`].
pub(crate) const PONG: &[u8] = b"PONG\r\n";

/// An operation from the server.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Op {
    /// The server's description of itself, in JSON.
    Info(Bytes),
    /// A message, and the ID of its subscription. Its fields share the memory of the
    /// input, except in an API request.
    Message(ClientMessage, usize),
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
pub(crate) fn decode(input: &mut BytesMut, max: usize) -> Result<Decoded, ProtocolError> {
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
        b"MSG" | b"HMSG" => {
            let Head { subject, id, reply, header, size } =
                head(name == b"HMSG", fields).ok_or_else(invalid)?;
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

/// Parses `subject sid [reply] sizes`.
fn head<'a>(
    has_header: bool,
    mut fields: impl DoubleEndedIterator<Item = &'a [u8]>,
) -> Option<Head<'a>> {
    let subject = fields.next()?;
    let size = number(fields.next_back()?)?;
    let header = if has_header { number(fields.next_back()?)? } else { 0 };
    let (id, reply) = (number(fields.next()?)?, fields.next());
    (header <= size).then_some(Head { subject, id, reply: reply.unwrap_or_default(), header, size })
}

fn number(digits: &[u8]) -> Option<usize> {
    digits.iter().try_fold(0_usize, |number, digit| {
        number.checked_mul(10)?.checked_add(char::from(*digit).to_digit(10)? as usize)
    })
}

/// The server would close the connection because of an operation: a subject is empty or contains
/// white space, or the line is too long.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Unsendable;

/// Appends a message to `output`. After an error, `output` is unchanged.
pub(crate) fn publish(output: &mut Vec<u8>, message: &ClientMessage) -> Result<(), Unsendable> {
    let ClientMessage { subject, reply, header, payload } = message;
    let mut line = Line::new(output, if header.is_empty() { b"PUB" } else { b"HPUB" });
    line.field(subject);
    line.optional_field(reply);
    if !header.is_empty() {
        line.number(header.len());
    }
    line.number(header.len() + payload.len());
    line.end()?;
    output.reserve(header.len() + payload.len() + 2);
    for part in [&header[..], payload, b"\r\n"] {
        output.extend_from_slice(part);
    }
    Ok(())
}

/// Appends a subscription to `output`. `queue` may be empty.
pub(crate) fn subscribe(
    output: &mut Vec<u8>,
    subject: &[u8],
    queue: &[u8],
    id: usize,
) -> Result<(), Unsendable> {
    let mut line = Line::new(output, b"SUB");
    line.field(subject);
    line.optional_field(queue);
    line.number(id);
    line.end()
}

/// Appends the end of a subscription to `output`.
pub(crate) fn unsubscribe(output: &mut Vec<u8>, id: usize) {
    output.extend(format!("UNSUB {id}\r\n").bytes());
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

    fn field(&mut self, field: &[u8]) {
        // Without an early exit, the compiler vectorizes the loop.
        let is_space = |found, byte: &u8| found | matches!(byte, b' ' | b'\t' | b'\r' | b'\n');
        self.valid &= !field.is_empty() && !field.iter().fold(false, is_space);
        self.output.push(b' ');
        self.output.extend_from_slice(field);
    }

    fn optional_field(&mut self, field: &[u8]) {
        if !field.is_empty() {
            self.field(field);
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

    fn end(self) -> Result<(), Unsendable> {
        // A server may count the CR if a read ends with it.
        if !self.valid || self.output.len() - self.arguments >= MAX_ARGUMENTS {
            self.output.truncate(self.start);
            return Err(Unsendable);
        }
        self.output.extend_from_slice(b"\r\n");
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(parts: [&'static [u8]; 4]) -> Op {
        let [subject, reply, header, payload] = parts.map(Bytes::from_static);
        Op::Message(ClientMessage { subject, reply, header, payload }, 0)
    }

    #[test]
    fn operations_are_decoded_however_the_input_is_split() {
        let cases: [(&[u8], _); 8] = [
            (b"MSG s 0 0\r\n\r\n", message([b"s", b"", b"", b""])),
            (b"MSG s\xe9\rt 0 r 03\r\n\r\n.\r\n", message([b"s\xe9\rt", b"r", b"", b"\r\n."])),
            (b"HMSG s 0 r 2 3\r\n\xff x\r\n", message([b"s", b"r", b"\xff ", b"x"])),
            (b"MSG $JS.API.INFO 0 r 1\r\nx\r\n", message([b"$JS.API.INFO", b"r", b"", b"x"])),
            (b"INFO {\"a\": 1} \r\n", Op::Info("{\"a\": 1}".into())),
            (b"-ERR 'Stale Connection'\r\n", Op::Error("Stale Connection".into())),
            (PING, Op::Ping),
            (PONG, Op::Pong),
        ];
        for (wire, expected) in cases {
            for length in 0..wire.len() {
                let decoded = decode(&mut BytesMut::from(&wire[..length]), 3);
                assert!(matches!(decoded, Ok(Decoded::Missing(n)) if length + n <= wire.len()));
            }
            let mut input = BytesMut::from(&[wire, b"next"].concat()[..]);
            assert_eq!(decode(&mut input, 3), Ok(Decoded::Op(expected)));
            assert_eq!(input, "next");
        }
    }

    #[test]
    fn invalid_input_is_an_error() {
        let long = "x".repeat(MAX_LINE);
        for (wire, expected) in [
            ("HTTP/1.1 400\x1b\r\n", "not the NATS protocol: \"HTTP/1.1 400\\x1b\""),
            ("MSG s 1\r\n", "not the NATS protocol"),
            ("MSG s 0 -1\r\n", "not the NATS protocol"),
            ("MSG s 0 99999999999999999999\r\n", "not the NATS protocol"),
            ("HMSG s 0 2 1\r\n", "not the NATS protocol"),
            ("MSG s 0 4\r\n", "a message has 4 bytes, expected at most 3"),
            ("MSG s 0 1\r\nxy\r\n", "a message does not end"),
            (&long, "a line is longer"),
        ] {
            let error = decode(&mut BytesMut::from(wire), 3).expect_err(expected);
            assert!(error.to_string().starts_with(expected), "{error}");
        }
    }

    #[test]
    fn only_api_requests_are_copied() {
        for (subject, copied) in [("s", false), ("$JS.ACK.S", false), ("$JS.API.INFO", true)] {
            let mut input = BytesMut::from(&format!("MSG {subject} 0 1\r\nx\r\n")[..]);
            let buffer = input.as_ptr_range();
            let Ok(Decoded::Op(Op::Message(message, _))) = decode(&mut input, 1) else {
                panic!("expected a message");
            };
            assert_eq!(buffer.contains(&message.payload.as_ptr()), !copied, "{subject}");
        }
    }

    #[test]
    fn messages_are_encoded_or_refused_whole() {
        let message = |subject: &str, reply: &'static str, header: &'static str| ClientMessage {
            subject: subject.to_owned().into(),
            reply: reply.into(),
            header: header.into(),
            payload: "0123456789".into(),
        };
        for (message, expected) in [
            (message("s", "", ""), Some("PUB s 10\r\n")),
            (message("s", "r", "h"), Some("HPUB s r 1 11\r\nh")),
            (message("", "", ""), None),
            (message("a\rb", "", ""), None),
            (message("s", "a b", ""), None),
            (message(&"s".repeat(MAX_ARGUMENTS - " 10".len()), "", ""), None),
        ] {
            let mut output = b"before ".to_vec();
            assert_eq!(publish(&mut output, &message).is_ok(), expected.is_some());
            let expected = expected.map(|head| format!("{head}0123456789\r\n")).unwrap_or_default();
            assert_eq!(String::from_utf8_lossy(&output), format!("before {expected}"));
        }
    }
}
