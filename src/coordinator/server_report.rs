//! Sends this server's name, tags and free capacity to the other members of the meta group, so that
//! whichever of them leads can place streams.
//!
//! A report is an ordinary peer message in JSON. A server without a meta group does not subscribe to
//! it. The reports need no timer, because the meta group's heartbeats cause events on all members.
//!
//! Upstream: the `STATSZ` events of `server/events.go`.

use alloc::string::String;
use alloc::vec::Vec;

use crate::cluster::headroom::Headroom;
use crate::cluster::placement::{NO_FILES, NO_MEMORY};
use crate::cluster::servers::capacity_tag;
use crate::command::Destination;
use crate::event::{Resources, Server};
use crate::exchange::{ShardStatus, ToShard};
use crate::groups::Groups;
use crate::groups::meta_host::MetaHost;
use crate::ids::{ByteCount, Index, PeerId, Term};
use crate::time::{Duration, Time};
use crate::wire::StorageType;
use crate::wire::control::{Channel, Control};

/// The last tags in each report. A server of 0.4.0 withholds features while a member's report lacks them.
const RELEASE_TAGS: [&str; 2] = ["_jetwake.letters:2", "_jetwake.level:5"];

/// The least time between two measurements of the free capacity, for each open group.
const PAUSE_PER_GROUP: Duration = Duration::from_micros(100);

#[derive(Debug, Default)]
pub(super) struct ServerReport {
    sent: Option<Time>,
    /// The shard's resources, the time at which it was asked for them, and the last meta record then.
    used: Resources,
    headroom: Option<Headroom>,
    measured: Time,
    applied: Index,
    is_measuring: bool,
    /// The meta group's term and its members at the last report.
    audience: Option<(Term, Vec<PeerId>)>,
}

impl ServerReport {
    /// Reports this server after a meta record has changed its resources, and every two heartbeats.
    pub(super) fn review(&mut self, host: &mut MetaHost, shard: ShardStatus) {
        let Groups { now, common, .. } = &host.groups;
        let is_idle = common.options.server.is_some() && !self.is_measuring;
        let Some(meta) = host.group().filter(|it| is_idle && !it.member.raft.is_opening()) else {
            return;
        };
        let pause = PAUSE_PER_GROUP * u32::try_from(shard.groups).unwrap_or(u32::MAX);
        let may_measure = self.sent.is_none() || now.since(self.measured) >= pause;
        let is_due = self.is_due(&host.groups);
        if may_measure && (is_due || meta.applied() != self.applied) {
            (self.measured, self.applied, self.is_measuring) = (*now, meta.applied(), true);
            host.tell(ToShard::Measure);
        } else if is_due {
            self.send(host, self.used, self.headroom);
        }
    }

    fn is_due(&self, Groups { now, config, .. }: &Groups) -> bool {
        self.sent.is_none_or(|sent| now.since(sent) >= config.timers.heartbeat * 2)
    }

    /// Makes the next report due now.
    pub(super) const fn hasten(&mut self) {
        self.sent = None;
    }

    pub(super) fn send(
        &mut self,
        host: &mut MetaHost,
        used: Resources,
        headroom: Option<Headroom>,
    ) {
        self.is_measuring = false;
        let audience = host.group().map(|it| {
            (it.member.raft.term(), it.member.raft.membership().at(it.applied()).iter().collect())
        });
        // Many records, such as those of a watcher, change nothing in the report.
        let is_same = (used, headroom) == (self.used, self.headroom) && audience == self.audience;
        if is_same && !self.is_due(&host.groups) {
            return;
        }
        (self.used, self.headroom, self.audience) = (used, headroom, audience);
        let (others, groups) =
            (host.group().map(|it| it.member.raft.others().clone()), &mut host.groups);
        let Some(own) = &groups.common.options.server else { return };
        let marks = [
            (own.memory.get() == 0).then_some(NO_MEMORY),
            (own.disk.get() == 0).then_some(NO_FILES),
        ];
        let totals = [
            capacity_tag(StorageType::Memory, own.memory),
            capacity_tag(StorageType::File, own.disk),
            headroom.map(Headroom::tag),
        ];
        let marks = totals.into_iter().flatten().chain(marks.into_iter().flatten().map(Into::into));
        let [memory, disk] = [(own.memory, used.memory), (own.disk, used.disk)]
            .map(|(all, used)| ByteCount::new(all.get().saturating_sub(used.get())));
        let server = Server {
            name: groups.config.name.clone(),
            cluster: groups.cluster.clone(),
            offline: false,
            tags: own
                .tags
                .iter()
                .cloned()
                .chain(marks)
                .chain(RELEASE_TAGS.map(Into::into))
                .collect(),
            resources: Some(Resources { memory, disk, ..used }),
        };
        if self.sent.replace(groups.now).is_none() {
            groups.listen(Channel::Server);
        }
        if let Some(others) = others.filter(|it| !it.is_empty()) {
            groups.broadcast_control(Destination::Peers(others), &Control::Server(server.clone()));
        }
        receive(host, host.groups.me, server);
    }
}

/// Whether a report is from a release that sends [`RELEASE_TAGS`].
pub(super) fn has_release_tags(server: &Server) -> bool {
    server.tags.last_chunk::<2>().is_some_and(|last| *last == RELEASE_TAGS)
}

/// Passes a server's report to the meta group, if the server is a member of it.
pub(super) fn receive(host: &mut MetaHost, peer: PeerId, mut server: Server) {
    if host.group().is_some_and(|meta| meta.has(peer)) {
        server.tags.retain(|tag| !RELEASE_TAGS.contains(&tag.as_str()));
        host.groups.peers.insert(peer, server.name.clone());
        host.with_meta(|meta| meta.server_reported(peer, server));
    }
}

/// Replaces the known names of servers, but keeps those of the meta group's members.
pub(super) fn name_servers(host: &mut MetaHost, names: Vec<String>) {
    let groups = &mut host.groups;
    groups.peers.retain(|peer, _| groups.slots.iter().any(|group| group.has(*peer)));
    groups.peers.extend(crate::groups::names_of_peers(&groups.config));
    let names = names.into_iter().chain([groups.config.name.clone()]);
    groups.peers.extend(names.map(|name| (PeerId::from_name(&name), name)));
    groups.common.cluster.servers =
        groups.peers.keys().copied().filter(|it| *it != groups.me).collect();
    host.is_view_stale = true;
}
