//! The client for jetwake nodes: publishes, reads, deletes, purges and administers streams.
//!
//! A [`Client`] is one connection to one node. The caller numbers the requests, any number of them
//! may be in flight, and answers arrive in batches, in the order in which the node sent them. A
//! [`Publisher`](publisher::Publisher) builds on it, follows leader changes and retries
//! unacknowledged messages.

mod leader;
pub mod publisher;

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use jetwake::command::{Answer, Message};
use jetwake::event::Request;
use jetwake::ids::{ByteCount, PeerId, Sequence};
use jetwake::internals::MemberChange;
use jetwake::wire::ApiError;
use serde::Deserialize;
use serde_json::Value;
use thiserror::Error;
use tokio::io::ReadHalf;
use tokio::task::AbortHandle;
use tokio::time::timeout;

use crate::text::printable;
use crate::transport::body::{Answered, Asked, Hello, Role, decode_answers, decode_one};
use crate::transport::frame::{FrameError, Kind};
use crate::transport::security::Security;
use crate::transport::{
    Connection, ConnectionError, Dialed, FrameReader, Lane, Outbox, SendError, dial,
};

type Result<T, E = ClientError> = std::result::Result<T, E>;

/// The name that addresses the meta group in place of a stream's. Its leader takes
/// [`Request::Api`]. `STREAM.CONSUMER` addresses a consumer's group.
pub const META_GROUP: &str = jetwake::internals::names::META_GROUP;
/// The name whose info lists the addresses of a node's peers.
const PEERS: &str = jetwake::internals::requests::PEERS;
/// Maximum number of addresses that a client learns from one node.
const MAX_PEERS: usize = 64;

/// Maximum size of an answer that a client accepts, in bytes.
const MAX_ANSWER_BYTES: u64 = 64 * 1024 * 1024;
/// Maximum bytes queued for writing to one node.
const SEND_QUEUE_BYTES: usize = 64 * 1024 * 1024;
/// Timeout for connecting to a node, and for asking it for a stream's leader.
const NODE_TIMEOUT: Duration = Duration::from_secs(2);

/// The address of a node: `HOST:PORT`, or `NAME=HOST:PORT`.
///
/// Under TLS the node's certificate must contain the name, or the host if no name is given.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeAddress {
    /// The server's name.
    pub name: Option<String>,
    /// Host and port.
    pub address: String,
}

impl FromStr for NodeAddress {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (name, address) = match text.split_once('=') {
            Some((name, address)) => (Some(name), address),
            None => (None, text),
        };
        if name == Some("") || !has_port(address) {
            return Err(format!("found {text:?}, expected HOST:PORT or NAME=HOST:PORT"));
        }
        Ok(Self { name: name.map(str::to_owned), address: address.to_owned() })
    }
}

/// Whether an address ends with a port.
pub fn has_port(address: &str) -> bool {
    address.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok())
}

impl fmt::Display for NodeAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.name {
            Some(name) => write!(f, "{name}={}", self.address),
            None => f.write_str(&self.address),
        }
    }
}

impl NodeAddress {
    /// The name that the node's certificate must contain.
    fn certified_name(&self) -> &str {
        let host = || self.address.rsplit_once(':').map_or(&*self.address, |(host, _)| host);
        self.name.as_deref().unwrap_or_else(|| host().trim_matches(['[', ']']))
    }
}

/// The identity and TLS settings with which a client connects.
#[derive(Clone, Debug)]
pub struct Access {
    /// The client's name, for the node's log.
    pub name: String,
    /// The name of the cluster that the client expects to reach.
    pub cluster: String,
    /// Plain TCP or TLS.
    pub security: Security,
}

/// An error from a client's connection or request.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum ClientError {
    /// The connection ended, or could not be established.
    #[error("node {node}: {}", printable(&.why.to_string()))]
    Connection {
        /// The node.
        node: String,
        /// The cause.
        why: ConnectionError,
    },
    /// The request cannot be sent.
    #[error("node {node}: {why}")]
    NotSent {
        /// The node.
        node: String,
        /// The reason that the send queue rejected the request.
        why: SendError,
    },
    /// The node refused the request, with nats-server's error code and text.
    #[error("{}", printable(&.0.to_string()))]
    Refused(ApiError),
    /// The answer is not of the kind that the request calls for.
    #[error("node {node}: found {}, expected {expected}", printable(.found))]
    Answer {
        /// The node.
        node: String,
        /// The answer that arrived, truncated.
        found: String,
        /// The expected kind of answer.
        expected: &'static str,
    },
    /// The stream has no leader, or the leader is unreachable.
    #[error("no leader of stream {stream:?} within {timeout:?}; last: {last}")]
    NoLeader {
        /// The stream.
        stream: String,
        /// The timeout of the search.
        timeout: Duration,
        /// The error from the last attempt.
        last: String,
    },
}

/// A connection to one node.
pub struct Client {
    node: String,
    server: String,
    frames: FrameReader<ReadHalf<Box<dyn Connection>>>,
    outbox: Arc<Outbox>,
    writer: AbortHandle,
    /// Answers that were received and not yet returned to the caller.
    received: Vec<Answered<Answer>>,
    /// The next ID for [`Self::request`]. It counts down, so that it cannot collide with the IDs
    /// that callers choose.
    next_id: u64,
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Client").field("node", &self.node).finish_non_exhaustive()
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        self.writer.abort();
    }
}

impl Client {
    /// Connects to a node. Must be called inside a tokio runtime with I/O and time.
    ///
    /// # Errors
    /// [`ClientError::Connection`] names the node.
    pub async fn connect(node: &NodeAddress, access: &Access) -> Result<Self> {
        let failed = |why| ClientError::Connection { node: node.to_string(), why };
        let own = Hello {
            name: access.name.clone(),
            cluster: access.cluster.clone(),
            role: Role::Client,
            largest: MAX_ANSWER_BYTES,
        };
        let dialed = dial(&access.security, node.certified_name(), &node.address, &own);
        let dialed = timeout(NODE_TIMEOUT, dialed).await;
        let Dialed { frames, writer, hello } =
            dialed.unwrap_or(Err(ConnectionError::Timeout(NODE_TIMEOUT))).map_err(failed)?;
        if let Some(expected) = node.name.as_ref().filter(|name| **name != hello.name) {
            let text = format!("found server {:?}, expected {expected:?}", hello.name);
            return Err(failed(ConnectionError::Identity(text)));
        }
        let outbox = Arc::new(Outbox::new(SEND_QUEUE_BYTES));
        outbox.open(hello.largest);
        let writing = Arc::clone(&outbox);
        // An error of the writer ends the connection, which the reader sees.
        let writer = tokio::spawn(async move { writing.write_to(writer, |_| {}).await });
        Ok(Self {
            node: node.to_string(),
            server: hello.name,
            frames,
            outbox,
            writer: writer.abort_handle(),
            received: Vec::new(),
            next_id: u64::MAX,
        })
    }

    /// Returns the stream's leader according to this node; empty if the node knows of none.
    ///
    /// # Errors
    /// [`ClientError`] if the node does not have the stream, or does not answer within two seconds.
    pub async fn leader(&mut self, stream: &str) -> Result<String> {
        let info = timeout(NODE_TIMEOUT, self.info(stream))
            .await
            .map_err(|_| self.failed(ConnectionError::Timeout(NODE_TIMEOUT)))??;
        let leader = info.pointer("/cluster/leader").and_then(Value::as_str);
        Ok(leader.unwrap_or_default().to_owned())
    }

    /// Adds the peers of this node to `nodes`, unless their name or address is there already. Only
    /// a node with a meta group names its peers, because its streams may be on any of them.
    pub async fn add_peers(&mut self, nodes: &mut Vec<NodeAddress>) {
        let Ok(Ok(info)) = timeout(NODE_TIMEOUT, self.info(PEERS)).await else { return };
        for (name, address) in info["peers"].as_object().into_iter().flatten().take(MAX_PEERS) {
            let Some(address) = address.as_str().filter(|address| has_port(address)) else {
                continue;
            };
            let is_known = |node: &NodeAddress| {
                node.address == address || node.name.as_deref() == Some(name.as_str())
            };
            if !nodes.iter().any(is_known)
                && !name.chars().chain(address.chars()).any(char::is_control)
            {
                nodes.push(NodeAddress { name: Some(name.clone()), address: address.into() });
            }
        }
    }

    /// The name of the server at the other end.
    pub fn server(&self) -> &str {
        &self.server
    }

    /// Sends a request without waiting. The caller chooses `id`, from 0 to 2^63, and the answer
    /// carries it.
    ///
    /// The client has no flow control of its own, so the caller must track the requests in flight.
    /// A node stops reading from a client with more than 32 Ki requests in flight, or 16 MiB of
    /// them.
    ///
    /// # Errors
    /// [`ClientError::NotSent`] if the request is too large, the send queue is full, or the
    /// connection is closed.
    pub fn submit(&mut self, id: u64, stream: &str, request: &Request) -> Result<()> {
        self.outbox
            .push(Lane::Live, Kind::Requests, &Asked { id, stream, request })
            .map_err(|why| ClientError::NotSent { node: self.node.clone(), why })
    }

    /// Waits for at least one answer, and appends all received answers to `answers`. Cancel safe.
    ///
    /// # Errors
    /// [`ClientError::Connection`]; the requests in flight may or may not have taken effect.
    pub async fn answers(&mut self, answers: &mut Vec<Answered<Answer>>) -> Result<()> {
        if self.received.is_empty() {
            self.receive().await?;
        }
        answers.append(&mut self.received);
        Ok(())
    }

    /// Reads until at least one more answer has arrived.
    async fn receive(&mut self) -> Result<()> {
        let before = self.received.len();
        loop {
            while let Some(frame) =
                self.frames.buffered_frame().map_err(|why| self.failed(why.into()))?
            {
                let ended = match frame.kind {
                    Kind::Answers => {
                        decode_answers(&frame, &mut self.received).err().map(Into::into)
                    }
                    Kind::Pong => None,
                    Kind::Refusal => Some(match decode_one(&frame) {
                        Ok(why) => ConnectionError::Refused(why),
                        Err(error) => error.into(),
                    }),
                    found => Some(FrameError::Unexpected { found }.into()),
                };
                if let Some(why) = ended {
                    return Err(self.failed(why));
                }
            }
            if self.received.len() > before {
                return Ok(());
            }
            if let Err(why) = self.frames.read_more().await {
                return Err(self.failed(why));
            }
        }
    }

    fn failed(&self, why: ConnectionError) -> ClientError {
        ClientError::Connection { node: self.node.clone(), why }
    }

    /// Sends one request and waits for its answer. Other requests may be in flight.
    ///
    /// # Errors
    /// [`ClientError::NotSent`], [`ClientError::Connection`].
    pub async fn request(&mut self, stream: &str, request: &Request) -> Result<Answer> {
        let id = self.next_id;
        self.next_id -= 1;
        self.submit(id, stream, request)?;
        let mut seen = 0;
        loop {
            let found = self.received.iter().skip(seen).position(|answered| answered.id == id);
            if let Some(position) = found {
                return Ok(self.received.remove(seen + position).answer);
            }
            seen = self.received.len();
            self.receive().await?;
        }
    }

    /// Sends one request and waits for the JSON of its answer.
    ///
    /// # Errors
    /// [`ClientError::Refused`] if the answer is an API error, and those of
    /// [`request`](Self::request).
    pub async fn request_json(&mut self, stream: &str, request: &Request) -> Result<Value> {
        let json = match self.request(stream, request).await? {
            Answer::Json(json) => json,
            other => return Err(self.unexpected(format!("{other:?}"), "JSON")),
        };
        if let Some(error) = refusal(&json) {
            return Err(ClientError::Refused(error));
        }
        serde_json::from_slice(&json)
            .map_err(|_| self.unexpected(String::from_utf8_lossy(&json).into_owned(), "JSON"))
    }

    fn unexpected(&self, mut found: String, expected: &'static str) -> ClientError {
        if let Some((end, _)) = found.char_indices().nth(100) {
            found.truncate(end);
        }
        ClientError::Answer { node: self.node.clone(), found, expected }
    }

    /// Returns this node's view of the stream, in the format of nats-server's stream info.
    ///
    /// # Errors
    /// Those of [`request_json`](Self::request_json).
    pub async fn info(&mut self, stream: &str) -> Result<Value> {
        self.request_json(stream, &Request::Info).await
    }

    /// Reads messages from this node's replica, starting at `first`: up to `max_messages` messages
    /// and `bytes` bytes, but at least one message if there is one. Also returns the sequence at
    /// which to continue, or `None` at the end of the stream.
    ///
    /// # Errors
    /// Those of [`request_json`](Self::request_json).
    pub async fn read(
        &mut self,
        stream: &str,
        first: Sequence,
        max_messages: usize,
        bytes: ByteCount,
    ) -> Result<(Vec<Message>, Option<Sequence>)> {
        match self.request(stream, &Request::Read { first, max_messages, bytes }).await? {
            Answer::Messages { messages, next } => Ok((messages, next)),
            Answer::Json(json) => Err(match refusal(&json) {
                Some(error) => ClientError::Refused(error),
                None => self.unexpected(String::from_utf8_lossy(&json).into_owned(), "messages"),
            }),
            other => Err(self.unexpected(format!("{other:?}"), "messages")),
        }
    }

    /// Deletes one message. The node must be the leader.
    ///
    /// # Errors
    /// Those of [`request_json`](Self::request_json).
    pub async fn delete(&mut self, stream: &str, sequence: Sequence) -> Result<Value> {
        self.request_json(stream, &Request::Delete { sequence, no_erase: false }).await
    }

    /// Removes the messages that match `filter` (all if it is empty) and have a sequence below
    /// `before` (all if it is zero), except for the newest `keep`. The node must be the leader.
    ///
    /// # Errors
    /// Those of [`request_json`](Self::request_json).
    pub async fn purge(
        &mut self,
        stream: &str,
        filter: impl Into<Bytes>,
        before: Sequence,
        keep: u64,
    ) -> Result<Value> {
        let request = Request::Purge { filter: filter.into(), before, keep };
        self.request_json(stream, &request).await
    }

    /// Makes the node take a snapshot and compact its log.
    ///
    /// # Errors
    /// Those of [`request_json`](Self::request_json).
    pub async fn snapshot(&mut self, stream: &str) -> Result<Value> {
        self.request_json(stream, &Request::Snapshot).await
    }

    /// Adds a server to the stream's group or removes one, and returns once the change is
    /// committed. Only the leader can add a server.
    ///
    /// # Errors
    /// Those of [`request_json`](Self::request_json).
    pub async fn change_members(&mut self, stream: &str, change: MemberChange) -> Result<Value> {
        let request = match change {
            MemberChange::Add(peer) => Request::AddPeer { peer },
            MemberChange::Remove(peer) => Request::RemovePeer { peer },
        };
        self.request_json(stream, &request).await
    }

    /// Makes the leader step down, and transfer leadership to the server `to` if one is given.
    ///
    /// # Errors
    /// Those of [`request_json`](Self::request_json).
    pub async fn step_down(&mut self, stream: &str, to: Option<&str>) -> Result<Value> {
        let to = to.map(PeerId::from_name);
        self.request_json(stream, &Request::StepDown { to }).await
    }
}

/// Returns the API error in a JSON answer, if there is one.
pub fn refusal(json: &[u8]) -> Option<ApiError> {
    #[derive(Deserialize)]
    struct Refusal {
        error: ApiError,
    }
    serde_json::from_slice(json).ok().map(|refusal: Refusal| refusal.error)
}
