//! A stream's follower whose disk is nearly full, or for a stream in memory its budget.
//!
//! It marks its acks, so that the leader refuses publishes that no quorum has room for. If the
//! others have room, the group goes on, and this member stops taking messages before it uses up the
//! space that its other groups need. It then repeats its catchup request from time to time: after a
//! purge the leader responds with a snapshot, which frees the space.
//!
//! Another mark names the subjects, schedules or message ids for which its budget has no room.

use alloc::format;

use super::{Context, Log, Raft, State};
use crate::ids::{Index, PeerId};
use crate::internal::allowances::Lacks;
use crate::ledger::Part;
use crate::subject::Subject;
use crate::wire::{AppendEntry, EntryKind, Op};

/// The reply subject of a marked ack. Nobody sends to it, and other implementations ignore it.
const DISK_FULL: &str = "$NRG.FULL";
/// Likewise, followed by the bits of [`Lacks`] as one digit.
const LACKS: &str = "$NRG.LACKS.";

/// The place where a group's messages stay.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Medium {
    /// It has no messages, or their room is reserved.
    #[default]
    Unlimited,
    Disk,
    Memory,
}

#[derive(Debug, Default)]
pub(super) struct Room {
    pub(super) medium: Medium,
    /// The highest commit index in a leader's live entries.
    pub(super) leader_commit: Index,
    /// Whether the next catchup request is sent although there is no room.
    pub(super) probes: bool,
    /// The number of a stream's message ids; `None` in any other group.
    ids: Option<u64>,
}

/// Whether an ack with this reply subject comes from a member that is nearly full.
pub(super) fn is_marked(reply: Option<&Subject>) -> bool {
    reply.is_some_and(|reply| reply.as_bytes() == DISK_FULL.as_bytes())
}

/// What the member lacks whose ack has this reply subject.
pub(super) fn lacks_in(reply: Option<&Subject>) -> Lacks {
    match reply.and_then(|reply| reply.as_bytes().strip_prefix(LACKS.as_bytes())) {
        Some(&[digit @ b'1'..=b'7']) => Lacks(digit - b'0'),
        _ => Lacks::default(),
    }
}

impl Room {
    /// The reply subject for this member's acks.
    pub(super) fn ack_mark(&self, context: &Context<'_>) -> Option<Subject> {
        let is_full = match self.medium {
            Medium::Unlimited => false,
            Medium::Disk => context.common.occupancy.disk_full,
            Medium::Memory => !context.common.allowed.admits(Part::Messages),
        };
        let allowed = &context.common.allowed;
        let lacks = self.ids.map(|ids| Lacks::of(|part| allowed.lacks(part, ids, context.limits)));
        match (is_full, lacks.unwrap_or_default()) {
            (true, _) => Some(Subject::from_static(DISK_FULL)),
            (false, Lacks(0)) => None,
            (false, Lacks(bits)) => Some(format!("{LACKS}{bits}").into()),
        }
    }

    pub(super) fn is_exhausted(&self, context: &Context<'_>) -> bool {
        match self.medium {
            Medium::Unlimited => false,
            Medium::Disk => context.common.occupancy.disk_exhausted,
            Medium::Memory => context.common.allowed.is_exhausted(Part::Messages),
        }
    }

    /// Whether this member leaves a record to the others for lack of room. It takes one from a
    /// catchup that is still uncommitted, because a purge may be queued behind it.
    pub(super) fn declines(&self, log: &Log, entry: &AppendEntry, live: bool) -> bool {
        let is_message = |(kind, data): (EntryKind, &[u8])| {
            kind == EntryKind::Normal
                && matches!(
                    Op::of(data),
                    Ok(Op::Message | Op::CompressedMessage | Op::Batch | Op::BatchCommit)
                )
        };
        entry.previous_index == log.last().index
            && (live || entry.previous_index < self.leader_commit)
            && entry.entries.views().any(is_message)
    }
}

impl Raft {
    /// Declares that the group's records hold messages that stay on disk.
    pub(crate) const fn stores_messages_on_disk(&mut self) {
        self.room.medium = Medium::Disk;
    }

    /// Declares that the group is a stream with this many message ids.
    pub(crate) const fn set_message_ids(&mut self, ids: u64) {
        self.room.ids = Some(ids);
    }

    /// On a leader, what the followers that respond have no room for.
    pub(crate) fn followers_lack(&self, context: &Context<'_>) -> Lacks {
        let State::Leader(leader) = &self.state else { return Lacks::default() };
        // A leader goes to sleep beside a follower that is down, and then reviews this no more.
        let responds = |peer: PeerId| !context.common.pairs.of(peer).is_down;
        let short = leader.peers.iter().filter(|(_, it)| !it.lacks.is_empty());
        let short = short.filter(|(peer, it)| it.is_reachable(context) && responds(**peer));
        short.fold(Lacks::default(), |all, (_, it)| all.union(it.lacks))
    }

    /// Whether this leader could commit only with the help of followers that are nearly full.
    pub(crate) fn quorum_lacks_room(&self, context: &Context<'_>) -> bool {
        let State::Leader(leader) = &self.state else { return false };
        let is_full = |peer: &PeerId| leader.peers.get(peer).is_some_and(|it| it.disk_full);
        let has_room = |peer: &&PeerId| !is_full(peer) && leader.reaches(context, **peer);
        self.others().iter().any(is_full)
            && 1 + self.others().iter().filter(has_room).count() < self.members().quorum()
    }
}
