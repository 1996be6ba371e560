//! Client requests.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::Routed;
use crate::ids::{ByteCount, PeerId, Sequence};
use crate::wire::{ConsumerConfig, StreamConfig};

/// A client's request to a group, on the node that the client is connected to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Request {
    /// Stores a message. The response is a PubAck in nats-server's JSON format, sent once a quorum
    /// has the message on disk. Leader only.
    ///
    /// In a plain group, the payload alone becomes an entry, and the response is `{"index":n}`.
    Publish {
        /// The subject. It must match one of the stream's subjects.
        subject: Bytes,
        /// NATS header block, `NATS/1.0\r\n…\r\n\r\n`, or empty.
        header: Bytes,
        /// The body.
        payload: Bytes,
    },
    /// Reads a range of messages from this replica, which may lag or be ahead of other replicas.
    Read {
        /// The first sequence.
        first: Sequence,
        /// Maximum number of messages.
        max_messages: usize,
        /// Maximum bytes. The first message is returned even if it is larger.
        bytes: ByteCount,
    },
    /// Deletes one message. Leader only.
    Delete {
        /// The message's sequence.
        sequence: Sequence,
        /// Whether nats-server replicas may leave the message's bytes on disk instead of
        /// overwriting them.
        no_erase: bool,
    },
    /// Removes the oldest messages. Leader only.
    Purge {
        /// Removes only messages whose subject matches; empty matches all.
        filter: Bytes,
        /// Removes only messages before this sequence; zero means no such limit.
        before: Sequence,
        /// The number of newest messages to keep.
        keep: u64,
    },
    /// Describes the group and its stream or consumer, as this replica sees them.
    Info,
    /// Takes a snapshot now and compacts the log.
    Snapshot,
    /// Makes the leader step down.
    StepDown {
        /// The peer to transfer leadership to, if any.
        to: Option<PeerId>,
    },
    /// Adds a member. The leader catches the peer up and then counts it towards the quorum. The
    /// response is sent once the change is committed. Leader only.
    AddPeer {
        /// The peer. Its node must be waiting to be added, or be a former member.
        peer: PeerId,
    },
    /// Removes a member, even one that is down. The response is sent once the change is committed.
    /// A follower forwards the request to the leader.
    RemovePeer {
        /// The peer. A leader that is to be removed first transfers its leadership.
        peer: PeerId,
    },
    /// Forwards an entry of a plain group or of the meta group to the leader. The response is
    /// immediate and does not mean that the entry will be committed.
    Forward {
        /// The entry.
        payload: Bytes,
    },
    /// Starts an election now, unless this member has a live leader.
    Campaign,
    /// Turns observer mode on or off. An observer follows and votes, but never campaigns. A leader
    /// first transfers its leadership. The mode does not survive a restart.
    Observe {
        /// Whether to be an observer.
        observer: bool,
    },
    /// A JetStream API request for streams or consumers: create, update, delete, info, names or
    /// list. Meta leader only.
    ///
    /// The response to a change is sent once the meta group has committed it. The members of a new
    /// stream or consumer start only then.
    Api {
        /// nats-server's client information as JSON, which determines the account and the cluster.
        /// May be empty.
        client: Bytes,
        /// The subject, such as `$JS.API.STREAM.CREATE.ORDERS`.
        subject: Bytes,
        /// The request in nats-server's JSON format, or empty.
        payload: Bytes,
    },
    /// A consumer action from the delivery layer. Consumer leader only. The response is sent once
    /// the action is committed, or immediately if it changes nothing.
    ///
    /// The response to a delivery is `{"consumer_seq":n,"stream_seq":m,"deliveries":k}`. It has
    /// `"exceeded":true` if the message has already exhausted its deliveries and must not be sent.
    Consumer(ConsumerAction),
    /// Reads the newest message that matches a filter from this replica, which may lag or be ahead
    /// of other replicas. The response has one message, or none.
    ReadLast {
        /// The subject filter, with wildcards; empty matches all.
        filter: Bytes,
    },
    /// Stores a message that the caller sourced from another stream. Like
    /// [`Publish`](Self::Publish), but accepts any subject and stores the message as the origin
    /// did. The header names the origin (`Nats-Stream-Source`), and has no fields that begin with
    /// `Nats-Expected-` or `Nats-Batch-`.
    Source {
        /// The subject.
        subject: Bytes,
        /// NATS header block.
        header: Bytes,
        /// The body.
        payload: Bytes,
    },
    /// Appends an entry to the log of a plain group. Leader only. The outcome is
    /// [`Success::Committed`](crate::command::Success::Committed), or `{"index":n}` as JSON.
    Propose {
        /// The entry, which every member's state machine receives unchanged.
        entry: Bytes,
    },
    /// A read that sees every change that was committed before the request arrived. Leader only.
    /// It costs one round trip to a quorum, which concurrent reads share, and no write.
    Linearizable(Query),
    /// A request that followers and learners take too.
    Routed(Routed),
    /// Makes this node a learner of a configured plain group, whenever it is not a member: the leader
    /// sends it the log, and it neither votes nor counts towards a quorum.
    /// [`AddPeer`](Self::AddPeer) promotes it. Send it again after a restart.
    Learn,
    /// Lists the groups of the whole cluster that cannot elect a leader or have a conflict, as JSON, with
    /// the state of each replica. Any open group of any node takes it, with
    /// [`DiskFeatures::sets_aside`](crate::DiskFeatures::sets_aside).
    Rescue {
        /// Whether each listed group then continues from its best survivor, which may lose
        /// acknowledged changes. In a conflict, that is the history which serves. The response does not
        /// wait for that.
        confirm: bool,
        /// Restricts the list to the meta group and this group, with its consumers if it is a stream.
        group: Option<String>,
    },
    /// Like [`Propose`](Self::Propose), for entries that share one record and one outcome:
    /// [`Success::CommittedBatch`](crate::command::Success::CommittedBatch).
    ProposeBatch {
        /// From one to [`Limits::append_entry_entries`](crate::limits::Limits::append_entry_entries)
        /// entries. Together they must fit into a message between peers.
        entries: Vec<Bytes>,
    },
    /// Like a confirmed [`Rescue`](Self::Rescue), but each listed group continues from this server's
    /// replica. In a [conflict](crate::command::Report::Conflict), the replicas that serve stop first, and
    /// set their data aside.
    RescueFrom {
        /// The server's name.
        server: String,
        /// As in `Rescue`.
        group: Option<String>,
    },
}

/// Requests to the meta group. Each is an [`Api`](Self::Api) request in the global account.
impl Request {
    /// Creates a stream. Repeating the request is no error.
    pub fn create_stream(config: &StreamConfig) -> Self {
        Self::api(&format!("STREAM.CREATE.{}", config.name), json!(config).to_string())
    }

    /// Replaces the configuration of a stream.
    pub fn update_stream(config: &StreamConfig) -> Self {
        Self::api(&format!("STREAM.UPDATE.{}", config.name), json!(config).to_string())
    }

    /// Deletes a stream with its messages and consumers.
    pub fn delete_stream(name: &str) -> Self {
        Self::api(&format!("STREAM.DELETE.{name}"), String::new())
    }

    /// Creates or updates a consumer. The configuration needs a `durable_name` or a `name`.
    pub fn create_consumer(stream: &str, config: &ConsumerConfig) -> Self {
        let name = if config.name.is_empty() { &config.durable_name } else { &config.name };
        let request = json!({ "stream_name": stream, "config": config }).to_string();
        Self::api(&format!("CONSUMER.CREATE.{stream}.{name}"), request)
    }

    /// Deletes a consumer.
    pub fn delete_consumer(stream: &str, name: &str) -> Self {
        Self::api(&format!("CONSUMER.DELETE.{stream}.{name}"), String::new())
    }

    fn api(subject: &str, payload: String) -> Self {
        let (subject, payload) = (format!("$JS.API.{subject}").into(), payload.into());
        Self::Api { client: Bytes::new(), subject, payload }
    }
}

impl Request {
    /// Whether the request changes nothing.
    pub(crate) const fn only_reads(&self) -> bool {
        matches!(
            self,
            Self::Read { .. }
                | Self::ReadLast { .. }
                | Self::Linearizable(_)
                | Self::Routed(Routed::Barrier)
                | Self::Info
        )
    }

    /// Whether this is a [`Rescue`](Self::Rescue), a [`RescueFrom`](Self::RescueFrom), or the
    /// [`Api`](Self::Api) request `META.RESCUE`. They concern the whole cluster, and need no leader.
    pub fn is_rescue(&self) -> bool {
        match self {
            Self::Api { subject, .. } => subject == "$JS.API.META.RESCUE",
            other => matches!(other, Self::Rescue { .. } | Self::RescueFrom { .. }),
        }
    }
}

/// The subject of a [`Request::Linearizable`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Query {
    /// Reads nothing, so that the driver can read its own state machine afterwards. The outcome is
    /// [`Success::Readable`](crate::command::Success::Readable), or `{"index":n}` as JSON.
    Barrier,
    /// Reads a range of a stream's messages, like [`Request::Read`].
    Messages {
        /// The first sequence.
        first: Sequence,
        /// Maximum number of messages.
        max_messages: usize,
        /// Maximum bytes. The first message is returned even if it is larger.
        bytes: ByteCount,
    },
    /// Reads a stream's newest message that matches a filter, like [`Request::ReadLast`].
    Last {
        /// The subject filter, with wildcards; empty matches all.
        filter: Bytes,
    },
}

/// A request from the delivery layer to a consumer's leader: deliver, acknowledge, skip or reset.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum ConsumerAction {
    /// Deliver or redeliver a message. It may be sent once the response arrives, unless the
    /// response reports that the message has exhausted its deliveries and is no longer pending.
    Deliver {
        /// The message's stream sequence.
        sequence: Sequence,
    },
    /// Acknowledge or terminate a message, so that it is not redelivered.
    Acknowledge {
        /// The message's stream sequence.
        sequence: Sequence,
        /// The consumer sequence of the delivery that the client acknowledges.
        delivery: Sequence,
    },
    /// Skip messages that the consumer does not want.
    Skip {
        /// The next stream sequence to consider.
        sequence: Sequence,
    },
    /// Reset the consumer's delivery state.
    Reset {
        /// The next stream sequence to deliver; zero means the first unacknowledged message.
        sequence: Sequence,
    },
}
