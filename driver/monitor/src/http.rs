//! The HTTP server: connection limits and routes.

use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use jetwake_net::internals::{Connection, Count};
use rustix::process::{Resource, getrlimit};
use serde_json::Value;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Mutex, watch};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use super::inspector::{Inspector, PROBE_TIMEOUT};
use super::latency::Fsyncs;
use super::metrics::Scrape;
use super::monitor::Handshake;
use super::probe::Purpose;
use super::status::{PAGE, Surveyor};
use crate::LOG;

/// The range of the maximum number of open connections. One more closes the oldest, so that idle
/// connections cannot lock out a health check.
const MIN_CONNECTIONS: usize = 32;
pub(crate) const MAX_CONNECTIONS: usize = 256;
/// The divisor of the limit on open files that gives that number.
const FILES_PER_CONNECTION: u64 = 32;
/// Maximum size of a request's line and headers, in bytes. A browser sends the cookies of all ports of a host.
const MAX_HEAD_BYTES: usize = 64 << 10;
/// Maximum number of a request's headers.
const MAX_HEADERS: usize = 100;
/// Maximum lifetime of a connection, which serves one request.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(10);

const HTML: &str = "text/html; charset=utf-8";
const JSON: &str = "application/json";
const TEXT: &str = "text/plain; charset=utf-8";
const OPEN_METRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

const ANY_ORIGIN: &str = "access-control-allow-origin: *\r\n";

const OK: &str = "200 OK";
const BAD_REQUEST: &str = "400 Bad Request";
const NOT_FOUND: &str = "404 Not Found";
const METHOD_NOT_ALLOWED: &str = "405 Method Not Allowed";
const HEAD_TOO_LARGE: &str = "431 Request Header Fields Too Large";
const UNAVAILABLE: &str = "503 Service Unavailable";

struct Response {
    status: &'static str,
    content_type: &'static str,
    body: String,
    /// Further header lines.
    headers: &'static str,
}

impl Response {
    fn text(status: &'static str, body: impl Into<String>) -> Self {
        Self { status, content_type: TEXT, body: body.into(), headers: "" }
    }

    const fn ok(content_type: &'static str, body: String) -> Self {
        Self { status: OK, content_type, body, headers: "" }
    }

    async fn send(self, stream: &mut dyn Connection, with_body: bool) -> std::io::Result<()> {
        let Self { status, content_type, body, headers } = self;
        let (length, body) = (body.len(), if with_body { &body[..] } else { "" });
        // A small body leaves in one packet with the head, and a large one is not copied.
        let (start, rest) = body.split_at(body.floor_char_boundary(MAX_HEAD_BYTES));
        let text = format!(
            "HTTP/1.1 {status}\r\ncontent-type: {content_type}\r\n{headers}connection: close\r\n\
             x-content-type-options: nosniff\r\ncontent-length: {length}\r\n\r\n{start}"
        );
        stream.write_all(text.as_bytes()).await?;
        stream.write_all(rest.as_bytes()).await?;
        stream.shutdown().await
    }
}

struct Server {
    inspector: Inspector,
    /// Locked during a walk, so that a slow disk occupies one thread at most.
    dir: Arc<Mutex<watch::Receiver<PathBuf>>>,
    fsyncs: Fsyncs,
    tls: Option<Handshake>,
    dropped: Count,
    surveyor: Surveyor,
}

fn most_connections() -> usize {
    let files = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    usize::try_from(files / FILES_PER_CONNECTION)
        .unwrap_or(usize::MAX)
        .clamp(MIN_CONNECTIONS, MAX_CONNECTIONS)
}

/// Serves connections until it is cancelled.
pub(crate) async fn serve(
    listener: TcpListener,
    inspector: Inspector,
    dir: watch::Receiver<PathBuf>,
    fsyncs: Fsyncs,
    tls: Option<Handshake>,
) {
    let dir = Arc::new(Mutex::new(dir));
    let server = Arc::new(Server {
        inspector,
        dir,
        fsyncs,
        tls,
        dropped: Count::default(),
        surveyor: Surveyor::default(),
    });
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
        if connections.len() >= most_connections()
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
        if timeout(CONNECTION_TIMEOUT, self.exchange(stream)).await != Ok(Some(())) {
            self.dropped.add(1);
        }
    }

    /// Reads one request and responds. Returns `None` if the request is invalid, or the connection
    /// fails.
    async fn exchange(&self, stream: TcpStream) -> Option<()> {
        let stream = &mut *match &self.tls {
            Some(handshake) => handshake(stream).await?,
            None => Box::new(stream),
        };
        let (mut head, mut length) = (vec![0; MAX_HEAD_BYTES], 0);
        let status = loop {
            match stream.read(&mut head[length..]).await.ok()? {
                // A load balancer may only check that the port is open.
                0 => return (length == 0).then_some(()),
                read => length += read,
            }
            let mut headers = [httparse::EMPTY_HEADER; MAX_HEADERS];
            let mut request = httparse::Request::new(&mut headers);
            match request.parse(&head[..length]) {
                Ok(httparse::Status::Complete(_)) => {
                    let (method, target) = (request.method?, request.path?);
                    let response = self.respond(method, target).await;
                    let _held = self.inspector.reserve(response.body.capacity());
                    return response.send(stream, method != "HEAD").await.ok();
                }
                Ok(httparse::Status::Partial) if length < MAX_HEAD_BYTES => {}
                Ok(_) | Err(httparse::Error::TooManyHeaders) => break HEAD_TOO_LARGE,
                Err(_) => break BAD_REQUEST,
            }
        };
        let _ = Response::text(status, "").send(stream, true).await;
        None
    }

    async fn respond(&self, method: &str, target: &str) -> Response {
        let (path, options) = (path(target), options(target));
        if !matches!(method, "GET" | "HEAD") {
            return Response {
                headers: "allow: GET, HEAD\r\n",
                ..Response::text(METHOD_NOT_ALLOWED, "use GET\n")
            };
        }
        // A node without a listener for NATS clients answers a plain health check in text.
        let has_option =
            options.as_object().is_some_and(|all| all.keys().any(|key| key.starts_with("js-")));
        let answered = match path {
            "/healthz" if !has_option && self.inspector.about().pages.is_none() => self
                .inspector
                .check_health()
                .await
                .map(|warnings| Response::text(OK, format!("ok\n{warnings}"))),
            "/" => Ok(Response::ok(HTML, PAGE.into())),
            "/statusz" => {
                let page = self.surveyor.statusz(&self.inspector, &options).await;
                page.map(|page| Response::ok(JSON, page.to_string()))
            }
            "/metrics" => self.metrics().await,
            _ => Ok(match self.inspector.page_text(path.trim_matches('/'), &options).await {
                Some(page) => {
                    let status = match page.as_ref().map_err(|it| it["status_code"].as_u64()) {
                        Ok(_) => OK,
                        Err(Some(400)) => BAD_REQUEST,
                        Err(Some(404)) => NOT_FOUND,
                        Err(_) => UNAVAILABLE,
                    };
                    let body = page.unwrap_or_else(|failure| failure.to_string());
                    let headers =
                        if self.inspector.about().allows_any_origin { ANY_ORIGIN } else { "" };
                    Response { status, content_type: JSON, body, headers }
                }
                None => Response::text(NOT_FOUND, "try /healthz or /metrics\n"),
            }),
        };
        answered.unwrap_or_else(|why| Response::text(UNAVAILABLE, why))
    }

    async fn metrics(&self) -> Result<Response, String> {
        let sample = self.inspector.sample(Purpose::Metrics).await?;
        let walk = async {
            let dir = Arc::clone(&self.dir).lock_owned().await;
            let walk = move || {
                let path = dir.borrow().clone();
                jetwake_disk::internals::usage(&path)
            };
            tokio::task::spawn_blocking(walk).await.ok()
        };
        // The other metrics matter most when the disk hangs.
        let disk = timeout(PROBE_TIMEOUT, walk).await.ok().flatten();
        // A copy, so that the disk does not wait for the encoder.
        let (fsyncs, http_dropped) = (self.fsyncs.lock().clone(), self.dropped.get());
        let listener = self.inspector.about().page("varz", &Value::Null).and_then(Result::ok);
        let body = Scrape { sample, listener, disk, fsyncs, http_dropped }.into_text();
        Ok(Response::ok(OPEN_METRICS, body))
    }
}

/// The parameters of a request's target, as the JSON options of the same request over NATS.
fn options(target: &str) -> Value {
    let query = target.split_once('?').map_or("", |(_, query)| query);
    let pairs = query.split('&').filter_map(|pair| pair.split_once('='));
    let decode = |text: &str| {
        percent_encoding::percent_decode_str(&text.replace('+', " "))
            .decode_utf8_lossy()
            .into_owned()
    };
    pairs.map(|(key, value)| (key, decode(value))).collect()
}

/// The path of a request's target. A proxy sends a whole URL.
fn path(target: &str) -> &str {
    let target = target.split(['?', '#']).next().unwrap_or_default();
    match target.split_once("://").filter(|_| !target.starts_with('/')) {
        Some((_, rest)) => rest.find('/').map_or("/", |start| &rest[start..]),
        None => target,
    }
}

#[cfg(test)]
mod tests {
    use jetwake::config::Config;
    use jetwake::ids::{GroupId, GroupName, Index};
    use jetwake::internals::health::GroupHealth;
    use jetwake::node::Node;
    use tokio::sync::mpsc;

    use super::*;
    use crate::inspector::About;
    use crate::probe::{Probe, Sample};

    /// Starts a server. The test plays the event loop through the receiver.
    async fn start() -> (std::net::SocketAddr, mpsc::Receiver<Probe>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (address, (sender, probes)) = (listener.local_addr().unwrap(), mpsc::channel(1));
        tokio::spawn(serve(
            listener,
            Inspector::new(sender, About::default()),
            watch::channel(PathBuf::new()).1,
            Fsyncs::default(),
            None,
        ));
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
        for _ in 0..most_connections() {
            idle.push(TcpStream::connect(address).await.unwrap());
        }
        let long = format!("GET /healthz HTTP/1.1\r\nX: {}", "x".repeat(2 * MAX_HEAD_BYTES));
        for (head, status, body) in [
            ("GET /healthz?verbose HTTP/1.1", "503", "the event loop does not answer"),
            ("GET http://node:8222/healthz HTTP/1.0", "503", "the event loop does not answer"),
            ("POST /metrics HTTP/1.1", "405", "use GET"),
            ("GET /nothing HTTP/1.1", "404", "/healthz"),
            ("GET / HTTP/1.1", "200", "<!doctype html>"),
            ("GET /statusz HTTP/1.1", "200", "the event loop does not answer"),
            ("\x16\x03\x01", "400", ""),
            (&long, "431", ""),
        ] {
            let response = ask(address, head).await;
            assert!(response.starts_with(&format!("HTTP/1.1 {status}")), "{status}: {response}");
            assert!(response.contains(body), "{response}");
        }
        let head = ask(address, "HEAD /nothing HTTP/1.1").await;
        assert!(head.ends_with("content-length: 25\r\n\r\n"), "{head}");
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
        let status = Node::start(jetwake::Time::ZERO, config, &jetwake::Setup::default())
            .unwrap()
            .status(GroupId(0))
            .unwrap();
        let (address, mut probes) = start().await;
        tokio::spawn(async move {
            for round in 0.. {
                let Some((_, reply)) = probes.recv().await else { break };
                let group = |id, name: &str, applied| {
                    let mut status = status.clone();
                    status.commit = Index::new(round + 3);
                    status.machine_applied = Index::new(applied);
                    let (name, problem) = (name.to_owned(), Some("behind".into()));
                    let (id, has_metrics, is_applying) = (GroupId(id), true, true);
                    GroupHealth { id, name, has_metrics, status, is_applying, problem }
                };
                let groups = vec![group(0, "busy", round), group(1, "stuck\"\n", 0)];
                let mut sample = Sample::default();
                sample.health.groups = groups;
                reply.send(sample).unwrap();
            }
        });
        let health = ask(address, "GET /healthz HTTP/1.1").await;
        assert!(health.ends_with("\r\n\r\nstuck\"\\n: behind\n"), "{health}");
        let metrics = ask(address, "GET /metrics HTTP/1.1").await;
        let healthy = "jetwake_healthy{stream=\"busy\"} 1\n\
                       jetwake_healthy{stream=\"stuck\\\"\\n\"} 0\n";
        assert!(metrics.contains(healthy), "{metrics}");
        for limit in ["0.0001", "1.0", "+Inf"] {
            let bucket = format!("_seconds_bucket{{le=\"{limit}\",stream=\"busy\"}} 0\n");
            assert!(metrics.contains(&bucket) && metrics.ends_with("\n# EOF\n"), "{metrics}");
        }
    }
}
