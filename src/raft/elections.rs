//! Gives each term an id, and keeps the list of [`Elections`] through a compaction.
//!
//! A node of release 0.4.0 ignores the id in a record, but refuses a snapshot with a list.

use super::leader::append_entry_of;
use super::snapshot::InlineSnapshot;
use super::{Context, Raft, StateForm, lend};
use crate::ids::Index;
use crate::wire::{Election, Elections};

impl Raft {
    /// The id for a term that this member begins now; `None` if the group takes no census. It comes from
    /// the clock, because a configured seed would draw the same number again after a restore.
    pub(super) fn take_election_id(&mut self, context: &Context<'_>) -> Option<[u8; 8]> {
        let unique =
            (context.wall_time().as_nanos() << 1) ^ u64::from_le_bytes(*self.me.as_bytes());
        let follows_loss = core::mem::take(&mut self.has_unrecorded_loss);
        self.mandate.policy.takes_census.then(|| Election::id(unique, follows_loss).to_le_bytes())
    }

    /// Withdraws the proof that this log continues earlier ones, because its replica goes on without some of
    /// their data. A leader records that at once, and any other member with its next id.
    pub(crate) fn withdraw_elections(&mut self, context: &mut Context<'_>) {
        self.has_unrecorded_loss = self.mandate.policy.takes_census;
        if self.state.leader().is_some()
            && let Some(id) = self.take_election_id(context)
        {
            self.send_ahead(context, append_entry_of(&[(Election::ENTRY, &id[..])]));
        }
    }

    /// Whether a snapshot of the applied state would cover the record that follows the last loss. A learner
    /// that has copied the lost data then needs that snapshot, which removes the data there too.
    pub(crate) fn has_applied_loss(&self) -> bool {
        let is_unapplied = |it: Election| it.follows_loss() && it.first > self.applies.applied();
        !self.has_unrecorded_loss && !self.log.elections().any(is_unapplied)
    }

    /// The elections up to a record of the log.
    pub(crate) fn elections_through(&self, index: Index) -> Elections {
        if self.has_unrecorded_loss {
            return Elections::default();
        }
        let mut elections = self.compacted_elections();
        elections.extend(self.log.elections().take_while(|election| election.first <= index));
        elections
    }

    fn compacted_elections(&self) -> Elections {
        self.snapshots.newest().map(|it| Elections::split(&it.peer_state).1).unwrap_or_default()
    }

    /// The elections for a snapshot in chunks. It is sent as it is on the disk, so each member must be able to read it.
    /// A silent member counts as able if the group has been founded, or has had a snapshot, with elections.
    pub(super) fn elections_for_chunks(&self, context: &Context<'_>, index: Index) -> Elections {
        let is_founding = |it: Election| it.id != 0 && it.first == Index::ZERO.next();
        let has_listed =
            self.log.elections().any(is_founding) || !self.compacted_elections().is_empty();
        let can_read = |peer| context.common.fitness.is_upgraded(peer).unwrap_or(has_listed);
        let is_readable = self.others().iter().copied().all(can_read);
        if is_readable { self.elections_through(index) } else { Elections::default() }
    }

    /// Lists the elections in a snapshot that is in memory, unless it would then be too large to send.
    pub(super) fn with_elections(
        &self,
        context: &mut Context<'_>,
        mut snapshot: InlineSnapshot,
    ) -> InlineSnapshot {
        let (index, data) = (snapshot.position.index, snapshot.data.len() as u64);
        let limited = self.form.limited_len(&snapshot.data);
        let env = lend!(self, context);
        let (chunk, room) = (env.chunk_size(), env.max_inline_data().saturating_sub(limited));
        let elections = match self.form {
            StateForm::InParts if data > chunk => self.elections_for_chunks(context, index),
            _ => self.elections_through(index),
        };
        let members = snapshot.peer_state.slice_ref(Elections::split(&snapshot.peer_state).0);
        let whole = elections.around(&members);
        snapshot.peer_state =
            if (whole.len() - members.len()) as u64 <= room { whole } else { members };
        snapshot
    }
}
