//! A blocking NATS client of the server in the same process.

use std::io::{Error, ErrorKind, Result};
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};

use crate::now;

/// Opens connections to the server that the import fills.
pub trait Dial: Sync {
    /// Connects with all rights in an account, or with `None` in the system account. The connection
    /// has logged in, and takes headers and the status "no responders".
    fn dial(&self, account: Option<&str>) -> Box<dyn Pipe>;

    /// The largest payload that such a connection may send.
    fn max_payload(&self) -> usize;
}

/// A connection that carries the NATS client protocol.
pub trait Pipe {
    /// A token that no other connection in the cluster has.
    fn token(&self) -> String;

    /// Sends bytes.
    fn send(&mut self, bytes: &[u8]);

    /// Returns the server's output, after waiting at most `wait` for some.
    ///
    /// # Errors
    /// The connection is closed.
    fn receive(&mut self, wait: Duration) -> Result<Vec<u8>>;
}

pub(crate) struct Client {
    pipe: Box<dyn Pipe>,
    input: BytesMut,
    prefix: String,
    pub(crate) requests: u64,
}

pub(crate) struct Message {
    reply: Option<String>,
    pub(crate) header: Bytes,
    pub(crate) payload: Bytes,
}

impl Client {
    pub(crate) fn new(mut pipe: Box<dyn Pipe>) -> Self {
        let prefix = format!("_INBOX.{}.", pipe.token());
        pipe.send(format!("SUB {prefix}* 1\r\n").as_bytes());
        Self { pipe, input: BytesMut::new(), prefix, requests: 0 }
    }

    /// Sends a request. Responses to earlier ones are dropped from now on.
    pub(crate) fn send(&mut self, subject: &str, payload: &[u8]) {
        self.requests += 1;
        let head = format!("PUB {subject} {}{} {}\r\n", self.prefix, self.requests, payload.len());
        self.pipe.send(&[head.as_bytes(), payload, b"\r\n"].concat());
    }

    /// The next response, or `None` if there is no responder or the time is over.
    pub(crate) fn response(&mut self, wait: Duration) -> Result<Option<Bytes>> {
        let response = self.message(&format!("{}{}", self.prefix, self.requests), wait)?;
        Ok(response.filter(|it| !it.header.starts_with(b"NATS/1.0 503")).map(|it| it.payload))
    }

    /// Subscribes to a new subject, and returns it. There is one such subscription at a time.
    pub(crate) fn subscribe(&mut self) -> String {
        let subject = format!("{}{}.own", self.prefix, self.requests);
        self.pipe.send(format!("SUB {subject} 2\r\n").as_bytes());
        subject
    }

    pub(crate) fn unsubscribe(&mut self) {
        self.pipe.send(b"UNSUB 2\r\n");
    }

    /// Sends an empty response, if the message expects one.
    pub(crate) fn acknowledge(&mut self, message: &Message) {
        if let Some(reply) = &message.reply {
            self.pipe.send(format!("PUB {reply} 0\r\n\r\n").as_bytes());
        }
    }

    /// The next message on a subject, or `None` if the time is over. It drops those on other subjects.
    pub(crate) fn message(&mut self, inbox: &str, wait: Duration) -> Result<Option<Message>> {
        let deadline = now() + wait;
        loop {
            while let Some(end) = self.input.iter().position(|byte| *byte == b'\n') {
                let line = String::from_utf8_lossy(&self.input[..end]).into_owned();
                let number = |it: &str| it.parse::<usize>().or(Err(ErrorKind::InvalidData));
                let words: Vec<_> = line.split_whitespace().collect();
                let (subject, reply, header, total) = match words[..] {
                    ["MSG", subject, _, ref reply @ .., total] => {
                        (subject, reply.first(), 0, number(total)?)
                    }
                    ["HMSG", subject, _, ref reply @ .., header, total] => {
                        (subject, reply.first(), number(header)?, number(total)?)
                    }
                    ["-ERR", ..] => return Err(Error::other(line.trim_end())),
                    ref other => {
                        if other == ["PING"] {
                            self.pipe.send(b"PONG\r\n");
                        }
                        self.input.advance(end + 1);
                        continue;
                    }
                };
                if self.input.len() < end + total + 3 {
                    break;
                }
                let body = self.input.split_to(end + total + 3).freeze().slice(end + 1..);
                if subject == inbox {
                    let (header, payload) = (body.slice(..header), body.slice(header..total));
                    return Ok(Some(Message {
                        reply: reply.map(|it| (*it).into()),
                        header,
                        payload,
                    }));
                }
            }
            let Some(left) = deadline.checked_duration_since(now()) else { return Ok(None) };
            self.input.extend_from_slice(&self.pipe.receive(left)?);
        }
    }
}

impl From<Error> for crate::ImportError {
    fn from(why: Error) -> Self {
        Self(format!("the import's connection has ended: {why}"))
    }
}
