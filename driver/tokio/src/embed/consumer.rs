//! The handle that receives and acknowledges a consumer's messages.

use std::ops::Deref;
use std::time::Duration;

use bytes::Bytes;
use jetwake::command::Message;
use jetwake::event::ClientMessage;
use jetwake::time::Time;
use jetwake::wire::{AckSubject, ApiError};
use serde_json::json;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};

use super::exchange::Exchange;
use super::hub::Action;
use super::hub::Target;
use super::{GroupHandle, HandleError};

/// The time after which an ack without a confirmation has an unknown outcome. An overloaded leader
/// ignores acks.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(5);
/// The expiry of the pull requests of [`ConsumerHandle::receive`].
const RECEIVE_WAIT: Duration = Duration::from_secs(5);
/// The longest wait of a fetch: effectively forever, without overflowing a request's expiry.
const MAX_WAIT: Duration = Duration::from_secs(1 << 30);
/// The pause before a pull request that the leader could not take is repeated.
const RETRY_DELAY: Duration = Duration::from_millis(20);

/// A message that a consumer has delivered.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Delivery {
    /// The message, as the stream has stored it.
    pub message: Message,
    /// The number of times that the message has been delivered, including this one.
    pub deliveries: u64,
    /// The number of messages that the consumer has not delivered yet.
    pub pending: u64,
    pub(super) ack_subject: Bytes,
}

/// This node's replica of a pull consumer, from [`JetStreamHandle`](super::JetStreamHandle).
///
/// Only the consumer's leader delivers and takes acknowledgements, also for the deliveries of an
/// earlier leader. If a call is dropped while a message is on its way, the message is redelivered
/// after `ack_wait`. Every call can fail with a [`HandleError`].
#[derive(Clone, Debug)]
pub struct ConsumerHandle(pub(super) GroupHandle);

impl ConsumerHandle {
    /// Waits for the next message. On a follower, it waits until this node leads the consumer, so
    /// every replica's program can run the same loop.
    pub async fn receive(&self) -> Result<Delivery, HandleError> {
        loop {
            match self.fetch(1, RECEIVE_WAIT).await.map(|mut batch| batch.pop()) {
                Ok(Some(delivery)) => return Ok(delivery),
                Ok(None) => {}
                Err(HandleError::NotLeader { .. }) => {
                    // If the group is closed, the next fetch returns the reason.
                    if let Ok(mut leader) = self.watch_leader().await {
                        let _ = leader.wait_for(|leader| leader.takes_proposals).await;
                    }
                    sleep(RETRY_DELAY).await;
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Returns up to `max_messages`: those that are available, or else the first that arrive within
    /// `wait`, or none. A batch that reaches `max_ack_pending` stays open until `wait` has passed.
    /// Leader only.
    pub async fn fetch(
        &self,
        max_messages: usize,
        wait: Duration,
    ) -> Result<Vec<Delivery>, HandleError> {
        self.fetch_within(max_messages, 0, wait).await
    }

    /// Like [`fetch`](Self::fetch), and up to `max_bytes` unless that is zero. The first message is
    /// returned even if it is larger.
    pub(super) async fn fetch_within(
        &self,
        mut max_messages: usize,
        mut max_bytes: usize,
        wait: Duration,
    ) -> Result<Vec<Delivery>, HandleError> {
        let (deadline, mut batch) = (Instant::now() + wait.min(MAX_WAIT), Vec::new());
        while max_messages > 0 {
            // Zero would mean that the request never expires.
            let left = deadline.saturating_duration_since(Instant::now());
            let request = json!({
                "batch": max_messages.min(i32::MAX as usize),
                "max_bytes": max_bytes,
                "expires": left.max(Duration::from_millis(1)).as_nanos() as u64,
                "no_wait": max_messages > 1,
            });
            let mut replies = self.exchange(None, request.to_string().into()).await?;
            let end = loop {
                match replies.recv().await.transpose()?.map(delivery) {
                    Some(Ok(delivery)) => batch.push(delivery),
                    Some(Err(status)) => break status,
                    None => break "409 Leadership Change".into(),
                }
                if batch.len() == max_messages {
                    return Ok(batch);
                }
            };
            match end.split_once(' ').unwrap_or_default() {
                _ if !batch.is_empty() => break,
                ("408", "Requests Pending") if !left.is_zero() => sleep(RETRY_DELAY).await,
                ("404" | "408", _) => break,
                (_, "Message Size Exceeds MaxBytes") => (max_messages, max_bytes) = (1, 0),
                (_, "Leadership Change" | "Server Shutdown") => {
                    return Err(HandleError::NotLeader { leader: None });
                }
                (_, "Consumer Deleted") => {
                    return Err(HandleError::Refused(ApiError::CONSUMER_NOT_FOUND));
                }
                (_, why) => return Err(HandleError::bad_request(why)),
            }
        }
        Ok(batch)
    }

    /// Acknowledges a message, and returns once a quorum has that on disk. The consumer then never
    /// delivers the message again. It is safe to repeat the call. Leader only.
    pub async fn ack(&self, delivery: &Delivery) -> Result<(), HandleError> {
        self.reply(delivery.ack_subject.clone(), "+ACK".into()).await
    }

    /// Has a message delivered again after `delay`. Leader only.
    pub async fn nak(&self, delivery: &Delivery, delay: Duration) -> Result<(), HandleError> {
        let body = match delay.min(MAX_WAIT).as_nanos() {
            0 => "-NAK".into(),
            delay => format!("-NAK {{\"delay\":{delay}}}").into(),
        };
        self.reply(delivery.ack_subject.clone(), body).await
    }

    /// Restarts a message's `ack_wait`. Leader only.
    pub async fn in_progress(&self, delivery: &Delivery) -> Result<(), HandleError> {
        self.reply(delivery.ack_subject.clone(), "+WPI".into()).await
    }

    /// Gives up on a message, so that it is not delivered again. Leader only.
    pub async fn term(&self, delivery: &Delivery) -> Result<(), HandleError> {
        self.reply(delivery.ack_subject.clone(), "+TERM".into()).await
    }

    /// Sends an acknowledgement of any kind, and waits for its confirmation.
    pub(super) async fn reply(&self, subject: Bytes, body: Bytes) -> Result<(), HandleError> {
        // Any other subject would reach another consumer, or a stream.
        let tokens = || subject.split(|byte| *byte == b'.');
        // The long form has a domain and an account hash before the names.
        let names = tokens().skip(if tokens().count() > 9 { 4 } else { 2 }).take(2);
        let (Target::Stream(name) | Target::Machine(name)) = &self.target;
        if !names.eq(name.split('.').map(str::as_bytes)) || AckSubject::parse(&subject).is_none() {
            return Err(HandleError::bad_request("the delivery is not one of this consumer"));
        }
        let mut replies = self.exchange(Some(subject), body).await?;
        let confirmation = timeout(CONFIRMATION_TIMEOUT, replies.recv()).await;
        confirmation.ok().flatten().unwrap_or(Err(HandleError::Unknown)).map(drop)
    }

    async fn exchange(
        &self,
        ack: Option<Bytes>,
        payload: Bytes,
    ) -> Result<mpsc::UnboundedReceiver<Result<ClientMessage, HandleError>>, HandleError> {
        let (replies, receiver) = mpsc::unbounded_channel();
        self.send(Action::Exchange(Exchange { ack, payload, replies })).await?;
        Ok(receiver)
    }
}

impl Deref for ConsumerHandle {
    type Target = GroupHandle;

    fn deref(&self) -> &GroupHandle {
        &self.0
    }
}

/// Converts a reply to a pull request. The error is the code and text of a status message.
fn delivery(reply: ClientMessage) -> Result<Delivery, String> {
    let ClientMessage { subject, reply: ack_subject, header, payload } = reply;
    let Some(ack) = AckSubject::parse(&ack_subject) else {
        let header = String::from_utf8_lossy(&header);
        return Err(header.lines().next().unwrap_or_default().replace("NATS/1.0 ", ""));
    };
    let (sequence, time) = (ack.stream, Time::from_nanos(ack.timestamp));
    let message = Message { sequence, time, subject, header, payload };
    Ok(Delivery { message, deliveries: ack.deliveries, pending: ack.pending, ack_subject })
}
