//! The client within the server that publishes the requests of a callout and receives the responses.
//! The router treats it like any other, so the service may be connected to any server of a cluster.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use jetwake_auth::{CALLOUT_INBOX, CALLOUT_SUBJECT, Request};
use jetwake_net::randomness;
use jetwake_router::{ConnectionId, Router, User};
use tokio::sync::{mpsc, oneshot, watch};

use crate::shared::Shared;

/// The user that monitoring shows for this client.
const NAME: &str = "auth callout";
/// The pause before the client connects again, after the router has closed it.
const PAUSE: Duration = Duration::from_millis(50);

pub(crate) struct Question {
    pub(super) request: Request,
    pub(super) respond: oneshot::Sender<Response>,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Response {
    Payload(Vec<u8>),
    NoResponders,
}

/// Passes questions to the service while the server accepts clients. A lame duck then need not wait for
/// this one.
pub(crate) async fn run(
    shared: Arc<Shared>,
    mut questions: mpsc::Receiver<Question>,
    mut accepts: watch::Receiver<bool>,
) {
    let serve = async {
        while let Some(mut link) = Link::connect(&shared) {
            poll_fn(|context| link.poll(context, &mut questions)).await;
            drop(link);
            tokio::time::sleep(PAUSE).await;
        }
    };
    tokio::select! {
        () = serve => {}
        _ = accepts.wait_for(|accepts| !accepts) => {}
    }
}

struct Link {
    shared: Arc<Shared>,
    id: ConnectionId,
    user: Arc<User>,
    /// The reply subjects without their last token.
    inbox: String,
    /// The logins that wait, by their reply subjects. The first response removes its entry.
    waiting: BTreeMap<String, oneshot::Sender<Response>>,
    /// The length at which the logins that have timed out are removed.
    prune_at: usize,
}

impl Link {
    fn connect(shared: &Arc<Shared>) -> Option<Self> {
        let terms = shared.gate().callout.clone()?;
        let mut user = terms.user_of(&terms.settings.account)?;
        user.name = NAME.into();
        // Under another subject, any user of the account could read the passwords in a request.
        user.ignores_mappings = true;
        let user = Arc::new(user);
        let inbox = format!("{CALLOUT_INBOX}.{:016x}", randomness::draw());
        let id = shared.route(|router| {
            let id = router.accept_as(shared.now(), Arc::clone(&user));
            router.receive(shared.now(), id, format!("SUB {inbox}.* 1\r\n").as_bytes());
            id
        });
        let shared = Arc::clone(shared);
        Some(Self { shared, id, user, inbox, waiting: BTreeMap::new(), prune_at: 0 })
    }

    /// Is ready when the router has closed the client.
    fn poll(
        &mut self,
        context: &mut Context<'_>,
        questions: &mut mpsc::Receiver<Question>,
    ) -> Poll<()> {
        loop {
            let (output, wants_input) = self.shared.with(|state| {
                state.register(self.id, context.waker());
                self.exchange(&mut state.router)
            });
            self.handle_output(&output);
            match wants_input.map(|wants| wants.then(|| questions.poll_recv(context))) {
                None => return Poll::Ready(()),
                Some(Some(Poll::Ready(Some(question)))) => self.publish(question),
                Some(_) => return Poll::Pending,
            }
        }
    }

    /// Returns the router's output, and whether it takes input unless it has closed the client.
    fn exchange(&self, router: &mut Router) -> (Vec<u8>, Option<bool>) {
        // A reload has every client checked again.
        if router.take_login(self.id).is_some() {
            router.admit(self.shared.now(), self.id, Some(Arc::clone(&self.user)));
        }
        let output = router.take_output(self.id);
        router.written(self.id, output.len());
        let open = router.connection(self.id).filter(|connection| connection.closed().is_none());
        (output, open.map(|connection| connection.wants_input()))
    }

    fn send(&self, bytes: &[u8]) {
        self.shared.route(|router| router.receive(self.shared.now(), self.id, bytes));
    }

    fn publish(&mut self, Question { request, respond }: Question) {
        if respond.is_closed() {
            return;
        }
        if self.waiting.len() >= self.prune_at {
            self.waiting.retain(|_, login| !login.is_closed());
            self.prune_at = 2 * self.waiting.len() + 64;
        }
        let reply = format!("{}.{:016x}", self.inbox, randomness::draw());
        let Request { header, payload, .. } = request;
        let line = match (header.len(), header.len() + payload.len()) {
            (0, size) => format!("PUB {CALLOUT_SUBJECT} {reply} {size}\r\n"),
            (start, size) => format!("HPUB {CALLOUT_SUBJECT} {reply} {start} {size}\r\n"),
        };
        self.waiting.insert(reply, respond);
        self.send(&[line.as_bytes(), header.as_bytes(), &payload, b"\r\n"].concat());
    }

    fn handle_output(&mut self, mut output: &[u8]) {
        while let Some(operation) = take_operation(&mut output) {
            match operation {
                Operation::Ping => self.send(b"PONG\r\n"),
                Operation::Message { subject, response } => {
                    if let Some(login) = self.waiting.remove(&subject) {
                        // The login may have timed out.
                        let _ = login.send(response);
                    }
                }
                Operation::Other => {}
            }
        }
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        self.shared.with(|state| state.remove(self.id));
    }
}

#[derive(Debug, PartialEq, Eq)]
enum Operation {
    Ping,
    Message { subject: String, response: Response },
    Other,
}

/// Takes the first operation of the router's output, which consists of whole ones.
fn take_operation(output: &mut &[u8]) -> Option<Operation> {
    let end = output.iter().position(|byte| *byte == b'\n')?;
    let line = String::from_utf8_lossy(output.split_off(..=end)?);
    let words: Vec<_> = line.trim_ascii_end().split(' ').collect();
    let (subject, header_size, size) = match words[..] {
        ["PING"] => return Some(Operation::Ping),
        ["MSG", subject, .., size] => (subject, "0", size),
        ["HMSG", subject, .., header_size, size] => (subject, header_size, size),
        _ => return Some(Operation::Other),
    };
    let message = output.split_off(..size.parse::<usize>().ok()? + 2)?.strip_suffix(b"\r\n")?;
    let response = match message.split_at_checked(header_size.parse().ok()?)? {
        (header, []) if header.starts_with(b"NATS/1.0 503") => Response::NoResponders,
        (_, payload) => Response::Payload(payload.into()),
    };
    Some(Operation::Message { subject: subject.into(), response })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_payload_is_never_taken_for_an_operation() {
        let text = "INFO {} |MSG a 1 reply 6|PING||HMSG b 1 12 14|NATS/1.0||hi|\
            HMSG c 1 16 16|NATS/1.0 503|||PING|";
        let output = text.replace('|', "\r\n");
        let mut output = output.as_bytes();
        let message =
            |subject: &str, response| Operation::Message { subject: subject.into(), response };
        let expected = [
            Operation::Other,
            message("a", Response::Payload(b"PING\r\n".into())),
            message("b", Response::Payload(b"hi".into())),
            message("c", Response::NoResponders),
            Operation::Ping,
        ];
        assert_eq!(Vec::from_iter(std::iter::from_fn(|| take_operation(&mut output))), expected);
    }
}
