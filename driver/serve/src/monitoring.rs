//! nats-server's monitoring pages about connections, and the `$SYS` requests of its own clients.
//! Upstream: `monitor.go` and `events.go`.

use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use jetwake::Time;
use jetwake_router::{Connection, NATS_VERSION, Role, Router, Traffic, User};
use jetwake_tokio::monitor::{About, Inspector, Monitor};
use jetwake_tokio::server::StartError;
use serde_json::{Value, json};

use crate::LOG;
use crate::config::{Config, GLOBAL};
use crate::error::ServeError;
use crate::shared::Shared;

/// The default and the maximum number of connections on a page.
const PAGE: usize = 1024;

/// Answers the `$SYS` requests.
pub(crate) struct Monitoring {
    shared: Arc<Shared>,
    inspector: Inspector,
}

impl Monitoring {
    pub(crate) fn start(
        shared: &Arc<Shared>,
        config: &Config,
    ) -> Result<(Monitor, Self), ServeError> {
        let (dir, for_pages) = (config.store_dir.clone().unwrap_or_default(), Arc::clone(shared));
        let about = About {
            id: shared.with(|state| state.router.identity().id.clone()),
            name: config.server_name.clone(),
            cluster: config.cluster_name().into(),
            host: config.host.clone(),
            domain: config.domain.clone(),
            tags: config.jetstream.iter().flat_map(|it| it.tags.clone()).collect(),
            store_dir: dir.display().to_string(),
            disabled: config.jetstream.is_none(),
            pages: Some(Arc::new(move |name, options| page(&for_pages, name, options))),
        };
        let monitor =
            Monitor::start(config.http.as_deref(), &dir, about).map_err(StartError::from)?;
        let monitoring = Self { shared: Arc::clone(shared), inspector: monitor.inspector() };
        Ok((monitor, monitoring))
    }

    /// Warns once the node is ready if the global account has streams here, but no user.
    pub(crate) fn check_global_account(&self) -> impl Future<Output = ()> + use<> {
        let (shared, inspector) = (Arc::clone(&self.shared), self.inspector.clone());
        async move {
            if shared.gate().reaches_global_account() {
                return;
            }
            while !inspector.is_ready().await {
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
            let page = inspector.page("jsz", &json!({ "account": GLOBAL, "streams": true })).await;
            let page = page.and_then(Result::ok).unwrap_or_default();
            if let Some(name) = page["account_details"][0]["stream_detail"][0]["name"].as_str() {
                tracing::warn!(target: LOG, "no user reaches the streams of the global account, such as {name:?}: name their account {GLOBAL}");
            }
        }
    }

    pub(crate) async fn answer_requests(self) {
        loop {
            let request = loop {
                match self.shared.with(|state| state.router.request()) {
                    Some(request) => break request,
                    None => self.shared.requested.notified().await,
                }
            };
            if let Some(payload) = self.inspector.answer(&request.subject, &request.payload).await {
                self.shared.with(|state| {
                    state.router.respond(self.shared.now(), &request, payload.as_bytes())
                });
            }
        }
    }
}

fn page(shared: &Shared, name: &str, options: &Value) -> Option<Value> {
    let (now, write_deadline) = (shared.now(), shared.gate().write_deadline);
    let mut page = shared.with(|state| {
        let router = &state.router;
        let mut page = match name {
            "varz" => varz(router, write_deadline),
            "statsz" => statsz(router, shared.started),
            "connz" => connz(router, options, now),
            "routez" => {
                let routes: Vec<_> = routes(router).map(|route| describe(route, now)).collect();
                json!({ "num_routes": routes.len(), "routes": routes })
            }
            "subsz" => json!({ "num_subscriptions": subscriptions(router) }),
            "leafz" => json!({ "leafnodes": 0, "leafs": [] }),
            "gatewayz" => json!({ "outbound_gateways": {}, "inbound_gateways": {} }),
            "accstatz" => json!({ "account_statz": [] }),
            _ => return None,
        };
        let identity = router.identity();
        (page["server_id"], page["server_name"]) = (json!(identity.id), json!(identity.name));
        Some(page)
    })?;
    page["now"] = timestamp(now).into();
    if name == "varz" {
        (page["start"], page["config_load_time"]) =
            (timestamp(shared.started).into(), timestamp(shared.gate().loaded).into());
        page["uptime"] = span(now.since(shared.started)).into();
    }
    Some(page)
}

fn routes(router: &Router) -> impl Iterator<Item = &Connection> {
    router
        .connections()
        .map(|(_, it)| it)
        .filter(|it| it.route().is_some() && it.closed().is_none())
}

fn subscriptions(router: &Router) -> usize {
    router.connections().map(|(_, connection)| connection.subscriptions()).sum()
}

fn varz(router: &Router, write_deadline: Duration) -> Value {
    let (identity, limits, counters) = (router.identity(), router.limits(), router.counters());
    json!({
        "version": NATS_VERSION, "jetwake": env!("CARGO_PKG_VERSION"), "proto": 1, "go": "none",
        "host": identity.host, "port": identity.port, "auth_required": identity.auth_required,
        "tls_required": identity.tls_required, "tls_verify": identity.tls_verify,
        "connect_urls": router.connect_urls(), "cluster": { "name": identity.cluster },
        "max_connections": limits.max_connections, "max_control_line": limits.max_control_line,
        "max_payload": limits.max_payload, "max_pending": limits.max_pending,
        "ping_interval": limits.ping_interval.as_nanos() as u64, "ping_max": limits.ping_max,
        "auth_timeout": limits.auth_timeout.as_secs_f64(), "write_deadline": write_deadline.as_nanos() as u64,
        "connections": counters.clients, "total_connections": counters.total_clients,
        "routes": routes(router).count(), "remotes": routes(router).count(), "leafnodes": 0,
        "in_msgs": counters.received.messages, "in_bytes": counters.received.bytes,
        "out_msgs": counters.sent.messages, "out_bytes": counters.sent.bytes,
        "slow_consumers": counters.slow_consumers, "subscriptions": subscriptions(router),
        "client_memory": counters.client_memory, "permission_denials": counters.denials,
        "failed_logins": counters.failed_logins,
    })
}

fn statsz(router: &Router, started: Time) -> Value {
    let traffic = |it: Traffic| json!({ "msgs": it.messages, "bytes": it.bytes });
    let route = |it: &Connection| {
        json!({
            "rid": it.number, "name": it.route(), "pending": it.pending(),
            "sent": traffic(it.sent), "received": traffic(it.received),
        })
    };
    let (counters, routes) = (router.counters(), routes(router).map(route).collect::<Vec<_>>());
    json!({
        "start": timestamp(started), "connections": counters.clients,
        "active_accounts": 1 + router.identity().accounts.len() + router.identity().accounts_without_jetstream.len(),
        "total_connections": counters.total_clients, "subscriptions": subscriptions(router),
        "sent": traffic(counters.sent), "received": traffic(counters.received),
        "slow_consumers": counters.slow_consumers, "active_servers": routes.len() + 1, "routes": routes,
    })
}

fn connz(router: &Router, options: &Value, now: Time) -> Value {
    let number = |key: &str| options[key].as_u64().or_else(|| options[key].as_str()?.parse().ok());
    let (cid, user) = (
        number("cid").filter(|cid| *cid > 0),
        options["user"].as_str().filter(|it| !it.is_empty()),
    );
    let account = options["acc"].as_str().filter(|it| !it.is_empty());
    let is_shown = |it: &&Connection| {
        it.client().is_some_and(|client| {
            user.is_none_or(|name| client.user().is_some_and(|user| user.name == name))
                && account.is_none_or(|name| client.user().map(account_name) == Some(name))
        }) && it.closed().is_none()
            && cid.is_none_or(|cid| cid == it.number)
    };
    let mut clients: Vec<_> = router.connections().map(|(_, it)| it).filter(is_shown).collect();
    let descending: fn(&Connection) -> u64 = match options["sort"].as_str().unwrap_or_default() {
        "subs" => |it| it.subscriptions() as u64,
        "pending" => |it| it.pending() as u64,
        "msgs_to" => |it| it.sent.messages,
        "msgs_from" => |it| it.received.messages,
        "bytes_to" => |it| it.sent.bytes,
        "bytes_from" => |it| it.received.bytes,
        "last" => |it| it.last_input.as_nanos(),
        _ => |_| 0,
    };
    clients.sort_unstable_by_key(|it| (std::cmp::Reverse(descending(it)), it.number));
    let offset = number("offset").unwrap_or(0) as usize;
    let limit =
        number("limit").filter(|limit| *limit > 0).map_or(PAGE, |limit| PAGE.min(limit as usize));
    let shown: Vec<_> =
        clients.iter().skip(offset).take(limit).map(|it| describe(it, now)).collect();
    json!({
        "num_connections": shown.len(), "total": clients.len(), "offset": offset, "limit": limit,
        "connections": shown,
    })
}

fn account_name(user: &User) -> &str {
    match user.role {
        Role::System => "$SYS",
        _ if user.account.is_empty() => GLOBAL,
        _ => &user.account,
    }
}

fn describe(connection: &Connection, now: Time) -> Value {
    let Connection { number, started, last_input, received, sent, .. } = *connection;
    let mut entry = json!({
        "start": timestamp(started), "last_activity": timestamp(last_input),
        "uptime": span(now.since(started)), "idle": span(now.since(last_input)),
        "in_msgs": received.messages, "in_bytes": received.bytes, "out_msgs": sent.messages,
        "out_bytes": sent.bytes, "subscriptions": connection.subscriptions(),
    });
    let more = match connection.client() {
        None => {
            json!({ "rid": number, "remote_name": connection.route(), "pending_size": connection.pending() })
        }
        Some(client) => json!({
            "cid": number, "kind": "Client", "type": "nats", "pending_bytes": connection.pending(),
            "ip": client.address.map(|it| it.ip().to_string()), "port": client.address.map(|it| it.port()),
            "name": client.connect.name, "lang": client.connect.lang, "version": client.connect.version,
            "account": client.user().map(account_name),
        }),
    };
    for (key, value) in more.as_object().into_iter().flatten().filter(|(_, value)| !value.is_null())
    {
        entry[key] = value.clone();
    }
    entry
}

fn timestamp(time: Time) -> String {
    humantime::format_rfc3339_nanos(UNIX_EPOCH + time.since(Time::ZERO)).to_string()
}

/// A duration as `1d2h3m4s`. Upstream: `myUptime`.
fn span(duration: Duration) -> String {
    let seconds = duration.as_secs();
    let parts = [(seconds / 86_400, 'd'), (seconds / 3600 % 24, 'h'), (seconds / 60 % 60, 'm')];
    let larger = parts
        .iter()
        .skip_while(|(count, _)| *count == 0)
        .map(|(count, unit)| format!("{count}{unit}"));
    larger.chain([format!("{}s", seconds % 60)]).collect()
}
