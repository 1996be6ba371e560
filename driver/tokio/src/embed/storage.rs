//! A server on an application's own storage.

use jetwake::command::Command;
use jetwake::config::ConfigError;
use jetwake::event::Event;
use jetwake::ids::GroupId;
use jetwake::node::Node;
use jetwake::wire::StorageType;
use tokio::sync::mpsc;

use super::{Builder, JetStreamHandle, StreamHandle};
use crate::client::META_GROUP;
use crate::clock::Clock;
use crate::runtime::{Runtime, RuntimeError, Storage};
use crate::server::StartError;
use crate::transport::tls::Security;
use crate::transport::{Inbound, Transport};

/// Like a [`Server`](crate::server::Server), from [`Builder::start_with_storage`].
pub struct StorageServer<S> {
    runtime: Runtime<S>,
    inbound: mpsc::Receiver<Inbound>,
    events: mpsc::UnboundedReceiver<Event>,
}

impl Builder {
    /// Like [`start`](Self::start), with the application's storage in place of the data directory.
    /// `events` carries the storage's results. It gets a [`Command::OpenGroup`] for every group, also
    /// for the configured ones.
    ///
    /// # Errors
    /// [`StartError`] names the field, file or address that prevents the start. Monitoring, NATS
    /// clients and traces are not available.
    pub async fn start_with_storage<S: Storage>(
        self,
        mut storage: S,
        events: mpsc::UnboundedReceiver<Event>,
    ) -> Result<StorageServer<S>, StartError> {
        let Self { config, hub, trace, .. } = self.finish();
        let settings = &config.settings;
        let used = [
            ("http", config.http.is_some()),
            ("nats_leaf or nats_clients", config.service().is_some()),
            ("nats_system", config.nats_system.is_some()),
            ("trace", trace.is_some()),
        ];
        if let Some((field, _)) = used.into_iter().find(|(_, used)| *used) {
            let why = "not available with the application's own storage".into();
            return Err(ConfigError { field: field.into(), why }.into());
        }
        let seed = settings.seed.unwrap_or_else(crate::randomness::draw);
        config.check_accounts(false)?;
        let ((mut setup, first), clock) = (config.setup(None), Clock::start());
        // Earlier releases sent no such commands, so a storage may not know them.
        (setup.sets_aside, setup.erases_ranges, setup.resident_messages) =
            (storage.sets_aside(), false, None);
        let node = Node::start(clock.now(), config.core(seed)?, &setup)
            .map_err(|error| settings.name_field(error))?;
        let security = settings.tls.as_ref().map_or(Ok(Security::Plaintext), Security::load)?;
        let (transport, inbound) = Transport::start(settings.transport(security, seed)).await?;
        for (group, configured) in (0..).map(GroupId).zip(&node.config().groups) {
            let name = configured.name.clone();
            storage.perform(Command::OpenGroup { group, name, storage: StorageType::File });
        }
        let runtime =
            Runtime::with_hub(node, clock, transport, storage, (first, Vec::new()), None, hub);
        Ok(StorageServer { runtime, inbound, events })
    }
}

impl<S: Storage> StorageServer<S> {
    /// See [`Server::stream`](crate::server::Server::stream).
    pub fn stream(&self, name: &str) -> StreamHandle {
        self.runtime.hub.stream(name)
    }

    /// See [`Server::jetstream`](crate::server::Server::jetstream).
    pub fn jetstream(&self) -> JetStreamHandle {
        JetStreamHandle(self.runtime.hub.handle(META_GROUP))
    }

    /// Runs the node until `stop` completes.
    ///
    /// # Errors
    /// Those of [`Runtime::run`].
    pub async fn run(self, stop: impl Future<Output = ()>) -> Result<(), RuntimeError> {
        self.runtime.run(self.inbound, self.events, stop).await
    }
}
