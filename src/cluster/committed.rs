//! The applied entries of the meta group that NATS clients must be told of.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;

use super::assignments::StreamKey;
use super::meta::Meta;
use crate::ids::PeerId;
use crate::internal::filter_tree::any_collide;
use crate::options::{AccountOptions, ConfiguredStream, Quotas};
use crate::wire::control::EntryId;
use crate::wire::{ApiError, MetaOp, RaftGroup, StorageType, StreamConfig};

/// A change to a stream or consumer of which this server is a member, or that it has proposed.
#[derive(Clone, Debug)]
pub(crate) struct Committed {
    pub(crate) entry: EntryId,
    pub(crate) account: String,
    pub(crate) stream: String,
    pub(crate) consumer: Option<String>,
    /// The name of its Raft group.
    pub(crate) group: String,
    pub(crate) operation: Operation,
    /// The reply subject of the client that waits, or empty.
    pub(crate) reply: String,
    /// Whether this server has a replica.
    pub(crate) is_member: bool,
    /// Whether this server has proposed it.
    pub(crate) is_own: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Operation {
    Create,
    /// The creation of a stream that exists with the same configuration.
    Repeat,
    Update,
    Pause,
    Delete,
}

/// The further accounts that this server serves, and its quotas.
#[derive(Debug, Default)]
pub(crate) struct Served {
    pub(crate) accounts: Vec<AccountOptions>,
    pub(crate) quotas: Quotas,
    /// See [`ClientEvent::Importing`](crate::event::ClientEvent::Importing).
    pub(crate) is_importing: bool,
    /// See [`ClientEvent::Standalone`](crate::event::ClientEvent::Standalone).
    pub(crate) is_standalone: bool,
}

/// The meta group's state for a server that serves NATS clients.
#[derive(Debug)]
pub(super) struct ForClients {
    /// The streams whose names and subjects are taken, although they have no assignment.
    configured: Vec<ConfiguredStream>,
    committed: Vec<Committed>,
    served: Box<Served>,
    /// The servers that NATS clients cannot reach.
    pub(super) disconnected: Vec<PeerId>,
}

impl Meta {
    /// Starts to collect [`Committed`] changes, and reserves the names and subjects of streams.
    pub(crate) fn serve_clients(&mut self, configured: Vec<ConfiguredStream>) {
        self.clients = Some(ForClients {
            configured,
            committed: Vec::new(),
            served: Box::default(),
            disconnected: Vec::new(),
        });
    }

    /// The streams that have no assignment.
    pub(crate) fn configured_streams(&self) -> &[ConfiguredStream] {
        self.clients.as_ref().map_or(&[], |clients| &clients.configured)
    }

    /// Sets the servers that NATS clients cannot reach. Placement selects them last.
    pub(crate) fn set_disconnected(&mut self, peers: Vec<PeerId>) {
        if let Some(clients) = &mut self.clients {
            clients.disconnected = peers;
        }
    }

    pub(crate) fn take_committed(&mut self) -> Vec<Committed> {
        self.clients.as_mut().map(|all| core::mem::take(&mut all.committed)).unwrap_or_default()
    }

    /// Sets the further accounts, whose limits apply while this server leads.
    pub(crate) fn serve_accounts(&mut self, served: Box<Served>) {
        if let Some(clients) = &mut self.clients {
            clients.served = served;
        }
    }

    /// Replaces those limits of the configuration that a reload can change.
    pub(crate) fn limit(&mut self, limits: &crate::options::ServerLimits) {
        self.config.consumers.max_ack_pending = limits.max_ack_pending.into();
        self.config.consumers.max_request_batch = limits.max_request_batch.into();
        self.config.max_ha_assets = limits.max_ha_assets;
    }

    pub(crate) fn rename_cluster(&mut self, name: String) {
        self.config.cluster = name;
    }

    pub(crate) fn is_importing(&self) -> bool {
        self.clients.as_ref().is_some_and(|clients| clients.served.is_importing)
    }

    pub(crate) fn is_standalone(&self) -> bool {
        self.clients.as_ref().is_some_and(|clients| clients.served.is_standalone)
    }

    pub(crate) fn quotas(&self) -> Option<&Quotas> {
        self.clients.as_ref().map(|clients| &clients.served.quotas)
    }

    /// The options of a further account.
    pub(crate) fn account(&self, name: &str) -> Option<&AccountOptions> {
        self.clients.as_ref()?.served.accounts.iter().find(|account| account.name == name)
    }

    /// The configured stream that has the name or a subject of another stream.
    pub(crate) fn configured_like(&self, config: &StreamConfig) -> Option<&ConfiguredStream> {
        // Only a plain group's name has a slash.
        let is_stream = !config.name.contains('/');
        self.configured_streams().iter().filter(|_| is_stream).find(|other| {
            other.name == config.name || any_collide(&config.subjects, &other.subjects)
        })
    }

    /// Checks that a stream stays within the limits of a further account, or else that it takes
    /// neither the name nor a subject of a configured stream.
    pub(crate) fn check_in_account(
        &self,
        name: &str,
        config: &StreamConfig,
    ) -> Result<(), ApiError> {
        if let Some(AccountOptions { name, max_streams, max_bytes, .. }) = self.account(name) {
            let all = || self.foresight().streams(name).map(|stream| &stream.config);
            let before = all().find(|other| other.name == config.name);
            if before.is_none() && (1..=all().count() as u64).contains(max_streams) {
                return Err(ApiError::MAXIMUM_STREAMS_LIMIT);
            }
            let bytes = |config: &StreamConfig| config.max_bytes.max(0).unsigned_abs();
            let others = all().filter(|other| other.name != config.name);
            let reserved = others.map(bytes).fold(bytes(config), u64::saturating_add);
            return match (1..reserved).contains(max_bytes)
                && bytes(config) > before.map_or(0, bytes)
            {
                true if config.storage == StorageType::Memory => {
                    Err(ApiError::MEMORY_RESOURCES_EXCEEDED)
                }
                true => Err(ApiError::STORAGE_RESOURCES_EXCEEDED),
                false => Ok(()),
            };
        }
        match self.configured_like(config) {
            Some(other) if other.name == config.name => Err(ApiError::STREAM_NAME_EXIST),
            Some(_) => Err(ApiError::STREAM_SUBJECT_OVERLAP),
            None => Ok(()),
        }
    }

    /// Notes an entry that is about to be applied, unless it `is_replayed` from this server's disk.
    /// Takes its reply subject, so that no later entry inherits it.
    pub(super) fn note_committed(
        &mut self,
        op: &mut MetaOp,
        entry: EntryId,
        is_own: bool,
        is_replayed: bool,
    ) {
        let Some(clients) = &mut self.clients else { return };
        let (assigns, removes) = match op {
            MetaOp::AssignStream(_) | MetaOp::AssignConsumer(_) => (true, false),
            MetaOp::RemoveStream(_) | MetaOp::RemoveConsumer(_) => (false, true),
            _ => (false, false),
        };
        let (key, consumer, group, reply, pauses) = match op {
            MetaOp::AssignStream(one) | MetaOp::UpdateStream(one) | MetaOp::RemoveStream(one) => {
                let reply = core::mem::take(&mut one.reply);
                (StreamKey::of_stream(one), None, &one.group, reply, false)
            }
            MetaOp::AssignConsumer(one) | MetaOp::RemoveConsumer(one) => {
                let reply = core::mem::take(&mut one.reply);
                let pauses = one.subject.starts_with("$JS.API.CONSUMER.PAUSE.");
                (StreamKey::of_consumer(one), Some(&one.name), &one.group, reply, pauses)
            }
            _ => return,
        };
        let stream = self.assignments.stream(&key);
        let exists = stream.is_some_and(|one| consumer.is_none_or(|c| one.consumer(c).is_some()));
        let operation = match consumer {
            _ if is_replayed || key.account == crate::machine::ACCOUNT => return,
            _ if removes => Operation::Delete,
            // Until the replay ends, the assignments do not show what exists.
            _ if assigns && !pauses && !exists && (self.replay.is_none() || !reply.is_empty()) => {
                Operation::Create
            }
            // The meta leader moves replicas without a client's request.
            _ if reply.is_empty() => return,
            None if assigns => Operation::Repeat,
            _ if pauses => Operation::Pause,
            _ => Operation::Update,
        };
        let mut note = |consumer: Option<&String>, group: &RaftGroup, reply| {
            let is_member = group.peers.contains(&self.me);
            if is_member || is_own && assigns {
                let (stream, consumer, group) =
                    (key.name.clone(), consumer.cloned(), group.name.clone());
                let account = key.account.clone();
                clients.committed.push(Committed {
                    entry,
                    account,
                    stream,
                    consumer,
                    group,
                    operation,
                    reply,
                    is_member,
                    is_own,
                });
            }
        };
        if removes && consumer.is_none() {
            for one in stream.iter().flat_map(|stream| stream.consumers()) {
                note(Some(&one.assignment.name), &one.assignment.group, String::new());
            }
        }
        note(consumer, group, reply);
    }
}
