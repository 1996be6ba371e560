//! The requests that a client's certificate allows.

use std::fmt;

use jetwake::event::Request;

/// The rights of a client's certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Rights {
    /// Read messages and stream info.
    ReadOnly,
    /// Read and publish.
    Publisher,
    /// Every request.
    Full,
}

/// Prefixes of the `Nats-` headers that a publisher may set. The others include rollups and
/// schedules, which delete earlier messages.
const PUBLISHER_HEADERS: [&str; 7] =
    ["Msg-Id", "Expected-", "TTL", "Incr", "Batch-", "Trace-", "Required-Api-Level"];

impl Rights {
    /// The DNS name that marks a restricted certificate. No host can have it (RFC 2606).
    pub(super) const fn marker(self) -> Option<&'static str> {
        match self {
            Self::ReadOnly => Some("read-only.jetwake.invalid"),
            Self::Publisher => Some("publisher.jetwake.invalid"),
            Self::Full => None,
        }
    }

    /// Returns the reason if these rights do not allow the request.
    pub(super) fn denial(self, request: &Request) -> Option<String> {
        let action = match request {
            _ if self == Self::Full => return None,
            Request::Read { .. } | Request::ReadLast { .. } | Request::Info => return None,
            Request::Publish { header, .. } if self == Self::Publisher => {
                let name = denied_header(header)?;
                &format!("publish with the header {}", name[..name.len().min(64)].escape_ascii())
            }
            Request::Publish { .. } => "publish",
            Request::Purge { .. } => "purge a stream",
            Request::Delete { .. } => "delete messages",
            Request::StepDown { .. } => "make a leader step down",
            Request::AddPeer { .. } | Request::RemovePeer { .. } => "change a stream's members",
            _ => "make administrative requests",
        };
        Some(format!("permission denied: a {self} certificate may not {action}"))
    }
}

impl fmt::Display for Rights {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::ReadOnly => "read-only",
            Self::Publisher => "publisher",
            Self::Full => "client",
        })
    }
}

/// The name of the first header that a publisher may not set. Like nats-server, the stream
/// matches header names case-sensitively.
fn denied_header(header: &[u8]) -> Option<&[u8]> {
    let lines = header.split(|byte| *byte == b'\n');
    let mut names = lines.filter_map(|line| line.trim_ascii().split(|byte| *byte == b':').next());
    let allowed = |rest: &[u8]| PUBLISHER_HEADERS.iter().any(|it| rest.starts_with(it.as_bytes()));
    names.find(|name| name.strip_prefix(b"Nats-").is_some_and(|rest| !allowed(rest)))
}
