//! The stream as its cluster tells of it: whether it is the one that was meant, and who keeps it.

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

/// How long an answer of JetStream's API may take.
const API_TIMEOUT: Duration = Duration::from_secs(3);
/// Silence after which a server counts as away: one that is well is heard every second.
const MAX_INACTIVE: Duration = Duration::from_secs(5);
/// Records by which a server may be behind the stream's leader: one with more is catching up.
const MAX_LAG: u64 = 1_000;

/// The stream that is followed.
pub(super) struct Source {
    context: Context,
    stream: Stream,
    /// The name of the server that we are connected to: one without a cluster names nobody.
    connected: String,
    /// Names of the consumers that were made, and not deleted.
    consumers: Mutex<BTreeSet<String>>,
}

impl Source {
    /// Finds the stream, and refuses one that reading would change.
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

    /// When the stream was made, in nanoseconds since 1970: another one of its name has another time.
    pub(super) fn created(&self) -> i64 {
        created(self.stream.cached_info())
    }

    /// The last sequence that it had when it was found.
    pub(super) fn last(&self) -> Sequence {
        Sequence::new(self.stream.cached_info().state.last_sequence)
    }

    /// Makes a consumer, to read with; says on which server it is.
    ///
    /// # Errors
    /// None instead of one if nobody answers.
    pub(super) async fn consumer(
        &self,
        config: pull::Config,
    ) -> Result<Option<(String, PullConsumer)>, ShadowError> {
        let consumer = match self.stream.create_consumer(config).await {
            Ok(consumer) => consumer,
            // It was to be on a server that has just died.
            Err(why) if why.kind() == ConsumerErrorKind::TimedOut => return Ok(None),
            Err(why) => return Err(ShadowError::unread(why)),
        };
        let info = consumer.cached_info();
        self.names().insert(info.name.clone());
        Ok(self.leader(info.cluster.as_ref()).map(|server| (server, consumer)))
    }

    /// Lets the servers forget a consumer.
    pub(super) async fn delete_consumer(&self, consumer: &PullConsumer) {
        let name = &consumer.cached_info().name;
        self.names().remove(name);
        // They forget it by themselves after a while.
        let _ = self.stream.delete_consumer(name).await;
    }

    /// Lets the servers forget all consumers that were made.
    pub(super) async fn delete_consumers(&self) {
        let names = std::mem::take(&mut *self.names());
        let _ = join_all(names.iter().map(|name| self.stream.delete_consumer(name))).await;
    }

    fn names(&self) -> MutexGuard<'_, BTreeSet<String>> {
        self.consumers.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The server that leads, by what a stream or a consumer tells of its cluster.
    fn leader(&self, cluster: Option<&ClusterInfo>) -> Option<String> {
        cluster.map_or_else(|| Some(self.connected.clone()), |cluster| cluster.leader.clone())
    }

    /// The servers that keep the stream now.
    ///
    /// # Errors
    /// [`ShadowError::NoStream`] also if another one has its name now.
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

/// The servers that keep a stream, by their names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Members {
    /// Those that can be read.
    pub(super) available: BTreeSet<String>,
    /// Those that are silent, or are catching up.
    pub(super) away: BTreeSet<String>,
}

fn is_available(replica: &PeerInfo) -> bool {
    let follows = replica.current || replica.lag.is_none_or(|lag| lag < MAX_LAG);
    !replica.offline && replica.active < MAX_INACTIVE && follows
}

fn created(info: &Info) -> i64 {
    i64::try_from(info.created.unix_timestamp_nanos()).unwrap_or_default()
}

/// Why there is no answer of a stream, in the words of who asked for it.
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
