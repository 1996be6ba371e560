//! The handle that receives and acknowledges a consumer's messages.

use std::ops::Deref;
use std::time::Duration;

use bytes::Bytes;
use jetwake::command::{Message, Relayed};
use jetwake::event::{ClientMessage, Task};
use jetwake::time::Time;
use jetwake::wire::{AckSubject, ApiError};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use super::hub::{Action, Call};
use super::{GroupHandle, HandleError};

/// The expiry of the pull requests of [`ConsumerHandle::receive`].
const RECEIVE_WAIT: Duration = Duration::from_secs(5);
/// The least expiry of a pull request for a message that is known to be available.
const READ_WAIT: Duration = Duration::from_millis(500);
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

/// A pull consumer, from [`JetStreamHandle`](super::JetStreamHandle).
///
/// Any server takes its calls, and acknowledges the deliveries of any other.
/// If a call is dropped while a message is on its way, the message is redelivered
/// after `ack_wait`. Every call can fail with a [`HandleError`].
#[derive(Clone, Debug)]
pub struct ConsumerHandle(pub(super) GroupHandle);

impl ConsumerHandle {
    /// Waits for the next message, without a time limit. The servers that call it share the messages.
    pub async fn next(&self) -> Result<Delivery, HandleError> {
        loop {
            if let Some(delivery) = self.try_next().await? {
                return Ok(delivery);
            }
        }
    }

    /// Like [`next`](Self::next), but a follower first waits until it leads the consumer. Of the servers
    /// with a replica, one at a time thus receives.
    pub async fn receive(&self) -> Result<Delivery, HandleError> {
        loop {
            // Without a replica here, or once that is closed, the fetch finds the consumer or fails.
            let mut leader = self.watch_leader().await.ok();
            if let Some(leader) = &mut leader {
                let _ = leader.wait_for(|leader| leader.takes_proposals).await;
            }
            let deposed = async { leader?.wait_for(|it| !it.takes_proposals).await.ok().map(drop) };
            tokio::select! {
                biased;
                found = self.try_next() => if let Some(delivery) = found? { return Ok(delivery) },
                Some(()) = deposed => {}
            }
        }
    }

    async fn try_next(&self) -> Result<Option<Delivery>, HandleError> {
        match self.fetch(1, RECEIVE_WAIT).await {
            Err(HandleError::NotLeader { .. } | HandleError::Unknown) => sleep(RETRY_DELAY).await,
            other => return other.map(|mut batch| batch.pop()),
        }
        Ok(None)
    }

    /// Returns up to `max_messages`: those that are available, or else the first that arrive within
    /// `wait`, or none. A batch that reaches `max_ack_pending` stays open until `wait`, or half of
    /// `lost_quorum`, has passed. The call's time limit begins after `wait`.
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
        let (mut deadline, mut batch) = (Instant::now() + wait.min(MAX_WAIT), Vec::new());
        let mut may_have_delivered = false;
        while max_messages > 0 {
            let wait = deadline.saturating_duration_since(Instant::now());
            let most = u32::try_from(max_messages).unwrap_or(u32::MAX);
            let replies = match self
                .pull(Task::Pull { batch: most, max_bytes: max_bytes as u64, wait })
                .await
            {
                Ok(Relayed::Replies(replies)) => replies,
                Err(HandleError::NotLeader { .. }) if may_have_delivered => {
                    return Err(HandleError::Unknown);
                }
                Ok(_) | Err(HandleError::Unknown) => Vec::new(),
                Err(error) => return Err(error),
            };
            may_have_delivered |= replies.is_empty();
            let mut end = String::new();
            for reply in replies {
                delivery(reply).map_or_else(|status| end = status, |it| batch.push(it));
            }
            match end.split_once(' ').unwrap_or_default() {
                _ if !batch.is_empty() => break,
                ("", _) if Instant::now() >= deadline => return Err(HandleError::Unknown),
                ("" | "404" | "408", _) | (_, "Leadership Change" | "Server Shutdown") => {
                    if Instant::now() >= deadline {
                        break;
                    }
                    sleep(RETRY_DELAY).await;
                }
                (_, "Message Size Exceeds MaxBytes") => {
                    // The message is available, but the leader may have to read it again.
                    deadline = deadline.max(Instant::now() + READ_WAIT);
                    (max_messages, max_bytes) = (1, 0);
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
    /// delivers the message again. It is safe to repeat the call.
    pub async fn ack(&self, delivery: &Delivery) -> Result<(), HandleError> {
        self.reply(delivery.ack_subject.clone(), "+ACK".into()).await
    }

    /// Has a message delivered again after `delay`.
    pub async fn nak(&self, delivery: &Delivery, delay: Duration) -> Result<(), HandleError> {
        let body = match delay.min(MAX_WAIT).as_nanos() {
            0 => "-NAK".into(),
            delay => format!("-NAK {{\"delay\":{delay}}}").into(),
        };
        self.reply(delivery.ack_subject.clone(), body).await
    }

    /// Restarts a message's `ack_wait`.
    pub async fn in_progress(&self, delivery: &Delivery) -> Result<(), HandleError> {
        self.reply(delivery.ack_subject.clone(), "+WPI".into()).await
    }

    /// Gives up on a message, so that it is not delivered again.
    pub async fn term(&self, delivery: &Delivery) -> Result<(), HandleError> {
        self.reply(delivery.ack_subject.clone(), "+TERM".into()).await
    }

    /// Sends an acknowledgement of any kind, and waits for its confirmation.
    pub(super) async fn reply(&self, subject: Bytes, body: Bytes) -> Result<(), HandleError> {
        self.relay(Task::Ack { subject, body }).await.map(drop)
    }

    async fn pull(&self, task: Task) -> Result<Relayed, HandleError> {
        let wake = WakeOnDrop(self);
        let result = self.relay(task).await;
        std::mem::forget(wake);
        result
    }
}

/// Makes the event loop take a turn, in which it cancels the pull of a caller that has left.
struct WakeOnDrop<'a>(&'a GroupHandle);

impl Drop for WakeOnDrop<'_> {
    fn drop(&mut self) {
        let (to, done) = (self.0.to.clone(), oneshot::channel().0);
        // A loop whose channel is full takes a turn anyway.
        let _ = self.0.calls.try_send(Call { to, action: Action::Members, done });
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
