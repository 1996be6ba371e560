//! Takes over a stream replica from a dead nats-server until that server returns.
//!
//! A group managed by nats-server admits only the members that the meta group assigned. However, a
//! member is identified by its peer id, which is derived from its server name, so a node with a
//! dead server's name is that server's replica. The node gets its configuration from the live
//! cluster: the running servers from `$SYS.REQ.SERVER.PING`, and the group, its members and its
//! sync subject from the meta group's log, which the meta leader sends to any requester with a
//! member's peer id.
//!
//! The node starts with an empty disk, so it is impaired (see `raft::recovery` in the core). It
//! neither votes nor acknowledges until all other members have reported their terms and it has a
//! record from a newer term. Unlike a jetwake leader, nats-server does not send a follower the end
//! of its log, so the node waits for the group's next election.

mod assignments;
mod servers;

use std::collections::BTreeMap;

use async_nats::Client;
use jetwake::config::{GroupConfig, GroupKind};
use jetwake::ids::{GroupName, PeerId};
use jetwake::subject::Subject;
use jetwake::wire::{ClientInfo, StreamAssignment, WireError};
use thiserror::Error;

pub(crate) use servers::returned;

/// The replica to take over: a stream and a dead server.
#[derive(Clone, Debug, Default)]
pub(crate) struct AdoptTarget {
    /// The stream's name.
    pub stream: String,
    /// The stream's account. Needed only if several accounts have a stream of this name.
    pub account: Option<String>,
    /// The dead server's name.
    pub server: String,
    /// Names of other servers that may be down.
    pub others: Vec<String>,
    /// Whether this resumes an earlier takeover whose data directory still exists.
    pub resumes: bool,
}

/// The configuration of the replica to take over.
#[derive(Clone, Debug)]
pub(crate) struct Role {
    /// The group, with the names of its members.
    pub group: GroupConfig,
    /// The subject for the stream's catchup requests.
    pub sync: Subject,
}

/// The reason why a replica cannot be taken over.
#[derive(Debug, Error)]
#[non_exhaustive]
pub(crate) enum AdoptError {
    /// The connection to the NATS server or a subscription ended.
    #[error("the NATS server: {0}")]
    Connection(String),
    /// No server responded to the ping, not even the connected one.
    #[error("no response on {0}: the user must be in the system account")]
    NoSystemAccount(&'static str),
    /// The server is running. Two replicas with one name would vote and acknowledge for each other.
    #[error("server {0:?} is alive: two members with the same name could cast conflicting votes")]
    Alive(String),
    /// The name is wrong, or the server was removed.
    #[error("server {0:?} is not a member of the cluster's meta group")]
    NotAMember(String),
    /// The meta leader did not respond, or its assignment is invalid.
    #[error("the meta group: {0}")]
    Meta(String),
    /// The meta group's log cannot be decoded.
    #[error("the meta group's log: {0}")]
    Wire(#[from] WireError),
    /// There is no such stream.
    #[error("no stream {0:?} is assigned in this cluster")]
    NoStream(String),
    /// Several accounts have such a stream.
    #[error("stream {stream:?} exists in several accounts; specify one of: {accounts}")]
    SeveralAccounts {
        /// The stream.
        stream: String,
        /// The accounts.
        accounts: String,
    },
    /// The stream uses a feature that jetwake does not support.
    #[error("stream {stream:?} is not supported: {why}")]
    Unsupported {
        /// The stream.
        stream: String,
        /// The unsupported feature.
        why: String,
    },
    /// The server has no replica of the stream.
    #[error("server {server:?} has no replica of {stream:?}; the replicas are on {members}")]
    NoReplica {
        /// The server.
        server: String,
        /// The stream.
        stream: String,
        /// The servers that have a replica.
        members: String,
    },
    /// An empty replica cannot recover safely, because other replicas are down.
    #[error(
        "cannot reach {down}: recovering the dead replica's votes and acknowledgements requires \
         all other replicas"
    )]
    Missing {
        /// The servers that are down.
        down: String,
    },
    /// The stream has no other replica.
    #[error("stream {0:?} has no other replica: its messages cannot be recovered")]
    OnlyReplica(String),
}

/// Looks up the replica's configuration, and checks that it is safe to take over.
///
/// # Errors
/// [`AdoptError`] if the lookup fails or the takeover is not possible.
pub(crate) async fn role(client: &Client, target: &AdoptTarget) -> Result<Role, AdoptError> {
    let servers::Cluster { alive, members } = servers::cluster(client).await?;
    if alive.contains(&target.server) {
        return Err(AdoptError::Alive(target.server.clone()));
    }
    let me = PeerId::from_name(&target.server);
    // The meta leader would add an unknown sender to its group, as a member that never responds.
    if !members.is_empty() && !members.contains_key(&me.to_string()) {
        return Err(AdoptError::NotAMember(target.server.clone()));
    }
    let assigned = assignments::read(client, me).await?;
    let stream = find(assigned, target)?;
    let known = alive.iter().chain(&target.others).chain([&target.server]);
    let known: BTreeMap<_, _> =
        known.map(|name| (PeerId::from_name(name), name.as_str())).collect();
    // The meta leader knows the names of dead servers too, unless it has restarted since.
    let listed = |id: &PeerId| members.values().find(|name| PeerId::from_name(name) == *id);
    let name_of = |id: &PeerId| {
        let name = known.get(id).copied().or_else(|| listed(id).map(String::as_str));
        name.map_or_else(|| id.to_string(), String::from)
    };
    let peers = &stream.group.peers;
    let members: Vec<String> = peers.iter().map(name_of).collect();
    if !peers.contains(&me) {
        let (server, members) = (target.server.clone(), members.join(", "));
        return Err(AdoptError::NoReplica { server, stream: target.stream.clone(), members });
    }
    if peers.len() == 1 {
        return Err(AdoptError::OnlyReplica(target.stream.clone()));
    }
    let down = peers.iter().filter(|id| {
        let runs = known.get(id).is_some_and(|name| alive.contains(*name));
        // A replica that has already recovered needs only the names of the other members.
        **id != me && !(runs || target.resumes && known.contains_key(id))
    });
    let down: Vec<String> = down.map(name_of).collect();
    if !down.is_empty() {
        return Err(AdoptError::Missing { down: down.join(", ") });
    }
    let bad = |error| AdoptError::Meta(format!("{error}"));
    let name = GroupName::new(stream.group.name.clone()).map_err(bad)?;
    let kind = GroupKind::Stream(stream.config);
    Ok(Role { group: GroupConfig { name, members, kind }, sync: Subject::from(stream.sync) })
}

/// Finds the target's assignment, and rejects it if jetwake does not support the stream.
fn find(
    assigned: Vec<StreamAssignment>,
    target: &AdoptTarget,
) -> Result<StreamAssignment, AdoptError> {
    let account = |one: &StreamAssignment| ClientInfo::account_of(one.client.as_ref()).to_owned();
    let is_target = |one: &StreamAssignment| {
        one.config.name == target.stream
            && target.account.as_ref().is_none_or(|wanted| *wanted == account(one))
    };
    let mut found: Vec<_> = assigned.into_iter().filter(is_target).collect();
    if found.len() > 1 {
        let accounts: Vec<_> = found.iter().map(account).collect();
        let (stream, accounts) = (target.stream.clone(), accounts.join(", "));
        return Err(AdoptError::SeveralAccounts { stream, accounts });
    }
    let found = found.pop().ok_or_else(|| AdoptError::NoStream(target.stream.clone()))?;
    let why = if let Some(unsupported) = &found.unsupported {
        Some(unsupported.reason.clone())
    } else if found.config.mirror.is_some() || !found.config.sources.is_empty() {
        Some("it is a mirror, or has sources".into())
    } else {
        None
    };
    match why {
        Some(why) => Err(AdoptError::Unsupported { stream: target.stream.clone(), why }),
        None => Ok(found),
    }
}

/// Wraps a connection error.
fn failed(error: impl std::fmt::Display) -> AdoptError {
    AdoptError::Connection(error.to_string())
}
