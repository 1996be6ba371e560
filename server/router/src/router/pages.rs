//! nats-server's monitoring pages about the server and its accounts. Upstream: `monitor.go`.
//!
//! Invariant: a page with a scope shows nothing of another account.

use std::time::Duration;

use jetwake::wire::GoTime;
use serde_json::{Value, json};

use super::listings::Listing;
use crate::accounts::{Accounts, Space};
use crate::events::traffic;
use crate::{Connection, Counters, NATS_VERSION, Request, Router, Traffic};

/// The options of a page. Over HTTP, all values are text, and some keys are shorter.
#[derive(Clone, Copy)]
pub(super) struct Options<'a>(pub(super) &'a Value);

impl<'a> Options<'a> {
    pub(super) fn text(self, key: &str) -> Option<&'a str> {
        self.0[key].as_str().filter(|it| !it.is_empty())
    }

    /// A number above zero.
    pub(super) fn number(self, key: &str) -> Option<u64> {
        self.0[key].as_u64().or_else(|| self.text(key)?.parse().ok()).filter(|it| *it > 0)
    }

    pub(super) fn is_set(self, key: &str) -> bool {
        self.0[key] == true || matches!(self.text(key), Some("true" | "1"))
    }
}

/// A duration as `1d2h3m4s`. Upstream: `myUptime`.
pub(super) fn span(duration: Duration) -> String {
    let seconds = duration.as_secs();
    let parts = [(seconds / 86_400, 'd'), (seconds / 3600 % 24, 'h'), (seconds / 60 % 60, 'm')];
    let larger = parts
        .iter()
        .skip_while(|(count, _)| *count == 0)
        .map(|(count, unit)| format!("{count}{unit}"));
    larger.chain([format!("{}s", seconds % 60)]).collect()
}

impl Router {
    /// The monitoring page with this name, such as `connz`, or the fault in its options.
    pub fn page(&self, name: &str, options: &Value) -> Option<Result<Value, String>> {
        let options = Options(options);
        let account = options.text("acc").or_else(|| options.text("account"));
        let scope = account.map(|name| self.accounts.find(name).unwrap_or(Space::UNKNOWN));
        if name == "accountz" && scope == Some(Space::UNKNOWN) {
            return Some(Err(format!("Account {} does not exist", account?)));
        }
        self.scoped_page(name, scope, options)
    }

    /// Like [`page`](Self::page), but only about the account that has sent the request.
    pub fn own_page(
        &self,
        request: &Request,
        name: &str,
        options: &Value,
    ) -> Option<Result<Value, String>> {
        let name = Some(name).filter(|name| ["connz", "accstatz"].contains(name))?;
        self.scoped_page(name, Some(request.space), Options(options))
    }

    /// The advisory about an account's connections, if it has any here.
    pub fn account_connections(&mut self, account: &str) -> Option<Value> {
        let space =
            self.accounts.find(account).filter(|it| self.accounts.usage(*it).has_connections())?;
        let stats = self.account_stats(space);
        Some(self.events.advisory(
            &self.identity,
            self.connections.now(),
            "account_connections",
            stats,
        ))
    }

    fn scoped_page(
        &self,
        name: &str,
        scope: Option<Space>,
        options: Options<'_>,
    ) -> Option<Result<Value, String>> {
        let listing = Listing { router: self, scope, options };
        let page = match name {
            "varz" => Ok(self.varz()),
            "statsz" => Ok(self.statsz()),
            "connz" => listing.connz(),
            "subsz" | "subscriptionsz" => listing.subsz(),
            "routez" => Ok(listing.routez()),
            "accountz" => Ok(self.accountz(scope)),
            "accstatz" => Ok(self.accstatz(scope, options)),
            "leafz" => Ok(listing.leafz()),
            "gatewayz" => Ok(json!({ "outbound_gateways": {}, "inbound_gateways": {} })),
            _ => return None,
        };
        Some(page.map(|mut page| {
            page["server_id"] = json!(self.identity.id);
            page["server_name"] = json!(self.identity.name);
            page["now"] = json!(GoTime::from_time(self.connections.now()));
            page
        }))
    }

    /// The subscriptions of clients, routes and leaf connections.
    pub(super) fn subscription_count(&self) -> usize {
        let leaves = self.branches.connections().map(|id| &self.connections[id]);
        let remote: usize =
            self.connections.open_routes().chain(leaves).map(Connection::subscriptions).sum();
        self.table.subscriptions.len() + remote
    }

    fn varz(&self) -> Value {
        let (identity, limits, counters) = (&self.identity, self.limits(), self.counters());
        let started = self.events.started().unwrap_or(self.connections.now());
        let own = &identity.leaves;
        let leaf = match own.port {
            0 => json!({}),
            port => json!({
                "host": own.host, "port": port, "auth_timeout": own.auth_timeout.as_secs_f64(),
                "tls_required": own.tls_required, "tls_verify": own.tls_verify,
            }),
        };
        let websocket = identity.websocket.as_ref().map_or(json!({}), |it| json!({ "host": it.host, "port": it.port, "advertise": it.advertise, "no_tls": !it.has_tls }));
        let mut varz = json!({
            "version": NATS_VERSION, "jetwake": env!("CARGO_PKG_VERSION"), "proto": 1, "go": "none",
            "host": identity.host, "port": identity.port, "auth_required": identity.auth_required,
            "tls_required": identity.tls_required, "tls_verify": identity.tls_verify,
            "connect_urls": self.connect_urls(), "cluster": { "name": identity.cluster },
            "max_connections": limits.max_connections, "max_control_line": limits.max_control_line,
            "max_connect_line": limits.max_connect_line.unwrap_or(limits.max_control_line),
            "max_payload": limits.max_payload, "max_pending": limits.max_pending,
            "ping_interval": limits.ping_interval.as_nanos() as u64, "ping_max": limits.ping_max,
            "auth_timeout": limits.auth_timeout.as_secs_f64(),
            "start": GoTime::from_time(started), "uptime": span(self.connections.now().since(started)),
            "connections": counters.clients, "total_connections": counters.total_clients,
            "routes": self.connections.route_ids().len(), "remotes": self.connections.route_ids().len(), "leafnodes": self.branches.connections().count(),
            "in_msgs": counters.received.messages, "in_bytes": counters.received.bytes,
            "out_msgs": counters.sent.messages, "out_bytes": counters.sent.bytes,
            "slow_consumers": counters.slow_consumers, "subscriptions": self.subscription_count(),
            "client_memory": counters.client_memory, "permission_denials": counters.denials,
            "failed_logins": counters.failed_logins, "websocket": websocket, "ws_connect_urls": self.websocket_urls(),
            "system_account": self.accounts.public_name(Space::System), "leaf": leaf,
        });
        varz.as_object_mut()
            .into_iter()
            .for_each(|varz| varz.extend(by_kind(self.counters(), &self.accounts)));
        varz
    }

    fn statsz(&self) -> Value {
        let route = |it: &Connection| {
            json!({
                "rid": it.number, "name": it.route(), "pending": it.pending(),
                "sent": traffic(it.sent), "received": traffic(it.received),
            })
        };
        let (counters, usages) = (self.counters(), || self.accounts.usages());
        json!({
            "start": self.events.started().map(GoTime::from_time), "connections": counters.clients,
            "active_accounts": self.accounts.spaces().count(),
            "total_connections": counters.total_clients, "subscriptions": self.subscription_count(),
            "sent": traffic(counters.sent), "received": traffic(counters.received),
            "sent_to_clients": traffic(sum(usages().map(|it| it.to_clients))),
            "received_from_clients": traffic(sum(usages().map(|it| it.from_clients))),
            "slow_consumers": counters.slow_consumers, "active_servers": self.connections.route_ids().len() + 1,
            "routes": self.connections.open_routes().map(route).collect::<Vec<_>>(),
        })
    }

    fn accountz(&self, scope: Option<Space>) -> Value {
        let name = |space| self.accounts.public_name(space);
        let Some(space) = scope else {
            let accounts: Vec<_> = self.accounts.spaces().map(name).collect();
            return json!({ "system_account": name(Space::System), "accounts": accounts });
        };
        let usage = self.accounts.usage(space);
        let detail = json!({
            "account_name": name(space), "name_tag": name(space), "is_system": space == Space::System,
            "update_time": self.events.started().map(GoTime::from_time), "expired": false, "complete": true,
            "jetstream_enabled": self.identity.jetstream && self.accounts.has_jetstream(space),
            "leafnode_connections": usage.leaves, "client_connections": usage.clients,
            "subscriptions": usage.subscriptions, "sublist_stats": { "num_subscriptions": usage.subscriptions },
        });
        json!({ "system_account": name(Space::System), "account_detail": detail })
    }

    fn accstatz(&self, scope: Option<Space>, options: Options<'_>) -> Value {
        let with_unused = options.is_set("include_unused") || options.is_set("unused");
        let names = options.0["accounts"].as_array().filter(|it| !it.is_empty());
        let is_named = |space| {
            names.is_none_or(|names| names.iter().any(|it| it == self.accounts.public_name(space)))
        };
        let shown = self.accounts.spaces().filter(|&space| {
            scope.map_or_else(|| is_named(space), |scope| scope == space)
                && (with_unused || self.accounts.usage(space).has_connections())
        });
        json!({ "account_statz": shown.map(|it| self.account_stats(it)).collect::<Vec<_>>() })
    }

    pub(super) fn account_stats(&self, space: Space) -> Value {
        let (name, usage) = (self.accounts.public_name(space), self.accounts.usage(space));
        let data = |clients, routes, leaves| {
            let (all, none) = (sum([clients, routes, leaves]), traffic(Traffic::default()));
            json!({ "msgs": all.messages, "bytes": all.bytes, "routes": traffic(routes), "gateways": none, "leafs": traffic(leaves) })
        };
        json!({
            "acc": name, "name": name, "conns": usage.clients, "leafnodes": usage.leaves, "total_conns": usage.clients + usage.leaves,
            "num_subscriptions": usage.subscriptions, "slow_consumers": usage.slow_consumers,
            "sent": data(usage.to_clients, usage.to_routes, usage.to_leaves),
            "received": data(usage.from_clients, usage.from_routes, usage.from_leaves),
        })
    }
}

/// The counters of `/varz` that tell clients from routes.
fn by_kind(counters: &Counters, accounts: &Accounts) -> impl Iterator<Item = (String, Value)> {
    let received = sum(accounts.usages().map(|it| it.from_clients));
    let sent = sum(accounts.usages().map(|it| it.to_clients));
    let kinds = |clients: u64, routes: u64, leaves: u64| json!({ "clients": clients, "routes": routes, "gateways": 0, "leafs": leaves });
    let slow_clients = counters.slow_consumers - counters.slow_routes - counters.slow_leaves;
    [
        ("in_client_msgs", received.messages.into()),
        ("in_client_bytes", received.bytes.into()),
        ("out_client_msgs", sent.messages.into()),
        ("out_client_bytes", sent.bytes.into()),
        ("stalled_clients", counters.stalls.into()),
        (
            "stale_connections",
            (counters.stale_clients + counters.stale_routes + counters.stale_leaves).into(),
        ),
        (
            "stale_connection_stats",
            kinds(counters.stale_clients, counters.stale_routes, counters.stale_leaves),
        ),
        ("slow_consumer_stats", kinds(slow_clients, counters.slow_routes, counters.slow_leaves)),
    ]
    .into_iter()
    .map(|(key, value)| (key.into(), value))
}

fn sum(all: impl IntoIterator<Item = Traffic>) -> Traffic {
    all.into_iter().fold(Traffic::default(), |sum, it| Traffic {
        messages: sum.messages + it.messages,
        bytes: sum.bytes + it.bytes,
    })
}
