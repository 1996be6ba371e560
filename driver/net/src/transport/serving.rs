//! The transport's interface to NATS clients. Without a connection for them, its methods do nothing.
#![cfg_attr(not(feature = "nats"), allow(unused_variables, reason = "there is no connection"))]

use jetwake::command::{ClientCommand, Role};
use jetwake::event::ClientEvent;
use jetwake::node::ClientCounters;
use jetwake::options::ClientOptions;

use super::Transport;
#[cfg(feature = "nats")]
use super::{TransportError, nats};

impl Transport {
    /// Connects to a NATS server as a client, so that its other clients can publish to streams and
    /// use the JetStream API. If no server is up, the transport waits for one in the background.
    ///
    /// The core serves the clients. The `Runtime` of `jetwake-tokio` connects it to this transport;
    /// another event loop follows [`client_events`](Self::client_events).
    ///
    /// # Errors
    /// [`TransportError::Nats`] if the settings are invalid, the server rejects the connection, or
    /// its own JetStream would answer the same requests.
    #[cfg(feature = "nats")]
    pub async fn connect_nats_clients(
        &mut self,
        service: nats::Service,
    ) -> Result<(), TransportError> {
        let link = nats::ClientsLink::client(&service, &self.shared, &mut self.tasks).await?;
        self.clients = Some(link);
        Ok(())
    }

    /// Like [`connect_nats_clients`](Self::connect_nats_clients), but connects as a leaf node, which
    /// can also deliver to consumers. The default port is 7422.
    ///
    /// # Errors
    /// [`TransportError::Nats`] if the settings are invalid, or the server rejects the connection.
    #[cfg(feature = "nats")]
    pub async fn serve_nats_leaf(
        &mut self,
        access: &nats::NatsAccess,
    ) -> Result<(), TransportError> {
        self.clients = Some(nats::ClientsLink::leaf(access, &self.shared, &mut self.tasks).await?);
        Ok(())
    }

    /// The options that the core needs to serve this transport's NATS clients, if it has any.
    pub fn client_options(&self) -> Option<ClientOptions> {
        #[cfg(feature = "nats")]
        if let Some(clients) = &self.clients {
            return Some(clients.options.clone());
        }
        None
    }

    /// Waits until [`client_events`](Self::client_events) has events. Cancel safe.
    pub async fn clients_ready(&mut self, backlog: u64) {
        #[cfg(feature = "nats")]
        if let Some(clients) = &mut self.clients {
            return clients.ready(backlog).await;
        }
        std::future::pending().await
    }

    /// Takes the next events of the NATS connection, in order. `backlog` is the core's
    /// `Node::client_backlog`; input pauses while it is at [`client_bytes`](super::Bounds).
    ///
    /// An event loop first gives the core the [`client_options`](Self::client_options). In each
    /// turn it passes on events until this method returns `None`, calls
    /// [`perform_for_clients`](Self::perform_for_clients) for the core's commands, and then
    /// [`flush_clients`](Self::flush_clients).
    pub fn client_events(&mut self, backlog: u64) -> Option<Vec<ClientEvent>> {
        #[cfg(feature = "nats")]
        if let Some(clients) = &mut self.clients {
            return clients.take(backlog);
        }
        None
    }

    /// Queues a command for the NATS connection. A message that cannot be sent is counted.
    pub fn perform_for_clients(&mut self, command: ClientCommand) {
        #[cfg(feature = "nats")]
        if let Some(clients) = &mut self.clients {
            clients.perform(command);
        }
    }

    /// Ends a turn of the event loop, and writes its commands to the NATS connection together.
    pub fn flush_clients(&mut self) {
        #[cfg(feature = "nats")]
        if let Some(clients) = &mut self.clients {
            clients.flush();
        }
    }

    /// The reason why the connection for NATS clients is down, if it is. It names no credentials.
    pub fn nats_problem(&self) -> Option<String> {
        #[cfg(feature = "nats")]
        if let Some(clients) = &self.clients {
            return clients.problem();
        }
        None
    }

    /// The ways in which the NATS server's setup keeps the node from serving clients correctly
    /// although it is connected, each with its remedy. They have been logged.
    pub fn nats_warnings(&self) -> Vec<String> {
        #[cfg(feature = "nats")]
        if let Some(clients) = &self.clients {
            return clients.warnings();
        }
        Vec::new()
    }

    /// Takes the core's `Node::client_counters` at the end of a turn. If a message has exceeded
    /// `max_payload`, the transport finds out whether a new connection would have a higher limit.
    pub fn note_client_counters(&mut self, counters: &ClientCounters) {
        #[cfg(feature = "nats")]
        if let Some(clients) = &mut self.clients {
            clients.note_counters(counters);
        }
    }

    /// Serves the clients of a NATS server without the core's help: their requests arrive as
    /// [`Inbound::Requests`](super::Inbound), and the event loop calls
    /// [`note_role`](Self::note_role).
    ///
    /// Prefer [`connect_nats_clients`](Self::connect_nats_clients). This method supports less of
    /// the API, normalizes headers, and drops messages in a burst.
    ///
    /// # Errors
    /// [`TransportError::Nats`] if the connection fails, or if the server's own JetStream would
    /// answer the same requests.
    #[cfg(feature = "nats")]
    pub async fn serve_nats_clients(
        &mut self,
        service: nats::Service,
    ) -> Result<(), TransportError> {
        let link = nats::ForwardingLink::start(service, &self.shared, &mut self.tasks).await?;
        self.forwarding = Some(link);
        Ok(())
    }

    /// Records this node's role in a stream and whether it knows a leader. After
    /// `serve_nats_clients`, these decide which node answers NATS clients.
    pub fn note_role(&self, stream: &str, role: Role, has_leader: bool) {
        #[cfg(feature = "nats")]
        if let Some(forwarding) = &self.forwarding {
            forwarding.note_role(stream, role, has_leader);
        }
    }
}
