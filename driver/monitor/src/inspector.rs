//! Asks the event loop for samples, and turns them into a health verdict or one of nats-server's
//! monitoring pages.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, SystemTime};

use jetwake::GroupId;
use jetwake::internals::health::Checkup;
use jetwake::internals::names::Kind;
use jetwake::ledger::{Part, Stage};
use jetwake_net::internals::Compiled;
use jetwake_net::internals::text::printable;
use serde_json::{Value, json};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, sleep, timeout};

use super::answers::{Answers, Reservation};
use super::jetstream::{JetStreamSample, is_set, shows_accounts, text};
use super::pace::Pace;
use super::probe::{Infos, Probe, Purpose, Sample};
use super::process::Process;
use super::raftz::raftz;
use super::status::Peers;
use super::status::accounts::AccountLimits;
use super::system::now;

/// The part of a node that a page needs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Extent {
    /// The counters and the meta group, which cost the same for any number of streams.
    Totals,
    /// Every replica, with these infos.
    Replicas(Infos),
}

impl Extent {
    const fn infos(self) -> Infos {
        match self {
            Self::Totals => Infos::Meta,
            Self::Replicas(infos) => infos,
        }
    }
}

/// Time for the event loop to answer a probe.
pub(crate) const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// Number of further probes, `APPLY_WAIT` apart, within which a group must apply its backlog. None
/// begins after `PROBE_TIMEOUT`.
const APPLY_PROBES: u32 = 10;
const APPLY_WAIT: Duration = Duration::from_millis(50);

/// Produces a page, such as `connz`, from its name and options. An error is a fault in the options,
/// or for `healthz` the reason why the listener is not ready.
pub type Pages = Arc<dyn Fn(&str, &Value) -> Option<Result<Value, String>> + Send + Sync>;

/// The server that the pages describe.
#[derive(Clone, Default)]
pub struct About {
    /// The server's ID.
    pub id: String,
    /// The server's name.
    pub name: String,
    /// The cluster's name.
    pub cluster: String,
    /// The host that the server listens on.
    pub host: String,
    /// The JetStream domain, or empty.
    pub domain: String,
    /// The server's tags.
    pub tags: Vec<String>,
    /// The data directory.
    pub store_dir: String,
    /// Whether the server has no node, and so no JetStream.
    pub disabled: bool,
    /// The pages of the listener for NATS clients, if there is one.
    pub pages: Option<Pages>,
    /// The other servers, if this one can ask them.
    pub peers: Option<Arc<dyn Peers>>,
    /// The name of the system account, unless it is `$SYS`.
    pub system_account: Option<String>,
    /// The server's JetStream limits, under nats-server's names.
    pub limits: serde_json::Map<String, Value>,
    /// The accounts' limits on bytes.
    pub accounts: BTreeMap<String, AccountLimits>,
    /// Whether a script of any web page may read nats-server's pages.
    pub allows_any_origin: bool,
}

impl About {
    pub(crate) fn page(&self, name: &str, options: &Value) -> Option<Result<Value, String>> {
        self.pages.as_ref()?(name, options)
    }
}

/// The body of a response with this HTTP status.
pub(crate) fn failure(code: u16, why: &str) -> Value {
    let status = if code == 503 { "unavailable" } else { "error" };
    json!({ "status": status, "status_code": code, "error": why.trim_end() })
}

fn verdict(health: &Checkup) -> Result<(), String> {
    let lines: Vec<_> = health.findings().iter().map(|it| format!("{}\n", printable(it))).collect();
    if lines.is_empty() { Ok(()) } else { Err(lines.concat()) }
}

/// Runs work that grows with the number of groups, so that it delays no client or health check.
pub(crate) async fn off_thread<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, String> {
    tokio::task::spawn_blocking(work).await.map_err(|why| why.to_string())
}

/// A handle that inspects a running node from any thread.
#[derive(Clone)]
pub struct Inspector {
    /// The way to the current node.
    pub(crate) probes: watch::Sender<mpsc::Sender<Probe>>,
    pace: Arc<Pace>,
    pub(crate) answers: Arc<Answers>,
    about: watch::Sender<Arc<About>>,
    /// See [`tolerate_shortages`](Self::tolerate_shortages).
    tolerates_shortages: Arc<AtomicBool>,
    /// See [`set_global_account_reachable`](Self::set_global_account_reachable).
    reaches_global_account: Arc<AtomicBool>,
    /// Whether the server has had all its replicas in memory since its start.
    was_refilled: Arc<AtomicBool>,
    pub(crate) process: Arc<Process>,
    /// The address of the HTTP server.
    pub(crate) http: Arc<OnceLock<SocketAddr>>,
    pub(crate) started: SystemTime,
    /// The number of responses to `$SYS` requests so far.
    pub(crate) responses: Arc<AtomicU64>,
}

impl Inspector {
    pub(crate) fn new(probes: mpsc::Sender<Probe>, about: About) -> Self {
        let (pace, about) = (Arc::new(Pace::new()), watch::Sender::new(Arc::new(about)));
        Self {
            probes: watch::Sender::new(probes),
            pace,
            answers: Arc::default(),
            about,
            started: now(),
            responses: Arc::default(),
            http: Arc::default(),
            tolerates_shortages: Arc::default(),
            reaches_global_account: Arc::new(true.into()),
            was_refilled: Arc::default(),
            process: Arc::new(Process::new()),
        }
    }

    pub(crate) fn about(&self) -> Arc<About> {
        Arc::clone(&self.about.borrow())
    }

    /// Changes the description of the server, as after a reload.
    pub fn update(&self, change: impl FnOnce(&mut About)) {
        self.about.send_modify(|about| change(Arc::make_mut(about)));
    }

    /// Has the page `healthz` pass with a warning if the disk is full or a storage limit is reached. Only
    /// clients can end that, and an orchestrator sends none to a server that fails its startup probe.
    pub fn tolerate_shortages(&self) {
        self.tolerates_shortages.store(true, Ordering::Relaxed);
    }

    /// Sets whether any client can use the global account. If none can, the pages on JetStream show it
    /// only while it has messages.
    pub fn set_global_account_reachable(&self, is_reachable: bool) {
        self.reaches_global_account.store(is_reachable, Ordering::Relaxed);
    }

    /// Takes a reading of the processor time. The pages show the load since the last reading that is a
    /// second old, and take readings themselves.
    pub fn note_load(&self) {
        self.process.load();
    }

    /// Whether this node takes the proposals of all groups. Unlike the pages, this is not rate limited.
    pub async fn is_ready(&self) -> bool {
        self.ask(Purpose::Health).await.is_ok_and(|sample| sample.health.serves_all())
    }

    /// Makes the node hand over the leadership of every group that has another member.
    pub async fn step_down(&self) {
        let _ = self.ask(Purpose::StepDown).await;
    }

    /// Makes the node hand over its groups, take no new ones, and report that it is not ready.
    pub async fn lame_duck(&self) {
        // A stalled loop drops a probe that has timed out.
        while self.ask(Purpose::LameDuck).await.is_err() && !self.probes.borrow().is_closed() {}
    }

    /// Produces a page of nats-server's monitoring, if there is one of this name. An error is the
    /// body of a response whose status is its `status_code`.
    pub async fn page(&self, name: &str, options: &Value) -> Option<Result<Value, Value>> {
        self.compiled_page(name, options).await
    }

    /// Like [`page`](Self::page), as JSON text. For a large page that takes far less memory.
    pub async fn page_text(&self, name: &str, options: &Value) -> Option<Result<String, Value>> {
        let text = match name {
            "jsz" if !self.about().disabled => self.jsz(options).await,
            "raftz" if !self.about().disabled => self.raftz(options).await,
            _ => return Some(self.page(name, options).await?.map(|page| page.to_string())),
        };
        Some(text.map_err(|why| failure(503, &why)))
    }

    async fn raftz(&self, options: &Value) -> Result<String, String> {
        let system = self.about().system_account.clone().unwrap_or_else(|| "$SYS".into());
        let account = text(options, &["account", "acc"]).unwrap_or(&system).to_owned();
        let infos = if account == system { Infos::Meta } else { Infos::All };
        let group = text(options, &["group"]).map(String::from);
        self.describe(Extent::Replicas(infos), move |sample| {
            raftz(sample, &account, &system, group.as_deref())
        })
        .await
    }

    async fn jsz(&self, options: &Value) -> Result<String, String> {
        let extent = match shows_accounts(options) {
            false => Extent::Totals,
            true if is_set(options, &["consumers", "consumer"]) => Extent::Replicas(Infos::All),
            true => Extent::Replicas(Infos::Streams),
        };
        let (about, options) = (self.about(), options.clone());
        self.describe(extent, move |sample| sample.jsz(&about, &options)).await
    }

    /// Counts this many bytes in the node's ledger, until the result is dropped.
    pub(crate) fn reserve(&self, bytes: usize) -> Reservation {
        self.answers.reserve(bytes, &self.probes)
    }

    fn compiled_page<'a>(
        &'a self,
        name: &'a str,
        options: &'a Value,
    ) -> Compiled<'a, Option<Result<Value, Value>>> {
        Box::pin(self.produce_page(name, options))
    }

    async fn produce_page(&self, name: &str, options: &Value) -> Option<Result<Value, Value>> {
        let (about, owned) = (self.about(), options.clone());
        let parse = |text: String| serde_json::from_str(&text).map_err(|why| why.to_string());
        let page = match name {
            "healthz"
                if !about.disabled
                    && text(options, &["account", "stream", "consumer"]).is_some() =>
            {
                match self
                    .describe(Extent::Replicas(Infos::Meta), move |sample| sample.check(&owned))
                    .await
                {
                    Ok(Err(failure)) => return Some(Err(failure)),
                    checked => checked.map(|_| json!({ "status": "ok" })),
                }
            }
            "healthz" => self.healthz(options).await.map(|warnings| match warnings.is_empty() {
                true => json!({ "status": "ok" }),
                false => json!({ "status": "ok", "warnings": warnings }),
            }),
            "jsz" if about.disabled => Ok(json!({ "server_id": about.id, "disabled": true })),
            "jsz" => self.jsz(options).await.and_then(parse),
            "raftz" if about.disabled => Ok(json!({})),
            "raftz" => self.raftz(options).await.and_then(parse),
            "varz" => {
                let own = about.page(name, options).and_then(Result::ok);
                let bare = || json!({ "server_id": about.id, "server_name": about.name });
                let mut varz = self.with_usage(own.unwrap_or_else(bare)).await;
                if !about.tags.is_empty() {
                    varz["tags"] = json!(about.tags);
                }
                if let Some(http) = self.http.get() {
                    (varz["http_host"], varz["http_port"]) =
                        (http.ip().to_string().into(), http.port().into());
                }
                Ok(varz)
            }
            _ => return Some(about.page(name, options)?.map_err(|why| failure(400, &why))),
        };
        Some(page.map_err(|why| failure(503, &why)))
    }

    /// Adds what the process and JetStream use to a page.
    pub(crate) async fn with_usage(&self, mut page: Value) -> Value {
        let about = self.about();
        page["jetstream"] = json!({});
        self.process.add_to(&mut page);
        // The rest of the page matters most when the node is stalled.
        if !about.disabled
            && let totals = self.describe(Extent::Totals, move |it| it.varz(&about))
            && let Ok(Ok(jetstream)) = timeout(2 * PROBE_TIMEOUT, totals).await
        {
            page["jetstream"] = jetstream;
        }
        page
    }

    pub(crate) async fn describe<T: Send + 'static>(
        &self,
        extent: Extent,
        describe: impl FnOnce(&JetStreamSample) -> T + Send + 'static,
    ) -> Result<T, String> {
        let turn =
            if extent.infos() > Infos::Meta { Some(self.answers.take_turn().await) } else { None };
        let mut sample = self.replicas(extent).await?;
        sample.hides_idle_global = !self.reaches_global_account.load(Ordering::Relaxed);
        // The page is about as large as the sample.
        let reservation = self.reserve(2 * sample.bytes());
        off_thread(move || {
            let _held = (turn, reservation);
            describe(&sample)
        })
        .await
    }

    /// Samples the replicas that the extent needs. The event loop takes a turn between two steps.
    async fn replicas(&self, extent: Extent) -> Result<JetStreamSample, String> {
        let infos = extent.infos();
        let first = self.probe(Purpose::Replicas { from: GroupId(0), infos }).await?;
        if infos > Infos::Meta
            && self.answers.bytes() > first.memory.ledger.limit(Part::Monitoring, Stage::Slow)
        {
            return Err(
                "the memory budget (max_memory) has no room: earlier answers have not been read"
                    .into(),
            );
        }
        let mut sample = JetStreamSample::default().with_step(first);
        let has_meta =
            |sample: &JetStreamSample| sample.replicas.iter().any(|it| it.kind == Kind::Meta);
        while let Some(from) = sample.next
            && !(extent == Extent::Totals && has_meta(&sample))
        {
            sample = sample.with_step(self.ask(Purpose::Replicas { from, infos }).await?);
        }
        Ok(sample)
    }

    /// Returns the problems that are tolerated. Upstream: `healthz` in `monitor.go`.
    async fn healthz(&self, options: &Value) -> Result<Vec<String>, String> {
        if is_set(options, &["js-enabled-only", "js-enabled"]) {
            // Liveness: a restart would help neither a long start nor a lost quorum.
            return Ok(Vec::new());
        }
        let has_node = !self.about().disabled;
        // An import may wait for a server that an orchestrator starts only once this one is ready.
        if is_set(options, &["js-server-only"]) {
            if has_node {
                self.check_readiness().await?;
            }
            return Ok(Vec::new());
        }
        self.about().page("healthz", options).transpose()?;
        if !has_node {
            return Ok(Vec::new());
        }
        let mut health = self.sample(Purpose::Health).await?.health;
        if is_set(options, &["js-meta-only"]) {
            return health.meta_problem().map_or(Ok(Vec::new()), |why| Err(printable(&why).into()));
        }
        let tolerates = self.tolerates_shortages.load(Ordering::Relaxed);
        let mut warnings = if tolerates { health.take_shortages() } else { Vec::new() };
        warnings.extend(health.warnings.iter().map(|warning| printable(warning).into()));
        verdict(&health).map(|()| warnings)
    }

    /// A rolling restart may wait only for this, so the first success waits for the replicas in memory. Later
    /// ones do not: under overload, every server could have one that lags.
    async fn check_readiness(&self) -> Result<(), String> {
        self.ask(Purpose::Readiness).await?.health.unready.map_or(Ok(()), Err)?;
        if !self.was_refilled.load(Ordering::Relaxed) {
            let health = self.ask(Purpose::Health).await?.health;
            if let Some(why) = health.refilling {
                return Err(format!("the server is still rejoining: {}", printable(&why)));
            }
            self.was_refilled.store(!health.groups.is_empty(), Ordering::Relaxed);
        }
        Ok(())
    }

    /// Fails with one line for each problem of the node, or else returns one for each warning.
    pub(crate) async fn check_health(&self) -> Result<String, String> {
        let health = self.sample(Purpose::Health).await?.health;
        verdict(&health)?;
        Ok(health
            .warnings
            .iter()
            .map(|warning| format!("warning: {}\n", printable(warning)))
            .collect())
    }

    /// Samples the node, and gives its groups a moment to apply their committed records.
    pub(crate) async fn sample(&self, purpose: Purpose) -> Result<Sample, String> {
        let mut sample = self.probe(purpose).await?;
        let began = Instant::now();
        for _ in 0..APPLY_PROBES {
            if !sample.health.groups.iter().any(|group| group.is_applying)
                || began.elapsed() > PROBE_TIMEOUT
            {
                break;
            }
            sleep(APPLY_WAIT).await;
            sample.health.revise(&self.probe(Purpose::Health).await?.health);
        }
        Ok(sample)
    }

    pub(crate) async fn probe(&self, purpose: Purpose) -> Result<Sample, String> {
        self.pace.wait().await;
        self.ask(purpose).await.inspect(|sample| self.pace.charge(sample.cost))
    }

    pub(crate) async fn ask(&self, purpose: Purpose) -> Result<Sample, String> {
        let ((reply, sample), probes) = (oneshot::channel(), self.probes.borrow().clone());
        let asked = async {
            probes.send((purpose, reply)).await.ok()?;
            sample.await.ok()
        };
        timeout(PROBE_TIMEOUT, asked).await.ok().flatten().ok_or_else(|| {
            "the event loop does not answer: the node is starting, stopping or stalled\n".into()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn costly_health_checks_leave_most_of_the_time_to_the_event_loop() {
        let (cost, began) = (Duration::from_millis(50), Instant::now());
        let (probes, mut received) = mpsc::channel::<Probe>(1);
        tokio::spawn(async move {
            while let Some((_, reply)) = received.recv().await {
                reply.send(Sample { cost, ..Sample::default() }).unwrap();
            }
        });
        let inspector = Inspector::new(probes, About::default());
        for _ in 0..3 {
            inspector.check_health().await.unwrap();
        }
        assert!(began.elapsed() >= 2 * 3 * cost);
    }

    #[tokio::test]
    async fn a_readiness_check_overtakes_the_health_checks_that_wait() {
        let (probes, mut received) = mpsc::channel::<Probe>(1);
        let inspector = Inspector::new(probes, About::default());
        inspector.pace.charge(PROBE_TIMEOUT);
        tokio::spawn(async move {
            let readiness = json!({ "js-server-only": true });
            tokio::join!(inspector.check_health(), inspector.healthz(&readiness))
        });
        assert_eq!(received.recv().await.unwrap().0, Purpose::Readiness);
    }
}
