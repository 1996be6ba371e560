//! Reads each replica of a stream from the server that stores it.
//!
//! A consumer with one replica runs on one server and reads that server's own store, and the create
//! response names the server. The cluster places consumers at random, so this module creates
//! consumers until every selected server has one.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use async_nats::jetstream::consumer::{AckPolicy, DeliverPolicy, PullConsumer, pull};
use async_nats::jetstream::message::Message;
use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::try_join_all;
use jetwake::ids::Sequence;
use jetwake::wire::StreamMessageView;
use tokio::time::{Instant, timeout};

use super::ShadowError;
use super::compare::{self, Divergence, ReplicaQueue, Versions};
use super::source::Source;
use crate::nats_client::header_block;

/// Maximum messages and bytes per fetch. A server with this much queued is not fetched from.
const MAX_MESSAGES: usize = 512;
const MAX_BYTES: usize = 4 << 20;
/// The timeout for a fetch from one server.
const FETCH_TIMEOUT: Duration = Duration::from_secs(10);
/// The consumers' inactivity threshold, which cleans them up if this process is killed.
const INACTIVE_THRESHOLD: Duration = Duration::from_secs(60);
/// Maximum consumers to create per server. With five replicas, the chance of missing a server is
/// less than one in many thousands.
const ATTEMPTS_PER_SERVER: usize = 20;
/// The time limit for placing consumers. A consumer placed on a dead server never responds.
const PLACEMENT_TIMEOUT: Duration = Duration::from_secs(6);

/// The replicas of a stream, each read from its own server.
pub(super) struct Replicas {
    /// The servers' names, sorted.
    servers: Vec<String>,
    consumers: Vec<PullConsumer>,
    queues: Vec<ReplicaQueue>,
}

impl Replicas {
    /// Places a consumer on each of `servers`, starting at the sequence `from`.
    pub(super) async fn find(
        source: &Source,
        servers: &BTreeSet<String>,
        from: Sequence,
    ) -> Result<Self, ShadowError> {
        let (mut found, begun) = (BTreeMap::new(), Instant::now());
        for _ in 0..servers.len() * ATTEMPTS_PER_SERVER {
            if found.len() == servers.len() || begun.elapsed() > PLACEMENT_TIMEOUT {
                break;
            }
            match source.consumer(consumer(from)).await? {
                Some((server, consumer)) if servers.contains(&server) => {
                    if let Some(second) = found.insert(server, consumer) {
                        source.delete_consumer(&second).await;
                    }
                }
                Some((_, consumer)) => source.delete_consumer(&consumer).await,
                None => {}
            }
        }
        if let Some(server) = servers.iter().find(|name| !found.contains_key(*name)) {
            return Err(ShadowError::Unread(format!("cannot place a consumer on {server}")));
        }
        let queues = found.iter().map(|_| ReplicaQueue::after(from.previous())).collect();
        let (servers, consumers) = found.into_iter().unzip();
        Ok(Self { servers, consumers, queues })
    }

    pub(super) fn servers(&self) -> &[String] {
        &self.servers
    }

    /// Fetches from every server whose queue is not full, and returns the number of messages.
    pub(super) async fn fetch(&mut self) -> Result<usize, ShadowError> {
        let requests = self.servers.iter().zip(&self.consumers).zip(&mut self.queues);
        let has_capacity = |queue: &ReplicaQueue| {
            let (messages, bytes) = queue.waiting();
            messages < MAX_MESSAGES && bytes < MAX_BYTES
        };
        let requests = requests.filter(|(_, queue)| has_capacity(queue));
        let fetches = requests.map(|((server, consumer), queue)| async move {
            let fetched = timeout(FETCH_TIMEOUT, fetch(consumer, queue)).await;
            let fetched = fetched.unwrap_or_else(|_| Err(ShadowError::Unread("timed out".into())));
            fetched.map_err(|why| match why {
                ShadowError::Unread(why) => ShadowError::Unread(format!("{server}: {why}")),
                other => other,
            })
        });
        Ok(try_join_all(fetches).await?.into_iter().sum())
    }

    /// Takes the next sequence that every replica has reached, with each replica's version.
    pub(super) fn next(&mut self) -> Option<(Sequence, Versions)> {
        compare::next(&mut self.queues)
    }

    /// The last sequence that every replica has reached.
    pub(super) fn passed(&self) -> Sequence {
        self.queues.iter().map(ReplicaQueue::reached).min().unwrap_or_default()
    }

    /// The range that some replicas have delivered and the slowest have not.
    pub(super) fn behind(&self) -> Option<Divergence> {
        let passed = self.passed();
        let last =
            self.queues.iter().map(ReplicaQueue::reached).max().filter(|last| *last > passed)?;
        let (mut ahead, mut missing) = (Vec::new(), Vec::new());
        for (server, queue) in self.servers.iter().zip(&self.queues) {
            if queue.reached() == passed { &mut missing } else { &mut ahead }.push(server.clone());
        }
        Some(Divergence { first: passed.next(), last, versions: vec![ahead], missing })
    }

    /// Deletes the consumers.
    pub(super) async fn delete_consumers(&self, source: &Source) {
        for consumer in &self.consumers {
            source.delete_consumer(consumer).await;
        }
    }
}

fn consumer(from: Sequence) -> pull::Config {
    pull::Config {
        description: Some("jetwake shadow".into()),
        deliver_policy: DeliverPolicy::ByStartSequence { start_sequence: from.get().max(1) },
        ack_policy: AckPolicy::None,
        num_replicas: 1,
        memory_storage: true,
        inactive_threshold: INACTIVE_THRESHOLD,
        ..pull::Config::default()
    }
}

async fn fetch(consumer: &PullConsumer, into: &mut ReplicaQueue) -> Result<usize, ShadowError> {
    let some = consumer.fetch().max_messages(MAX_MESSAGES).max_bytes(MAX_BYTES);
    if let Some(count) = take(some, into).await? {
        return Ok(count);
    }
    // The next message exceeds the byte limit, so fetch it alone.
    let one = consumer.fetch().max_messages(1);
    Ok(take(one, into).await?.unwrap_or_default())
}

/// Runs one fetch and returns the number of messages, or `None` if the first message exceeds the
/// byte limit.
async fn take(
    request: pull::FetchBuilder<'_>,
    into: &mut ReplicaQueue,
) -> Result<Option<usize>, ShadowError> {
    let mut messages = request.messages().await.map_err(ShadowError::unread)?;
    let mut count = 0;
    while let Some(message) = messages.next().await {
        match message {
            Ok(message) => {
                let (sequence, record) = record(&message)?;
                into.push(sequence, record);
                count += 1;
            }
            // The next message does not fit in this response.
            Err(why) if why.to_string().contains("MaxBytes") => {
                return Ok((count > 0).then_some(count));
            }
            Err(why) if why.to_string().contains("503") => {
                return Err(ShadowError::Unread("no responders".into()));
            }
            Err(why) => return Err(ShadowError::unread(why)),
        }
    }
    Ok(Some(count))
}

/// Encodes a message, with its sequence and timestamp, in the format of a stream catchup.
fn record(message: &Message) -> Result<(Sequence, Bytes), ShadowError> {
    let info = message.info().map_err(ShadowError::unread)?;
    let header = message.headers.as_ref().map(header_block).unwrap_or_default();
    let sequence = Sequence::new(info.stream_sequence);
    let view = StreamMessageView {
        subject: message.subject.as_bytes(),
        header: &header,
        payload: &message.payload,
        sequence,
        timestamp: i64::try_from(info.published.unix_timestamp_nanos()).unwrap_or_default(),
        ..StreamMessageView::default()
    };
    Ok((sequence, view.to_bytes().map_err(ShadowError::unread)?))
}
