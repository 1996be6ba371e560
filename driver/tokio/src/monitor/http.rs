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
use crate::LOG;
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
                tracing::warn!(target: LOG, "cannot accept an HTTP connection: {error}");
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
        let Sample { groups, totals, problems, .. } = self.sample(false).await?;
        let others = problems.iter().map(|problem| format!("{}\n", printable(problem)));
        let mut lines: Vec<_> = others.chain(groups.iter().filter_map(line)).collect();
        let unhealthy: u64 = totals.values().map(|totals| totals.unhealthy).sum();
        if unhealthy > lines.len() as u64 {
            lines.push(format!("{unhealthy} replicas are unhealthy in all\n"));
        }
        let problems = lines.concat();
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
            let later = self.probe(false).await?.groups;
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

#[cfg(test)]
mod tests {
    use jetwake::config::Config;
    use jetwake::ids::{GroupId, GroupName, Index};
    use jetwake::node::Node;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    /// Starts a server. The test plays the event loop through the receiver.
    async fn start() -> (std::net::SocketAddr, mpsc::Receiver<Probe>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (address, (sender, probes)) = (listener.local_addr().unwrap(), mpsc::channel(1));
        tokio::spawn(serve(listener, sender, PathBuf::new(), Fsyncs::default()));
        (address, probes)
    }

    async fn ask(address: std::net::SocketAddr, head: &str) -> String {
        let mut stream = TcpStream::connect(address).await.unwrap();
        stream.write_all(format!("{head}\r\n\r\n").as_bytes()).await.unwrap();
        let mut response = Vec::new();
        // The server resets a connection whose request it has not read completely.
        let _ = stream.read_to_end(&mut response).await;
        String::from_utf8(response).unwrap()
    }

    #[tokio::test]
    async fn a_stalled_loop_and_bad_requests_get_their_status() {
        let (address, _stalled) = start().await;
        let mut idle = Vec::new();
        for _ in 0..MAX_CONNECTIONS {
            idle.push(TcpStream::connect(address).await.unwrap());
        }
        let long = format!("GET /healthz HTTP/1.1\r\nX: {}", "x".repeat(2 * MAX_HEAD_BYTES));
        for (head, status, body) in [
            ("GET /healthz?verbose HTTP/1.1", "503", "the event loop does not answer"),
            ("POST /metrics HTTP/1.1", "405", "use GET"),
            ("GET / HTTP/1.1", "404", "/healthz"),
            ("\x16\x03\x01", "400", ""),
            (&long, "431", ""),
        ] {
            let response = ask(address, head).await;
            assert!(response.starts_with(&format!("HTTP/1.1 {status}")), "{status}: {response}");
            assert!(response.contains(body), "{response}");
        }
        let (oldest, newest) = (idle[0].try_read(&mut [0]), idle[1].try_read(&mut [0]));
        assert!(matches!((&oldest, &newest), (Ok(0), Err(_))), "{oldest:?}, {newest:?}");
    }

    #[tokio::test]
    async fn a_backlog_is_unhealthy_only_if_it_is_not_applied() {
        let groups = vec![jetwake::config::GroupConfig {
            name: GroupName::new("G").unwrap(),
            members: vec!["n1".into()],
            kind: jetwake::config::GroupKind::Plain,
        }];
        let (domain, limits, timers) = Default::default();
        let config = Config { name: "n1".into(), domain, seed: 1, limits, timers, groups };
        let status = Node::new(config).unwrap().status(GroupId(0)).unwrap();
        let (address, mut probes) = start().await;
        tokio::spawn(async move {
            for round in 0.. {
                let Some(probe) = probes.recv().await else { break };
                let group = |id, name: &str, applied| {
                    let mut status = status.clone();
                    status.commit = Index::new(round + 3);
                    status.machine_applied = Index::new(applied);
                    let (name, health) = (name.to_owned(), Health::Applying { left: 3 });
                    let (problem, (info, commits)) = (Some("behind".into()), Default::default());
                    let (id, has_metrics) = (GroupId(id), true);
                    GroupSample { id, name, has_metrics, status, health, problem, info, commits }
                };
                let groups = vec![group(0, "busy", round), group(1, "stuck\"\n", 0)];
                let sample = Sample { groups, ..Sample::default() };
                probe.reply.send(sample).unwrap();
            }
        });
        let health = ask(address, "GET /healthz HTTP/1.1").await;
        assert!(health.ends_with("\r\n\r\nstuck\"\\n: behind\n"), "{health}");
        let metrics = ask(address, "GET /metrics HTTP/1.1").await;
        let healthy = "jetwake_healthy{stream=\"busy\"} 1\n\
                       jetwake_healthy{stream=\"stuck\\\"\\n\"} 0\n";
        assert!(metrics.contains(healthy), "{metrics}");
    }
}
