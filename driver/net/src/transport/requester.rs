//! Client requests and their sender, independent of the transport that carried them.

use std::fmt::Debug;

use bytes::Bytes;
use jetwake::command::Answer;
use jetwake::event::Request;

/// The receiver of answers: one client, or a proxy for many.
pub trait Requester: Debug + Send + Sync {
    /// Delivers the answer to the request with this ID and weight, or discards it if the client has
    /// disconnected. Each request is answered exactly once.
    fn answer(&self, id: u64, weight: usize, answer: &Answer);
}

/// The size of a published message in bytes; `None` for any other request.
pub(crate) fn published_bytes(request: &Request) -> Option<usize> {
    match request {
        Request::Publish { subject, header, payload } => {
            Some(subject.len() + header.len() + payload.len())
        }
        _ => None,
    }
}

/// A request from a client.
#[derive(Debug)]
pub struct ClientRequest {
    /// The ID that the client chose.
    pub id: u64,
    /// The name of the target stream.
    pub stream: Bytes,
    /// The request.
    pub request: Request,
    /// The bytes that the request and its answer count against the client's limit.
    pub weight: usize,
}
