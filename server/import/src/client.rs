//! Blocking requests to the server in the same process.

use std::collections::VecDeque;
use std::io::{Error, Result};
use std::time::Duration;

use bytes::Bytes;

use crate::now;

/// The ID of the subscription to all responses.
const RESPONSES: usize = 1;
/// The ID of the one that [`Client::subscribe`] makes.
const DELIVERIES: usize = 2;

/// Opens connections to the server that the import fills.
pub trait Dial: Sync {
    /// Connects with all rights in an account, or with `None` in the system account. The connection
    /// has logged in, and takes headers and the status "no responders".
    fn dial(&self, account: Option<&str>) -> Box<dyn Connection>;

    /// The largest payload that such a connection may send.
    fn max_payload(&self) -> usize;
}

/// A client's connection to that server.
pub trait Connection {
    /// A token that no other connection in the cluster has.
    fn token(&self) -> String;

    /// Subscribes to a filter, under an ID that is not in use.
    fn subscribe(&self, id: usize, filter: &str);

    /// Ends a subscription.
    fn unsubscribe(&self, id: usize);

    /// Publishes a message. `reply` may be empty.
    fn publish(&self, subject: &str, reply: &str, payload: &[u8]);

    /// Returns the messages that have arrived. Without any, it waits for at most `wait`.
    ///
    /// # Errors
    /// The connection is closed, or the server has sent an error.
    fn receive(&self, wait: Duration) -> Result<Vec<Message>>;
}

/// A message that a [`Connection`] has received.
pub struct Message {
    /// Its subject.
    pub subject: String,
    /// Its reply subject, or empty.
    pub reply: String,
    /// Its header block, or empty.
    pub header: String,
    /// Its payload.
    pub payload: Bytes,
}

pub(crate) struct Client {
    connection: Box<dyn Connection>,
    received: VecDeque<Message>,
    prefix: String,
    pub(crate) requests: u64,
}

impl Client {
    pub(crate) fn new(connection: Box<dyn Connection>) -> Self {
        let prefix = format!("_INBOX.{}.", connection.token());
        connection.subscribe(RESPONSES, &format!("{prefix}*"));
        Self { connection, received: VecDeque::new(), prefix, requests: 0 }
    }

    /// The reply subject of the last request.
    fn inbox(&self) -> String {
        format!("{}{}", self.prefix, self.requests)
    }

    /// Sends a request. Responses to earlier ones are dropped from now on.
    pub(crate) fn send(&mut self, subject: &str, payload: &[u8]) {
        self.requests += 1;
        self.connection.publish(subject, &self.inbox(), payload);
    }

    /// The next response, or `None` if there is no responder or the time is over.
    pub(crate) fn response(&mut self, wait: Duration) -> Result<Option<Bytes>> {
        let response = self.message(&self.inbox(), wait)?;
        let response = response.filter(|message| !message.header.starts_with("NATS/1.0 503"));
        Ok(response.map(|message| message.payload))
    }

    /// Subscribes to a new subject, and returns it. There is one such subscription at a time.
    pub(crate) fn subscribe(&self) -> String {
        let subject = format!("{}.own", self.inbox());
        self.connection.subscribe(DELIVERIES, &subject);
        subject
    }

    pub(crate) fn unsubscribe(&self) {
        self.connection.unsubscribe(DELIVERIES);
    }

    /// Sends an empty response, if the message expects one.
    pub(crate) fn acknowledge(&self, message: &Message) {
        if !message.reply.is_empty() {
            self.connection.publish(&message.reply, "", b"");
        }
    }

    /// The next message on a subject, or `None` if the time is over. It drops those on other subjects.
    pub(crate) fn message(&mut self, inbox: &str, wait: Duration) -> Result<Option<Message>> {
        let deadline = now() + wait;
        loop {
            while let Some(message) = self.received.pop_front() {
                if message.subject == inbox {
                    return Ok(Some(message));
                }
            }
            let Some(left) = deadline.checked_duration_since(now()) else { return Ok(None) };
            self.received = self.connection.receive(left)?.into();
        }
    }
}

impl From<Error> for crate::ImportError {
    fn from(why: Error) -> Self {
        Self(format!("the import's connection has ended: {why}"))
    }
}
