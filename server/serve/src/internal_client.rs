//! A client within the server, through which it publishes and subscribes in an account. The router treats
//! it like any other, so its partners may be connected to any server of a cluster.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Poll, Waker};

use jetwake_router::{ConnectionId, Router, User};

use crate::shared::Shared;

/// A message that the client has received.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Incoming {
    pub(crate) subject: String,
    pub(crate) reply: String,
    pub(crate) header: String,
    pub(crate) payload: Vec<u8>,
}

impl Incoming {
    /// Whether it only says that a request had no receiver.
    pub(crate) fn is_no_responders(&self) -> bool {
        self.payload.is_empty() && self.header.starts_with("NATS/1.0 503")
    }

    pub(crate) fn field(&self, name: &str) -> Option<&str> {
        self.header.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(": "))
    }
}

pub(crate) struct InternalClient {
    shared: Arc<Shared>,
    id: ConnectionId,
    user: Arc<User>,
}

impl InternalClient {
    /// Connects as a user, without credentials.
    pub(crate) fn open(shared: &Arc<Shared>, user: User) -> Self {
        let user = Arc::new(user);
        let id = shared.route(|router| router.accept_as(shared.now(), Arc::clone(&user)));
        Self { shared: Arc::clone(shared), id, user }
    }

    /// Connects as the [server's own](User::is_internal) user, and subscribes to filters.
    pub(crate) fn connect(shared: &Arc<Shared>, mut user: User, filters: &[&str]) -> Self {
        user.is_internal = true;
        let client = Self::open(shared, user);
        for (sid, filter) in filters.iter().enumerate() {
            client.subscribe(sid, filter);
        }
        client
    }

    /// A space and a queue group may follow the filter.
    pub(crate) fn subscribe(&self, sid: usize, filter: &str) {
        self.send(format!("SUB {filter} {sid}\r\n").as_bytes());
    }

    pub(crate) fn unsubscribe(&self, sid: usize) {
        self.send(format!("UNSUB {sid}\r\n").as_bytes());
    }

    /// Returns whether the router takes input, or the reason why it has closed the client. It wakes
    /// the task at any change.
    fn poll_router<T>(
        &self,
        waker: &Waker,
        act: impl FnOnce(&mut Router) -> T,
    ) -> Result<(bool, T), &'static str> {
        self.shared.with(|state| {
            state.register(self.id, waker);
            let router = &mut state.router;
            // A reload has every client checked again.
            if router.take_login(self.id).is_some() {
                router.admit(self.shared.now(), self.id, Some(Arc::clone(&self.user)));
            }
            let connection = router.connection(self.id).ok_or("the connection is removed")?;
            match connection.closed() {
                Some(reason) => Err(reason),
                None => Ok((connection.wants_input(), act(router))),
            }
        })
    }

    /// Takes the router's output, and responds to its pings. The router wakes the task when it has more.
    ///
    /// # Errors
    /// The reason why the router has closed the client.
    pub(crate) fn take_operations(&self, waker: &Waker) -> Result<Vec<Operation>, &'static str> {
        let (_, output) = self.poll_router(waker, |router| {
            let output = router.take_output(self.id);
            router.written(self.id, output.len());
            output
        })?;
        let (mut output, mut operations) = (&output[..], Vec::new());
        while let Some(operation) = take_operation(&mut output) {
            if operation == Operation::Ping {
                self.send(b"PONG\r\n");
            }
            operations.push(operation);
        }
        Ok(operations)
    }

    /// Waits for messages. Returns `None` once the router has closed the client. Cancel safe.
    pub(crate) async fn receive(&self) -> Option<Vec<Incoming>> {
        poll_fn(|context| {
            let Ok(operations) = self.take_operations(context.waker()) else {
                return Poll::Ready(None);
            };
            let messages =
                Vec::from_iter(operations.into_iter().filter_map(|operation| match operation {
                    Operation::Message(message) => Some(message),
                    _ => None,
                }));
            if messages.is_empty() { Poll::Pending } else { Poll::Ready(Some(messages)) }
        })
        .await
    }

    /// Waits until the router takes more input, or has closed the client.
    pub(crate) async fn ready(&self) {
        poll_fn(|context| match self.poll_router(context.waker(), |_| ()) {
            Ok((false, ())) => Poll::Pending,
            _ => Poll::Ready(()),
        })
        .await;
    }

    /// Publishes a message. `reply` and `header` may be empty.
    pub(crate) fn publish(&self, subject: &str, reply: &str, header: &str, payload: &[u8]) {
        let line = match (header.len(), header.len() + payload.len()) {
            (0, size) => format!("PUB {subject} {reply} {size}\r\n"),
            (start, size) => format!("HPUB {subject} {reply} {start} {size}\r\n"),
        };
        self.send(&[line.as_bytes(), header.as_bytes(), payload, b"\r\n"].concat());
    }

    fn send(&self, bytes: &[u8]) {
        self.shared.route(|router| router.receive(self.shared.now(), self.id, bytes));
    }
}

impl Drop for InternalClient {
    fn drop(&mut self) {
        self.shared.with(|state| state.remove(self.id));
    }
}

/// An operation that the router has sent.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Operation {
    Ping,
    Message(Incoming),
    /// With its whole line.
    Error(String),
    Other,
}

/// Takes the first operation of the router's output, which consists of whole ones.
fn take_operation(output: &mut &[u8]) -> Option<Operation> {
    let end = output.iter().position(|byte| *byte == b'\n')?;
    let line = String::from_utf8_lossy(output.split_off(..=end)?);
    let words: Vec<_> = line.trim_ascii_end().split(' ').collect();
    let (subject, reply, header_size, size) = match words[..] {
        ["PING"] => return Some(Operation::Ping),
        ["-ERR", ..] => return Some(Operation::Error(line.trim_ascii_end().into())),
        ["MSG", subject, _, ref reply @ .., size] => (subject, reply, "0", size),
        ["HMSG", subject, _, ref reply @ .., header_size, size] => {
            (subject, reply, header_size, size)
        }
        _ => return Some(Operation::Other),
    };
    let message = output.split_off(..size.parse::<usize>().ok()? + 2)?.strip_suffix(b"\r\n")?;
    let (header, payload) = message.split_at_checked(header_size.parse().ok()?)?;
    Some(Operation::Message(Incoming {
        subject: subject.into(),
        reply: reply.concat(),
        payload: payload.into(),
        header: String::from_utf8_lossy(header).into(),
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_payload_is_never_taken_for_an_operation() {
        let text = "INFO {} |MSG a 1 reply 6|PING||HMSG b 1 12 14|NATS/1.0||hi|\
            HMSG c 1 16 16|NATS/1.0 503|||PING|-ERR 'a b'|";
        let output = text.replace('|', "\r\n");
        let mut output = output.as_bytes();
        let message = |fields: [&str; 4]| {
            let [subject, reply, header, payload] = fields.map(|field| field.replace('|', "\r\n"));
            Operation::Message(Incoming { subject, reply, header, payload: payload.into() })
        };
        let expected = [
            Operation::Other,
            message(["a", "reply", "", "PING|"]),
            message(["b", "", "NATS/1.0||", "hi"]),
            message(["c", "", "NATS/1.0 503||", ""]),
            Operation::Ping,
            Operation::Error("-ERR 'a b'".into()),
        ];
        assert_eq!(Vec::from_iter(std::iter::from_fn(|| take_operation(&mut output))), expected);
    }
}
