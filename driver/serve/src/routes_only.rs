//! The routes of a server without JetStream, which has no node to own their transport.

use std::sync::Arc;

use jetwake::node::formation::{Card, Formation};
use jetwake_net::randomness;
use jetwake_net::transport::discovery::Start;
use jetwake_net::transport::routes::Routes;
use jetwake_net::transport::tls::Security;
use jetwake_net::transport::{Reloader, Transport, TransportSettings};
use jetwake_tokio::server::StartError;
use tokio::sync::oneshot;

use crate::config::Config;
use crate::error::ServeError;

/// A handle that applies new routes and certificates.
pub(crate) struct RoutesOnly(Reloader);

pub(crate) fn security(config: &Config) -> Result<Security, StartError> {
    Ok(config.cluster.tls.as_ref().map_or(Ok(Security::Plaintext), Security::load)?)
}

impl RoutesOnly {
    /// Runs the transport until `stop` completes.
    pub(crate) async fn run(
        config: Config,
        started: oneshot::Sender<(Self, Routes)>,
        stop: impl Future<Output = ()>,
    ) -> Result<(), ServeError> {
        let (name, listen, seed) =
            (config.server_name.clone(), config.route_listen()?.clone(), randomness::draw());
        let own = Card {
            name: name.clone(),
            process: Some(seed),
            address: listen.clone(),
            ..Card::default()
        };
        // The server has no directory, so it learns its cluster again at each start.
        let store = Arc::new(|_: &_| Ok(()));
        let start = Start { formation: Formation::new(own), routing: config.routing()?, store };
        let (cluster, security) = (config.cluster_name().into(), security(&config)?);
        let (peers, way, bounds) = Default::default();
        let mut settings =
            TransportSettings { name, cluster, listen, peers, way, security, bounds, seed };
        settings.bounds.clients = 0;
        let (transport, mut inbound) =
            Transport::start_with(settings, Some(start)).await.map_err(StartError::from)?;
        let _ = started.send((Self(transport.reloader()), transport.routes()));
        tokio::select! {
            () = stop => {}
            () = async { while inbound.recv().await.is_some() {} } => {}
        }
        Ok(())
    }

    /// Applies a configuration, unless it would switch TLS on or off or leave the cluster.
    pub(crate) fn reload(&self, started: &Config, config: &Config) -> Result<(), ServeError> {
        if config.is_clustered() && started.cluster.tls.is_some() == config.cluster.tls.is_some() {
            let (routing, security) = (config.routing()?, security(config)?);
            self.0.set_security(security);
            self.0.set_routing(routing);
        }
        Ok(())
    }
}
