//! The routes of a server without JetStream, which has no node to own their transport.

use std::sync::Arc;

use jetwake::internals::formation::{Card, Formation};
use jetwake_net::internals::discovery::Start;
use jetwake_net::internals::routes::Routes;
use jetwake_net::internals::{
    Inbound, Reloader, Security, Transport, TransportSettings, randomness,
};
use jetwake_tokio::server::StartError;
use tokio::sync::{mpsc, oneshot};

use crate::config::Config;
use crate::error::ServeError;

/// A handle that applies new routes and certificates.
pub(crate) struct RoutesOnly(Reloader);

pub(crate) fn security(config: &Config) -> Result<Security, ServeError> {
    let Some(files) = &config.cluster.tls else { return Ok(Security::Plaintext) };
    Ok(Security::load_for(files, Some(&config.routing()?)).map_err(StartError::from)?)
}

impl RoutesOnly {
    /// Sends the outcome of the transport's start, and runs it until `stop` completes.
    pub(crate) async fn run(
        config: Config,
        started: oneshot::Sender<Result<(Self, Routes), ServeError>>,
        stop: oneshot::Receiver<()>,
    ) {
        let (transport, mut inbound) = match Self::start(&config).await {
            Ok(parts) => parts,
            Err(error) => return drop(started.send(Err(error))),
        };
        let _ = started.send(Ok((Self(transport.reloader()), transport.routes())));
        tokio::select! {
            _ = stop => {}
            () = async { while inbound.recv().await.is_some() {} } => {}
        }
    }

    async fn start(config: &Config) -> Result<(Transport, mpsc::Receiver<Inbound>), ServeError> {
        let (name, listen, seed) =
            (config.server_name.clone(), config.route_listen()?.clone(), randomness::draw());
        let own =
            Card { name: name.clone(), process: seed, address: listen.clone(), ..Card::default() };
        // The server has no directory, so it learns its cluster again at each start.
        let store = Arc::new(|_: &_| Ok(()));
        let start = Start { formation: Formation::new(own), routing: config.routing()?, store };
        let (cluster, security) = (config.cluster_name().into(), security(config)?);
        let (peers, way, bounds) = Default::default();
        let mut settings =
            TransportSettings { name, cluster, listen, peers, way, security, bounds, seed };
        settings.bounds.clients = 0;
        Ok(Transport::start_with(settings, Some(start)).await.map_err(StartError::from)?)
    }

    /// Applies a configuration, unless it would leave the cluster.
    pub(crate) fn reload(&self, config: &Config) -> Result<(), ServeError> {
        if config.is_clustered() {
            let (routing, security) = (config.routing()?, security(config)?);
            self.0.set_security(security);
            self.0.set_cluster(config.cluster_name());
            self.0.set_routing(routing);
        }
        Ok(())
    }
}
