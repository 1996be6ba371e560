//! The cluster replication of NATS JetStream as a sans-IO library: Raft, stream catchup, consumer
//! state, the meta group and nats-server's wire formats.
//!
//! The crate is a deterministic state machine with no sockets, files, threads or clock. A *driver*
//! supplies those: it passes [`Event`]s to a [`Node`] and performs the [`Command`]s that the node
//! returns.
//!
//! | To | Begin with |
//! |---|---|
//! | encode and decode nats-server's formats | [`wire`] |
//! | replicate a log with Raft, and nothing else | [`replica::Replica`] |
//! | copy a stream to a replica, without Raft | [`catchup::Leader`] and [`catchup::Follower`] |
//! | replicate many state machines on one node | [`Node::start`] with [`GroupKind::Plain`], and a [`machine::Adapter`] |
//! | replicate a stream | [`Node::start`] with [`GroupKind::Stream`] |
//! | run a server | `jetwake_tokio::embed`, or `jetwake_serve` for NATS clients |
//!
//! # The contract
//!
//! A driver calls [`Node::start`] with a [`Config`], sends [`Event::Opened`] for each group, and then
//! repeats three calls:
//!
//! 1. [`Node::handle`] takes one [`Event`]: a message arrived, a write is on disk, a client sent a
//!    [`Request`].
//! 2. [`Node::poll`] returns the next [`Command`]: send, write, read, respond. Call it until it
//!    returns `None`. Handling all ready events before polling gives larger batches, but is never
//!    required.
//! 3. [`Node::deadline`] returns when to send [`Event::DeadlineReached`], and why.
//!
//! All other methods, such as [`Node::status`] and [`Node::health`], are read-only.
//!
//! # Guarantees
//!
//! * **Determinism.** Time is an argument and randomness comes from a seed, so the same events
//!   produce the same commands, byte for byte.
//! * **Durability.** The completion of an fsync is an event. The node emits a vote or an
//!   acknowledgement only after [`Event::Written`] has reported the write that it depends on.
//! * **No panic on input.** A panic is a bug in this crate.
//! * **Limited memory.** [`Limits`] holds the configurable limits of a node, and
//!   [`MetaConfig`](config::MetaConfig) those on placement and consumers. A few internal limits
//!   are constants.
//!
//! # Example
//!
//! A node has a plain group with an application's state machine, and a stream. It is the only member of
//! both, and keeps them on a [`MemoryDisk`](memory::MemoryDisk). `docs/embedding.md` continues from here.
//!
//! ```
//! use jetwake::command::Success;
//! use jetwake::ids::{ByteCount, Index};
//! use jetwake::machine::{Adapter, Reply, RestoreError, StateMachine};
//! use jetwake::memory::MemoryDisk;
//! use jetwake::wire::StreamConfig;
//! use jetwake::{
//!     Command, Config, Event, GroupConfig, GroupId, GroupKind, GroupName, Limits, Node, Request,
//!     RequestId, Setup, Time, Timers,
//! };
//!
//! /// Runs a node until it waits for a message, a request or its deadline. Returns the commands that
//! /// remain for the driver: messages and subscriptions, responses to clients, and reports.
//! fn drive<M: StateMachine>(
//!     node: &mut Node,
//!     now: Time,
//!     disk: &mut MemoryDisk,
//!     machines: &mut [Adapter<M>], // one for each plain group
//! ) -> Vec<Command> {
//!     let mut rest = Vec::new();
//!     loop {
//!         while let Some(event) = disk.poll().or_else(|| machines.iter_mut().find_map(Adapter::poll)) {
//!             node.handle(now, event);
//!         }
//!         let Some(command) = node.poll() else { return rest };
//!         // Each performs its own commands, and hands back all others.
//!         let mut command = disk.perform(command);
//!         for machine in &mut *machines {
//!             command = command.and_then(|command| machine.perform(command));
//!         }
//!         rest.extend(command);
//!     }
//! }
//!
//! /// The application's state: a text, to which each entry is appended.
//! struct Text(Vec<u8>);
//!
//! impl StateMachine for Text {
//!     type Output = usize;
//!     fn apply(&mut self, _: Index, entry: &[u8]) -> usize {
//!         self.0.extend(entry);
//!         self.0.len()
//!     }
//!     fn snapshot(&self) -> Vec<u8> {
//!         self.0.clone()
//!     }
//!     fn restore(&mut self, snapshot: &[u8]) -> Result<(), RestoreError> {
//!         self.0 = snapshot.into();
//!         Ok(())
//!     }
//! }
//!
//! let group = |name, kind| GroupConfig { name, members: vec!["n1".into()], kind };
//! let orders = GroupKind::Stream(StreamConfig::new("ORDERS", ["orders.>".into()]));
//! let groups =
//!     vec![group(GroupName::new("TEXT")?, GroupKind::Plain), group(GroupName::new("S")?, orders)];
//! let (text, stream) = (GroupId(0), GroupId(1)); // their positions in `groups`
//! let (limits, timers) = (Limits::default(), Timers::default());
//! let config = Config { name: "n1".into(), domain: "".into(), seed: 7, limits, timers, groups };
//!
//! let mut machines = [Adapter::new(text, Text(Vec::new()), &config.limits)];
//! let mut disk = MemoryDisk::new();
//! disk.start(&config); // queues `Event::Generations`, and `Event::Opened` for each group
//! let mut now = Time::ZERO;
//! let mut node = Node::start(now, config, &Setup::default())?;
//! node.handle(now, machines[0].started(ByteCount::new(4 << 20)));
//! drive(&mut node, now, &mut disk, &mut machines);
//! while ![text, stream].iter().all(|group| node.leadership(*group).unwrap().takes_proposals) {
//!     // A real driver sleeps until then, or until a message or a request arrives.
//!     (now, _) = node.deadline().expect("an election is due");
//!     node.handle(now, Event::DeadlineReached);
//!     drive(&mut node, now, &mut disk, &mut machines);
//! }
//!
//! node.handle(now, machines[0].propose(RequestId::new(1), "paid 5"));
//! let (subject, header, payload) = ("orders.new".into(), "".into(), "two blue ones".into());
//! let request = Request::Publish { subject, header, payload };
//! node.handle(now, Event::Submit { id: RequestId::new(2), group: stream, request });
//! let rest = drive(&mut node, now, &mut disk, &mut machines);
//!
//! assert!(matches!(machines[0].poll_reply(), Some((_, Ok(Reply::Applied { output: 6, .. })))));
//! let stored = |it| matches!(it, Command::Outcome { outcome: Ok(Success::Stored { .. }), .. });
//! assert!(rest.into_iter().any(stored));
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! # The path of a publish
//!
//! A client's message arrives as [`Event::Request`]. The stream's leader validates it, assigns its
//! sequence and queues it. When the driver polls, the queued proposals become one log record, which
//! goes to disk by [`Command::Write`] and to the followers by [`Command::Send`]. [`Event::Written`]
//! and the followers' acknowledgements advance the commit index. The leader then applies the record
//! to the stream ([`Command::Store`]) and acknowledges the publish with [`Command::Answer`].
//!
//! # Terms
//!
//! * A *group* is one Raft group. A node is a member of any number of groups.
//! * A *record* is one entry of a group's Raft log: a NATS append entry, which holds a batch of
//!   *entries*.
//! * A *store* holds a stream's messages, separately from its log.
//! * A *plain group* has an application state machine, which the driver runs. The state machines of
//!   streams, consumers and the meta group are in this crate.
//! * An *impaired* member may have lost votes or acknowledged records. It does not vote or count
//!   towards a quorum until it has recovered from the other members.
//!
//! # Features
//!
//! `arbitrary` implements `arbitrary::Arbitrary` for [`Event`], [`Command`] and the types of
//! [`wire`], for fuzzing a driver or a state machine. It needs `std`.
//!
//! # Where to find things
//!
//! | To | See |
//! |---|---|
//! | configure a node | [`config`], [`limits`], [`options`] |
//! | write a driver | [`node`], [`event`], [`command`], [`ids`], [`time`] |
//! | keep groups in memory, or test power cuts | [`memory`] |
//! | monitor groups and consumers | [`status`], [`consumer`], [`command::Report`] |
//! | parse API requests, validate stream configurations | [`api`] |
//! | match and transform subjects | [`subject`], [`subject_transform`] |
//! | record and replay a node's events | [`trace`] |
#![no_std]
#![forbid(unsafe_code)]
#![deny(missing_docs)]

extern crate alloc;
#[cfg(test)]
extern crate std;

pub mod api;
#[cfg(feature = "canaries")]
pub mod canary;
#[cfg(not(feature = "canaries"))]
mod canary;
pub mod catchup;
mod cluster;
pub mod command;
pub mod config;
pub mod consumer;
mod coordinator;
mod declared_restore;
pub mod event;
mod exchange;
#[cfg(feature = "arbitrary")]
mod generate;
mod groups;
pub mod ids;
mod internal;
#[doc(hidden)]
pub mod internals;
mod jetstream;
pub mod ledger;
pub mod limits;
pub mod machine;
pub mod memory;
pub mod node;
pub mod options;
mod pool;
mod raft;
mod recovery;
mod relay;
pub mod replica;
mod setup;
mod shard;
pub mod status;
mod stream;
pub mod subject;
pub mod subject_transform;
pub mod time;
pub mod trace;
mod wake;
pub mod wire;

pub use bytes;
pub use declared_restore::DeclaredRestore;

#[doc(no_inline)]
pub use crate::{
    command::{Answer, Command},
    config::{Config, GroupConfig, GroupKind},
    event::{Event, Request},
    ids::{GroupId, GroupName, RequestId},
    limits::{Limits, Timers},
    node::{Node, Setup},
    options::{DiskFeatures, Options},
    time::Time,
};
