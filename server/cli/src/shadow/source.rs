//! Access to the stream through the JetStream API: its identity, its servers and its consumers.

use std::collections::BTreeSet;
use std::error::Error;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use async_nats::Client;
use async_nats::jetstream::ErrorCode;
use async_nats::jetstream::consumer::{PullConsumer, pull};
use async_nats::jetstream::context::{
    Context, ContextBuilder, GetStreamError, GetStreamErrorKind, RequestError, RequestErrorKind,
};
use async_nats::jetstream::stream::{
    ClusterInfo, ConsumerErrorKind, Info, PeerInfo, RetentionPolicy, Stream,
};
use futures_util::future::join_all;
use jetwake::ids::Sequence;

use super::ShadowError;

/// The timeout for a JetStream API request.
const API_TIMEOUT: Duration = Duration::from_secs(3);
/// A server that is inactive for this long is unavailable. A healthy one responds every second.
const MAX_INACTIVE: Duration = Duration::from_secs(5);
/// A server that lags the stream's leader by this many records counts as catching up.
const MAX_LAG: u64 = 1_000;

/// The stream that is being compared.
pub(super) struct Source {
    context: Context,
    stream: Stream,
    /// The name of the connected server. A standalone server's responses do not name it.
    connected: String,
    /// The names of the consumers that were created and are not deleted yet.
    consumers: Mutex<BTreeSet<String>>,
}

impl Source {
    /// Looks up the stream, and rejects it if reading would remove its messages.
    pub(super) async fn find(client: Client, name: &str) -> Result<Self, ShadowError> {
        let connected = client.server_info().server_name;
        let context = ContextBuilder::new().timeout(API_TIMEOUT).build(client);
        let stream = context.get_stream(name).await.map_err(|why| lookup_error(name, &why))?;
        match stream.cached_info().config.retention {
            RetentionPolicy::Limits => {
                Ok(Self { context, stream, connected, consumers: Mutex::default() })
            }
            _ => Err(ShadowError::Consumed(name.to_owned())),
        }
    }

    pub(super) fn name(&self) -> &str {
        &self.stream.cached_info().config.name
    }

    /// The creation time in nanoseconds since 1970, which distinguishes streams of the same name.
    pub(super) fn created(&self) -> i64 {
        created(self.stream.cached_info())
    }

    /// The stream's last sequence at the time of the lookup.
    pub(super) fn last(&self) -> Sequence {
        Sequence::new(self.stream.cached_info().state.last_sequence)
    }

    /// Creates a consumer and returns it with the name of its server, or `None` on a timeout.
    ///
    /// # Errors
    /// [`ShadowError::Unread`] if the request fails for another reason.
    pub(super) async fn consumer(
        &self,
        config: pull::Config,
    ) -> Result<Option<(String, PullConsumer)>, ShadowError> {
        let consumer = match self.stream.create_consumer(config).await {
            Ok(consumer) => consumer,
            // The consumer was placed on a server that has just died.
            Err(why) if why.kind() == ConsumerErrorKind::TimedOut => return Ok(None),
            Err(why) => return Err(ShadowError::unread(why)),
        };
        let info = consumer.cached_info();
        self.names().insert(info.name.clone());
        Ok(self.leader(info.cluster.as_ref()).map(|server| (server, consumer)))
    }

    /// Deletes a consumer.
    pub(super) async fn delete_consumer(&self, consumer: &PullConsumer) {
        let name = &consumer.cached_info().name;
        self.names().remove(name);
        // If this fails, the inactivity threshold removes the consumer later.
        let _ = self.stream.delete_consumer(name).await;
    }

    /// Deletes all consumers that this process created.
    pub(super) async fn delete_consumers(&self) {
        let names = std::mem::take(&mut *self.names());
        let _ = join_all(names.iter().map(|name| self.stream.delete_consumer(name))).await;
    }

    fn names(&self) -> MutexGuard<'_, BTreeSet<String>> {
        self.consumers.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The leader according to the cluster info of a stream or consumer.
    fn leader(&self, cluster: Option<&ClusterInfo>) -> Option<String> {
        cluster.map_or_else(|| Some(self.connected.clone()), |cluster| cluster.leader.clone())
    }

    /// The servers that currently have a replica of the stream.
    ///
    /// # Errors
    /// [`ShadowError::NoStream`], also if the stream was deleted and created again.
    pub(super) async fn members(&self) -> Result<Members, ShadowError> {
        let found = self.context.get_stream(self.name()).await;
        let found = found.map_err(|why| lookup_error(self.name(), &why))?;
        let info = found.cached_info();
        if created(info) != self.created() {
            return Err(ShadowError::NoStream(self.name().to_owned()));
        }
        let no_leader = || ShadowError::Unread("it has no leader".into());
        let leader = self.leader(info.cluster.as_ref()).ok_or_else(no_leader)?;
        let mut members = Members { available: BTreeSet::from([leader]), away: BTreeSet::new() };
        for replica in info.cluster.iter().flat_map(|cluster| &cluster.replicas) {
            let into =
                if is_available(replica) { &mut members.available } else { &mut members.away };
            into.insert(replica.name.clone());
        }
        Ok(members)
    }
}

/// The names of the servers that have a replica of a stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Members {
    /// The servers that can be read.
    pub(super) available: BTreeSet<String>,
    /// The servers that are unreachable or catching up.
    pub(super) away: BTreeSet<String>,
}

fn is_available(replica: &PeerInfo) -> bool {
    let follows = replica.current || replica.lag.is_none_or(|lag| lag < MAX_LAG);
    !replica.offline && replica.active < MAX_INACTIVE && follows
}

fn created(info: &Info) -> i64 {
    i64::try_from(info.created.unix_timestamp_nanos()).unwrap_or_default()
}

/// Converts the error of a stream lookup.
fn lookup_error(stream: &str, why: &GetStreamError) -> ShadowError {
    let request = why.source().and_then(|source| source.downcast_ref::<RequestError>());
    match why.kind() {
        GetStreamErrorKind::JetStream(error) => match error.error_code() {
            ErrorCode::STREAM_NOT_FOUND => ShadowError::NoStream(stream.to_owned()),
            ErrorCode::JETSTREAM_NOT_ENABLED | ErrorCode::JETSTREAM_NOT_ENABLED_FOR_ACCOUNT => {
                ShadowError::NoJetStream
            }
            _ => ShadowError::unread(error),
        },
        _ if request.is_some_and(|why| why.kind() == RequestErrorKind::NoResponders) => {
            ShadowError::NoJetStream
        }
        _ => ShadowError::unread(why),
    }
}
