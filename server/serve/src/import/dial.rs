//! Connects the import's threads to the router.

use std::sync::{Arc, Weak};
use std::task::{Wake, Waker};
use std::time::Duration;

use jetwake_import::{Dial, Pipe};
use jetwake_router::{ConnectionId, Limits, Role, User};

use crate::config::GLOBAL;
use crate::shared::Shared;

#[derive(Clone)]
pub(super) struct Local {
    pub(super) shared: Arc<Shared>,
    /// Ends when nobody waits for the import any more.
    pub(super) running: Weak<()>,
}

impl Dial for Local {
    fn dial(&self, account: Option<&str>) -> Box<dyn Pipe> {
        let mut user = User::default();
        user.role = if account.is_some() { Role::Application } else { Role::System };
        user.account = account.filter(|name| *name != GLOBAL).unwrap_or_default().into();
        let id = self.shared.with(|state| {
            let id = state.router.accept_as(self.shared.now(), user.into());
            state.register(id, &Waker::from(Arc::new(Unpark(std::thread::current()))));
            id
        });
        Box::new(LocalPipe { local: self.clone(), id })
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

struct LocalPipe {
    local: Local,
    id: ConnectionId,
}

impl Pipe for LocalPipe {
    fn token(&self) -> String {
        format!("{:016x}", jetwake_net::randomness::draw())
    }

    fn send(&mut self, bytes: &[u8]) {
        let shared = &self.local.shared;
        shared.with(|state| state.router.receive(shared.now(), self.id, bytes));
    }

    fn receive(&mut self, wait: Duration) -> std::io::Result<Vec<u8>> {
        let (output, closed) = self.local.shared.with(|state| {
            let output = state.router.take_output(self.id);
            state.router.written(self.id, output.len());
            (output, state.router.connection(self.id).and_then(|it| it.closed()))
        });
        let stopped = (self.local.running.strong_count() == 0).then_some("the server stops");
        if let Some(reason) = closed.or(stopped) {
            return Err(std::io::Error::other(reason));
        } else if output.is_empty() {
            std::thread::park_timeout(wait);
        }
        Ok(output)
    }
}

impl Drop for LocalPipe {
    fn drop(&mut self) {
        self.local.shared.with(|state| state.remove(self.id));
    }
}
