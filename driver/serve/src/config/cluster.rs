//! A server's place in a cluster.

use std::collections::BTreeMap;
use std::net::IpAddr;

use jetwake_net::transport::tls::TlsFiles;
use jetwake_tokio::settings::RawSettings;

use super::{Config, is_loopback};
use crate::error::ServeError;

/// A server's place in a cluster. Without peers, the server runs alone and opens no port for them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Cluster {
    /// The cluster's name. The default is `jetwake`.
    pub name: Option<String>,
    /// The `HOST:PORT` to listen on for peers. The default is this server's entry in `peers`.
    pub listen: Option<String>,
    /// The `HOST:PORT` of each server, by name. It may include this server.
    pub peers: BTreeMap<String, String>,
    /// The certificates with which the servers authenticate each other.
    pub tls: Option<TlsFiles>,
    /// Whether the servers may use plain TCP although they are not all on loopback, or clients need
    /// credentials. Whoever reaches that port has all rights.
    pub insecure_plaintext: bool,
    /// Whether to keep the addresses of the servers from clients.
    pub no_advertise: bool,
    /// The error for a setting of the file that is harmless only while there are no peers.
    pub(crate) refusal: Option<String>,
}

impl Cluster {
    /// Adds a server, given as `NAME=HOST:PORT`, or as `nats://HOST:PORT` if the first label of the
    /// host is its name.
    ///
    /// # Errors
    /// The reason why the route is invalid.
    pub fn add_route(&mut self, route: &str) -> Result<(), String> {
        let (name, url) = route
            .trim()
            .split_once('=')
            .map_or((None, route.trim()), |(name, url)| (Some(name), url));
        let address = route_address(url)?;
        let host = address.rsplit_once(':').map_or("", |(host, _)| host);
        let is_ip = host.starts_with('[') || host.parse::<IpAddr>().is_ok();
        let Some(name) = name.or_else(|| host.split('.').next().filter(|_| !is_ip)) else {
            return Err(format!(
                "found {address}, expected the server's name too, as in n1={address}"
            ));
        };
        match self.peers.insert(name.into(), address.clone()) {
            Some(other) if other != address => {
                Err(format!("{other} and {address} are both named {name:?}: write NAME=HOST:PORT"))
            }
            _ => Ok(()),
        }
    }

    /// Sets [`listen`](Self::listen) from `HOST:PORT` or a URL.
    ///
    /// # Errors
    /// The reason why the address is invalid.
    pub fn set_listen(&mut self, url: &str) -> Result<(), String> {
        self.listen = Some(route_address(url)?);
        Ok(())
    }
}

fn route_address(url: &str) -> Result<String, String> {
    let address = url.split_once("://").map_or(url, |(_, rest)| rest).trim_end_matches('/');
    if url.contains('@') {
        return Err("found credentials in a URL, but servers authenticate with certificates".into());
    }
    Ok(if jetwake_net::client::has_port(address) {
        address.into()
    } else {
        format!("{address}:6222")
    })
}

impl Config {
    /// Whether the server has peers.
    pub fn is_clustered(&self) -> bool {
        self.cluster.peers.keys().any(|name| *name != self.server_name)
    }

    pub(super) fn add_peers(&self, node: &mut RawSettings) -> Result<(), ServeError> {
        let Cluster { listen, peers, tls, insecure_plaintext, .. } = &self.cluster;
        if let Some(why) = &self.cluster.refusal {
            return Err(ServeError::setting("cluster", why));
        }
        let own = peers.get(&self.server_name);
        let Some(listen) = listen.as_ref().or(own) else {
            let why = format!(
                "this server, {:?}, is not among the peers: set its --name, or give its address with \
                 --cluster",
                self.server_name
            );
            return Err(ServeError::setting("cluster", why));
        };
        // Plain TCP is implied only where the port for clients gives the same processes all rights.
        let is_private = || {
            let is_open = self.logins.is_empty() && self.tls.is_none();
            is_open && peers.values().chain([listen]).all(|address| is_loopback(&address[..]))
        };
        if tls.is_none() && !insecure_plaintext && !is_private() {
            let why = "needs certificates for the servers (`jetwake certify` creates them; pass --ca, \
                       --certificate and --key), or --insecure-plaintext";
            return Err(ServeError::setting("cluster", why));
        }
        (node.listen, node.peers) = (Some(listen.clone()), peers.clone());
        (node.tls, node.insecure_plaintext) = (tls.clone(), tls.is_none());
        Ok(())
    }

    /// The address that a cluster announces for this server, which listens on `ip` and `port`.
    pub(crate) fn advertised(&self, ip: IpAddr, port: u16) -> String {
        if !self.is_clustered() || self.cluster.no_advertise {
            return String::new();
        }
        let own = self.cluster.peers.get(&self.server_name).and_then(|own| own.rsplit_once(':'));
        match (&self.client_advertise, own) {
            (Some(address), _) if jetwake_net::client::has_port(address) => address.clone(),
            (Some(host), _) => format!("{host}:{port}"),
            (None, _) if !ip.is_unspecified() => std::net::SocketAddr::new(ip, port).to_string(),
            (None, Some((host, _))) => format!("{host}:{port}"),
            (None, None) => String::new(),
        }
    }
}
