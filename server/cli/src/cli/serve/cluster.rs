//! The flags of `jetwake serve` for a cluster.

use clap::Args;
use jetwake_serve::Config;
use jetwake_serve::internals::{Flags, is_clustered};

use crate::cli::Failure;
use crate::cli::access::TlsArguments;

#[derive(Args)]
pub(super) struct ClusterArguments {
    /// Servers of the cluster, as [NAME=]HOST:PORT or nats://[USER:PASSWORD@]HOST:PORT; separate them
    /// with commas. The others are found through these. A new cluster needs all of them to run.
    #[arg(long, alias = "peer", value_name = "ROUTES", help_heading = "Cluster")]
    routes: Vec<String>,

    /// The address to listen on for the other servers [default: this server's entry in --routes]
    #[arg(long, alias = "cluster_listen", value_name = "HOST:PORT", help_heading = "Cluster")]
    cluster: Option<String>,

    /// The address at which the other servers can reach this one.
    #[arg(long, alias = "cluster_advertise", value_name = "HOST:PORT", help_heading = "Cluster")]
    cluster_advertise: Option<String>,

    #[arg(long = "connect_retries", hide = true, allow_negative_numbers = true)]
    connect_retries: Option<i64>,

    /// The cluster's name [default: jetwake]
    #[arg(long, alias = "cluster_name", value_name = "NAME", help_heading = "Cluster")]
    cluster_name: Option<String>,

    /// The address at which clients of the other servers can reach this one.
    #[arg(long, alias = "client_advertise", value_name = "HOST:PORT", help_heading = "Cluster")]
    client_advertise: Option<String>,

    /// Do not give clients the addresses of the servers.
    #[arg(long, alias = "no_advertise", help_heading = "Cluster")]
    no_advertise: bool,

    /// Never found a cluster, and wait to be added by `jetwake peer add --meta`.
    #[arg(long, help_heading = "Cluster")]
    pub(super) joins: bool,

    #[command(flatten)]
    peers_tls: TlsArguments,
}

impl ClusterArguments {
    pub(super) fn apply(&self, config: &mut Config) -> Result<(), Failure> {
        let usage = |flag: &'static str| move |why| Failure::Usage(format!("--{flag}: {why}"));
        let cluster = &mut config.cluster;
        if !self.routes.is_empty() {
            (cluster.peers, cluster.routes, cluster.login) = Default::default();
        }
        for route in
            self.routes.iter().flat_map(|list| list.split(',')).filter(|it| !it.trim().is_empty())
        {
            cluster.add_route(route).map_err(usage("routes"))?;
        }
        if let Some(listen) = &self.cluster {
            cluster.set_listen(listen).map_err(usage("cluster"))?;
        }
        cluster.name = self.cluster_name.clone().or(cluster.name.take());
        cluster.advertise = self.cluster_advertise.clone().or(cluster.advertise.take());
        cluster.no_advertise |= self.no_advertise;
        cluster.insecure_plaintext |= self.peers_tls.insecure_plaintext;
        cluster.tls = self.peers_tls.clone().files()?.or(cluster.tls.take());
        config.client_advertise = self.client_advertise.clone().or(config.client_advertise.take());
        self.connect_retries.iter().for_each(|_| config.ignore_flag("connect_retries"));
        if is_clustered(config) && !config.nats_defaults && config.cluster.routes.is_empty() {
            config.jetstream.get_or_insert_default();
        }
        config.name_if_needed();
        config.jetstream.iter_mut().for_each(|jetstream| jetstream.joins |= self.joins);
        Ok(())
    }
}
