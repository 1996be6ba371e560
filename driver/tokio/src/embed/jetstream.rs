//! The handle that creates and deletes streams and consumers.

use std::ops::Deref;

use jetwake::event::{Address, Request};
use jetwake::wire::{ConsumerConfig, StreamConfig};

use super::{ConsumerHandle, GroupHandle, HandleError, StreamHandle};

/// This node's member of the meta group, from [`Server::jetstream`](crate::server::Server::jetstream).
///
/// Any server creates and deletes. A change returns once it is committed and this server knows that,
/// which are two [calls](GroupHandle). Creating again with the same
/// configuration succeeds. Every call can fail with a [`HandleError`].
///
/// ```
/// use jetwake_tokio::jetwake::wire::{AckPolicy, ConsumerConfig, StreamConfig};
/// use jetwake_tokio::server::Server;
/// use jetwake_tokio::settings::{JetStream, ServerConfig};
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let dir = tempfile::tempdir()?;
/// let mut config = ServerConfig::new("n1", "127.0.0.1:0", dir.path());
/// config.insecure_plaintext = true;
/// config.jetstream = Some(JetStream::default());
/// let server = Server::start_with(&config, None).await?;
/// let jetstream = server.jetstream();
/// tokio::spawn(server.run(std::future::pending()));
///
/// let jobs = jetstream.create_stream(&StreamConfig::new("JOBS", ["jobs.>".into()])).await?;
/// jobs.publish("jobs.resize", "cat.png").await?;
///
/// let config = ConsumerConfig {
///     durable_name: "worker".into(),
///     ack_policy: AckPolicy::Explicit,
///     ..ConsumerConfig::default()
/// };
/// let worker = jetstream.create_consumer("JOBS", &config).await?;
/// let delivery = worker.receive().await?;
/// assert_eq!(delivery.message.payload, "cat.png");
/// worker.ack(&delivery).await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct JetStreamHandle(pub(crate) GroupHandle);

impl JetStreamHandle {
    /// Returns the handle of a stream, which need not exist yet.
    pub fn stream(&self, name: &str) -> StreamHandle {
        StreamHandle(self.0.sibling(super::hub::address(name)))
    }

    /// Returns the handle of a pull consumer, which need not exist yet.
    pub fn consumer(&self, stream: &str, name: &str) -> ConsumerHandle {
        ConsumerHandle(self.0.sibling(Address::Consumer(stream.into(), name.into())))
    }

    /// Creates a stream.
    pub async fn create_stream(&self, config: &StreamConfig) -> Result<StreamHandle, HandleError> {
        self.change(Request::create_stream(config)).await?;
        Ok(self.stream(&config.name))
    }

    /// Creates or updates a consumer of a stream that was created at run time. The configuration
    /// needs a `durable_name` or a `name`. Without an `ack_policy`, nothing is redelivered.
    pub async fn create_consumer(
        &self,
        stream: &str,
        config: &ConsumerConfig,
    ) -> Result<ConsumerHandle, HandleError> {
        let name = if config.name.is_empty() { &config.durable_name } else { &config.name };
        if name.is_empty() {
            return Err(HandleError::bad_request("the consumer needs a durable_name or a name"));
        }
        self.change(Request::create_consumer(stream, config)).await?;
        Ok(self.consumer(stream, name))
    }

    /// Deletes a stream with its messages and consumers.
    pub async fn delete_stream(&self, name: &str) -> Result<(), HandleError> {
        self.change(Request::delete_stream(name)).await
    }

    /// Deletes a consumer.
    pub async fn delete_consumer(&self, stream: &str, name: &str) -> Result<(), HandleError> {
        self.change(Request::delete_consumer(stream, name)).await
    }
}

impl Deref for JetStreamHandle {
    type Target = GroupHandle;

    fn deref(&self) -> &GroupHandle {
        &self.0
    }
}
