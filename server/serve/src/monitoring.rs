//! Connects the monitor to the router: its pages, the other servers' reports, and the heartbeats.

pub(crate) mod requests;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use jetwake::wire::GoTime;
use jetwake_monitor::internals::{About, AccountLimits, Handshake, Inspector, Monitor, Peers};
use jetwake_router::Role;
use jetwake_tokio::server::StartError;
use serde_json::{Value, json};
use tokio::sync::watch;

use crate::config::{Config, GLOBAL};
use crate::error::ServeError;
use crate::listeners::bind_monitor;
use crate::login::Gate;
use crate::shared::Shared;
use crate::{Account, JetStream, LOG};

/// The request for a server's part of the status page.
const REPORT: &str = "$SYS.REQ.SERVER.PING.JETWAKE_REPORT";
/// The pause between two heartbeats. As in nats-server, it doubles from the first.
const FIRST_HEARTBEAT: Duration = Duration::from_millis(250);
const HEARTBEAT: Duration = Duration::from_secs(10);
/// The accounts' statistics follow every third heartbeat.
const BEATS_PER_ACCOUNTS: u64 = 3;

/// Serves the system account.
#[derive(Clone)]
pub(crate) struct Monitoring {
    shared: Arc<Shared>,
    inspector: Inspector,
    system_account: Option<String>,
    settings: watch::Sender<Settings>,
}

/// What `/varz` shows of the configuration, beyond what the router knows.
#[derive(Clone, Default)]
struct Settings {
    tls_timeout: Option<Duration>,
    /// The address for routes, and whether they use TLS.
    routes: Option<(String, bool)>,
}

impl Settings {
    fn of(config: &Config) -> Self {
        let listen = config.route_listen().ok().filter(|_| config.is_clustered());
        Self {
            tls_timeout: config.tls.as_ref().map(|tls| tls.timeout),
            routes: listen.map(|address| (address.clone(), config.cluster.tls.is_some())),
        }
    }

    fn add_to(&self, varz: &mut Value) {
        if let Some(timeout) = self.tls_timeout {
            varz["tls_timeout"] = timeout.as_secs_f64().into();
        }
        let Some((address, has_tls)) = &self.routes else { return };
        let (host, port) = address.rsplit_once(':').unwrap_or_default();
        let cluster = &mut varz["cluster"];
        (cluster["addr"], cluster["cluster_port"]) = (host.into(), port.parse::<u16>().ok().into());
        (cluster["tls_required"], cluster["tls_verify"]) = ((*has_tls).into(), (*has_tls).into());
    }
}

impl Monitoring {
    pub(crate) fn start(
        shared: &Arc<Shared>,
        config: &Config,
    ) -> Result<(Monitor, Self), ServeError> {
        let (dir, for_pages) = (config.data_dir().unwrap_or_default(), Arc::clone(shared));
        let system_user = config.logins.iter().find(|login| login.role == Role::System);
        let system_account = system_user.map(|it| it.account.clone()).filter(|it| !it.is_empty());
        let unlisted = config.system_account.clone().filter(|_| config.has_unlisted_users());
        let system_account = system_account.or(unlisted);
        let (settings, shown) = watch::channel(Settings::default());
        let mut about = About {
            id: shared.with(|state| state.router.identity().id.clone()),
            name: config.server_name.clone(),
            host: config.host.clone(),
            allows_any_origin: config.nats_defaults,
            system_account: system_account.clone(),
            peers: Some(Arc::clone(shared) as _),
            pages: Some(Arc::new(move |name, options| page(&for_pages, &shown, name, options))),
            ..About::default()
        };
        describe_backend(&mut about, config);
        let mut monitor = Monitor::start(None, &dir, about).map_err(StartError::from)?;
        if let Some((listener, address)) = bind_monitor(config)? {
            let tls = config.http_has_tls.then(|| handshake(Arc::clone(shared)));
            let served = monitor.serve_with(listener, address, &dir, tls);
            served.map_err(ServeError::io("start the monitor"))?;
        }
        if config.nats_defaults {
            monitor.inspector().tolerate_shortages();
        }
        let (shared, inspector) = (Arc::clone(shared), monitor.inspector());
        let monitoring = Self { shared, inspector, system_account, settings };
        monitoring.configure(config);
        Ok((monitor, monitoring))
    }

    /// Applies a configuration that turns JetStream on or off.
    pub(crate) fn switch(&self, config: &Config) {
        self.inspector.update(|about| describe_backend(about, config));
        self.configure(config);
    }

    /// Applies the settings that a reload can change.
    pub(crate) fn configure(&self, config: &Config) {
        self.settings.send_replace(Settings::of(config));
        self.inspector.set_global_account_reachable(self.shared.gate().reaches_global_account());
        let jetstream = config.jetstream.as_ref().or(config.idle_jetstream.as_ref());
        let tags = jetstream.map(|it| it.tags.clone()).unwrap_or_default();
        if config.operator.is_none() {
            self.describe_accounts(&config.accounts);
        }
        self.inspector.update(|about| {
            about.tags = tags;
            about.limits = config.jetstream.as_ref().map(limits).unwrap_or_default();
            about.cluster = config.cluster_name().into();
        });
        let (server, system) = (self.inspector.describe_server(), self.system_account.as_deref());
        self.shared.route(|router| router.report_events(self.shared.now(), server, system));
    }

    /// Sets the accounts with JetStream, and their limits.
    pub(crate) fn describe_accounts(&self, accounts: &BTreeMap<String, Account>) {
        let describe = |(name, account): (&String, &Account)| {
            let mut limits = AccountLimits::default();
            limits.max_memory = account.max_memory;
            limits.max_file = account.max_file;
            limits.max_bytes = account.max_bytes;
            (name.clone(), limits)
        };
        self.inspector.update(|about| about.accounts = accounts.iter().map(describe).collect());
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

    /// Answers the `$SYS` requests, and sends the heartbeats.
    pub(crate) async fn answer_requests(self) {
        tokio::join!(self.serve_requests(), self.send_heartbeats());
    }

    async fn send_heartbeats(&self) {
        let mut pause = FIRST_HEARTBEAT;
        for beat in 1..=u64::MAX {
            tokio::time::sleep(pause).await;
            pause = HEARTBEAT.min(2 * pause);
            self.inspector.note_load();
            if self.shared.route(|router| router.wants_heartbeat()) {
                let statsz = self.inspector.statsz().await;
                self.shared.route(|router| router.report_heartbeat(&statsz));
            }
            if beat % BEATS_PER_ACCOUNTS == 0 {
                self.shared.route(|router| router.report_accounts());
            }
        }
    }
}

/// The monitor's handshake, with the certificates of the last reload.
fn handshake(shared: Arc<Shared>) -> Handshake {
    Arc::new(move |stream| {
        let tls = shared.gate().monitor_tls.clone();
        Box::pin(async move { Some(Box::new(tls?.accept_anonymous(stream).await?) as _) })
    })
}

fn describe_backend(about: &mut About, config: &Config) {
    (about.disabled, about.domain) = (config.jetstream.is_none(), config.domain.clone());
    about.store_dir = config.data_dir().unwrap_or_default().display().to_string();
}

impl Peers for Shared {
    fn ask(&self) -> Vec<String> {
        self.route(|router| {
            let names: Vec<_> = router.routed_servers().map(String::from).collect();
            names.iter().for_each(|name| router.ask_server(name, REPORT));
            names
        })
    }

    fn poll(&self, server: &str) -> Poll<Option<Vec<u8>>> {
        self.route(|router| match router.take_response(server) {
            None if router.routed_servers().any(|name| name == server) => Poll::Pending,
            response => Poll::Ready(response),
        })
    }
}

/// The limits that are set. Upstream: `JSLimitOpts`.
fn limits(of: &JetStream) -> serde_json::Map<String, Value> {
    let all = [
        ("max_ha_assets", of.max_ha_assets),
        ("max_ack_pending", of.max_ack_pending.into()),
        ("max_request_batch", of.max_request_batch.into()),
        ("default_max_consumers", of.default_max_consumers.into()),
        ("max_duplicate_window", of.duplicate_window.map_or(0, |it| it.0.as_nanos() as u64)),
    ];
    all.into_iter()
        .filter(|(_, limit)| *limit > 0)
        .map(|(key, limit)| (key.into(), limit.into()))
        .collect()
}

fn page(
    shared: &Shared,
    settings: &watch::Receiver<Settings>,
    name: &str,
    options: &Value,
) -> Option<Result<Value, String>> {
    if name == "healthz" {
        let import = shared.importing.borrow().then(|| "importing nats-server's store".into());
        return import.or_else(|| shared.authority.as_ref()?.health_problem()).map(Err);
    }
    let mut page = shared.route(|router| router.page(name, options))?;
    if let ("varz", Ok(varz)) = (name, &mut page) {
        let gate = shared.gate();
        varz["write_deadline"] = (gate.write_deadline.as_nanos() as u64).into();
        varz["config_load_time"] = json!(GoTime::from_time(gate.loaded));
        settings.borrow().add_to(varz);
        add_expiry(varz, &gate);
        gate.websocket.iter().for_each(|it| add_expiry(&mut varz["websocket"], &it.gate));
        if let Some(own) = &gate.leaves.standard {
            add_expiry(&mut varz["leaf"], own);
        }
        let remotes = gate.leaves.settings.remotes.iter().map(crate::remotes::describe);
        if remotes.len() > 0 {
            varz["leaf"]["remotes"] = remotes.collect();
        }
    }
    Some(page)
}

fn add_expiry(listener: &mut Value, gate: &Gate) {
    if let Some(expires) = gate.tls.as_ref().and_then(|tls| tls.expires()) {
        listener["tls_cert_not_after"] = json!(GoTime::from_time(expires));
    }
}
