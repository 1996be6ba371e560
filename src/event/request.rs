//! Client requests.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::ids::{ByteCount, PeerId, Sequence};

/// What a client asks of a group, on the node that it is connected to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Request {
    /// Store a message; answered with upstream's PubAck JSON when a quorum has it on disk.
    /// Only the leader takes it. In a plain group it is an entry, made of the payload alone, and
    /// the answer is `{"index":n}`.
    Publish {
        /// The subject, which one of the stream's subjects must match.
        subject: Bytes,
        /// NATS header block, `NATS/1.0\r\n…\r\n\r\n`, or empty.
        header: Bytes,
        /// The body.
        payload: Bytes,
    },
    /// Read a run of messages from this replica, applied or not by others.
    Read {
        /// The first sequence.
        first: Sequence,
        /// Messages at most.
        most: usize,
        /// Bytes at most, but at least one message.
        bytes: ByteCount,
    },
    /// Delete one message. Only the leader takes it.
    Delete {
        /// Which.
        sequence: Sequence,
        /// Whether its bytes may stay on the disks of nats-servers, which otherwise overwrite them.
        no_erase: bool,
    },
    /// Remove messages from the front. Only the leader takes it.
    Purge {
        /// Only those whose subject matches; all if empty.
        filter: Bytes,
        /// Only those below this sequence; all if zero.
        before: Sequence,
        /// Keep this many of the newest.
        keep: u64,
    },
    /// Describe the group, and its stream if it has one, as this replica sees it.
    Info,
    /// Take a snapshot now and compact the log.
    Snapshot,
    /// Give up leadership, to this peer if it is named.
    StepDown {
        /// Who should lead next.
        to: Option<PeerId>,
    },
    /// Add a member to the group: the leader gives it what it lacks, and then counts it. Answered
    /// when that is committed. Only the leader takes it.
    AddPeer {
        /// Who; its node waits for this, or was a member before.
        peer: PeerId,
    },
    /// Remove a member from the group, a dead one too; answered when that is committed. A
    /// member that does not lead forwards it.
    RemovePeer {
        /// Who; a leader that is to go hands over first.
        peer: PeerId,
    },
    /// Hand an entry of a plain group, or of the meta group, to whoever leads. Answered at once:
    /// nothing is promised.
    Forward {
        /// The entry.
        payload: Bytes,
    },
    /// Ask for votes now, unless a leader is heard.
    Campaign,
    /// Follow and vote, but never ask for votes; or be an ordinary member again. A leader
    /// hands over first. Not remembered over a restart.
    Observe {
        /// Whether to be an observer.
        observer: bool,
    },
    /// What JetStream's API offers for streams and consumers: create, update, delete, info, names
    /// and lists. Only the leader of the meta group takes it. A wish is answered when it is committed
    /// there: the members of the stream or consumer begin then.
    Api {
        /// Upstream's client information as JSON, from which the account and the cluster follow; or
        /// empty.
        client: Bytes,
        /// The subject, such as `$JS.API.STREAM.CREATE.ORDERS`.
        subject: Bytes,
        /// Upstream's JSON, or empty.
        payload: Bytes,
    },
    /// A step of a consumer, asked for by who delivers its messages. Only its leader takes it;
    /// answered when it is committed, or at once if it changes nothing. A delivery is answered by
    /// `{"consumer_seq":n,"stream_seq":m,"deliveries":k}`, with `"exceeded":true` if the message was
    /// delivered as often as it may be before, and is not to be sent.
    Consumer(ConsumerAction),
    /// Read the newest message of some subjects from this replica, applied or not by others; answered
    /// by one message, or by none.
    ReadLast {
        /// The subjects, with wildcards; all if empty.
        filter: Bytes,
    },
    /// Store a message of another stream, for who pulls from it: as [`Publish`](Self::Publish), but on
    /// any subject, and as it was stored there. Its header names where it comes from
    /// (`Nats-Stream-Source`), and has none of the fields that begin with `Nats-Expected-` or
    /// `Nats-Batch-`.
    Source {
        /// The subject.
        subject: Bytes,
        /// NATS header block.
        header: Bytes,
        /// The body.
        payload: Bytes,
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
