//! The transport's interface to NATS clients. Without a connection for them, its methods do nothing.

use std::future::{pending, poll_fn};
use std::task::{Context, Poll};

use jetwake::command::ClientCommand;
use jetwake::event::ClientEvent;
use jetwake::node::ClientCounters;
use jetwake::options::ClientOptions;

use super::{Transport, TransportError, nats};

/// NATS clients that connect to this process. The methods do what those of [`Transport`] do for a
/// connection to a NATS server.
pub trait LocalClients: std::fmt::Debug + Send + Sync {
    /// See [`Transport::client_options`].
    fn options(&self) -> ClientOptions;
    /// See [`Transport::account_names`].
    fn accounts(&self) -> &[String];
    /// See [`Transport::clients_ready`].
    fn poll_ready(&mut self, context: &mut Context<'_>, backlogs: &[u64]) -> Poll<()>;
    /// See [`Transport::account_events`].
    fn take_further(&mut self, backlog: &dyn Fn(u32) -> u64) -> Option<Vec<ClientEvent>>;
    /// See [`Transport::client_events`].
    fn take(&mut self, backlog: u64) -> Option<Vec<ClientEvent>>;
    /// See [`Transport::perform_for_clients`].
    fn perform(&mut self, command: ClientCommand);
    /// See [`Transport::flush_clients`].
    fn flush(&mut self);
    /// Keeps further requests from the node, which is about to stop.
    fn withdraw(&mut self) {}
    /// Whether the node has events that it has not taken.
    fn has_events(&self) -> bool {
        false
    }
}

impl Transport {
    /// Serves the clients of a listener in this process, instead of those of a NATS server.
    pub fn serve_local(&mut self, clients: Box<dyn LocalClients>) {
        self.local = Some(clients);
    }

    /// See [`LocalClients::withdraw`].
    pub fn withdraw_from_local_clients(&mut self) {
        self.local.iter_mut().for_each(|local| local.withdraw());
    }

    /// Whether the node serves a listener in this process, and has events to take or a backlog.
    pub fn has_local_requests(&self, has_backlog: impl FnOnce() -> bool) -> bool {
        self.local.as_ref().is_some_and(|local| local.has_events() || has_backlog())
    }

    /// Connects to a NATS server as a client, so that its other clients can publish to streams and
    /// use the JetStream API. If no server is up, the transport waits for one in the background.
    ///
    /// The core serves the clients. The `Runtime` of `jetwake-tokio` connects it to this transport;
    /// another event loop follows [`client_events`](Self::client_events).
    ///
    /// # Errors
    /// [`TransportError::Nats`] if the settings are invalid, the server rejects the connection, or
    /// its own JetStream would answer the same requests.
    pub async fn connect_nats_clients(
        &mut self,
        service: nats::Service,
    ) -> Result<(), TransportError> {
        let link = nats::ClientsLink::start(service, &self.shared, &mut self.tasks).await?;
        self.clients = Some(link);
        Ok(())
    }

    /// The options that the core needs to serve this transport's NATS clients, if it has any.
    pub fn client_options(&self) -> Option<ClientOptions> {
        let local = self.local.as_ref().map(|local| local.options());
        local.or_else(|| Some(self.clients.as_ref()?.options.clone()))
    }

    /// The number of accounts, including the global one.
    pub fn account_count(&self) -> u32 {
        self.local.as_ref().map_or(0, |local| local.accounts().len()) as u32 + 1
    }

    /// The names of the further accounts, which are numbered from 1.
    pub fn account_names(&self) -> Vec<String> {
        self.local.as_ref().map(|local| local.accounts().to_vec()).unwrap_or_default()
    }

    /// Waits until [`client_events`](Self::client_events) or [`account_events`](Self::account_events) has events.
    /// `backlogs` has the core's `Node::account_backlog` of each account. Cancel safe.
    pub async fn clients_ready(&mut self, backlogs: &[u64]) {
        match (&mut self.local, &mut self.clients) {
            (Some(local), _) => poll_fn(|context| local.poll_ready(context, backlogs)).await,
            (None, Some(clients)) => clients.ready(backlogs.first().copied().unwrap_or(0)).await,
            (None, None) => pending().await,
        }
    }

    /// Like [`client_events`](Self::client_events), for the further accounts.
    pub fn account_events(&mut self, backlog: impl Fn(u32) -> u64) -> Option<Vec<ClientEvent>> {
        self.local.as_mut()?.take_further(&backlog)
    }

    /// Takes the next events of the NATS connection, in order. `backlog` is the core's
    /// `Node::client_backlog`; input pauses while it is at [`client_bytes`](super::Bounds).
    ///
    /// An event loop first gives the core the [`client_options`](Self::client_options). In each
    /// turn it passes on events until this method returns `None`, calls
    /// [`perform_for_clients`](Self::perform_for_clients) for the core's commands, and then
    /// [`flush_clients`](Self::flush_clients).
    pub fn client_events(&mut self, backlog: u64) -> Option<Vec<ClientEvent>> {
        if let Some(local) = &mut self.local {
            return local.take(backlog);
        }
        self.clients.as_mut()?.take(backlog)
    }

    /// Queues a command for the NATS connection. A message that cannot be sent is counted.
    pub fn perform_for_clients(&mut self, command: ClientCommand) {
        if let Some(local) = &mut self.local {
            return local.perform(command);
        }
        if let Some(clients) = &mut self.clients {
            clients.perform(command);
        }
    }

    /// Ends a turn of the event loop, and writes its commands to the NATS connection together.
    pub fn flush_clients(&mut self) {
        if let Some(clients) = &mut self.clients {
            clients.flush();
        }
        if let Some(local) = &mut self.local {
            local.flush();
        }
    }

    /// The reason why the connection for NATS clients is down, if it is. It names no credentials.
    pub fn nats_problem(&self) -> Option<String> {
        self.clients.as_ref()?.problem()
    }

    /// The ways in which the NATS server's setup keeps the node from serving clients correctly
    /// although it is connected, each with its remedy. They have been logged.
    pub fn nats_warnings(&self) -> Vec<String> {
        self.clients.as_ref().map(nats::ClientsLink::warnings).unwrap_or_default()
    }

    /// Takes the core's `Node::client_counters` at the end of a turn. The transport warns of a
    /// message that has exceeded `max_payload`.
    pub fn note_client_counters(&mut self, counters: &ClientCounters) {
        if let Some(clients) = &mut self.clients {
            clients.note_counters(counters);
        }
    }
}
