//! Runs a node inside your program: replicates your own [`StateMachine`](jetwake::machine::StateMachine), and publishes to,
//! reads and consumes streams without a socket.
//!
//! ```
//! use jetwake_tokio::embed::Builder;
//! use jetwake_tokio::jetwake::ids::Index;
//! use jetwake_tokio::jetwake::machine::{RestoreError, StateMachine};
//! use jetwake_tokio::settings::ServerConfig;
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
//! let mut config = ServerConfig::new("n1", "127.0.0.1:0", dir.path());
//! config.insecure_plaintext = true;
//! let mut builder = Builder::new(config);
//! let total = builder.machine("total", Total(0))?;
//! let server = builder.start().await?;
//! tokio::spawn(server.run(std::future::pending()));
//!
//! assert_eq!(total.propose("abc").await?, 3);
//! assert_eq!(total.read(|total| total.0).await?, 3);
//! # Ok(())
//! # }
//! ```
//!
//! | to | see |
//! |---|---|
//! | run three such nodes as processes | `examples/kv.rs` |
//! | create groups at run time, with client sessions | [`Builder::kind`], [`MachineHandle::propose_once`], `examples/ledger` |
//! | keep the state in a database | [`Builder::machine_on_thread`], `examples/archive.rs` |
//! | apply each request once in a database, from any server | [`Groups::group`], `examples/locks` |
//! | add servers and learners | [`Builder::cluster`], [`GroupHandle::learn`] |
//! | bring your own transport or storage | [`Builder::network`], [`Builder::start_with_storage`] |
//! | use streams and consumers | [`Server::stream`](crate::server::Server::stream), [`JetStreamHandle`] |
//!
//! Handles are cheap to clone and work from any task. A closure that reads a state machine runs where
//! the state machine does, so on the event loop it must not block. Dropping a call's future does not
//! cancel the request.

mod builder;
mod cluster;
mod consumer;
mod groups;
mod handle;
mod host;
mod hub;
mod jetstream;
mod machine;
mod machines;
mod network;
mod remote;
mod waiters;
mod watchers;

pub use builder::Builder;
pub use cluster::ClusterHandle;
pub(crate) use cluster::DIRECTORY_GROUP;
pub use consumer::{ConsumerHandle, Delivery};
pub use groups::Groups;
pub use handle::{Ack, GroupHandle, GroupStatus, HandleError, Leader, StreamHandle};
pub use host::Replica;
pub(crate) use hub::Hub;
pub use jetstream::JetStreamHandle;
#[doc(no_inline)]
pub use jetwake::event::GroupPlacement;
pub use machine::MachineHandle;
pub use network::{Network, NetworkInput};
pub(crate) use waiters::FIRST_HANDLE_REQUEST;

#[doc(inline)]
pub use crate::server::StorageServer;
