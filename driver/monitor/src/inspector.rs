//! Asks the event loop for samples, and turns them into a health verdict or one of nats-server's
//! monitoring pages.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::{Duration, SystemTime};

use jetwake_net::text::printable;
use serde_json::{Value, json};
use tokio::sync::{Mutex, mpsc, oneshot};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::jetstream::{JetStreamSample, is_set};
use super::system::{add_process, now};
use super::{Probe, Purpose, Sample};

/// Time for the event loop to answer a probe.
pub(crate) const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// Minimum time between two probes. It limits the load that HTTP clients can put on the loop.
const PROBE_INTERVAL: Duration = Duration::from_millis(20);
/// Number of further probes, `APPLY_WAIT` apart, within which a group must apply its backlog.
const APPLY_PROBES: u32 = 10;
const APPLY_WAIT: Duration = Duration::from_millis(50);

/// Produces a page, such as `connz`, from its name and options.
pub type Pages = Arc<dyn Fn(&str, &Value) -> Option<Value> + Send + Sync>;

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
}

/// A handle that inspects a running node from any thread.
#[derive(Clone)]
pub struct Inspector {
    probes: mpsc::Sender<Probe>,
    /// The earliest time of the next probe.
    pace: Arc<Mutex<Instant>>,
    pub(crate) about: Arc<About>,
    pub(crate) started: SystemTime,
    /// The number of responses to `$SYS` requests so far.
    pub(crate) responses: Arc<AtomicU64>,
}

impl Inspector {
    pub(crate) fn new(probes: mpsc::Sender<Probe>, about: About) -> Self {
        let (pace, about) = (Arc::new(Mutex::new(Instant::now())), Arc::new(about));
        Self { probes, pace, about, started: now(), responses: Arc::default() }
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
        while self.ask(Purpose::LameDuck).await.is_err() && !self.probes.is_closed() {}
    }

    /// Produces a page of nats-server's monitoring, if there is one of this name. An error is the
    /// body of a 503 response.
    pub async fn page(&self, name: &str, options: &Value) -> Option<Result<Value, Value>> {
        let own = self.about.pages.as_ref().and_then(|pages| pages(name, options));
        let page = match name {
            "healthz" => self.healthz(options).await.map(|()| json!({ "status": "ok" })),
            "jsz" if self.about.disabled => {
                Ok(json!({ "server_id": self.about.id, "disabled": true }))
            }
            "jsz" => {
                let consumers = is_set(options, &["consumers", "consumer"]);
                let purpose = if consumers { Purpose::Consumers } else { Purpose::Streams };
                let sample = self.probe(purpose).await;
                sample.map(|sample| JetStreamSample::with_infos(sample).jsz(&self.about, options))
            }
            "varz" => {
                let About { id, name, .. } = &*self.about;
                let mut varz =
                    own.unwrap_or_else(|| json!({ "server_id": id, "server_name": name }));
                varz["jetstream"] = json!({});
                add_process(&mut varz, self.started.elapsed().unwrap_or_default());
                // The rest of the page matters most when the node is stalled.
                if !self.about.disabled
                    && let Ok(sample) = self.probe(Purpose::Streams).await
                {
                    varz["jetstream"] = JetStreamSample::with_infos(sample).varz(&self.about);
                }
                Ok(varz)
            }
            _ => Ok(own?),
        };
        Some(page.map_err(
            |why| json!({ "status": "unavailable", "status_code": 503, "error": why.trim_end() }),
        ))
    }

    /// Upstream: `healthz` in `monitor.go`.
    async fn healthz(&self, options: &Value) -> Result<(), String> {
        if self.about.disabled || is_set(options, &["js-enabled-only", "js-enabled"]) {
            // Liveness: a restart would help neither a long start nor a lost quorum.
            return Ok(());
        }
        if is_set(options, &["js-server-only"]) {
            return self.probe(Purpose::Health).await?.health.unready.map_or(Ok(()), Err);
        }
        if !is_set(options, &["js-meta-only"]) {
            return self.check_health().await;
        }
        let problem = self.sample(Purpose::Health).await?.health.meta_problem();
        problem.map_or(Ok(()), |why| Err(printable(&why).into()))
    }

    /// Fails with one line for each problem of the node.
    pub(crate) async fn check_health(&self) -> Result<(), String> {
        let findings = self.sample(Purpose::Health).await?.health.findings();
        let lines: Vec<_> = findings.iter().map(|it| format!("{}\n", printable(it))).collect();
        if lines.is_empty() { Ok(()) } else { Err(lines.concat()) }
    }

    /// Samples the node, and gives its groups a moment to apply their committed records.
    pub(crate) async fn sample(&self, purpose: Purpose) -> Result<Sample, String> {
        let mut sample = self.probe(purpose).await?;
        for _ in 0..APPLY_PROBES {
            if !sample.health.groups.iter().any(|group| group.is_applying) {
                break;
            }
            sleep(APPLY_WAIT).await;
            sample.health.revise(&self.probe(Purpose::Health).await?.health);
        }
        Ok(sample)
    }

    async fn probe(&self, purpose: Purpose) -> Result<Sample, String> {
        let mut next = self.pace.lock().await;
        sleep_until(*next).await;
        *next = Instant::now() + PROBE_INTERVAL;
        drop(next);
        self.ask(purpose).await
    }

    async fn ask(&self, purpose: Purpose) -> Result<Sample, String> {
        let (reply, sample) = oneshot::channel();
        let asked = async {
            self.probes.send((purpose, reply)).await.ok()?;
            sample.await.ok()
        };
        timeout(PROBE_TIMEOUT, asked).await.ok().flatten().ok_or_else(|| {
            "the event loop does not answer: the node is starting, stopping or stalled\n".into()
        })
    }
}
