//! The link to the NATS clients of one account: their requests to groups, the responses and
//! advisories that they get, and their subscriptions. All other parts reach clients through it.
//!
//! * `pending` passes publishes and other requests to a group, and sends the responses.
//!   `fast_batch` does so for the messages of fast batches, and `bulk` for many streams at once.
//! * `interest` knows who receives a subject, and `advisory` and `audit` publish events.
//! * `account` adds up the account's usage, and `tracing` reports the hop of a traced message.

mod account;
mod advisory;
mod audit;
mod bulk;
mod fast_batch;
mod interest;
mod pending;
mod tracing;

use alloc::string::{String, ToString};

use bytes::Bytes;

use self::account::Accounting;
pub(super) use self::advisory::{Asset, as_captured, capturing};
use self::audit::Audit;
use self::bulk::Bulk;
use self::fast_batch::FastBatches;
pub(crate) use self::interest::Subscriptions;
pub(super) use self::interest::{Captured, Interest};
use self::pending::PendingRequests;
pub(super) use self::pending::refuse_discarded;
pub(super) use self::pending::{Deferred, weight};
pub(super) use self::tracing::Hop;
use crate::cluster::assignments::StreamKey;
use crate::cluster::info::add_joining;
use crate::command::Destination;
use crate::config::GroupKind;
use crate::exchange::ToCoordinator;
use crate::groups::Groups;
use crate::groups::group::{Group, StateMachine};
use crate::groups::siblings::pass_on;
use crate::ids::{GroupId, PeerId, Term};
use crate::internal::outbox::Outbox;
use crate::internal::sorted::SortedMap;
use crate::options::{AccountOptions, ClientOptions, ConfiguredStream};
use crate::stream::Stream;
use crate::stream::header_field;
use crate::time::Time;
use crate::wire::control::{Control, Notice};
use crate::wire::{API_LEVEL, AckPolicy, ApiError, GoTime, StreamInfo, go_json};

/// The error description for a consumer request on a plain client connection.
pub(super) const NEEDS_LEAF: &str =
    "a node with nats_clients has no consumers: use `jetwake serve`";

/// Rejects a request with a reason that nats-server has no error code for.
pub(super) fn bad_request(why: impl ToString) -> ApiError {
    ApiError { description: why.to_string().into(), ..ApiError::BAD_REQUEST }
}

/// Upstream: `errorOnRequiredApiLevel`.
pub(super) fn check_api_level(header: &[u8]) -> Result<(), ApiError> {
    let Some(level) = header_field(header, "Nats-Required-Api-Level") else { return Ok(()) };
    match core::str::from_utf8(level).ok().and_then(|level| level.parse::<i64>().ok()) {
        Some(level) if level <= i64::from(API_LEVEL) => Ok(()),
        _ => Err(ApiError::REQUIRED_API_LEVEL),
    }
}

/// The header field with which a mirror or source recognizes an origin that was recreated.
pub(super) const STREAM_IDENTITY: &str = "Nats-Stream-Identity";
/// The header field with a number that the response to a consumer's reset repeats. A link in this
/// cluster has one reply subject for all its requests.
pub(super) const ECHO: &str = "Jetwake-Echo";

/// The value of a header field, if it is a number.
pub(super) fn header_number(header: &[u8], name: &str) -> Option<u64> {
    core::str::from_utf8(crate::stream::header_field(header, name)?).ok()?.parse().ok()
}

/// Adds the field [`ECHO`] to a header, unless that is empty.
pub(super) fn with_echo(header: Bytes, echo: Option<u64>) -> Bytes {
    let Some((fields, echo)) = header.strip_suffix(b"\r\n").zip(echo) else { return header };
    [fields, alloc::format!("{ECHO}: {echo}\r\n\r\n").as_bytes()].concat().into()
}

/// Distinguishes streams of the same name. Upstream: `identity` of `streamAssignment`.
pub(super) fn identity(created: GoTime) -> String {
    PeerId::from_name(&created.to_string()).to_string()
}

/// The header of a response about a consumer. It names the stream's identity if the consumer can
/// serve a mirror or source, and is empty otherwise.
pub(super) fn identity_header(groups: &Groups, consumer: GroupId) -> Bytes {
    let config = groups.consumer(consumer).map(|consumer| consumer.config());
    let serves =
        config.filter(|it| it.serves_origin_link() || it.ack_policy == AckPolicy::FlowControl);
    let stream = serves.and_then(|_| groups.assignment(groups.assigned.consumer_of(consumer)?.0));
    stream.map_or_else(Bytes::new, |stream| {
        let mut identity = identity(stream.assignment.created);
        if let Some(incarnation) =
            acknowledged_origin(groups, consumer).and_then(Stream::incarnation)
        {
            identity = alloc::format!("{identity}-{incarnation}");
        }
        alloc::format!("NATS/1.0\r\n{STREAM_IDENTITY}: {identity}\r\n\r\n").into()
    })
}

/// The stream of a consumer that a mirror or source names. That link acknowledges by sequence, so it
/// must learn when a stream in memory starts over.
pub(super) fn acknowledged_origin(groups: &Groups, consumer: GroupId) -> Option<&Stream> {
    let config = groups.consumer(consumer)?.config();
    let is_named = config.ack_policy == AckPolicy::FlowControl && !config.serves_origin_link();
    let (key, _) = groups.assigned.consumer_of(consumer).filter(|_| is_named)?;
    groups.stream(groups.assigned_stream(key)?)
}

/// The account of an assigned stream's or consumer's group.
pub(super) fn account_of(groups: &Groups, id: GroupId) -> Option<&str> {
    let key = groups.assigned.stream_of(id).or_else(|| Some(groups.assigned.consumer_of(id)?.0));
    key.map(|key| key.account.as_str())
}

/// Whether a group belongs to another account than the selected one, whose clients must not reach it.
/// The global account's parts also run the groups of accounts without a connection.
pub(super) fn is_foreign(groups: &Groups, id: GroupId) -> bool {
    account_of(groups, id).is_some_and(|account| account != groups.out.clients.account())
}

/// The `client` of the selected account's requests to the meta group.
pub(super) fn client_json(groups: &Groups) -> Bytes {
    let client = groups.out.clients.client();
    client.map_or_else(Bytes::new, |client| go_json::to_string(&client).into())
}

/// The state of the service to one account's clients.
#[derive(Debug, Default)]
pub(crate) struct Link {
    pub(super) account: String,
    /// The account's number; zero for the global one.
    pub(super) number: usize,
    pub(super) options: ClientOptions,
    /// The limits of a further account.
    pub(super) limits: Option<AccountOptions>,
    /// The local replicas of configured streams, by stream name.
    pub(super) configured: SortedMap<String, GroupId>,
    pub(super) interest: Interest,
    /// Whether the connection has too much unsent output. Deliveries, gets and backups then pause.
    pub(super) congested: bool,
    /// Whether the account has no JetStream for now. No client can then keep its consumers active.
    pub(super) is_disabled: bool,
    /// Whether all ack and flow control subjects name the domain and the account.
    pub(super) long_ack_subjects: bool,
    /// For each consumer, the term in which this node began to take its pulls and acks.
    pub(super) serving: SortedMap<GroupId, Term>,
    /// The bytes that unanswered gets add to the backlog.
    pub(super) get_bytes: u64,
    pending: PendingRequests,
    batches: FastBatches,
    bulk: Option<Bulk>,
    audit: Audit,
    accounting: Accounting,
}

impl Link {
    pub(super) fn new(account: &str, number: usize) -> Self {
        let pending = PendingRequests::new(number);
        Self { account: account.into(), number, pending, ..Self::default() }
    }

    /// The time at which the account's usage is announced.
    pub(super) const fn deadline(&self) -> Option<Time> {
        self.accounting.deadline()
    }

    /// Starts to serve clients if the options ask for it. Returns whether this call did so.
    pub(super) fn start(&mut self, groups: &mut Groups) -> bool {
        let options = groups.common.options.clients.clone();
        let Some(mut options) = options.filter(|_| !groups.out.clients.enabled) else {
            return false;
        };
        groups.out.clients.enable(options.leaf, &groups.config.domain);
        groups.out.clients.recent.resize(options.cache.get());
        let started = groups.wall_time();
        for (id, group) in (0..).map(GroupId).zip(groups.config.groups.clone()) {
            let GroupKind::Stream(config) = group.kind else { continue };
            let streams = &mut options.configured_streams;
            let listed = streams.iter().find(|stream| stream.name == config.name);
            let created = listed.and_then(|stream| stream.created).unwrap_or(started);
            if listed.is_none() {
                streams.push(ConfiguredStream::new(config.name.clone(), config.subjects));
            }
            self.configured.insert(config.name, id);
            groups.with(id, |group, _| group.info.topic.created = GoTime::from_time(created));
        }
        // A stream without subjects captures its name.
        for stream in options.configured_streams.iter_mut().filter(|one| one.subjects.is_empty()) {
            stream.subjects.push(stream.name.clone());
        }
        groups.tell(ToCoordinator::ServeClients(options.configured_streams.clone()));
        self.options = options;
        true
    }

    /// The key of one of the account's streams.
    pub(super) fn stream_key(&self, name: &str) -> StreamKey {
        StreamKey { account: self.account.clone(), name: name.into() }
    }

    /// The streams in the cluster's settings; none unless the node serves clients.
    pub(super) fn configured_streams(&self) -> &[ConfiguredStream] {
        &self.options.configured_streams
    }

    /// Bytes of the clients' messages that are taken and not yet answered.
    pub(crate) const fn backlog(&self) -> u64 {
        self.pending.bytes() + self.batches.bytes + self.get_bytes
    }

    /// Whether this node leads a group, and has the subscriptions that its clients need.
    pub(crate) fn is_serving(&self, group: &Group) -> bool {
        group.leading.is_some_and(|term| match group.machine {
            StateMachine::Consumer(_) => self.serving.get(&group.id) == Some(&term),
            _ => true,
        })
    }

    /// The way in which another stream receives what a consumer of `stream` sends to a subject.
    pub(super) fn captured(&self, groups: &Groups, stream: &StreamKey, subject: &[u8]) -> Captured {
        Captured::find((groups.assignments(), self.configured_streams()), stream, subject)
    }

    /// A stream's info, with what only the meta group knows of it.
    pub(super) fn stream_info_for_clients(
        &self,
        groups: &mut Groups,
        id: GroupId,
    ) -> Result<StreamInfo, ApiError> {
        let info = groups.inspect(id, Group::stream_info_for_clients).flatten();
        let mut info = info.ok_or(ApiError::STREAM_NOT_FOUND)?;
        let assigned = groups.assignment(&self.stream_key(&info.config.name));
        if let Some(assigned) = assigned.filter(|_| groups.assigned.stream_of(id).is_some()) {
            info.state.consumer_count = assigned.consumers().len() as i64;
            // A server that has left counts until the meta group knows, and accepts the next move.
            let peers = &assigned.assignment.group.peers;
            info.cluster.iter_mut().for_each(|cluster| add_joining(cluster, peers, &groups.peers));
        }
        Ok(info)
    }
}

/// Wraps a notice, unless the current account is the global one.
pub(super) fn in_account(out: &Outbox, notice: Notice) -> Notice {
    if out.clients.number == 0 {
        return notice;
    }
    let inner = postcard::to_vec(&notice).unwrap_or_default();
    Notice::InAccount(out.clients.account().into(), inner.into())
}

/// Sends a notice to the links of all other nodes, and of the other shards if it is for another stream.
pub(super) fn send_notice(groups: &mut Groups, notice: Notice) {
    use Notice::{Connected, Disconnected, FastBatch, Remind, Reported, Responding, Usage};
    let is_for_nodes = matches!(notice, Usage(_) | Disconnected | Connected | FastBatch(..))
        || matches!(notice, Responding(_) | Reported(_) | Remind(_) | Notice::TierUsage(_));
    let control = Control::Service(groups.me, in_account(&groups.out, notice));
    if groups.peers.keys().any(|peer| *peer != groups.me) {
        groups.broadcast_control(Destination::Subscribers, &control);
    }
    if !is_for_nodes {
        pass_on(groups, control);
    }
}
