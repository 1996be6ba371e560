//! The NATS client protocol, from the server's side. Upstream: `parser.go`.

use std::fmt;

use serde::Deserialize;
use serde_json::{Map, Value};

use crate::Limits;
use crate::go_json::{fold_key, repair_json};

/// A message, borrowed from the input that it arrived in.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Message<'a> {
    pub(crate) subject: &'a [u8],
    pub(crate) reply: &'a [u8],
    pub(crate) header: &'a [u8],
    pub(crate) payload: &'a [u8],
}

impl Message<'_> {
    pub(crate) const fn size(&self) -> usize {
        self.header.len() + self.payload.len()
    }
}

/// An operation that a client sends.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Operation<'a> {
    Connect(&'a [u8]),
    Publish(Message<'a>),
    Subscribe {
        subject: &'a [u8],
        queue: &'a [u8],
        sid: &'a [u8],
    },
    Unsubscribe {
        sid: &'a [u8],
        max: u64,
    },
    Ping,
    Pong,
    /// `+OK`, `-ERR` or `INFO`.
    Ignored,
}

/// The text of an `-ERR` after which the server closes the connection. Libraries compare it.
pub(crate) type Violation = &'static str;

pub(crate) const AUTHORIZATION: Violation = "Authorization Violation";
pub(crate) const UNKNOWN_OPERATION: Violation = "Unknown Protocol Operation";
const CONTROL_LINE: Violation = "maximum control line exceeded";
const PAYLOAD: Violation = "Maximum Payload Violation";
pub(crate) const MALFORMED: Violation = "Parser Error";

const VERSION: &[u8] = b"NATS/1.0\r\n";

/// The longest verb, with a space and a line end. The limit on a line counts only its arguments.
const LINE_OVERHEAD: usize = "CONNECT \r\n".len();

/// The result of parsing the start of some input.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Parsed<T> {
    /// An item, and its length in bytes.
    Complete(T, usize),
    /// The input must grow to at least this length.
    Needs(usize),
}

/// Whether the input begins like `CONNECT`, as far as it has arrived.
fn may_be_connect(input: &[u8]) -> bool {
    input.iter().zip(b"CONNECT").all(|(found, expected)| found.eq_ignore_ascii_case(expected))
}

/// The first line of an operation.
pub(crate) struct Line<'a> {
    verb: &'a [u8],
    pub(crate) arguments: &'a [u8],
}

impl Line<'_> {
    pub(crate) const fn is(&self, verb: &str) -> bool {
        self.verb.eq_ignore_ascii_case(verb.as_bytes())
    }
}

/// Parses a line whose arguments have at most this length.
#[inline]
pub(crate) fn parse_line(input: &[u8], max_line: usize) -> Result<Parsed<Line<'_>>, Violation> {
    let longest = max_line.saturating_add(LINE_OVERHEAD);
    let Some(end) = memchr::memchr(b'\n', &input[..input.len().min(longest)]) else {
        if input.len() >= longest {
            return Err(CONTROL_LINE);
        }
        return Ok(Parsed::Needs(input.len() + 1));
    };
    let line = input[..end].strip_suffix(b"\r").unwrap_or(&input[..end]);
    let verb_end = line.iter().position(|byte| is_space(*byte) || *byte == b'{');
    let (verb, rest) = line.split_at(verb_end.unwrap_or(line.len()));
    let arguments = rest.trim_ascii_start();
    if arguments.len() > max_line {
        return Err(CONTROL_LINE);
    }
    Ok(Parsed::Complete(Line { verb, arguments }, end + 1))
}

/// Parses one operation. Before its login, a client may only send `CONNECT`, so that it cannot
/// make the server buffer a payload.
pub(crate) fn parse<'a>(
    input: &'a [u8],
    limits: &Limits,
    is_admitted: bool,
) -> Result<Parsed<Operation<'a>>, Violation> {
    let max_line = match limits.max_connect_line {
        Some(max) if may_be_connect(input) => max,
        _ => limits.max_control_line,
    };
    let (line, length) = match parse_line(input, max_line)? {
        Parsed::Complete(line, length) => (line, length),
        Parsed::Needs(length) => return Ok(Parsed::Needs(length)),
    };
    let (is, rest) = (|verb| line.is(verb), line.arguments);
    let operation = if is("CONNECT") {
        Operation::Connect(rest)
    } else if !is_admitted {
        return Err(AUTHORIZATION);
    } else if is("PUB") || is("HPUB") {
        return parse_publish(input, length, rest, line.verb.len() == 4, limits);
    } else if is("SUB") {
        match arguments(rest)? {
            ([subject, sid, ..], 2) => Operation::Subscribe { subject, queue: b"", sid },
            ([subject, queue, sid, _], 3) => Operation::Subscribe { subject, queue, sid },
            _ => return Err(MALFORMED),
        }
    } else if is("UNSUB") {
        match arguments(rest)? {
            ([sid, max, ..], 1 | 2) => {
                Operation::Unsubscribe { sid, max: number(max).unwrap_or(0) }
            }
            _ => return Err(MALFORMED),
        }
    } else if is("PING") {
        Operation::Ping
    } else if is("PONG") {
        Operation::Pong
    } else if is("+OK") || is("-ERR") || is("INFO") {
        Operation::Ignored
    } else {
        return Err(UNKNOWN_OPERATION);
    };
    Ok(Parsed::Complete(operation, length))
}

fn parse_publish<'a>(
    input: &'a [u8],
    start: usize,
    line: &'a [u8],
    has_header: bool,
    limits: &Limits,
) -> Result<Parsed<Operation<'a>>, Violation> {
    let (subject, reply, header, size): (_, &[u8], &[u8], _) = match (arguments(line)?, has_header)
    {
        (([subject, size, ..], 2), false) => (subject, b"", b"0", size),
        (([subject, reply, size, _], 3), false) => (subject, reply, b"0", size),
        (([subject, header, size, _], 3), true) => (subject, b"", header, size),
        (([subject, reply, header, size], 4), true) => (subject, reply, header, size),
        _ => return Err(MALFORMED),
    };
    let (header, size) = number(header).zip(number(size)).ok_or(MALFORMED)?;
    Ok(match parse_body(input, start, header, size, limits.max_payload)? {
        Parsed::Complete((header, payload), end) => {
            Parsed::Complete(Operation::Publish(Message { subject, reply, header, payload }), end)
        }
        Parsed::Needs(end) => Parsed::Needs(end),
    })
}

/// A message's header and payload.
type Body<'a> = (&'a [u8], &'a [u8]);

/// Parses what follows a message's line, which ends at `start`. `size` includes the header.
#[inline]
pub(crate) fn parse_body<'a>(
    input: &'a [u8],
    start: usize,
    header: u64,
    size: u64,
    max_payload: usize,
) -> Result<Parsed<Body<'a>>, Violation> {
    if size > max_payload as u64 {
        return Err(PAYLOAD);
    }
    if header > size {
        return Err(MALFORMED);
    }
    let end = start + size as usize + 2;
    let Some(body) = input.get(start..end) else { return Ok(Parsed::Needs(end)) };
    let body = body.strip_suffix(b"\r\n").ok_or(UNKNOWN_OPERATION)?;
    Ok(Parsed::Complete(body.split_at(header as usize), end))
}

pub(crate) const fn is_space(byte: u8) -> bool {
    matches!(byte, b' ' | b'\t' | b'\r')
}

/// Splits a line into at most four arguments, and counts them.
fn arguments(line: &[u8]) -> Result<([&[u8]; 4], usize), Violation> {
    let (mut found, mut count) = ([&b""[..]; 4], 0);
    let mut start = 0;
    for end in memchr::memchr3_iter(b' ', b'\t', b'\r', line).chain([line.len()]) {
        if start < end {
            *found.get_mut(count).ok_or(MALFORMED)? = &line[start..end];
            count += 1;
        }
        start = end + 1;
    }
    Ok((found, count))
}

pub(crate) fn number(digits: &[u8]) -> Option<u64> {
    digits.iter().try_fold(0_u64, |sum, digit| {
        let digit = digit.checked_sub(b'0').filter(|digit| *digit < 10)?;
        sum.checked_mul(10)?.checked_add(digit.into())
    })
}

/// Whether a subject can be one argument of a line.
pub(crate) fn is_one_argument(subject: &[u8]) -> bool {
    !subject.iter().any(|byte| is_space(*byte) || *byte == b'\n')
}

/// A header whose first field is this one, without any other of that name.
pub(crate) fn with_field(header: &[u8], name: &str, value: &[u8]) -> Vec<u8> {
    let (mut lines, mut start) = (Vec::new(), 0);
    for end in memchr::memmem::find_iter(header, b"\r\n") {
        lines.push(&header[start..end + 2]);
        start = end + 2;
    }
    let (version, others): (&&[u8], _) = lines.split_first().unwrap_or((&VERSION, &[b"\r\n"]));
    let is_same =
        |line: &[u8]| line.strip_prefix(name.as_bytes()).is_some_and(|it| it.starts_with(b":"));
    let first = [version, name.as_bytes(), b": ", value, b"\r\n"];
    first
        .iter()
        .chain(others.iter().filter(|line| !is_same(line)))
        .flat_map(|it| *it)
        .copied()
        .collect()
}

/// Appends `MSG`, or `HMSG` if the message has a header, up to the payload.
pub(crate) fn write_head(out: &mut Vec<u8>, sid: &[u8], message: &Message<'_>) {
    let Message { subject, reply, header, .. } = *message;
    out.reserve(subject.len() + sid.len() + reply.len() + header.len() + 32);
    out.extend_from_slice(if header.is_empty() { b"MSG " } else { b"HMSG " });
    for argument in [subject, sid, reply] {
        if !argument.is_empty() {
            out.extend_from_slice(argument);
            out.push(b' ');
        }
    }
    write_sizes(out, message);
}

/// Appends the end of a message's line, and its header.
#[inline]
pub(crate) fn write_sizes(out: &mut Vec<u8>, message: &Message<'_>) {
    let header = message.header;
    if !header.is_empty() {
        write_number(out, header.len());
        out.push(b' ');
    }
    write_number(out, message.size());
    out.extend_from_slice(b"\r\n");
    out.extend_from_slice(header);
}

#[inline]
fn write_number(out: &mut Vec<u8>, number: usize) {
    out.extend_from_slice(number.format_into(&mut core::fmt::NumBuffer::new()).as_bytes());
}

/// The options of a client's `CONNECT`.
#[derive(Clone, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Connect {
    pub(crate) verbose: bool,
    pub(crate) pedantic: bool,
    pub(crate) echo: bool,
    pub(crate) headers: bool,
    pub(crate) no_responders: bool,
    pub(crate) protocol: i64,
    /// Old releases of nats-server let a client choose its account with these. Now they refuse it.
    pub(crate) account: String,
    pub(crate) new_account: bool,
    /// The name that the application gave the connection.
    pub name: Option<String>,
    /// The language of the client's library.
    pub lang: Option<String>,
    /// The version of the client's library.
    pub version: Option<String>,
    /// A token.
    pub auth_token: Option<String>,
    /// A user's name.
    pub user: Option<String>,
    /// The user's password.
    pub pass: Option<String>,
    /// A public nkey.
    pub nkey: Option<String>,
    /// The nkey's signature of the nonce, in base64.
    pub sig: Option<String>,
    /// A user's JWT.
    pub jwt: Option<String>,
}

impl Connect {
    /// The level of the protocol: 1 if the client understands further `INFO`s, or else 0.
    pub const fn protocol(&self) -> i64 {
        self.protocol
    }

    /// Reads the options as Go does: keys in any case, `null` for a default, and broken characters replaced.
    pub(crate) fn parse(json: &[u8]) -> Option<Self> {
        let json = repair_json(json);
        let fields: Map<String, Value> = serde_json::from_str(&json).ok()?;
        let fields = fields.into_iter().filter(|(_, value)| !value.is_null());
        serde_json::from_value(
            fields.map(|(key, value)| (String::from_iter(fold_key(&key)), value)).collect(),
        )
        .ok()
    }
}

impl Default for Connect {
    fn default() -> Self {
        Self {
            verbose: true,
            pedantic: true,
            echo: true,
            headers: false,
            no_responders: false,
            protocol: 0,
            account: String::new(),
            new_account: false,
            name: None,
            lang: None,
            version: None,
            auth_token: None,
            user: None,
            pass: None,
            nkey: None,
            sig: None,
            jwt: None,
        }
    }
}

/// Leaves out the secrets.
impl fmt::Debug for Connect {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connect").field("name", &self.name).finish_non_exhaustive()
    }
}
