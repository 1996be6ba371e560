//! Runs a node inside your program: replicates your own [`StateMachine`], and publishes to,
//! reads and consumes streams without a socket.
//!
//! ```
//! use jetwake_tokio::embed::Builder;
//! use jetwake_tokio::jetwake::ids::Index;
//! use jetwake_tokio::jetwake::machine::{RestoreError, StateMachine};
//! use jetwake_tokio::settings::RawSettings;
//!
//! struct Total(u64);
//!
//! impl StateMachine for Total {
//!     type Output = u64;
//!
//!     fn apply(&mut self, _: Index, entry: &[u8]) -> u64 {
//!         self.0 += entry.len() as u64;
//!         self.0
//!     }
//!     fn snapshot(&self) -> Vec<u8> {
//!         self.0.to_le_bytes().to_vec()
//!     }
//!     fn restore(&mut self, snapshot: &[u8]) -> Result<(), RestoreError> {
//!         self.0 = u64::from_le_bytes(snapshot.try_into()?);
//!         Ok(())
//!     }
//! }
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let dir = tempfile::tempdir()?;
//! let settings = RawSettings {
//!     name: Some("n1".into()),
//!     listen: Some("127.0.0.1:0".into()),
//!     dir: Some(dir.path().into()),
//!     insecure_plaintext: true,
//!     ..RawSettings::default()
//! };
//! let mut builder = Builder::new(settings.without_streams()?);
//! let total = builder.machine("total", Total(0))?;
//! let server = builder.start().await?;
//! tokio::spawn(server.run(std::future::pending()));
//!
//! total.watch_leader().await?.wait_for(|leader| leader.takes_proposals).await?;
//! assert_eq!(total.propose("abc").await?, 3);
//! assert_eq!(total.read(|total| total.0).await?, 3);
//! # Ok(())
//! # }
//! ```
//!
//! `examples/kv.rs` runs three such nodes as separate processes. For a stream, see
//! [`Server::stream`], and for a consumer [`Server::jetstream`].
//!
//! Handles are cheap to clone and work from any task. Their calls run on the node's event loop,
//! and so do a state machine's methods and the closures that read it, so none of these may block.
//! Dropping a call's future does not cancel the request.

mod consumer;
mod exchange;
mod handle;
mod hub;
mod jetstream;
mod remote;

use std::path::PathBuf;

use jetwake::config::{ConfigError, GroupConfig, GroupKind};
use jetwake::ids::GroupName;
use jetwake::machine::{Adapter, StateMachine};

pub use consumer::{ConsumerHandle, Delivery};
pub(crate) use exchange::serve_only_handles;
pub use handle::{Ack, GroupHandle, HandleError, Leader, MachineHandle, StreamHandle};
pub(crate) use hub::{FIRST_HANDLE_REQUEST, Hub};
pub use jetstream::JetStreamHandle;

use crate::server::{Server, StartError};
use crate::settings::ServerConfig;

/// Assembles a [`Server`] that replicates state machines beside the streams of its settings.
pub struct Builder {
    config: ServerConfig,
    trace: Option<PathBuf>,
    hub: Hub,
}

impl Builder {
    /// Starts from [`Settings`](crate::settings::Settings) or a [`ServerConfig`].
    pub fn new(config: impl Into<ServerConfig>) -> Self {
        Self { config: config.into(), trace: None, hub: Hub::default() }
    }

    /// Adds a group whose initial members are this server and its peers. `machine` must be empty:
    /// the node restores its state from the disk.
    ///
    /// # Errors
    /// [`ConfigError`] if `name` is invalid or taken.
    pub fn machine<M>(&mut self, name: &str, machine: M) -> Result<MachineHandle<M>, ConfigError>
    where
        M: StateMachine<Output: Send> + Send + 'static,
    {
        let settings = &self.config.settings;
        let mut members: Vec<_> = settings.peers.keys().chain([&settings.name]).cloned().collect();
        members.sort();
        self.machine_with_members(name, members, machine)
    }

    /// Like [`machine`](Self::machine), with the names of the initial members. A server that is not
    /// among them waits for [`GroupHandle::add_member`]. Once a group exists, its log decides who
    /// its members are.
    ///
    /// # Errors
    /// [`ConfigError`] if `name` is invalid or taken.
    pub fn machine_with_members<M>(
        &mut self,
        name: &str,
        members: impl IntoIterator<Item: Into<String>>,
        machine: M,
    ) -> Result<MachineHandle<M>, ConfigError>
    where
        M: StateMachine<Output: Send> + Send + 'static,
    {
        let invalid = |why: String| ConfigError { field: format!("machine {name:?}"), why };
        let group = GroupName::new(name).map_err(|error| invalid(error.to_string()))?;
        let settings = &mut self.config.settings;
        let is_stream = |kind: &_| matches!(kind, GroupKind::Stream(stream) if stream.name == name);
        if settings.groups.iter().any(|other| other.name == group || is_stream(&other.kind)) {
            return Err(invalid("this server already has a group of that name".into()));
        }
        let id = (0..).map(jetwake::GroupId).nth(settings.groups.len());
        let id = id.ok_or_else(|| invalid("too many groups".into()))?;
        let members = members.into_iter().map(Into::into).collect();
        settings.groups.push(GroupConfig { name: group, members, kind: GroupKind::Plain });
        Ok(self.hub.host(name, Adapter::new(id, machine, &settings.limits)))
    }

    /// Records the run in a trace file.
    pub fn trace(&mut self, path: impl Into<PathBuf>) -> &mut Self {
        self.trace = Some(path.into());
        self
    }

    /// Starts the server, like [`Server::start_with`]. The handles work once it runs.
    ///
    /// # Errors
    /// [`StartError`] names the field, file or address that prevents the start.
    pub async fn start(self) -> Result<Server, StartError> {
        Server::assemble(&self.config, self.trace.as_deref(), self.hub).await
    }
}
