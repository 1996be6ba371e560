//! Takes over the role of a dead replica of a nats-server's stream, until its server is back.
//!
//! A group that nats-servers manage takes nobody in whom their meta group did not assign. But a
//! member is known by its peer id, which follows from its server's name: a node under the name of a
//! dead server is that server's replica. What it must know is read from the live cluster: who runs
//! from `$SYS.REQ.SERVER.PING`, the group, its members and its subject for catchups from the log of
//! the meta group, which its leader hands to whoever asks in the name of a member.
//!
//! The node begins with an empty disk, so it counts as one that forgot its promises (see
//! `raft::trust` in the core): it votes and acknowledges nothing before all others have told their
//! term, and it has a record of a newer one. nats-servers do not tell a follower where their log ends,
//! as leaders of ours do, so the group's next election is what it waits for.

mod assignments;
mod servers;

use std::collections::BTreeMap;

use async_nats::Client;
use jetwake::config::{GroupConfig, GroupKind};
use jetwake::ids::{GroupName, PeerId};
use jetwake::subject::Subject;
use jetwake::wire::{ClientInfo, StreamAssignment, WireError};
use thiserror::Error;

#[doc(hidden)]
pub use AdoptTarget as Wish;
pub use servers::returned;

/// Whose role is taken over, and of which stream.
#[derive(Clone, Debug, Default)]
pub struct AdoptTarget {
    /// The stream.
    pub stream: String,
    /// The account that the stream is in; not needed if no other has a stream of this name.
    pub account: Option<String>,
    /// The dead server's name.
    pub server: String,
    /// Names of other servers that may be down.
    pub others: Vec<String>,
    /// Whether the role was taken over before, and its disk is still there.
    pub resumes: bool,
}

/// The role of a dead replica.
#[derive(Clone, Debug)]
pub struct Role {
    /// The group, with the names of its members.
    pub group: GroupConfig,
    /// Where catchups of its stream are asked for.
    pub sync: Subject,
}

/// Why a role is not taken over.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum AdoptError {
    /// The connection to the NATS server ended, or its queues are gone.
    #[error("the NATS server: {0}")]
    Connection(String),
    /// Not even the server that we are connected to says that it runs.
    #[error("no server answers on {0}: this needs a user of the system account")]
    NoSystemAccount(&'static str),
    /// Two replicas of one name would promise in each other's name.
    #[error("server {0:?} is alive: two members of one name would break each other's promises")]
    Alive(String),
    /// A wrong name, or a server that was removed.
    #[error("server {0:?} is no member of the cluster's meta group")]
    NotAMember(String),
    /// The meta group has no leader that answers.
    #[error("the meta group: {0}")]
    Meta(String),
    /// What is assigned cannot be read.
    #[error("the meta group's log: {0}")]
    Wire(#[from] WireError),
    /// There is no such stream.
    #[error("no stream {0:?} is assigned in this cluster")]
    NoStream(String),
    /// Several accounts have such a stream.
    #[error("stream {stream:?} is in several accounts, name one of them: {accounts}")]
    SeveralAccounts {
        /// The stream.
        stream: String,
        /// The accounts.
        accounts: String,
    },
    /// The stream does what we cannot do.
    #[error("stream {stream:?} cannot be kept here: {why}")]
    Unsupported {
        /// The stream.
        stream: String,
        /// What it does.
        why: String,
    },
    /// The server keeps no replica.
    #[error("server {server:?} keeps no replica of {stream:?}; those that do: {members}")]
    NoReplica {
        /// The server.
        server: String,
        /// The stream.
        stream: String,
        /// Who keeps one.
        members: String,
    },
    /// The others cannot bring an empty replica up to date safely.
    #[error(
        "of the other replicas, {down} cannot be reached: what the dead one promised is only known \
         when all others tell what they have"
    )]
    Missing {
        /// Who is down.
        down: String,
    },
    /// The stream has no other replica.
    #[error("stream {0:?} has no other replica: there is nobody who could bring its messages")]
    OnlyReplica(String),
}

/// Finds out what the role is, and whether it may be taken over.
///
/// # Errors
/// [`AdoptError`] says what stands against it.
pub async fn role(client: &Client, target: &AdoptTarget) -> Result<Role, AdoptError> {
    let servers::Cluster { alive, members } = servers::cluster(client).await?;
    if alive.contains(&target.server) {
        return Err(AdoptError::Alive(target.server.clone()));
    }
    let me = PeerId::from_name(&target.server);
    // Whoever speaks to the leader of the meta group in another name is added to it, as a member that never answers.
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
        // A replica that was brought up to date needs no more than names.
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

/// The assignment that is meant, if we can act on it.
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

/// A connection that does not do what it should.
fn failed(error: impl std::fmt::Display) -> AdoptError {
    AdoptError::Connection(error.to_string())
}
