//! Asks the event loop for samples, and turns them into a health verdict or one of nats-server's
//! monitoring pages.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::{Duration, SystemTime};

use jetwake::raft::Health;
use serde_json::{Value, json};
use tokio::sync::{Mutex, mpsc, oneshot};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::jetstream::is_set;
use super::system::{add_process, now};
use super::{GroupSample, Probe, Purpose, Sample};
use crate::settings::ServerConfig;
use crate::text::printable;

/// Time for the event loop to answer a probe.
pub(super) const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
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

impl About {
    pub(crate) fn node(server: &ServerConfig) -> Self {
        let settings = &server.settings;
        let host = settings.listen.rsplit_once(':').map_or("", |(host, _)| host).into();
        let domain = server.service().and_then(|it| it.access.domain).unwrap_or_default();
        let tags = server.jetstream.iter().flat_map(|it| it.tags.clone()).collect();
        let (name, cluster) = (settings.name.clone(), settings.cluster.clone());
        let store_dir = settings.dir.display().to_string();
        Self { id: name.clone(), name, cluster, host, domain, tags, store_dir, ..Self::default() }
    }
}

/// A handle that inspects a running node from any thread.
#[derive(Clone)]
pub struct Inspector {
    probes: mpsc::Sender<Probe>,
    /// The earliest time of the next probe.
    pace: Arc<Mutex<Instant>>,
    pub(super) about: Arc<About>,
    pub(super) started: SystemTime,
    /// The number of responses to `$SYS` requests so far.
    pub(super) responses: Arc<AtomicU64>,
}

impl Inspector {
    pub(super) fn new(probes: mpsc::Sender<Probe>, about: About) -> Self {
        let (pace, about) = (Arc::new(Mutex::new(Instant::now())), Arc::new(about));
        Self { probes, pace, about, started: now(), responses: Arc::default() }
    }

    /// Whether this node takes the proposals of all groups. Unlike the pages, this is not rate limited.
    pub async fn is_ready(&self) -> bool {
        let sample = self.ask(Purpose::Health).await;
        sample.is_ok_and(|sample| {
            sample.groups.iter().all(|group| group.problem.is_none())
                && sample.serving
                    == sample.totals.values().map(|totals| totals.replicas).sum::<u64>()
        })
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
                let sample = self.probe(Purpose::JetStream { consumers }).await;
                sample.map(|sample| sample.jetstream.jsz(&self.about, options))
            }
            "varz" => {
                let About { id, name, .. } = &*self.about;
                let mut varz =
                    own.unwrap_or_else(|| json!({ "server_id": id, "server_name": name }));
                varz["jetstream"] = json!({});
                add_process(&mut varz, self.started.elapsed().unwrap_or_default());
                // The rest of the page matters most when the node is stalled.
                if !self.about.disabled
                    && let Ok(sample) = self.probe(Purpose::JetStream { consumers: false }).await
                {
                    varz["jetstream"] = sample.jetstream.varz(&self.about);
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
            return self.probe(Purpose::Health).await?.unready.map_or(Ok(()), Err);
        }
        if !is_set(options, &["js-meta-only"]) {
            return self.check_health().await;
        }
        let Sample { groups, unready, .. } = self.sample(Purpose::Health).await?;
        let meta = groups.into_iter().find(|group| group.name == crate::client::META_GROUP);
        meta.and_then(|meta| meta.problem).or(unready).map_or(Ok(()), Err)
    }

    /// Fails with one line for each problem of the node.
    pub(super) async fn check_health(&self) -> Result<(), String> {
        let line = |group: &GroupSample| {
            Some(format!("{}: {}\n", printable(&group.name), group.problem.as_ref()?))
        };
        let Sample { groups, totals, problems, .. } = self.sample(Purpose::Health).await?;
        let others = problems.iter().map(|problem| format!("{}\n", printable(problem)));
        let mut lines: Vec<_> = others.chain(groups.iter().filter_map(line)).collect();
        let unhealthy: u64 = totals.values().map(|totals| totals.unhealthy).sum();
        if unhealthy > lines.len() as u64 {
            lines.push(format!("{unhealthy} replicas are unhealthy in all\n"));
        }
        if lines.is_empty() { Ok(()) } else { Err(lines.concat()) }
    }

    /// Samples the node. Under load a follower nearly always has committed records to apply, so a
    /// group with such a backlog counts as healthy if it applies that backlog promptly.
    pub(super) async fn sample(&self, purpose: Purpose) -> Result<Sample, String> {
        let is_applying = |group: &GroupSample| matches!(group.health, Health::Applying { .. });
        let undecided = |group: &GroupSample| is_applying(group) && group.problem.is_some();
        let mut sample = self.probe(purpose).await?;
        for _ in 0..APPLY_PROBES {
            if !sample.groups.iter().any(undecided) {
                break;
            }
            sleep(APPLY_WAIT).await;
            let later = self.probe(Purpose::Health).await?.groups;
            for group in sample.groups.iter_mut().filter(|group| is_applying(group)) {
                // A group that is no longer sampled is healthy or closed.
                let place = later.binary_search_by_key(&group.id, |later| later.id).ok();
                if place.is_none_or(|at| later[at].status.machine_applied >= group.status.commit) {
                    group.problem = None;
                }
            }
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
            self.probes.send(Probe { purpose, reply }).await.ok()?;
            sample.await.ok()
        };
        timeout(PROBE_TIMEOUT, asked).await.ok().flatten().ok_or_else(|| {
            "the event loop does not answer: the node is starting, stopping or stalled\n".into()
        })
    }
}
