//! Connects the import's threads to the router.

use std::io;
use std::sync::{Arc, Weak};
use std::task::{Wake, Waker};
use std::time::Duration;

use jetwake_import::internals::{Connection, Dial, Message};
use jetwake_router::{Limits, Role, User};

use crate::config::GLOBAL;
use crate::internal_client::{Incoming, InternalClient, Operation};
use crate::shared::Shared;

#[derive(Clone)]
pub(super) struct Local {
    pub(super) shared: Arc<Shared>,
    /// Ends when nobody waits for the import any more.
    pub(super) running: Weak<()>,
}

impl Dial for Local {
    fn dial(&self, account: Option<&str>) -> Box<dyn Connection> {
        let mut user = User::default();
        user.role = if account.is_some() { Role::Application } else { Role::System };
        user.account = account.filter(|name| *name != GLOBAL).unwrap_or_default().into();
        Box::new(Blocking {
            client: InternalClient::open(&self.shared, user),
            waker: Arc::new(Unpark(std::thread::current())).into(),
            running: self.running.clone(),
        })
    }

    fn max_payload(&self) -> usize {
        let configured = self.shared.with(|state| state.router.limits().max_payload);
        configured.max(Limits::default().max_payload)
    }
}

struct Unpark(std::thread::Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

/// A client that parks its thread while it waits.
struct Blocking {
    client: InternalClient,
    waker: Waker,
    running: Weak<()>,
}

impl Connection for Blocking {
    fn token(&self) -> String {
        format!("{:016x}", jetwake_net::internals::randomness::draw())
    }

    fn subscribe(&self, id: usize, filter: &str) {
        self.client.subscribe(id, filter);
    }

    fn unsubscribe(&self, id: usize) {
        self.client.unsubscribe(id);
    }

    fn publish(&self, subject: &str, reply: &str, payload: &[u8]) {
        self.client.publish(subject, reply, "", payload);
    }

    fn receive(&self, wait: Duration) -> io::Result<Vec<Message>> {
        let operations = self.client.take_operations(&self.waker).map_err(io::Error::other)?;
        if self.running.strong_count() == 0 {
            return Err(io::Error::other("the server stops"));
        }
        let mut messages = Vec::new();
        for operation in operations {
            match operation {
                Operation::Message(Incoming { subject, reply, header, payload }) => {
                    messages.push(Message { subject, reply, header, payload: payload.into() });
                }
                Operation::Error(line) => return Err(io::Error::other(line)),
                Operation::Ping | Operation::Other => {}
            }
        }
        if messages.is_empty() {
            std::thread::park_timeout(wait);
        }
        Ok(messages)
    }
}
