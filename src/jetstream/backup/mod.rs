//! Backup and restore of streams, as `nats backup stream` and `nats backup restore stream` request them.
//!
//! * `send` streams a backup from the stream's leader.
//! * `restore` receives one on the leader of a new stream. Clients do not see that stream until the
//!   meta group has removed the mark from its assignment.
//! * `meta` asks for the meta leader's changes for a restore, and removes the stream of one that
//!   nobody continues.
//! * `exchange` carries the requests to the meta leader and to the leaders of consumers, and
//!   `consumers` serves the latter.
//!
//! Upstream: `jsStreamSnapshotRequest` and `processStreamRestore` in `server/jetstream_api.go`.

mod consumers;
mod exchange;
mod meta;
mod removals;
mod restore;
mod send;

use alloc::format;
use alloc::string::String;

use bytes::Bytes;
use serde_json::Value;

pub(super) use self::meta::restore_refused;
use self::restore::Restore;
use self::send::Backup;
use super::link::Link;
use crate::cluster::assignments::StreamKey;
use crate::event::ClientMessage;
use crate::groups::Groups;
use crate::ids::{GroupId, LoadId};
use crate::internal::client_link::Route;
use crate::internal::outbox::Outbox;
use crate::internal::random::Random;
use crate::internal::sorted::{SortedMap, SortedSet};
use crate::time::{Duration, Time};

/// Maximum backups that a node sends at a time, and maximum restores that it receives.
const MAX_TRANSFERS: usize = 8;
/// The interval at which a node with transfers checks their timers.
const TICK: Duration = Duration::from_millis(50);
/// The time after which a silent client counts as gone.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(5);
/// The time after which a transfer that waits for the cluster fails.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);

/// A node's backups and restores. Each has a random id.
#[derive(Debug, Default)]
pub(super) struct Transfers {
    backups: SortedMap<String, Backup>,
    restores: SortedMap<String, Restore>,
    /// The streams that any node is restoring, each with the time at which it counts as abandoned.
    leases: SortedMap<StreamKey, Time>,
    next_tick: Option<Time>,
    work: Work,
}

/// The work that the transfers leave for their next run.
#[derive(Debug, Default)]
struct Work {
    /// The reads that backups have started, including those that have ended since.
    reads: SortedSet<(GroupId, LoadId)>,
    /// Whether something other than an event of a group concerns the transfers.
    due: bool,
}

impl Transfers {
    pub(super) const fn is_due(&self) -> bool {
        self.work.due
    }

    pub(super) const fn deadline(&self) -> Option<Time> {
        self.next_tick
    }

    pub(super) fn deadline_reached(&mut self, now: Time) {
        self.work.due |= self.next_tick.take_if(|tick| *tick <= now).is_some();
    }

    /// Makes the transfers run at the next poll, if there are any.
    pub(super) fn wake(&mut self) {
        self.work.due |= !self.is_idle();
    }

    fn is_idle(&self) -> bool {
        self.backups.is_empty()
            && self.restores.is_empty()
            && self.work.reads.is_empty()
            && self.leases.is_empty()
    }
}

/// The subject below which a client acknowledges the chunks of a backup.
fn ack_subject(stream: &str, id: &str) -> String {
    format!("$JS.SNAPSHOT.ACK.{stream}.{id}")
}

/// The subject to which a client sends the chunks of a restore.
fn chunk_subject(stream: &str, id: &str) -> String {
    format!("$JS.SNAPSHOT.RESTORE.{stream}.{id}")
}

impl Transfers {
    /// Handles a chunk of a restore, or the acknowledgement of a backup's chunk.
    pub(super) fn handle_message(&mut self, groups: &Groups, message: ClientMessage) {
        let id = message.subject.split(|byte| *byte == b'.').nth(4).unwrap_or_default();
        let id = core::str::from_utf8(id).unwrap_or_default();
        if let Some(backup) = self.backups.get_mut(id) {
            backup.acknowledged(groups.now);
        } else if let Some(restore) = self.restores.get_mut(id) {
            restore.received(groups.now, message);
        }
        self.wake();
    }

    /// Advances every transfer as far as possible.
    pub(super) fn run(&mut self, groups: &mut Groups, link: &mut Link) {
        self.work.due = false;
        if self.is_idle() {
            return;
        }
        self.collect_backup_reads(groups);
        let Transfers { backups, restores, work, next_tick, .. } = self;
        let before = backups.len() + restores.len();
        backups.retain(|_, backup| backup.advance(groups, link, work).is_continue());
        restores.retain(|_, restore| restore.advance(groups, link).is_continue());
        let ended = backups.len() + restores.len() < before;
        next_tick.get_or_insert(groups.now + TICK);
        if ended {
            self.subscribe(&mut groups.out);
        }
        self.remove_abandoned_restores(groups);
    }

    /// Sets the subscriptions of the current transfers.
    fn subscribe(&mut self, out: &mut Outbox) {
        let Transfers { backups, restores, work, .. } = self;
        let acks = backups.iter().map(|(id, one)| ack_subject(&one.stream, id) + ".>");
        let chunks = restores.iter().map(|(id, one)| chunk_subject(&one.stream, id));
        let wanted = acks.chain(chunks).map(|subject| (subject.into(), Bytes::new()));
        out.set_client_subscriptions(Route::Transfer, wanted.collect());
        work.due = true;
    }
}

fn new_transfer_id(random: &mut Random) -> String {
    let digits = [(); 2].map(|()| random.inbox_token());
    digits.iter().flatten().copied().map(char::from).collect()
}

/// Publishes the advisory `kind`, such as `restore_create`, about a transfer of `stream`.
fn advise(groups: &mut Groups, link: &mut Link, stream: &str, kind: &str, fields: Value) {
    link.advise(groups, &format!("STREAM.{}.{stream}", kind.to_ascii_uppercase()), kind, fields);
}
