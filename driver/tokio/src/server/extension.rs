//! What `jetwake-serve` and `jetwake adopt` add to a server.

use std::collections::BTreeMap;

use jetwake::config::{GroupConfig, GroupKind};
use jetwake::event::{Event, Request};
use jetwake::ids::{GroupId, GroupName, PeerId};
use jetwake::node::SharedGroup;
use jetwake::subject::Subject;
use jetwake_disk::internals::LoneCommit;
use jetwake_monitor::internals::Monitor;
use jetwake_net::internals::Compiled;
use jetwake_net::internals::Transport;

use super::{Server, StartError};
use crate::embed::Hub;
use crate::runtime::OWN_REQUEST;
use crate::runtime::lone_commits::Committer;
use crate::settings::ServerConfig;

/// The parts that make a node into a NATS server, or into a member of a nats-server's group.
#[derive(Default)]
pub struct Extension<'a> {
    /// Called before the node starts.
    pub attach: Option<Attach<'a>>,
    /// Replaces the monitor of [`ServerConfig::http`].
    pub monitor: Option<Monitor>,
    /// Whether to leave the data directory alone, and store everything in memory.
    pub in_memory: bool,
    /// Replaces the JetStream domain.
    pub domain: Option<String>,
    /// The subject for stream catchup requests, for each group that a nats-server cluster created.
    pub catchups: BTreeMap<GroupName, Subject>,
    /// Whether the node is an observer in every configured group, and so never starts an election.
    pub observes: bool,
}

type Attach<'a> = Box<dyn FnOnce(&mut Transport) + Send + 'a>;

/// The groups that may have nats-servers as members.
pub(super) fn shared_groups(
    groups: &[GroupConfig],
    catchups: &BTreeMap<GroupName, Subject>,
) -> Vec<SharedGroup> {
    let shared = |(group, config): (GroupId, &GroupConfig)| {
        let sync = catchups.get(&config.name).cloned();
        let has_settings = matches!(config.kind, GroupKind::Stream(_) | GroupKind::Plain);
        (sync.is_some() || !has_settings).then_some(SharedGroup { group, sync })
    };
    (0..).map(GroupId).zip(groups).filter_map(shared).collect()
}

/// The events that make the node an observer in these groups.
pub(super) fn observe(groups: &[GroupConfig]) -> impl Iterator<Item = Event> {
    (0..).map(GroupId).take(groups.len()).map(|group| Event::Request {
        id: OWN_REQUEST,
        group,
        request: Request::Observe { observer: true },
    })
}

/// Like [`Server::start_with`], with further parts. The caller has [checked](crate::internals::check) the
/// settings, and may since have added peers whose names no certificate can hold.
pub fn start_extended<'a>(
    config: &ServerConfig,
    extension: Extension<'a>,
) -> Compiled<'a, Result<Server, StartError>> {
    Server::compiled(config.clone(), Hub::default(), extension)
}

/// Has the event loop pass small commits to `committer`, and then return `Pending`. The loop's
/// thread should perform each before it polls the loop again. If that takes long, another thread must
/// poll the loop.
pub fn commit_with(server: &mut Server, committer: impl Fn(LoneCommit) + Send + Sync + 'static) {
    server.0.runtime.committer = Some(Committer(Box::new(committer)));
}

/// Returns a function that reports to the running node whether a peer supports binary stream
/// snapshots; see [`Event::Announced`].
pub fn announcer(server: &Server) -> impl Fn(PeerId, bool) + Send + use<> {
    let events = server.0.events.clone();
    move |peer, binary_snapshots| {
        if let Some(events) = events.upgrade() {
            // Sending fails only after the loop has ended, when events no longer matter.
            let _ = events.send(Event::Announced { peer, binary_snapshots });
        }
    }
}
