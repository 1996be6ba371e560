//! The node's side of one client connection.
//!
//! The link counts unanswered requests, and the bytes of those requests and their answers. At a
//! limit it stops reading from the client until answers have been written.

use std::net::SocketAddr;
use std::sync::{Arc, Once};

use bytes::Bytes;
use jetwake::command::Answer;
use jetwake::event::Request;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::mpsc;

use super::backpressure::RequestWindow;
use super::body::{Answered, Asked, decode_requests};
use super::connection::{ConnectionError, FrameReader};
use super::counters::{Counters, Drops};
use super::frame::{FrameError, Kind};
use super::outbox::{Lane, Outbox, SendError};
use super::requester::{ClientRequest, Requester, published_bytes};
use super::rights::Rights;
use super::{Bounds, Inbound};
use crate::LOG;

/// A client connection, which may already be closed.
#[derive(Debug)]
pub(crate) struct ClientLink {
    /// The name from the client's hello, for logs.
    pub name: String,
    /// The client's remote address.
    pub address: SocketAddr,
    outbox: Outbox,
    window: RequestWindow,
    bounds: Arc<Bounds>,
    rights: Rights,
    drops: Arc<Drops>,
    /// Only the first denied request of a connection is logged.
    first_denial: Once,
}

impl ClientLink {
    pub(super) fn new(
        name: String,
        address: SocketAddr,
        max_answer: u64,
        bounds: Arc<Bounds>,
    ) -> Self {
        // The request window already limits the queued answers.
        let outbox = Outbox::new(usize::MAX);
        outbox.open(max_answer);
        let (rights, drops, first_denial) = (Rights::Full, Arc::default(), Once::new());
        Self {
            name,
            address,
            outbox,
            window: RequestWindow::default(),
            bounds,
            rights,
            drops,
            first_denial,
        }
    }

    /// Limits the client to `rights`, and counts its other requests in `drops`.
    pub(super) fn with_rights(self, rights: Rights, drops: Arc<Drops>) -> Self {
        Self { rights, drops, ..self }
    }

    /// Reads requests and writes answers until the connection ends.
    pub(super) async fn serve(
        self: &Arc<Self>,
        mut frames: FrameReader<impl AsyncRead + Unpin>,
        writer: impl AsyncWrite + Unpin,
        inbound: &mpsc::Sender<Inbound>,
        counters: &Counters,
    ) -> Result<(), ConnectionError> {
        frames.set_max_item(self.bounds.request);
        let sent = |length| {
            counters.bytes_sent.add(length as u64);
            self.window.wake();
        };
        let ended = tokio::select! {
            read = self.read(&mut frames, inbound, counters) => read,
            written = self.outbox.write_to(writer, sent) => written.map_err(Into::into),
        };
        self.outbox.close();
        ended
    }

    async fn read(
        self: &Arc<Self>,
        frames: &mut FrameReader<impl AsyncRead + Unpin>,
        inbound: &mpsc::Sender<Inbound>,
        counters: &Counters,
    ) -> Result<(), ConnectionError> {
        loop {
            while let Some(frame) = frames.buffered_frame()? {
                match frame.kind {
                    Kind::Requests => {
                        let requests = decode_requests(&frame, self.bounds.client_requests)?;
                        counters.requests.add(requests.len() as u64);
                        let mut requests = requests.into_iter().peekable();
                        while requests.peek().is_some() {
                            self.wait_for_capacity().await;
                            let Some(batch) = self.admit(&mut requests) else { continue };
                            inbound.send(batch).await.map_err(|_| ConnectionError::Stopping)?;
                        }
                    }
                    Kind::Ping => {
                        // Pongs are subject to backpressure too, since the client may not be
                        // reading them.
                        self.wait_for_capacity().await;
                        self.outbox.push_empty(Kind::Pong);
                    }
                    found => return Err(FrameError::Unexpected { found }.into()),
                }
            }
            let length = frames.read_more().await?;
            counters.bytes_received.add(length as u64);
        }
    }

    /// Admits the next batch of requests. The batch ends once its weight reaches the client's byte
    /// limit, because a few small requests can have large answers. Answers the requests that the
    /// client's rights deny, and returns `None` if that is all of them.
    fn admit(
        self: &Arc<Self>,
        incoming: &mut impl Iterator<Item = Asked<Bytes, Request>>,
    ) -> Option<Inbound> {
        let mut requests = Vec::with_capacity(incoming.size_hint().0);
        let mut weight: usize = 0;
        while weight < self.bounds.client_bytes
            && let Some(Asked { id, stream, request }) = incoming.next()
        {
            if let Some(why) = self.rights.denial(&request) {
                self.deny(id, &why);
                continue;
            }
            let request_weight = self.weight(&request);
            weight = weight.saturating_add(request_weight);
            requests.push(ClientRequest { weight: request_weight, id, stream, request });
        }
        self.window.acquire(requests.len(), weight);
        let client: Arc<dyn Requester> = self.clone();
        (!requests.is_empty()).then_some(Inbound::Requests { client, requests })
    }

    fn deny(&self, id: u64, why: &str) {
        self.drops.requests_denied.add(1);
        self.first_denial.call_once(|| {
            tracing::warn!(target: LOG, client = self.name, address = %self.address, "{why}");
        });
        let json = serde_json::json!({ "error": { "code": 403, "description": why } }).to_string();
        self.drops.count_refusal(json.as_bytes());
        self.window.acquire(1, 0);
        self.answer(id, 0, &Answer::Json(json.into()));
    }

    fn weight(&self, request: &Request) -> usize {
        match request {
            Request::Api { subject, payload, .. } if subject.starts_with(b"$JS.ACK.") => {
                subject.len() + payload.len()
            }
            // Charge the maximum: even the smallest read returns at least one message.
            Request::Read { .. } | Request::ReadLast { .. } | Request::Info => self.bounds.read,
            Request::Api { client, payload, .. } => self.bounds.read + client.len() + payload.len(),
            other => published_bytes(other).unwrap_or(0),
        }
    }

    async fn wait_for_capacity(&self) {
        let Bounds { client_requests, client_bytes, .. } = *self.bounds;
        let has_capacity = |count, weight: usize| {
            count < client_requests && weight.saturating_add(self.outbox.waiting()) < client_bytes
        };
        self.window.wait(has_capacity).await;
    }
}

impl Requester for ClientLink {
    fn answer(&self, id: u64, weight: usize, answer: &Answer) {
        // Unlike NATS clients, jetwake clients expect an answer to every request.
        let explicit = match answer {
            Answer::Silent(json) => Some(Answer::Json(json.clone())),
            _ => None,
        };
        let answer = explicit.as_ref().unwrap_or(answer);
        let sent = self.outbox.push(Lane::Live, Kind::Answers, &Answered { id, answer });
        if sent.is_err() {
            self.drops.answers.add(1);
        }
        if sent == Err(SendError::TooLarge) {
            let answer = &Answer::Json(Bytes::from_static(TOO_LARGE));
            // If even this exceeds the client's limit, the client gets no answer.
            let _ = self.outbox.push(Lane::Live, Kind::Answers, &Answered { id, answer });
        }
        self.window.release(weight);
    }
}

/// The error sent in place of an answer that exceeds the client's size limit.
const TOO_LARGE: &[u8] = br#"{"error":{"code":500,"description":"the answer exceeds the client's size limit: request fewer bytes"}}"#;

#[cfg(test)]
mod tests {
    use bytes::BytesMut;
    use futures_util::FutureExt;
    use jetwake::ids::{ByteCount, Sequence};
    use tokio::io::AsyncReadExt;

    use super::super::body::decode_answers;
    use super::super::frame;
    use super::*;

    #[test]
    fn a_frame_of_large_reads_is_opened_piece_by_piece() {
        let bounds = Bounds { client_bytes: 100, read: 60, ..Bounds::default() };
        let address = "127.0.0.1:1".parse().expect("an address");
        let link = Arc::new(ClientLink::new("c".into(), address, 1_000, Arc::new(bounds)));
        let (first, bytes) = (Sequence::new(1), ByteCount::new(1 << 20));
        let read = |id| {
            let request = Request::Read { first, max_messages: 10, bytes };
            Asked { id, stream: Bytes::from_static(b"S"), request }
        };
        let mut incoming = (0..5).map(read).collect::<Vec<_>>().into_iter();
        let mut pieces = Vec::new();
        while incoming.len() > 0 {
            let Some(Inbound::Requests { requests, .. }) = link.admit(&mut incoming) else {
                panic!()
            };
            pieces.push(requests.len());
        }
        assert_eq!(pieces, [2, 2, 1]);
    }

    #[test]
    fn denied_requests_are_counted_and_take_no_room() {
        let address = "127.0.0.1:1".parse().expect("an address");
        let link = ClientLink::new("c".into(), address, 1_000, Arc::default());
        let link = Arc::new(link.with_rights(Rights::ReadOnly, Arc::default()));
        let incoming = |request| Asked { id: 0, stream: Bytes::from_static(b"S"), request };
        link.admit(
            &mut [Request::Snapshot, Request::Info, Request::Campaign].map(incoming).into_iter(),
        );
        assert_eq!(link.drops.requests_denied.get(), 2);
        assert!(link.window.wait(|open, _| open == 1).now_or_never().is_some());
    }

    /// Fails if a client that sends pings and reads no answers can exhaust the node's memory.
    #[test]
    fn a_client_that_reads_no_answers_is_not_read() {
        let bounds = Bounds { client_bytes: 1000, ..Bounds::default() };
        let address = "127.0.0.1:1".parse().expect("an address");
        let link = Arc::new(ClientLink::new("c".into(), address, 1_000, Arc::new(bounds)));
        let mut pings = BytesMut::new();
        for _ in 0..1000 {
            frame::encode::<u8>(&mut pings, Kind::Ping, &[]).expect("a ping serializes");
        }
        let (near, _far) = tokio::io::duplex(1);
        let (reader, writer) = tokio::io::split(near);
        let frames = FrameReader::new(pings[..].chain(reader));
        let ((inbound, _loop), counters) = (mpsc::channel(1), Counters::default());
        let served = link.serve(frames, writer, &inbound, &counters).now_or_never();
        assert!(served.is_none(), "the connection ended: {served:?}");
        let waiting = link.outbox.waiting();
        assert!((1000..1100).contains(&waiting), "{waiting} bytes wait at a bound of 1000");
    }

    /// Fails if the client gets no answer, or a kind of answer that it cannot decode.
    #[test]
    fn a_client_gets_the_answers_that_nats_server_omits() {
        let bounds = Arc::new(Bounds::default());
        let address = "127.0.0.1:1".parse().expect("an address");
        let link = ClientLink::new("c".into(), address, 1_000, bounds);
        let json = Bytes::from_static(b"{\"stream\":\"S\",\"seq\":1}");
        link.window.acquire(1, 5);
        link.answer(7, 5, &Answer::Silent(json.clone()));
        let mut written = Vec::new();
        let writing = link.outbox.write_to(&mut written, |_| link.outbox.close());
        writing.now_or_never().expect("there is room").expect("memory takes it");
        let frame = frame::decode(&mut written[..].into(), usize::MAX);
        let (frame, mut answers) = (frame.expect("valid").expect("whole"), Vec::new());
        decode_answers(&frame, &mut answers).expect("answers");
        assert_eq!(answers, [Answered { id: 7, answer: Answer::Json(json) }]);
    }
}
