//! Raft on its own: a [`Replica`] is one member of one group, with its recovery.
//!
//! A node runs each of its groups through the same code. The messages and the stored records are
//! nats-server's. `examples/replicas.rs` connects three replicas.
//!
//! # The contract
//!
//! A replica does no I/O, reads no clock, and knows no state machine. A driver calls [`Replica::start`]
//! with what its storage has, and then repeats three calls, with a time that never decreases:
//!
//! 1. [`poll`](Replica::poll) returns the next [`Output`]. Call it until it returns `None`. Handling
//!    several inputs before that gives larger batches.
//! 2. [`deadline`](Replica::deadline) returns when to send [`Input::DeadlineReached`].
//! 3. [`handle`](Replica::handle) takes one [`Input`].
//!
//! | Output | The driver | Input |
//! |---|---|---|
//! | `Send` | sends the message, which may be lost, duplicated or overtaken | `Received`, on the peer |
//! | `Subscribe`, `Unsubscribe` | selects messages, unless it passes on all | |
//! | `Write` | changes the storage, in order, and syncs it | `Written` or `WriteFailed` |
//! | `Load`, `LoadSnapshot` | reads the storage, with all earlier writes | `Loaded`, `SnapshotLoaded` or `LoadFailed` |
//! | `Apply`, `Restore` | changes the state machine, in order | |
//! | `SnapshotWanted` | saves the state machine, so that the log can shrink | `Snapshot` |
//! | `Outcome` | responds to the client that asked | follows `Propose`, `Read` or a change of members |
//! | `SetAside` | moves the stored data away, and empties the state machine | |
//! | `Report` | logs it | |
//!
//! [`MemoryStorage`] performs the storage's outputs for tests, and shows what a durable one must do.
//!
//! # Guarantees
//!
//! * No vote or acknowledgement leaves before [`Input::Written`] has reported what it promises. The driver
//!   need not hold any message back.
//! * An applied entry is on the disks of a quorum. All replicas apply the same entries in the same order.
//! * A replica whose storage is empty or damaged neither votes nor acknowledges until it has recovered.
//! * A group that cannot elect a leader says [`Report::Stuck`](crate::command::Report::Stuck). It gives up
//!   a committed entry only after [`Input::Rescue`] or [`Input::Keep`].
//! * The same seed and inputs produce the same outputs, and no input causes a panic.
//!
//! Only a [`Node`](crate::Node) notices storage that was restored from an older copy. Give a replica
//! empty storage instead.
//!
//! # Example
//!
//! ```
//! use jetwake::ids::{GroupName, PeerId, RequestId};
//! use jetwake::replica::{Config, Input, MemoryStorage, Output, Replica};
//! use jetwake::time::Time;
//!
//! let me = PeerId::from_name("a");
//! let (mut now, mut storage) = (Time::ZERO, MemoryStorage::default());
//! let config = Config::new(GroupName::new("LOG")?, me, &[me], 7);
//! let mut replica = Replica::start(now, config, storage.open())?;
//! let (mut applied, mut entry) = (Vec::new(), Some("paid 5".into()));
//! while applied.is_empty() {
//!     if let Some(output) = replica.poll() {
//!         if let Some(Output::Apply { entries, .. }) = storage.perform(output) {
//!             applied.extend(entries);
//!         }
//!     } else if let Some(input) = storage.poll().or_else(|| storage.sync()) {
//!         replica.handle(now, input);
//!     } else if let Some(entry) = entry.take_if(|_| replica.leads()) {
//!         replica.handle(now, Input::Propose { id: RequestId::new(1), entry });
//!     } else {
//!         now = replica.deadline().expect("an election is due");
//!         replica.handle(now, Input::DeadlineReached);
//!     }
//! }
//! assert_eq!(applied, ["paid 5"]);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

// `member` owns Raft and its recovery, for a node and for a `Replica`. It takes `inputs`, and returns
// `actions`. Its steps are in `opening`, `census` (with `describe` and `encounters`), `divergence`,
// `rollback`, `alone` and `halted`. `standalone` lends a member what a node otherwise does, and speaks
// the public `interface`, with `requests` and `applier` as its parts.
mod actions;
mod alone;
mod applier;
mod census;
mod describe;
mod divergence;
mod encounters;
mod halted;
mod inputs;
mod interface;
mod member;
mod opening;
mod requests;
mod rollback;
mod standalone;
mod storage;

pub(crate) use self::actions::Action;
pub(crate) use self::census::Census;
pub(crate) use self::encounters::{Reaction, Response, send};
pub(crate) use self::inputs::{Machine, StreamView, Surroundings};
pub use self::interface::{Config, Input, Output, Refusal};
pub(crate) use self::member::Member;
pub(crate) use self::opening::{Opening, Successor};
pub use self::standalone::Replica;
pub use self::storage::MemoryStorage;
