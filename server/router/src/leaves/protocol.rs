//! The operations of a leaf connection. Upstream: `parser.go` and `leafnode.go`.

use crate::Limits;
use crate::protocol::{
    AUTHORIZATION, Line, MALFORMED, Message, Parsed, UNKNOWN_OPERATION, Violation, is_space,
    number, parse_body, parse_line, write_sizes,
};

/// The multiple of `max_control_line` that a line may have, as in nats-server.
const LINE_FACTOR: usize = 16;
/// The highest weight of a queue group.
pub(crate) const MAX_WEIGHT: u32 = i32::MAX as u32;

/// The progress of the handshake, which limits the operations.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    /// Only `CONNECT` may come, so that a stranger cannot make the server buffer a payload.
    Accepting,
    /// The hub has yet to confirm the login.
    Dialling,
    Joined,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Operation<'a> {
    Connect(&'a [u8]),
    Info(&'a [u8]),
    /// `LS+`, or `LS-` with a weight of zero.
    Interest {
        subject: &'a [u8],
        queue: &'a [u8],
        weight: u32,
    },
    /// A message, with the queue groups that the receiver is to serve.
    Message {
        message: Message<'a>,
        queues: &'a [u8],
    },
    Error(&'a [u8]),
    Ping,
    Pong,
    Ok,
}

pub(crate) fn words(text: &[u8]) -> impl Iterator<Item = &[u8]> {
    text.split(|byte| is_space(*byte)).filter(|word| !word.is_empty())
}

/// The first word of a trimmed text, and the trimmed rest.
fn first_word(text: &[u8]) -> (&[u8], &[u8]) {
    let (word, rest) =
        text.split_at(memchr::memchr3(b' ', b'\t', b'\r', text).unwrap_or(text.len()));
    (word, &rest[rest.iter().take_while(|byte| is_space(**byte)).count()..])
}

fn without_last_spaces(text: &[u8]) -> &[u8] {
    &text[..text.len() - text.iter().rev().take_while(|byte| is_space(**byte)).count()]
}

/// The rest of a trimmed text, and the number at its end.
fn last_number(text: &[u8]) -> Result<(&[u8], u64), Violation> {
    let space = text.iter().rposition(|byte| is_space(*byte)).ok_or(MALFORMED)?;
    Ok((without_last_spaces(&text[..space]), number(&text[space + 1..]).ok_or(MALFORMED)?))
}

#[inline]
pub(crate) fn parse<'a>(
    input: &'a [u8],
    limits: &Limits,
    max_payload: usize,
    stage: Stage,
) -> Result<Parsed<Operation<'a>>, Violation> {
    let max_line = limits.max_control_line.saturating_mul(LINE_FACTOR);
    let max_line = max_line.max(limits.max_connect_line.unwrap_or(0));
    let (line, length) = match parse_line(input, max_line)? {
        Parsed::Complete(line, length) => (line, length),
        Parsed::Needs(length) => return Ok(Parsed::Needs(length)),
    };
    let operation = match stage {
        Stage::Accepting if line.is("CONNECT") => Operation::Connect(line.arguments),
        Stage::Accepting => return Err(AUTHORIZATION),
        Stage::Joined if line.is("LMSG") || line.is("HMSG") => {
            return parse_message(input, length, &line, max_payload);
        }
        Stage::Joined if line.is("LS+") || line.is("LS-") => parse_interest(&line)?,
        _ if line.is("PING") => Operation::Ping,
        _ if line.is("PONG") => Operation::Pong,
        _ if line.is("INFO") => Operation::Info(line.arguments),
        _ if line.is("-ERR") => Operation::Error(line.arguments),
        _ if line.is("+OK") => Operation::Ok,
        _ => return Err(UNKNOWN_OPERATION),
    };
    Ok(Parsed::Complete(operation, length))
}

fn parse_interest<'a>(line: &Line<'a>) -> Result<Operation<'a>, Violation> {
    let mut words = words(line.arguments);
    let subject = words.next().ok_or(MALFORMED)?;
    let (queue, weight) = match (line.is("LS+"), [words.next(), words.next(), words.next()]) {
        (true, [None, ..]) => (None, 1),
        // As in nats-server, a malformed weight counts as one member.
        (true, [queue, Some(weight), None]) => {
            (queue, number(weight).unwrap_or(1).clamp(1, MAX_WEIGHT.into()) as u32)
        }
        (false, [queue, None, _]) => (queue, 0),
        _ => return Err(MALFORMED),
    };
    Ok(Operation::Interest { subject, queue: queue.unwrap_or_default(), weight })
}

fn parse_message<'a>(
    input: &'a [u8],
    start: usize,
    line: &Line<'a>,
    max_payload: usize,
) -> Result<Parsed<Operation<'a>>, Violation> {
    let (rest, size) = last_number(without_last_spaces(line.arguments))?;
    let (rest, header_size) = if line.is("HMSG") { last_number(rest)? } else { (rest, 0) };
    let (subject, rest) = first_word(rest);
    let (reply, queues) = match first_word(rest) {
        (reply, b"") => (reply, &b""[..]),
        (b"+", rest) => first_word(rest),
        (b"|", queues) => (&b""[..], queues),
        _ => return Err(MALFORMED),
    };
    Ok(match parse_body(input, start, header_size, size, max_payload)? {
        Parsed::Complete((header, payload), length) => {
            let message = Message { subject, reply, header, payload };
            Parsed::Complete(Operation::Message { message, queues }, length)
        }
        Parsed::Needs(length) => Parsed::Needs(length),
    })
}

/// Appends `LS+`, or `LS-` for a weight of zero.
pub(crate) fn write_interest(out: &mut Vec<u8>, subject: &[u8], queue: &[u8], weight: u32) {
    out.extend_from_slice(if weight > 0 { b"LS+ " } else { b"LS- " });
    out.extend_from_slice(subject);
    if !queue.is_empty() {
        out.push(b' ');
        out.extend_from_slice(queue);
        if weight > 0 {
            out.extend(format!(" {weight}").bytes());
        }
    }
    out.extend_from_slice(b"\r\n");
}

/// Appends `LMSG`, or `HMSG` if the message has a header, up to the payload. A space follows each queue.
pub(crate) fn write_head(out: &mut Vec<u8>, message: &Message<'_>, queues: &[u8]) {
    let Message { subject, reply, header, .. } = *message;
    out.reserve(subject.len() + reply.len() + queues.len() + header.len() + 32);
    out.extend_from_slice(if header.is_empty() { b"LMSG " } else { b"HMSG " });
    out.extend_from_slice(subject);
    out.push(b' ');
    if !queues.is_empty() {
        out.extend_from_slice(if reply.is_empty() { b"| " } else { b"+ " });
    }
    if !reply.is_empty() {
        out.extend_from_slice(reply);
        out.push(b' ');
    }
    out.extend_from_slice(queues);
    write_sizes(out, message);
}
