//! Sends this server's name, tags and free capacity to the other members of the meta group, so that
//! whichever of them leads can place streams.
//!
//! A report is an ordinary peer message in JSON. A server without a meta group does not subscribe to
//! it. The reports need no timer, because the meta group's heartbeats cause events on all members.
//!
//! Upstream: the `STATSZ` events of `server/events.go`.

use alloc::format;
use alloc::string::{String, ToString};

use bytes::Bytes;

use super::Node;
use super::group::StateMachine;
use crate::command::{Command, Destination, Report};
use crate::event::{Resources, Server};
use crate::ids::{ByteCount, GroupId, Index, PeerId};
use crate::options::ServerOptions;
use crate::subject::Subject;
use crate::time::{Duration, Time};
use crate::wire::StorageType;

const SUBJECT: &str = "$JSC.SERVER";
/// Maximum size of a report, in bytes.
const MAX_REPORT_BYTES: usize = 256 * 1024;
/// A report takes time for each open group, so changes are reported at most this often per group.
const PAUSE_PER_GROUP: Duration = Duration::from_micros(100);

/// The time of this server's last report, and the last meta record that it reflects.
#[derive(Clone, Copy, Debug)]
pub(super) struct Reported {
    at: Time,
    applied: Index,
}

impl Node {
    /// Reports this server after the assignments have changed, and every two heartbeats.
    pub(super) fn report_server(&mut self) {
        let (Some(own), Some(meta)) = (&self.options().server, self.meta) else { return };
        let Some(group) = self.group_at(meta).filter(|group| !group.raft.is_opening()) else {
            return;
        };
        let (applied, others) = (group.applied(), group.raft.others());
        if let Some(last) = self.reported {
            let groups = u32::try_from(self.groups.len()).unwrap_or(u32::MAX);
            let elapsed = self.now.since(last.at);
            let changed = applied != last.applied && elapsed >= PAUSE_PER_GROUP * (groups - 1);
            if !changed && elapsed < self.config.timers.heartbeat * 2 {
                return;
            }
        }
        let server = Server {
            name: self.config.name.clone(),
            cluster: self.cluster.clone(),
            offline: false,
            tags: own.tags.clone(),
            resources: Some(self.free_resources(own)),
        };
        let (others, subject) = (others.clone(), Subject::from_static(SUBJECT));
        if self.reported.replace(Reported { at: self.now, applied }).is_none() {
            self.out.subscribe(meta, subject.clone());
        }
        if !others.is_empty() {
            let payload = serde_json::to_vec(&server).unwrap_or_default().into();
            let to = Destination::Peers(others);
            self.out.push(Command::Send { to, subject, reply: None, payload });
        }
        self.handle_server_report(self.me, server);
    }

    /// Subtracts what each local stream has stored or reserved with `max_bytes`, whichever is more.
    fn free_resources(&self, total: &ServerOptions) -> Resources {
        let mut free = Resources { memory: total.memory, disk: total.disk, replicated_assets: 0 };
        for group in self.groups.iter().flatten().filter(|group| group.meta().is_none()) {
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

    /// Handles a message if it is another server's report, and returns whether it was.
    pub(super) fn receive_server_report(
        &mut self,
        group: GroupId,
        from: Option<PeerId>,
        subject: &Subject,
        payload: &Bytes,
    ) -> bool {
        if Some(group) != self.meta || subject.as_bytes() != SUBJECT.as_bytes() {
            return false;
        }
        match decode(from, payload) {
            Ok((peer, server)) if peer != self.me => self.handle_server_report(peer, server),
            Ok(_) => {}
            Err(why) => {
                self.out.report(group, Report::Refused { from, why: format!("{SUBJECT}: {why}") });
            }
        }
        true
    }
}

/// Decodes a report, and checks that it describes its sender.
fn decode(from: Option<PeerId>, payload: &[u8]) -> Result<(PeerId, Server), String> {
    if payload.len() > MAX_REPORT_BYTES {
        return Err(format!("found {} bytes, expected at most {MAX_REPORT_BYTES}", payload.len()));
    }
    let server: Server = serde_json::from_slice(payload).map_err(|error| error.to_string())?;
    let peer = PeerId::from_name(&server.name);
    match from.is_none_or(|from| from == peer) {
        true => Ok((peer, server)),
        false => Err(format!("found a report about {peer}, expected one about its sender")),
    }
}
