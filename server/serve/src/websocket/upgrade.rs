//! The HTTP request that opens a WebSocket, and the check of its origin. Upstream: `wsUpgrade` in `websocket.go`.

use jetwake_router::Connect;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tungstenite::error::{Error, ProtocolError};
use tungstenite::handshake::client::{Response, generate_key};
use tungstenite::handshake::derive_accept_key;
use tungstenite::handshake::machine::TryParse;
use tungstenite::handshake::server::{Request, create_response, write_response};
use tungstenite::http::{HeaderMap, HeaderName, HeaderValue, StatusCode, Uri};

use super::cookies;
use crate::config::websocket::WebSocket;

/// Maximum bytes of a request, whose cookies may hold a login of 64 KiB.
const MAX_REQUEST: usize = 96 * 1024;
/// The headers that belong to the handshake, beside `Sec-WebSocket-*`.
const RESERVED: [&str; 5] = ["host", "content-length", "connection", "upgrade", "nats-no-masking"];

/// The end of the path at which a leaf node connects.
const LEAF_PATH: &str = "/leafnode";

/// An origin as `scheme://host:port` in lower case, if it is that of a web page.
fn origin(text: &str) -> Option<String> {
    let uri: Uri = text.to_ascii_lowercase().parse().ok()?;
    let (scheme, host) = (uri.scheme_str()?, uri.host().filter(|it| !it.is_empty())?);
    let port: u16 = match (scheme, uri.authority()?.as_str().strip_prefix(host)?) {
        ("http", "") => 80,
        ("https", "") => 443,
        ("http" | "https", port) => port.strip_prefix(':')?.parse().ok()?,
        _ => return None,
    };
    Some(format!("{scheme}://{host}:{port}"))
}

/// The credentials in the cookies of a request.
#[derive(Default)]
pub(crate) struct Cookies {
    user: Option<String>,
    pass: Option<String>,
    token: Option<String>,
    jwt: Option<String>,
}

impl Cookies {
    /// Adds the credentials that a `CONNECT` lacks.
    pub(crate) fn complete(&self, Connect { user, pass, auth_token, jwt, .. }: &mut Connect) {
        for (field, cookie) in
            [(user, &self.user), (pass, &self.pass), (auth_token, &self.token), (jwt, &self.jwt)]
        {
            *field = field.take().filter(|it| !it.is_empty()).or_else(|| cookie.clone());
        }
    }
}

/// What an accepted request has presented.
pub(crate) struct Upgraded {
    pub(crate) cookies: Cookies,
    pub(crate) is_leaf: bool,
    host: String,
    /// The web pages that it has named as its origin.
    pages: Vec<String>,
}

struct Refusal {
    status: StatusCode,
    why: String,
}

impl Refusal {
    fn new(status: StatusCode, why: impl ToString) -> Self {
        Self { status, why: why.to_string() }
    }
}

impl From<Error> for Refusal {
    fn from(error: Error) -> Self {
        let status = match error {
            Error::Protocol(ProtocolError::WrongHttpMethod) => StatusCode::METHOD_NOT_ALLOWED,
            _ => StatusCode::BAD_REQUEST,
        };
        Self::new(status, error)
    }
}

/// The checked settings of the handshake.
pub(crate) struct Upgrade {
    pub(crate) settings: WebSocket,
    origins: Vec<String>,
    headers: HeaderMap,
}

impl Upgrade {
    pub(crate) fn new(settings: &WebSocket) -> Result<Self, String> {
        let origins = settings.allowed_origins.iter().map(|text| {
            origin(text).ok_or_else(|| format!("allowed_origins: found {text:?}, expected a URL such as \"https://example.com\""))
        });
        let mut headers = HeaderMap::new();
        for (name, value) in &settings.headers {
            let is_free = |it: &HeaderName| {
                !RESERVED.contains(&it.as_str()) && !it.as_str().starts_with("sec-websocket-")
            };
            let value = HeaderValue::from_str(value).ok().filter(|_| value.is_ascii());
            let header = name.parse().ok().filter(is_free).zip(value);
            header.and_then(|(name, value)| headers.try_append(name, value).ok()).ok_or_else(
                || format!("headers: {name:?} is reserved, or not a valid header in ASCII"),
            )?;
        }
        Ok(Self {
            origins: origins.collect::<Result<_, _>>()?,
            headers,
            settings: settings.clone(),
        })
    }

    /// Reads the request and responds. An error is the cause of the refusal. `leaf_refusal` is the reason why
    /// no leaf node may connect, if any.
    pub(crate) async fn accept(
        &self,
        stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
        leaf_refusal: Option<&str>,
    ) -> Result<Upgraded, String> {
        let mut response = Vec::new();
        let result = read_request(stream)
            .await
            .and_then(|request| self.respond(&request, leaf_refusal, &mut response));
        if let Err(Refusal { status, .. }) = &result {
            let head = "Sec-WebSocket-Version: 13\r\nContent-Type: text/plain\r\nConnection: close";
            let body = format!("{status}\n");
            response = format!(
                "HTTP/1.1 {status}\r\n{head}\r\nContent-Length: {}\r\n\r\n{body}",
                body.len()
            )
            .into();
        }
        let sent = stream.write_all(&response).await.and(stream.flush().await);
        let upgraded = result.map_err(|refusal| refusal.why)?;
        sent.map(|()| upgraded).map_err(|why| why.to_string())
    }

    fn respond(
        &self,
        request: &Request,
        leaf_refusal: Option<&str>,
        output: &mut Vec<u8>,
    ) -> Result<Upgraded, Refusal> {
        let values = |name| {
            request
                .headers()
                .get_all(name)
                .into_iter()
                .map(|it| String::from_utf8_lossy(it.as_bytes()))
        };
        let (path, is_leaf) = (request.uri().path(), request.uri().path().ends_with(LEAF_PATH));
        let for_mqtt = path.ends_with("/mqtt").then_some("MQTT is not supported");
        if let Some(why) = for_mqtt.or(leaf_refusal.filter(|_| is_leaf)) {
            return Err(Refusal::new(StatusCode::NOT_FOUND, why));
        }
        let mut response = create_response(&with_single_tokens(request))?;
        let host = values("host")
            .next()
            .ok_or_else(|| Refusal::new(StatusCode::BAD_REQUEST, "the request has no Host"))?;
        // Only browsers name an origin, and any other client could name a false one.
        let pages: Vec<_> =
            values("origin").chain(values("sec-websocket-origin")).map(String::from).collect();
        for page in &pages {
            if let Some(key) = self.excludes(page, &host) {
                let page: String = page.chars().take(200).collect();
                return Err(Refusal::new(
                    StatusCode::FORBIDDEN,
                    format!("{key} excludes the origin {page:?}"),
                ));
            }
        }
        response.headers_mut().extend(self.headers.clone());
        write_response(output, &response)?;
        let lines = request.headers().get_all("cookie").into_iter();
        let cookies: Vec<_> = lines.flat_map(|line| cookies::parse(line.as_bytes())).collect();
        let cookie = |name: &Option<String>| {
            let (_, value) = cookies.iter().rfind(|(it, _)| Some(*it) == name.as_deref())?;
            Some((*value).to_owned())
        };
        let WebSocket { user_cookie, pass_cookie, token_cookie, jwt_cookie, .. } = &self.settings;
        let cookies = Cookies {
            user: cookie(user_cookie),
            pass: cookie(pass_cookie),
            token: cookie(token_cookie),
            jwt: cookie(jwt_cookie),
        };
        Ok(Upgraded { cookies, is_leaf, host: host.into(), pages })
    }

    /// Whether the origin of a request that earlier settings have accepted is still allowed.
    pub(crate) fn allows(&self, Upgraded { host, pages, .. }: &Upgraded) -> bool {
        pages.iter().all(|page| self.excludes(page, host).is_none())
    }

    /// The key that excludes a page with this origin, if any.
    fn excludes(&self, page: &str, host: &str) -> Option<&'static str> {
        let page = origin(page);
        let scheme = if self.settings.tls.is_some() { "https" } else { "http" };
        if self.settings.same_origin
            && (page.is_none() || page != origin(&format!("{scheme}://{host}")))
        {
            return Some("same_origin");
        }
        let is_allowed =
            self.origins.is_empty() || page.is_some_and(|it| self.origins.contains(&it));
        (!is_allowed).then_some("allowed_origins")
    }
}

/// Reduces each list, which may span several lines, to the token that tungstenite expects in the first.
fn with_single_tokens(request: &Request) -> Request {
    let mut reduced = request.clone();
    for (name, token) in [("connection", "upgrade"), ("upgrade", "websocket")] {
        let lines = request.headers().get_all(name).into_iter().filter_map(|it| it.to_str().ok());
        if lines.flat_map(|it| it.split(',')).any(|it| it.trim().eq_ignore_ascii_case(token)) {
            reduced.headers_mut().insert(name, HeaderValue::from_static(token));
        }
    }
    reduced
}

async fn read_request(stream: &mut (impl AsyncRead + Unpin)) -> Result<Request, Refusal> {
    let (mut input, mut stream) = (Vec::with_capacity(1024), stream.take(MAX_REQUEST as u64));
    while input.len() < MAX_REQUEST {
        let before = input.len();
        if stream.read_buf(&mut input).await.map_err(Error::Io)? == 0 {
            return Err(Error::from(ProtocolError::HandshakeIncomplete).into());
        }
        // The number of lines is limited, so a request that trickles in is not parsed for each byte.
        if (before == 0 || input[before..].contains(&b'\n'))
            && let Some((length, request)) = Request::try_parse(&input)?
        {
            let junk = || Error::from(ProtocolError::JunkAfterRequest).into();
            return (length == input.len()).then_some(request).ok_or_else(junk);
        }
    }
    let why = format!("the request exceeds {MAX_REQUEST} bytes");
    Err(Refusal::new(StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE, why))
}

/// Opens a leaf connection to the hub at `HOST:PORT`, below a path that may be empty. It reads nothing beyond
/// the response.
pub(crate) async fn request(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    host: &str,
    path: &str,
) -> Result<(), String> {
    let (key, fault) = (generate_key(), |why: &dyn std::fmt::Display| format!("WebSocket: {why}"));
    let request = format!(
        "GET {path}{LEAF_PATH} HTTP/1.1\r\nHost: {host}\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\
         Sec-WebSocket-Key: {key}\r\nSec-WebSocket-Version: 13\r\n\r\n"
    );
    let sent = stream.write_all(request.as_bytes()).await.and(stream.flush().await);
    sent.map_err(|why| fault(&why))?;
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") && head.len() < MAX_REQUEST {
        head.push(stream.read_u8().await.map_err(|why| fault(&why))?);
    }
    let parsed = Response::try_parse(&head).map_err(|why| fault(&why))?;
    let (_, response) = parsed.ok_or_else(|| fault(&"the response is too long"))?;
    if response.status() != StatusCode::SWITCHING_PROTOCOLS {
        return Err(fault(&format_args!("the hub has responded with {}", response.status())));
    }
    let accepted = response.headers().get("sec-websocket-accept");
    match accepted.is_some_and(|found| *found == *derive_accept_key(key.as_bytes())) {
        true => Ok(()),
        false => Err(fault(&"the response does not match the request")),
    }
}
