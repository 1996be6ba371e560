//! Connects the meta state machine to its Raft group.

use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;

use super::group::{Group, StateMachine};
use super::refusal as not_proposed;
use crate::cluster::meta::{Meta, decode};
use crate::cluster::servers::Servers;
use crate::cluster::snapshot_steps::SnapshotSteps;
use crate::command::Report;
use crate::ids::{LoadId, PeerId};
use crate::internal::context::Context;
use crate::internal::response::Response;
use crate::internal::work::Scheduler;
use crate::limits::{Limits, Timers};
use crate::raft::Committed;
use crate::time::Time;
use crate::wire::{ApiError, AppendEntry, EntryKind};

/// The visits that encoding and checking an assignment counts as.
const VISITS_PER_ASSIGNMENT: usize = 32;

impl Group {
    /// The state machine, if this is the meta group.
    pub(crate) fn meta(&self) -> Option<&Meta> {
        match &self.machine {
            StateMachine::Meta(meta) => Some(meta),
            _ => None,
        }
    }

    pub(crate) fn meta_mut(&mut self) -> Option<&mut Meta> {
        match &mut self.machine {
            StateMachine::Meta(meta) => Some(meta),
            _ => None,
        }
    }

    /// Whether a server is a member.
    pub(crate) fn has(&self, peer: PeerId) -> bool {
        self.member.raft.members().contains(&peer)
    }

    /// Lets the state machine apply its staged entries, and reports its progress to Raft.
    pub(super) fn settle_meta(&mut self, context: &Context<'_>) {
        let StateMachine::Meta(meta) = &mut self.machine else { return };
        if self.member.raft.is_survivor() {
            meta.keep_unassigned();
        }
        let has_all = || {
            self.member.raft.is_intact()
                && self.member.raft.handed().index == self.member.raft.last_index()
        };
        meta.settle(
            context.now,
            self.member.raft.is_current() || self.member.raft.renumbers_to().is_some() && has_all(),
        );
        if !self.member.raft.is_self_managed() {
            // Only a node with a lease follows them.
            meta.deletions.pending = Vec::new();
        }
        self.member.raft.machine_processed(meta.applied(), meta.settled());
    }

    /// Passes loaded records to Raft. At startup, the meta state machine also scans them for the
    /// groups that the previous run had open, and a stream for the firings of its schedules.
    pub(super) fn handle_loaded(
        &mut self,
        context: &mut Context<'_>,
        load: LoadId,
        records: &[Bytes],
    ) {
        if let StateMachine::Meta(meta) = &mut self.machine
            && self.member.raft.is_opening()
        {
            // Raft rejects undecodable records below.
            for entry in records.iter().filter_map(|record| AppendEntry::decode(record).ok()) {
                let normal = entry.entries.iter().filter(|part| part.kind == EntryKind::Normal);
                let index = entry.previous_index.next();
                normal.for_each(|part| meta.found(index, &part.data, context.limits));
            }
        }
        if let StateMachine::Stream(stream) = &mut self.machine
            && self.member.raft.is_opening()
        {
            stream.recall_firings(records, context.limits);
            stream.contents.recall_ids(context, records);
        }
        self.member.raft.handle_loaded(context, load, records);
    }

    /// Applies the assignments of a leader's snapshot before that snapshot replaces the log.
    pub(super) fn replace_assignments(&mut self, context: &mut Context<'_>) {
        let StateMachine::Meta(meta) = &mut self.machine else { return };
        meta.may_have_forgotten(self.member.raft.may_have_forgotten());
        if let Some((index, data)) = self.member.raft.received()
            && let Err(error) = meta.replace(index, data, context.limits)
        {
            self.member.raft.stop(context, format!("the snapshot of {index}: {error}"));
        }
    }

    /// Begins a snapshot of the assignments. Returns whether it did, even if Raft rejected the result.
    pub(super) fn snapshot_meta(&mut self, context: &mut Context<'_>) -> bool {
        let may_begin = |meta: &&mut Meta| meta.may_snapshot() && meta.snapshotting.is_none();
        let Some(meta) = self.meta_mut().filter(may_begin) else { return false };
        meta.snapshotting = Some(Box::new(SnapshotSteps::new((meta.applied(), meta.settled()))));
        self.continue_meta_snapshot(context);
        true
    }

    /// Takes the next step of the snapshot, if it is due.
    pub(super) fn continue_meta_snapshot(&mut self, context: &mut Context<'_>) {
        let StateMachine::Meta(meta) = &mut self.machine else { return };
        let Some(mut steps) = meta.snapshotting.take_if(|it| it.due <= context.now) else { return };
        if steps.of != (meta.applied(), meta.settled()) {
            // The replay has ended, or a leader's snapshot has made this one unnecessary.
            if steps.of.0 == meta.applied() {
                self.snapshot_meta(context);
            }
            return;
        }
        let count = context.common.work.step().div_ceil(VISITS_PER_ASSIGNMENT);
        let taken = match steps.advance(meta.assignments(), count, context.limits) {
            Ok(None) => {
                steps.due = Scheduler::after_step(context.now);
                return meta.snapshotting = Some(steps);
            }
            Ok(Some(data)) => self.member.raft.take_checked_snapshot(context, meta.settled(), data),
            Err(error) => Err(crate::command::SnapshotRefusal::Unreadable(format!("{error}"))),
        };
        if let Err(why) = taken {
            context.out.report(self.id, Report::SnapshotRefused(why));
        }
    }

    pub(super) fn apply_assignments(&mut self, context: &mut Context<'_>, committed: &Committed) {
        let own = self.leading == Some(committed.entry.term);
        let StateMachine::Meta(meta) = &mut self.machine else { return };
        meta.may_have_forgotten(self.member.raft.may_have_forgotten());
        let normal = committed.entry.entries.iter().filter(|part| part.kind == EntryKind::Normal);
        let entries = normal.map(|part| part.data);
        match meta.apply(committed.index, entries, own, context.limits) {
            Ok(waiting) => {
                for one in waiting {
                    let stream = meta.assignments().stream(&one.stream);
                    let stream = stream.map(|it| it.excerpt(one.consumer.as_ref()));
                    meta.finished.push((one, stream));
                }
            }
            Err(error) => {
                self.member.raft.stop(context, format!("record {}: {error}", committed.index))
            }
        }
    }

    pub(super) fn meta_leadership_changed(&mut self, context: &mut Context<'_>, leads: bool) {
        let StateMachine::Meta(meta) = &mut self.machine else { return };
        for one in meta.leadership_lost() {
            let answer = Response::refusal(one.kind, ApiError::CLUSTER_NOT_AVAIL);
            context.out.answer(one.request, answer);
        }
        if leads {
            meta.leadership_gained(context.now);
        }
    }

    /// Proposes a local client's entry, or forwards it to the leader.
    pub(crate) fn forward_assignment(
        &mut self,
        context: &mut Context<'_>,
        payload: &Bytes,
    ) -> Result<(), ApiError> {
        if !self.member.raft.leads() {
            check_readable(payload, context.limits)?;
            return self.member.raft.forward(context, payload.clone()).map_err(not_proposed);
        }
        self.propose_assignment(context, payload)?;
        if let StateMachine::Meta(meta) = &mut self.machine {
            meta.forwarded();
        }
        Ok(())
    }

    /// Handles an entry that another member forwarded to the leader.
    pub(super) fn take_forwarded_assignment(
        &mut self,
        context: &mut Context<'_>,
        from: Option<PeerId>,
        payload: &Bytes,
    ) -> Result<(), String> {
        decode(payload, context.limits).map_err(|error| format!("{error}"))?;
        self.member.raft.take_forwarded(context, from, payload)?;
        if let StateMachine::Meta(meta) = &mut self.machine {
            meta.forwarded();
        }
        Ok(())
    }

    /// Proposes an entry. All entries that this server proposes itself go through here.
    pub(crate) fn propose_assignment(
        &mut self,
        context: &Context<'_>,
        entry: &Bytes,
    ) -> Result<(), ApiError> {
        check_readable(entry, context.limits)?;
        let encode = |buffer: &mut Vec<u8>| buffer.extend_from_slice(entry);
        self.member
            .raft
            .propose(context, EntryKind::Normal, entry.len(), encode)
            .map_err(not_proposed)
    }

    /// The leader's view of the members. Those with recent contact are online. Those without any
    /// contact yet are awaited for two heartbeats after the election.
    pub(crate) fn servers(&self, now: Time, timers: &Timers) -> Servers {
        let status = self.member.raft.status();
        let heard = |heard: Time| now.since(heard) < timers.lost_quorum;
        let others = status.peers.iter().filter(|peer| peer.heard.is_some_and(heard));
        let online: BTreeSet<PeerId> =
            others.map(|peer| peer.peer).chain([self.member.raft.me()]).collect();
        let new = |since: Time| now.since(since) < timers.heartbeat * 2;
        let awaited = status.peers.iter().filter(|peer| peer.heard.is_none());
        let awaited = awaited.filter(|_| status.leader_since.is_some_and(new));
        let awaited = awaited.map(|peer| peer.peer).collect();
        let servers = |meta: &Meta| meta.servers(&status.members, &online, awaited);
        self.meta().map(servers).unwrap_or_default()
    }
}

/// Rejects an entry that cannot be decoded: once committed, it would halt every member.
pub(crate) fn check_readable(entry: &Bytes, limits: &Limits) -> Result<(), ApiError> {
    let read = decode(entry, limits);
    read.map(|_| ()).map_err(|error| ApiError::INVALID_JSON.with(&[("err", &error)]))
}
