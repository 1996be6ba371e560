//! The HTTP request that opens a WebSocket, and the check of its origin. Upstream: `wsUpgrade` in `websocket.go`.

use jetwake_router::Connect;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tungstenite::error::{Error, ProtocolError};
use tungstenite::handshake::machine::TryParse;
use tungstenite::handshake::server::{Request, create_response, write_response};
use tungstenite::http::{HeaderMap, HeaderName, HeaderValue, StatusCode, Uri};

use super::cookies;
use crate::config::websocket::WebSocket;

/// Maximum bytes of a request, with its cookies.
const MAX_REQUEST: usize = 32 * 1024;
/// The headers that belong to the handshake, beside `Sec-WebSocket-*`.
const RESERVED: [&str; 5] = ["host", "content-length", "connection", "upgrade", "nats-no-masking"];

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

    /// Reads the request and responds. An error is the cause of the refusal.
    pub(crate) async fn accept(
        &self,
        stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    ) -> Result<Cookies, String> {
        let mut response = Vec::new();
        let result = read_request(stream).await.and_then(|it| self.respond(&it, &mut response));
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
        let cookies = result.map_err(|refusal| refusal.why)?;
        sent.map(|()| cookies).map_err(|why| why.to_string())
    }

    fn respond(&self, request: &Request, output: &mut Vec<u8>) -> Result<Cookies, Refusal> {
        let values = |name| {
            request
                .headers()
                .get_all(name)
                .into_iter()
                .map(|it| String::from_utf8_lossy(it.as_bytes()))
        };
        if ["/mqtt", "/leafnode"].iter().any(|it| request.uri().path().ends_with(it)) {
            return Err(Refusal::new(
                StatusCode::NOT_FOUND,
                "MQTT and leaf nodes are not supported",
            ));
        }
        let mut response = create_response(&with_single_tokens(request))?;
        let host = values("host")
            .next()
            .ok_or_else(|| Refusal::new(StatusCode::BAD_REQUEST, "the request has no Host"))?;
        // Only browsers name an origin, and any other client could name a false one.
        for page in values("origin").chain(values("sec-websocket-origin")) {
            if let Some(key) = self.excludes(&page, &host) {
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
        Ok(Cookies {
            user: cookie(user_cookie),
            pass: cookie(pass_cookie),
            token: cookie(token_cookie),
            jwt: cookie(jwt_cookie),
        })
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
