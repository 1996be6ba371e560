//! The requests that wait at a [`Replica`](super::Replica), and their outcomes.
//!
//! Invariant: each request gets one outcome. A success follows the `Apply` of everything that it promises.

use alloc::collections::VecDeque;

use bytes::Bytes;

use super::{Output, Refusal};
use crate::ids::{Index, RequestId, Term};
use crate::internal::context::Context;
use crate::raft::{Change, ChangeError, ChangeState, ProposeError, Raft, ReadIndex};
use crate::wire::EntryKind;

#[derive(Debug, Default)]
pub(super) struct Requests {
    /// The leadership in which the proposals were made.
    term: Term,
    /// The proposals that are not applied yet, in the order of the log.
    proposals: VecDeque<Proposal>,
    reads: VecDeque<(RequestId, ReadIndex)>,
    change: Option<(RequestId, Change)>,
    outcomes: VecDeque<(RequestId, Result<Index, Refusal>)>,
}

#[derive(Clone, Copy, Debug)]
struct Proposal {
    /// `None` for one that another member has forwarded.
    id: Option<RequestId>,
    entries: usize,
}

fn refusal(raft: &Raft, error: ProposeError) -> Refusal {
    match error {
        ProposeError::NotLeader => {
            Refusal::NotLeader(raft.leader().filter(|leader| *leader != raft.me()))
        }
        ProposeError::Busy => Refusal::Busy,
        ProposeError::TooLarge => Refusal::TooLarge,
    }
}

impl Requests {
    #[inline(always)]
    pub(super) fn next_outcome(&mut self) -> Option<Output> {
        self.outcomes.pop_front().map(|(id, result)| Output::Outcome { id, result })
    }

    /// Proposes entries that share a record.
    pub(super) fn propose(
        &mut self,
        context: &Context<'_>,
        raft: &mut Raft,
        id: RequestId,
        entries: &[Bytes],
    ) {
        let proposed = if entries.is_empty() {
            Err(Refusal::Empty)
        } else if entries.len() > usize::from(context.limits.append_entry_entries) {
            Err(Refusal::TooLarge)
        } else if !self.has_room(context) {
            Err(Refusal::Busy)
        } else {
            let normal = entries.iter().map(|entry| (EntryKind::Normal, &entry[..]));
            raft.propose_together(context, normal).map_err(|error| refusal(raft, error))
        };
        match proposed {
            Ok(()) => self.push(raft, Proposal { id: Some(id), entries: entries.len() }),
            Err(refusal) => self.outcomes.push_back((id, Err(refusal))),
        }
    }

    pub(super) fn has_room(&self, context: &Context<'_>) -> bool {
        self.proposals.len() < context.limits.publishes_in_flight
    }

    /// Notes an entry that Raft has taken from another member.
    pub(super) fn note_forwarded(&mut self, raft: &Raft) {
        self.push(raft, Proposal { id: None, entries: 1 });
    }

    fn push(&mut self, raft: &Raft, proposal: Proposal) {
        if self.term != raft.term() {
            self.give_up_proposals();
            self.term = raft.term();
        }
        self.proposals.push_back(proposal);
    }

    pub(super) fn read(&mut self, context: &mut Context<'_>, raft: &mut Raft, id: RequestId) {
        let has_room = self.reads.len() < context.common.options.linearizable_reads;
        match if has_room { raft.begin_read(context) } else { Err(ProposeError::Busy) } {
            Ok(read) => self.reads.push_back((id, read)),
            Err(error) => self.outcomes.push_back((id, Err(refusal(raft, error)))),
        }
    }

    pub(super) fn change_members(
        &mut self,
        context: &mut Context<'_>,
        raft: &mut Raft,
        id: RequestId,
        change: Change,
    ) {
        let begun = match self.change {
            Some(_) => Err(ChangeError::UnderWay),
            None => raft.change_members(context, change),
        };
        match begun {
            Ok(()) => self.change = Some((id, change)),
            Err(ChangeError::NotLeader) => {
                self.outcomes.push_back((id, Err(refusal(raft, ProposeError::NotLeader))));
            }
            Err(error) => self.outcomes.push_back((id, Err(Refusal::Members(error)))),
        }
    }

    /// Ends the proposals in a record that is being applied.
    pub(super) fn applied(&mut self, index: Index, term: Term, mut entries: usize) {
        while term == self.term
            && let Some(proposal) = self.proposals.pop_front_if(|next| next.entries <= entries)
        {
            entries -= proposal.entries;
            self.outcomes.extend(proposal.id.map(|id| (id, Ok(index))));
        }
    }

    /// Ends the requests that can go no further. Call it when every committed record is applied.
    #[inline(always)]
    pub(super) fn review(&mut self, raft: &Raft) {
        if !self.proposals.is_empty() && raft.leadership() != Some(self.term) {
            self.give_up_proposals();
        }
        while let Some(&(id, read)) = self.reads.front() {
            let result = match raft.is_readable(read) {
                Ok(false) => break,
                Ok(true) => Ok(raft.handed().index),
                Err(error) => Err(refusal(raft, error)),
            };
            self.reads.pop_front();
            self.outcomes.push_back((id, result));
        }
        if let Some((id, change)) = self.change {
            let result = match raft.state_of(change) {
                ChangeState::UnderWay => return,
                ChangeState::Committed => Ok(raft.handed().index),
                ChangeState::Failed => Err(Refusal::Unknown),
            };
            self.change = None;
            self.outcomes.push_back((id, result));
        }
    }

    fn give_up_proposals(&mut self) {
        let ids = self.proposals.drain(..).filter_map(|proposal| proposal.id);
        self.outcomes.extend(ids.map(|id| (id, Err(Refusal::Unknown))));
    }

    /// Ends all requests, because the replica is set aside.
    pub(super) fn give_up(&mut self) {
        self.give_up_proposals();
        let reads = self.reads.drain(..).map(|(id, _)| (id, Err(Refusal::NotLeader(None))));
        self.outcomes.extend(reads);
        self.outcomes.extend(self.change.take().map(|(id, _)| (id, Err(Refusal::Unknown))));
    }
}
