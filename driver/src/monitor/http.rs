//! The HTTP server: connection limits, routes and the health verdict.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::Full;
use hyper::header::{ALLOW, CONTENT_TYPE, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, StatusCode};
use hyper_util::rt::TokioIo;
use jetwake::raft::Health;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Mutex, mpsc, oneshot};
use tokio::task::JoinHandle;
use tokio::time::{Interval, MissedTickBehavior, interval, sleep, timeout};

use super::metrics::Scrape;
use super::{Fsyncs, GroupSample, Probe, Sample};
use crate::text::printable;
use crate::transport::Count;

/// Maximum number of open connections. One more closes the oldest, so that idle connections cannot
/// lock out a health check.
pub(super) const MAX_CONNECTIONS: usize = 32;
/// Maximum size of a request's line and headers, in bytes.
const MAX_HEAD_BYTES: usize = 8192;
/// Maximum lifetime of a connection, which serves one request.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(10);
/// Time for the event loop to answer a probe.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// Minimum time between two probes. It limits the load that HTTP clients can put on the loop.
const PROBE_INTERVAL: Duration = Duration::from_millis(20);
/// Number of further probes, `APPLY_WAIT` apart, within which a group must apply its backlog.
const APPLY_PROBES: u32 = 10;
const APPLY_WAIT: Duration = Duration::from_millis(50);

const TEXT: &str = "text/plain; charset=utf-8";
const OPEN_METRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

type Response = hyper::Response<Full<Bytes>>;

struct Server {
    probes: mpsc::Sender<Probe>,
    pace: Mutex<Interval>,
    /// Locked during a walk, so that a slow disk occupies one thread at most.
    dir: Arc<Mutex<PathBuf>>,
    fsyncs: Fsyncs,
    dropped: Count,
}

/// Serves connections until it is cancelled.
pub(super) async fn serve(
    listener: TcpListener,
    probes: mpsc::Sender<Probe>,
    dir: PathBuf,
    fsyncs: Fsyncs,
) {
    let mut pace = interval(PROBE_INTERVAL);
    pace.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let (pace, dir) = (Mutex::new(pace), Arc::new(Mutex::new(dir)));
    let server = Arc::new(Server { probes, pace, dir, fsyncs, dropped: Count::default() });
    let mut connections = VecDeque::<JoinHandle<()>>::new();
    loop {
        let stream = match listener.accept().await {
            Ok((stream, _)) => stream,
            Err(error) => {
                tracing::warn!("cannot accept an HTTP connection: {error}");
                sleep(Duration::from_secs(1)).await;
                continue;
            }
        };
        connections.retain(|connection| !connection.is_finished());
        if connections.len() == MAX_CONNECTIONS
            && let Some(oldest) = connections.pop_front()
        {
            oldest.abort();
            server.dropped.add(1);
            // The socket is closed once the task has ended.
            let _ = oldest.await;
        }
        connections.push_back(tokio::spawn(Arc::clone(&server).converse(stream)));
    }
}

impl Server {
    async fn converse(self: Arc<Self>, stream: TcpStream) {
        let server = &self;
        let service = service_fn(|request: Request<_>| async move {
            Ok::<_, Infallible>(server.respond(request.method(), request.uri().path()).await)
        });
        let connection = http1::Builder::new()
            .keep_alive(false)
            .half_close(true)
            .max_buf_size(MAX_HEAD_BYTES)
            .serve_connection(TokioIo::new(stream), service);
        if !matches!(timeout(CONNECTION_TIMEOUT, connection).await, Ok(Ok(()))) {
            self.dropped.add(1);
        }
    }

    async fn respond(&self, method: &Method, path: &str) -> Response {
        let answered = match (method, path) {
            (&Method::GET | &Method::HEAD, "/healthz") => self.healthz().await,
            (&Method::GET | &Method::HEAD, "/metrics") => self.metrics().await,
            (_, "/healthz" | "/metrics") => {
                let mut refused = response(StatusCode::METHOD_NOT_ALLOWED, TEXT, "use GET\n");
                refused.headers_mut().insert(ALLOW, HeaderValue::from_static("GET, HEAD"));
                return refused;
            }
            _ => return response(StatusCode::NOT_FOUND, TEXT, "try /healthz or /metrics\n"),
        };
        answered.unwrap_or_else(|why| response(StatusCode::SERVICE_UNAVAILABLE, TEXT, why))
    }

    async fn healthz(&self) -> Result<Response, String> {
        let line = |group: &GroupSample| {
            Some(format!("{}: {}\n", printable(&group.name), group.problem.as_ref()?))
        };
        let problems: String = self.sample(false).await?.groups.iter().filter_map(line).collect();
        if problems.is_empty() { Ok(response(StatusCode::OK, TEXT, "ok\n")) } else { Err(problems) }
    }

    async fn metrics(&self) -> Result<Response, String> {
        let sample = self.sample(true).await?;
        let walk = async {
            let dir = Arc::clone(&self.dir).lock_owned().await;
            tokio::task::spawn_blocking(move || crate::disk::usage(&dir)).await.ok()
        };
        // The other metrics matter most when the disk hangs.
        let disk = timeout(PROBE_TIMEOUT, walk).await.ok().flatten();
        let (fsyncs, http_dropped) = (self.fsyncs.clone(), self.dropped.get());
        let text = Scrape { sample, disk, fsyncs, http_dropped }.into_text();
        let text = text.map_err(|error| format!("cannot encode the metrics: {error}\n"))?;
        Ok(response(StatusCode::OK, OPEN_METRICS, text))
    }

    /// Samples the node. Under load a follower nearly always has committed records to apply, so a
    /// group with such a backlog counts as healthy if it applies that backlog promptly.
    async fn sample(&self, with_info: bool) -> Result<Sample, String> {
        let is_applying = |group: &GroupSample| matches!(group.health, Health::Applying { .. });
        let undecided = |group: &GroupSample| is_applying(group) && group.problem.is_some();
        let mut sample = self.probe(with_info).await?;
        for _ in 0..APPLY_PROBES {
            if !sample.groups.iter().any(undecided) {
                break;
            }
            sleep(APPLY_WAIT).await;
            for (group, later) in sample.groups.iter_mut().zip(self.probe(false).await?.groups) {
                if is_applying(group) && later.status.machine_applied >= group.status.commit {
                    group.problem = None;
                }
            }
        }
        Ok(sample)
    }

    async fn probe(&self, with_info: bool) -> Result<Sample, String> {
        self.pace.lock().await.tick().await;
        let (reply, sample) = oneshot::channel();
        let asked = async {
            self.probes.send(Probe { with_info, reply }).await.ok()?;
            sample.await.ok()
        };
        timeout(PROBE_TIMEOUT, asked).await.ok().flatten().ok_or_else(|| {
            "the event loop does not answer: the node is starting, stopping or stalled\n".into()
        })
    }
}

fn response(status: StatusCode, kind: &'static str, body: impl Into<Bytes>) -> Response {
    let mut response = Response::new(Full::new(body.into()));
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(kind));
    response
}
