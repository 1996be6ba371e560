//! The `$SYS.REQ` requests that wait for the driver, and this server's own requests to the others.

use std::collections::VecDeque;

use crate::accounts::Space;
use crate::protocol::Message;
use crate::tickets::is_ticket;

/// Maximum requests of one account that wait for the driver. Further ones get no response.
const MAX_REQUESTS: usize = 64;
/// That maximum for the system account, whose tools ask about all accounts at once.
const MAX_SYSTEM_REQUESTS: usize = 1024;
/// Maximum bytes of a request's payload.
const MAX_REQUEST_BYTES: usize = 8192;
/// The prefix of an account's request about itself between servers.
pub(crate) const OWN: &str = "$SYS.REQ.OWN.ACCOUNT.";

/// A request below `$SYS.REQ`. Every node receives it.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Request {
    /// The request's subject.
    pub subject: String,
    /// The request's payload.
    pub payload: Vec<u8>,
    pub(crate) space: Space,
    pub(crate) reply: Vec<u8>,
    /// The server that asks for itself, through [`Router::ask_server`](crate::Router::ask_server).
    pub(crate) asker: Option<String>,
}

impl Request {
    /// Whether an account asks about itself. [`Router::own_page`](crate::Router::own_page) has the response.
    pub fn is_about_own_account(&self) -> bool {
        self.subject.starts_with(OWN)
    }
}

/// This server's request to another.
#[derive(Debug)]
struct Inquiry {
    server: String,
    ticket: Vec<u8>,
    response: Option<Vec<u8>>,
}

#[derive(Debug, Default)]
pub(crate) struct Requests {
    waiting: VecDeque<Request>,
    /// At most one for each route.
    inquiries: Vec<Inquiry>,
}

impl Requests {
    pub(crate) fn push(&mut self, space: Space, message: &Message<'_>) {
        let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
        let most = if space == Space::System { MAX_SYSTEM_REQUESTS } else { MAX_REQUESTS };
        if self.waiting.iter().filter(|request| request.space == space).count() < most
            && message.payload.len() <= MAX_REQUEST_BYTES
        {
            self.waiting.push_back(Request {
                subject: text(message.subject),
                payload: message.payload.into(),
                space,
                reply: message.reply.into(),
                // No client may use a ticket as its reply subject.
                asker: is_ticket(message.reply).then(|| text(message.header)),
            });
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Takes the next request, those of operators first.
    pub(crate) fn pop(&mut self) -> Option<Request> {
        let of_operator = self.waiting.iter().position(|request| !request.is_about_own_account());
        self.waiting.remove(of_operator.unwrap_or(0))
    }

    /// Forgets this server's requests to these servers.
    pub(crate) fn forget_inquiries(&mut self, is_meant: impl Fn(&str) -> bool) {
        self.inquiries.retain(|inquiry| !is_meant(&inquiry.server));
    }

    pub(crate) fn add_inquiry(&mut self, server: &str, ticket: Vec<u8>) {
        self.inquiries.push(Inquiry { server: server.into(), ticket, response: None });
    }

    /// Keeps a message if it responds to an inquiry.
    pub(crate) fn keep_response(&mut self, response: &Message<'_>) -> bool {
        let inquiry = self.inquiries.iter_mut().find(|inquiry| inquiry.ticket == response.subject);
        inquiry.map(|inquiry| inquiry.response = Some(response.payload.into())).is_some()
    }

    pub(crate) fn take_response(&mut self, server: &str) -> Option<Vec<u8>> {
        self.inquiries.iter_mut().find(|inquiry| inquiry.server == server)?.response.take()
    }
}
