//! A server's place in a cluster.

mod url;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use jetwake::internals::formation::Route;
use jetwake_net::internals::can_be_certified;
use jetwake_net::internals::discovery::{CheckCertificate, Routing, own_address};
use jetwake_net::transport::tls::TlsFiles;
use jetwake_tokio::internals::set_routing;
use jetwake_tokio::settings::ServerConfig;
use x509_parser::parse_x509_certificate;

use self::url::{RouteUrl, first_label};
use super::notes::OR_NATS_DEFAULTS;
use super::{Config, Credentials, is_loopback};
use crate::error::ServeError;
use crate::tls::algorithms::curves;
use crate::tls::names::Names;

/// Maximum routes in a configuration.
const MAX_ROUTES: usize = 256;
/// The longest ping interval of a route, as in nats-server.
const MAX_PING_INTERVAL: Duration = Duration::from_secs(30);

/// A server's place in a cluster. Without routes, the server runs alone and opens no port for them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Cluster {
    /// The cluster's name. The default is `jetwake`.
    pub name: Option<String>,
    /// The `HOST:PORT` to listen on for peers. The default is this server's entry in `peers`.
    pub listen: Option<String>,
    /// The routes whose servers' names are known: each `HOST:PORT`, by name. It may include this server.
    pub peers: BTreeMap<String, String>,
    /// The certificates with which the servers authenticate each other.
    pub tls: Option<TlsFiles>,
    /// Whether the servers may use plain TCP although they are not all on loopback, or clients need
    /// credentials. Any host that reaches that port has all rights.
    pub insecure_plaintext: bool,
    /// Whether to keep the addresses of the servers from clients.
    pub no_advertise: bool,
    /// The `HOST:PORT` of further servers, whose names this one learns from them.
    pub routes: Vec<String>,
    /// The `HOST` or `HOST:PORT` at which the other servers reach this one, if not the one it listens on.
    pub advertise: Option<String>,
    /// The [`Credentials::Password`] that other servers and tools must give.
    pub authorization: Option<Credentials>,
    /// The [`Credentials::Password`] that this server gives. The default is `authorization`.
    pub login: Option<Credentials>,
    /// With nats-server's defaults, whether a server's certificate may lack the host of its route.
    pub insecure_hosts: bool,
    /// Whether another server's certificate must name the user of `authorization`, in place of a login.
    pub verify_and_map: bool,
    /// The routes' own value of [`ClientTls::curve_preferences`](crate::ClientTls::curve_preferences).
    pub curve_preferences: Vec<String>,
    /// The routes' own value of [`Limits::ping_interval`](jetwake_router::Limits::ping_interval). A route is closed
    /// after `ping_max` + 1 intervals without input. An interval counts as 30 s at most.
    pub ping_interval: Option<Duration>,
    /// The routes' own value of [`Limits::ping_max`](jetwake_router::Limits::ping_max).
    pub ping_max: Option<u32>,
    /// The routes' own value of [`Config::write_deadline`].
    pub write_deadline: Option<Duration>,
}

impl Cluster {
    /// Adds a route: `[NAME=][nats://][USER:PASSWORD@]HOST[:PORT]`. Until the server responds, the
    /// first label of the host stands in for a missing name.
    ///
    /// # Errors
    /// The reason why the route is invalid.
    pub fn add_route(&mut self, route: &str) -> Result<(), String> {
        // A password may contain an equals sign.
        let is_name = |it: &(&str, &str)| !(it.0.contains(':') && it.1.contains('@'));
        let named = route.trim().split_once('=').filter(is_name);
        let RouteUrl { address, login } = RouteUrl::parse(named.map_or(route.trim(), |it| it.1))?;
        if login.is_some_and(|login| *self.login.get_or_insert(login.clone()) != login) {
            return Err("expected the same user and password in all routes".into());
        }
        let name = named.map(|it| it.0).or_else(|| first_label(&address));
        let known =
            name.map(|name| self.peers.entry(name.into()).or_insert_with(|| address.clone()));
        match (known, named) {
            (Some(known), _) if *known == address => {}
            (Some(known), Some((name, _))) => {
                return Err(format!("{known} and {address} are both named {name:?}"));
            }
            _ => self.routes.push(address),
        }
        Ok(())
    }

    /// Sets [`listen`](Self::listen) from `HOST:PORT` or a URL, and [`authorization`](Self::authorization)
    /// if that has a user.
    ///
    /// # Errors
    /// The reason why the address is invalid.
    pub fn set_listen(&mut self, url: &str) -> Result<(), String> {
        let free = url.strip_suffix(":-1").map(|rest| format!("{rest}:0"));
        let RouteUrl { address, login } = RouteUrl::parse(free.as_deref().unwrap_or(url))?;
        (self.listen, self.authorization) = (Some(address), login.or(self.authorization.take()));
        Ok(())
    }
}

/// The check that a certificate names a user, by the rules for clients. Without a user it admits nobody.
fn certificate_checker(user: Option<&Credentials>) -> CheckCertificate {
    let mut names = Names::default();
    user.iter().for_each(|user| names.add(user.name(), 0));
    Arc::new(move |der| parse_x509_certificate(der).is_ok_and(|(_, it)| names.find(&it).is_some()))
}

impl Config {
    /// Whether the server has routes to others, or is a seed for them.
    pub(crate) fn is_clustered(&self) -> bool {
        let Cluster { listen, peers, routes, .. } = &self.cluster;
        let is_seed = self.nats_defaults
            && listen.is_some()
            && (!peers.is_empty() || self.jetstream.is_none());
        is_seed || !routes.is_empty() || peers.keys().any(|name| *name != self.server_name)
    }

    /// The time without input after which a route is closed.
    pub(crate) fn route_silence(&self) -> Duration {
        let interval = self.cluster.ping_interval.unwrap_or(self.limits.ping_interval);
        let pings = self.cluster.ping_max.unwrap_or(self.limits.ping_max);
        interval.min(MAX_PING_INTERVAL) * pings.saturating_add(1)
    }

    /// This server's own entry among the routes.
    fn own_route(&self) -> Option<&String> {
        let port = |address: &str| address.rsplit(':').next().map(str::to_owned);
        // Another port of a host with this server's name is another server's.
        self.cluster.peers.get(&self.server_name).filter(|own| {
            first_label(own) != Some(&self.server_name)
                || self.cluster.listen.as_ref().is_none_or(|listen| port(listen) == port(own))
        })
    }

    /// The address to listen on for other servers, if the routes are secure enough.
    pub(crate) fn route_listen(&self) -> Result<&String, ServeError> {
        let Some(listen) = self.cluster.listen.as_ref().or(self.own_route()) else {
            let why = format!(
                "this server, {:?}, is not among the peers: set its --name, or give its address with \
                 --cluster",
                self.server_name
            );
            return Err(ServeError::setting("cluster", why));
        };
        if !self.cluster.insecure_plaintext && !self.nats_defaults && self.has_open_routes() {
            let why = format!(
                "needs certificates for the servers (`jetwake certify` creates them; pass --ca, \
                 --certificate and --key), or --insecure-plaintext, {OR_NATS_DEFAULTS}"
            );
            return Err(ServeError::setting("cluster", why));
        }
        Ok(listen)
    }

    /// Whether plain TCP gives anyone more rights than the port for clients does.
    fn has_open_routes(&self) -> bool {
        let Cluster { listen, peers, routes, tls, .. } = &self.cluster;
        let mut addresses = listen.iter().chain(peers.values()).chain(routes);
        tls.is_none()
            && (self.has_logins()
                || self.tls.is_some()
                || !addresses.all(|it| is_loopback(&it[..])))
    }

    pub(crate) fn route_warnings(&self) -> Option<String> {
        let listen = self.cluster.listen.as_ref().or(self.own_route())?;
        if !self.is_clustered() {
            let more = if self.nats_defaults { "" } else { ", and JETWAKE_NATS_DEFAULTS=true" };
            return Some(format!(
                "this server runs alone, and does not listen on {listen}: a seed needs cluster.listen and a route to itself{more}"
            ));
        }
        let who = match self.cluster.authorization {
            Some(_) => "reads the password from the network",
            None => "reaches the port",
        };
        self.has_open_routes().then(|| {
            format!("the routes on {listen} have no TLS: any host that {who} can read and delete all data; configure cluster.tls")
        })
    }

    pub(crate) fn routing(&self) -> Result<Routing, ServeError> {
        let (Cluster { peers, routes, advertise, authorization, login, .. }, own) =
            (&self.cluster, self.own_route());
        let named = peers.iter().map(|(name, address)| (Some(name.clone()), address));
        let routes = named.chain(routes.iter().map(|address| (None, address)));
        let routes = routes.filter(|(_, address)| Some(*address) != own);
        let routes: Vec<_> =
            routes.map(|(name, address)| Route { name, address: address.clone() }).collect();
        if routes.len() > MAX_ROUTES {
            let why = format!("found {}, expected at most {MAX_ROUTES}", routes.len());
            return Err(ServeError::setting("cluster.routes", why));
        }
        let advertise = advertise.as_ref().filter(|it| !it.is_empty()).or(own).cloned();
        let addresses = routes.iter().map(|route| ("cluster.routes", &route.address));
        for (key, address) in addresses.chain(advertise.iter().map(|it| ("cluster.advertise", it)))
        {
            url::with_port(address).map_err(|why| ServeError::setting(key, why))?;
        }
        let invalid = |why| ServeError::setting("cluster.authorization", why);
        let check_login = authorization.as_ref().map(url::checker).transpose().map_err(invalid)?;
        let [given, expected] =
            [login, authorization].map(|it| it.as_ref().map(url::login).transpose());
        let (given, expected) = (given.map_err(invalid)?, expected.map_err(invalid)?);
        Ok(Routing {
            routes,
            advertise,
            check_login,
            check_certificate: self
                .cluster
                .verify_and_map
                .then(|| certificate_checker(authorization.as_ref())),
            curves: curves(&self.cluster.curve_preferences)
                .map_err(|why| ServeError::setting("cluster.tls", why))?,
            returns_after_removal: self.nats_defaults,
            login_digest: expected.as_deref().map(url::sum),
            login: given.or(expected),
            accepts_any_host: self.cluster.insecure_hosts,
            certifies_hosts: self.nats_defaults,
        })
    }

    pub(super) fn add_cluster(&self, node: &mut ServerConfig) -> Result<(), ServeError> {
        let name = &self.server_name;
        if self.cluster.tls.is_some() && !self.nats_defaults && !can_be_certified(name) {
            let why = format!(
                "{name:?} is not a valid name for a certificate: change it, {OR_NATS_DEFAULTS}"
            );
            return Err(ServeError::setting("server_name", why));
        }
        node.listen.clone_from(self.route_listen()?);
        node.tls.clone_from(&self.cluster.tls);
        node.insecure_plaintext = node.tls.is_none();
        set_routing(node, self.routing()?);
        Ok(())
    }

    /// The address that a cluster announces for this server, which listens on `ip` and `port`.
    pub(crate) fn advertised(&self, ip: IpAddr, port: u16) -> String {
        if !self.is_clustered() || self.cluster.no_advertise {
            return String::new();
        }
        match &self.client_advertise {
            Some(address) if jetwake_net::internals::client::has_port(address) => address.clone(),
            Some(host) => format!("{host}:{port}"),
            None => self.reachable_address(ip, port),
        }
    }

    /// The `HOST:PORT` at which other machines probably reach a listener, or empty.
    pub(super) fn reachable_address(&self, ip: IpAddr, port: u16) -> String {
        match self.own_route().and_then(|own| own.rsplit_once(':')) {
            _ if !ip.is_unspecified() => std::net::SocketAddr::new(ip, port).to_string(),
            Some((host, _)) => format!("{host}:{port}"),
            None => own_address()
                .map(|ip| std::net::SocketAddr::new(ip, port).to_string())
                .unwrap_or_default(),
        }
    }
}
