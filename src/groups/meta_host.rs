//! What the parts of the coordinator act on: the meta group, and the queue of messages for the shard.

use alloc::collections::VecDeque;
use alloc::string::String;
use alloc::vec::Vec;

use super::Groups;
use super::group::Group;
use crate::cluster::meta::Meta;
use crate::config::Config;
use crate::event::Opened;
use crate::exchange::ToShard;
use crate::ids::PeerId;
use crate::internal::context::Context;
use crate::raft::Founding;
use crate::setup::Setup;
use crate::time::Time;

#[derive(Debug)]
pub(crate) struct MetaHost {
    /// It has no group if the node has no meta group.
    pub(crate) groups: Groups,
    pub(crate) mail: VecDeque<ToShard>,
    /// Whether the shard needs a new [`ToShard::Cluster`].
    pub(crate) is_view_stale: bool,
}

/// Whether this server is no member of the meta group, and does not ask to be added after a rescue.
pub(crate) fn is_outside(meta: &Group) -> bool {
    let raft = &meta.member.raft;
    raft.is_self_managed() && !raft.is_opening() && !meta.has(raft.me()) && !meta.member.rejoins()
}

impl MetaHost {
    /// Whether a message for the shards waits.
    pub(crate) fn has_mail(&self) -> bool {
        !self.mail.is_empty() || !self.groups.out.for_other_part.is_empty()
    }

    pub(crate) fn new(now: Time, config: Config, setup: &Setup) -> Self {
        let mut groups = Groups::new(now, config, setup, None);
        groups.out.serve_coordinator();
        Self { groups, mail: VecDeque::new(), is_view_stale: true }
    }

    pub(crate) fn tell(&mut self, message: ToShard) {
        self.mail.push_back(message);
    }

    pub(crate) fn group(&self) -> Option<&Group> {
        self.groups.group_at(self.groups.meta?)
    }

    pub(crate) fn meta(&self) -> Option<&Meta> {
        self.group()?.meta()
    }

    /// The group, for a change after which it need not settle.
    pub(crate) fn group_mut(&mut self) -> Option<&mut Group> {
        self.groups.slots.get_mut(self.groups.meta?)
    }

    pub(crate) fn meta_mut(&mut self) -> Option<&mut Meta> {
        self.group_mut()?.meta_mut()
    }

    /// Runs a step of the group, if there is one.
    pub(crate) fn with(&mut self, step: impl FnOnce(&mut Group, &mut Context<'_>)) {
        if let Some(id) = self.groups.meta {
            self.groups.with(id, step);
        }
    }

    /// Asks for the log if this server has been removed. Its replicas can move only while it learns
    /// their assignments.
    pub(crate) fn follow_from_outside(&mut self) {
        if self.group().is_some_and(is_outside) {
            self.with(|group, context| group.member.raft.announce_learner(context));
        }
    }

    /// Replaces the configured members of a group that has not opened. If it is new, the first one campaigns early.
    pub(crate) fn set_members(&mut self, mut names: Vec<String>, is_new: bool) {
        let Groups { meta, config, peers: known, .. } = &mut self.groups;
        let Some(configured) = meta.and_then(|id| config.groups.get_mut(id.0 as usize)) else {
            return;
        };
        names.truncate(config.limits.members);
        let peers: Vec<_> = names.iter().map(|name| PeerId::from_name(name)).collect();
        known.extend(peers.iter().copied().zip(names.iter().cloned()));
        configured.members = names;
        let known = known.clone();
        self.with(|group, _| {
            group.member.is_configured_alone = peers == [group.member.raft.me()];
            if peers.first() == Some(&group.member.raft.me()) {
                group.member.raft.prefer();
            }
            group.member.raft.begin_with(&peers, &Opened::default());
            if is_new {
                group.member.raft.set_founding(Founding::New);
            }
            if let Some(meta) = group.meta_mut() {
                meta.name_servers(known);
            }
        });
    }

    /// Like `with`, for a step of the state machine.
    pub(crate) fn with_meta(&mut self, step: impl FnOnce(&mut Meta)) {
        self.with(|group, _| group.meta_mut().map_or((), step));
    }
}
