//! Compares a new configuration with the running one, and describes it to the router and the node.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use jetwake::event::ClientEvent;
use jetwake::options::{AccountOptions, ServerLimits};
use jetwake::wire::ClientInfo;
use jetwake_router::{Identity, Limits};
use jetwake_tokio::internals::{self as driver, capacity, quotas};
use jetwake_tokio::settings::{JetStream, ServerConfig};

use crate::config::Config;
use crate::config::account::Account;
use crate::config::callout::AUTH_CALLOUT;
use crate::config::operator::{OPERATOR, RESOLVER};
use crate::error::ServeError;
use crate::login::{Gate, maps_certificates};
use crate::server::most_connections;

/// The router's view of a configuration, given its view so far.
pub(crate) fn describe(
    config: &Config,
    gate: &Gate,
    address: SocketAddr,
    mut identity: Identity,
) -> Result<(Identity, Limits), ServeError> {
    // The node knows an account by its position, so one that is removed keeps that.
    let (with, without) = config.account_names();
    let new: Vec<_> = with.into_iter().filter(|name| !identity.accounts.contains(name)).collect();
    identity.accounts.extend(new);
    if identity.accounts.len() > AccountOptions::MAX_COUNT {
        let why = format!(
            "expected at most {} with JetStream since the start",
            AccountOptions::MAX_COUNT
        );
        return Err(ServeError::setting("accounts", why));
    }
    if config.operator.is_none() {
        identity.accounts_without_jetstream = without;
    }
    let has_cluster = config.is_clustered() || config.cluster.name.is_some();
    identity.cluster = if has_cluster { config.cluster_name().into() } else { String::new() };
    identity.advertise = config.advertised(address.ip(), address.port());
    identity.checks_logins = config.has_logins() || maps_certificates(config);
    identity.reserves_operations = config.reserves_operations();
    identity.auth_required = !gate.admits_anonymous();
    identity.tls_required = config.requires_tls();
    identity.tls_available =
        !identity.tls_required && (config.tls.is_some() || config.has_tls_proxy);
    identity.tls_verify = config.tls.as_ref().is_some_and(|tls| tls.verifies());
    let mut limits = config.limits.clone();
    limits.max_payload = config.max_payload();
    limits.max_connect_line = config.max_connect_line();
    limits.route_silence = config.route_silence();
    limits.auth_timeout += config.tls.as_ref().map_or(Duration::ZERO, |tls| tls.delay());
    limits.max_connections = limits.max_connections.min(most_connections());
    Ok((identity, limits))
}

/// Refuses a reload that gives clients without credentials more, as a truncated file would.
pub(crate) fn check_stays_closed(old: &Config, new: &Config) -> Result<(), ServeError> {
    let verifies = Config::requires_certificates;
    let opens = new.is_open() && (!old.is_open() || verifies(old) && !verifies(new))
        || !new.has_logins() && old.has_logins();
    if opens && (old.insecure_no_auth || !new.insecure_no_auth) {
        let why =
            "clients would no longer need credentials; if that is intended, restart the server";
        return Err(ServeError::setting("authorization", why));
    }
    Ok(())
}

/// Refuses a reload that changes who the anonymous clients, the operators or the callout service are.
/// Upstream: `diffOptions`.
pub(crate) fn check_same_identities(old: &Config, new: &Config) -> Result<(), ServeError> {
    let is_listed = |name: &String| new.logins.iter().any(|it| it.credentials.name() == name);
    let is_removed = new.no_auth_user.is_none() && !old.no_auth_user.iter().any(is_listed);
    let changed = if old.no_auth_user != new.no_auth_user && !is_removed {
        "no_auth_user"
    } else if old.system_account_name() != new.system_account_name() {
        "system_account"
    } else if old.auth_callout != new.auth_callout {
        AUTH_CALLOUT
    } else if old.operator.is_some() != new.operator.is_some() {
        OPERATOR
    } else if resolver_dir(old) != resolver_dir(new) {
        RESOLVER
    } else {
        return Ok(());
    };
    Err(new.refuse(changed, "a change needs a restart".into()))
}

fn resolver_dir(config: &Config) -> Option<&Path> {
    Some(&config.operator.as_ref()?.full.as_ref()?.dir)
}

/// The names of the changed settings that a running server cannot apply while it keeps its backend.
pub(crate) fn needing_restart(old: &Config, new: &Config) -> Result<Vec<String>, ServeError> {
    let mut names = match (old.node_config()?, new.node_config()?) {
        (Some(before), Some(after)) if old.is_clustered() == new.is_clustered() => {
            driver::needing_restart(&fixed_part(before), &fixed_part(after))
        }
        (None, None) if old.is_clustered() == new.is_clustered() => {
            let has_moved = new.is_clustered() && old.cluster.listen != new.cluster.listen;
            Vec::from_iter(has_moved.then(|| "cluster".into()))
        }
        _ => vec!["jetstream or cluster".into()],
    };
    names.extend((old.domain != new.domain).then(|| "domain".into()));
    names.extend(changes_of_process(old, new));
    Ok(names)
}

/// The same for a configuration that turns JetStream on or off.
pub(crate) fn preventing_switch(old: &Config, new: &Config) -> Vec<String> {
    let listen = |it: &Config| it.is_clustered().then(|| it.cluster.listen.clone());
    let cluster = (listen(old) != listen(new)).then(|| "cluster".into());
    cluster.into_iter().chain(changes_of_process(old, new)).collect()
}

/// The names of the changed settings that hold for the life of a server.
fn changes_of_process(old: &Config, new: &Config) -> impl Iterator<Item = String> + use<> {
    let websocket = |it: &Config| it.for_websocket().map(|it| (it.host, it.port));
    let leaves = |config: &Config| config.for_leaves().map(|view| (view.host, view.port));
    let differences = [
        ("server_name", old.server_name != new.server_name),
        ("host", old.host != new.host),
        ("port", old.port != new.port),
        ("websocket.listen", websocket(old) != websocket(new)),
        ("leafnodes.listen", leaves(old) != leaves(new)),
        ("default_js_domain", old.leaves.default_domains != new.leaves.default_domains),
        ("http", (&old.http, old.http_has_tls) != (&new.http, new.http_has_tls)),
        ("trace_file", old.trace_file != new.trace_file),
        ("threads", old.threads != new.threads),
        ("max_memory", old.max_memory != new.max_memory),
    ];
    differences.into_iter().filter(|(_, differs)| *differs).map(|(name, _)| name.into())
}

/// Clears the settings that [`node_events`] and the transport apply.
fn fixed_part(mut node: ServerConfig) -> ServerConfig {
    (node.cluster, node.tls) = Default::default();
    let limits = &mut node.limits;
    (limits.message, limits.batches, limits.node_batches) = Default::default();
    (limits.batch_messages, limits.batch_time) = Default::default();
    if let Some(it) = &mut node.jetstream {
        (it.tags, it.max_memory_store, it.max_file_store) = Default::default();
        (it.max_ack_pending, it.max_request_batch, it.max_ha_assets) = Default::default();
        (it.default_max_consumers, it.duplicate_window, it.js_ack_fc_v2) = Default::default();
    }
    node
}

/// The event that tells the node whether only the system account may operate the servers.
pub(crate) const fn system_account(identity: &Identity) -> ClientEvent {
    ClientEvent::SystemAccount(identity.checks_logins || identity.reserves_operations)
}

fn server_limits(jetstream: &JetStream, node: &ServerConfig) -> ClientEvent {
    let (mut limits, of_node) = (ServerLimits::default(), &node.limits);
    limits.max_ack_pending = jetstream.max_ack_pending;
    limits.max_request_batch = jetstream.max_request_batch;
    limits.max_ha_assets = jetstream.max_ha_assets;
    (limits.batches, limits.node_batches) = (of_node.batches, of_node.node_batches);
    (limits.batch_messages, limits.batch_time) = (of_node.batch_messages, of_node.batch_time);
    ClientEvent::Limits(limits.into())
}

/// The event that suspends the streams of all accounts but these and the global one.
pub(crate) fn enabled(mut accounts: Vec<String>) -> ClientEvent {
    accounts.push(ClientInfo::GLOBAL_ACCOUNT.into());
    ClientEvent::EnabledAccounts(accounts)
}

/// The events that give a node its accounts: all that it has served, in the order of their numbers, their
/// limits, and those that have JetStream now.
pub(crate) fn account_events(
    jetstream: &JetStream,
    numbered: &[String],
    limits: &BTreeMap<String, Account>,
    with_jetstream: Vec<String>,
) -> Vec<ClientEvent> {
    let unlimited = Account::default();
    let options = |name: &String| limits.get(name).unwrap_or(&unlimited).options(name);
    vec![
        ClientEvent::ServeAccounts(numbered.iter().map(options).collect()),
        ClientEvent::Quotas(quotas(jetstream, Account::quotas(limits)).into()),
        enabled(with_jetstream),
    ]
}

/// The other events that bring a running node up to date.
pub(crate) fn node_events(
    old: &Config,
    new: &Config,
    node: &ServerConfig,
    identity: &Identity,
) -> Vec<ClientEvent> {
    let mut events = vec![
        system_account(identity),
        ClientEvent::MaxMessage(node.limits.message),
        ClientEvent::GlobalNeedsStream(new.global_needs_stream),
    ];
    events.extend(new.jetstream.iter().map(|it| server_limits(it, node)));
    let has_long_acks =
        |config: &Config| config.jetstream.as_ref().is_some_and(|it| it.js_ack_fc_v2);
    if has_long_acks(old) != has_long_acks(new) {
        events.push(ClientEvent::LongAckSubjects(has_long_acks(new)));
    }
    let is_renamed = old.cluster_name() != new.cluster_name();
    events.extend(is_renamed.then(|| ClientEvent::ClusterName(new.cluster_name().into())));
    let differs = old.jetstream != new.jetstream || old.accounts.len() != new.accounts.len();
    let changed = differs.then(|| capacity(node)).flatten();
    events.extend(changed.map(|it| ClientEvent::Capacity(it.into())));
    events
}
