//! The cluster replication of NATS JetStream as a sans-IO library: Raft, stream catchup, consumer
//! state, the meta group and nats-server's wire formats.
//!
//! The crate is a deterministic state machine with no sockets, files, threads or clock. A *driver*
//! supplies those: it passes [`Event`]s to a [`Node`] and performs the [`Command`]s that the node
//! returns.
//!
//! # The contract
//!
//! A driver creates a [`Node`] from a [`Config`], sends [`Event::Opened`] for each group, and then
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
//! A group with one member and an application state machine commits one entry.
//!
//! ```
//! use std::collections::VecDeque;
//!
//! use jetwake::bytes::Bytes;
//! use jetwake::event::Opened;
//! use jetwake::{
//!     Answer, Command, Config, Event, GroupConfig, GroupId, GroupKind, GroupName, Limits, Node,
//!     Request, RequestId, Time, Timers,
//! };
//!
//! /// Handles events and performs commands until the node is idle.
//! fn drive(node: &mut Node, now: &mut Time, mut events: VecDeque<Event>) -> Vec<Answer> {
//!     let mut answers = Vec::new();
//!     loop {
//!         match (events.pop_front(), node.deadline()) {
//!             (Some(event), _) => node.handle(*now, event),
//!             (None, Some((when, _why))) => {
//!                 *now = when; // a real driver sleeps until then, or until the next event
//!                 node.handle(*now, Event::DeadlineReached);
//!             }
//!             (None, None) => return answers,
//!         }
//!         while let Some(command) = node.poll() {
//!             match command {
//!                 // A real driver writes and fsyncs first; many writes may share one fsync.
//!                 Command::Write { id, .. } => events.push_back(Event::Written { through: id }),
//!                 Command::Answer { answer, .. } => answers.push(answer),
//!                 _ => {} // this example has no peers and keeps no state
//!             }
//!         }
//!     }
//! }
//!
//! let group = GroupConfig {
//!     name: GroupName::new("LEDGER")?,
//!     members: vec!["n1".into()],
//!     kind: GroupKind::Plain,
//! };
//! let (limits, timers) = (Limits::default(), Timers::default());
//! let (name, domain, seed) = ("n1".into(), "".into(), 7);
//! let mut node = Node::new(Config { name, domain, seed, limits, timers, groups: vec![group] })?;
//! let (mut now, group) = (Time::ZERO, GroupId(0));
//!
//! let opened = Event::Opened { group, disk: Opened::default() };
//! drive(&mut node, &mut now, VecDeque::from([opened]));
//!
//! let (subject, header, payload) = (Bytes::new(), Bytes::new(), Bytes::from_static(b"paid 5"));
//! let request = Request::Publish { subject, header, payload };
//! let publish = Event::Request { id: RequestId::new(1), group, request };
//! let answers = drive(&mut node, &mut now, VecDeque::from([publish]));
//! assert_eq!(answers, [Answer::Json(Bytes::from_static(b"{\"index\":2}"))]);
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
//! | replicate your own state machine | [`GroupKind::Plain`], [`event::StateMachineEvent`] |
//! | monitor groups and consumers | [`status`], [`consumer`], [`command::Report`] |
//! | parse API requests, validate stream configurations | [`api`] |
//! | encode and decode nats-server's formats | [`wire`] |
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
#[doc(hidden)]
pub mod cluster;
pub mod command;
pub mod config;
pub mod consumer;
pub mod event;
#[cfg(feature = "arbitrary")]
mod generate;
pub mod ids;
mod internal;
pub mod limits;
pub mod machine;
pub mod memory;
pub mod node;
pub mod options;
#[doc(hidden)]
pub mod raft;
pub mod status;
#[doc(hidden)]
pub mod stream;
pub mod subject;
pub mod subject_transform;
pub mod time;
pub mod trace;
mod wake;
pub mod wire;

pub use bytes;

#[doc(no_inline)]
pub use crate::{
    command::{Answer, Command},
    config::{Config, GroupConfig, GroupKind},
    event::{Event, Request},
    ids::{GroupId, GroupName, RequestId},
    limits::{Limits, Timers},
    node::Node,
    options::Options,
    time::Time,
};

#[doc(hidden)]
pub use internal::{budget, context, outbox, pace, random, usage};
