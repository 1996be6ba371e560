//! Sends this server's name, tags and free capacity to the other members of the meta group, so that
//! whichever of them leads can place streams.
//!
//! A report is an ordinary peer message in JSON. A server without a meta group does not subscribe to
//! it. The reports need no timer, because the meta group's heartbeats cause events on all members.
//!
//! Upstream: the `STATSZ` events of `server/events.go`.

use alloc::vec::Vec;

use super::Groups;
use super::group::StateMachine;
use crate::cluster::placement::{NO_FILES, NO_MEMORY};
use crate::command::Destination;
use crate::event::{Resources, Server};
use crate::ids::{ByteCount, Index, PeerId};
use crate::internal::outdated::{CURRENT, SKIPS_LETTERS};
use crate::options::ServerOptions;
use crate::time::{Duration, Time};
use crate::wire::StorageType;
use crate::wire::control::{Channel, Control};

/// A report takes time for each open group, so the free capacity is counted at most this often per group.
const PAUSE_PER_GROUP: Duration = Duration::from_micros(100);

/// The time of this server's last report, and the last meta record that it reflects.
#[derive(Clone, Copy, Debug)]
pub(super) struct Reported {
    at: Time,
    applied: Index,
    /// The reported capacity, and the time at which it was counted.
    free: (Resources, Time),
}

impl Groups {
    /// Reports this server after the assignments have changed, and every two heartbeats.
    pub(super) fn report_server(&mut self) {
        let (Some(own), Some(meta)) = (&self.pace.options.server, self.meta) else { return };
        let Some(group) = self.group_at(meta).filter(|group| !group.raft.is_opening()) else {
            return;
        };
        let (applied, others) = (group.applied(), group.raft.others());
        let mut recent = None;
        if let Some(last) = self.reported {
            let groups = u32::try_from(self.slots.len()).unwrap_or(u32::MAX);
            let may_count = self.now.since(last.free.1) >= PAUSE_PER_GROUP * (groups - 1);
            let changed = applied != last.applied && may_count;
            if !changed && self.now.since(last.at) < self.config.timers.heartbeat * 2 {
                return;
            }
            recent = (!may_count).then_some((last.free, last.applied));
        }
        let (free, applied) =
            recent.unwrap_or_else(|| ((self.free_resources(own), self.now), applied));
        let marks = [
            (own.memory.get() == 0).then_some(NO_MEMORY),
            (own.disk.get() == 0).then_some(NO_FILES),
            Some(SKIPS_LETTERS),
            Some(CURRENT),
        ];
        let server = Server {
            name: self.config.name.clone(),
            cluster: self.cluster.clone(),
            offline: false,
            tags: own
                .tags
                .iter()
                .cloned()
                .chain(marks.into_iter().flatten().map(Into::into))
                .collect(),
            resources: Some(free.0),
        };
        let others = others.clone();
        if self.reported.replace(Reported { at: self.now, applied, free }).is_none() {
            self.listen(Channel::Server);
        }
        if !others.is_empty() {
            self.broadcast_control(Destination::Peers(others), &Control::Server(server.clone()));
        }
        self.handle_server_report(self.me, server);
    }

    /// Passes a server's report to the meta group, if the server is a member of it.
    pub(crate) fn handle_server_report(&mut self, peer: PeerId, mut server: Server) {
        if let Some(meta) = self.meta_group().filter(|meta| meta.has(peer)) {
            let members: Vec<_> = meta.raft.members().iter().collect();
            self.pace.outdated.note(peer, &mut server, &members);
            self.peers.insert(peer, server.name.clone());
            self.with_meta(|meta| meta.told(peer, server));
        }
    }

    /// Subtracts what each local stream has stored or reserved with `max_bytes`, whichever is more.
    fn free_resources(&self, total: &ServerOptions) -> Resources {
        let mut free = Resources { memory: total.memory, disk: total.disk, replicated_assets: 0 };
        for group in self.slots.iter().filter(|group| group.meta().is_none()) {
            free.replicated_assets += u64::from(!group.raft.others().is_empty());
            let StateMachine::Stream(stream) = &group.machine else { continue };
            let reserved = u64::try_from(stream.config().max_bytes).unwrap_or_default();
            let left = match stream.config().storage {
                StorageType::File => &mut free.disk,
                StorageType::Memory => &mut free.memory,
            };
            *left = ByteCount::new(left.get().saturating_sub(reserved.max(group.stored_bytes())));
        }
        free
    }
}
