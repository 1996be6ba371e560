//! Sends the shard the changes to the assignments, and the state of the meta group.

use alloc::format;
use alloc::string::String;

use super::watch::Watch;
use crate::cluster::assignments::{Change, StreamKey};
use crate::cluster::meta::Meta;
use crate::command::Report;
use crate::exchange::{ClusterView, LateDeletions, MetaStatus, Openings, Reassignment, ToShard};
use crate::groups::Groups;
use crate::groups::group::Group;
use crate::groups::meta_host::{MetaHost, is_outside};
use crate::internal::sorted::SortedSet;
use crate::raft::Health;
use crate::recovery::Incarnation;
use crate::replica::Member;
use crate::wire::RetentionPolicy;
use crate::wire::control::Channel;

#[derive(Debug, Default)]
pub(super) struct Feed {
    /// Streams that conflict with this server's settings, held back until their assignment is
    /// confirmed. A later entry may delete or update them.
    conflicting: SortedSet<StreamKey>,
    /// Whether this server has been a member of the meta group.
    was_member: bool,
    /// The health in the last view. It can change without a step.
    is_healthy: bool,
}

impl Feed {
    /// Sends the next batch of changes. Returns whether there was one.
    pub(super) fn send_changes(&mut self, host: &mut MetaHost, watch: &mut Watch) -> bool {
        let changes = host.meta_mut().and_then(Meta::take_changes);
        let Some((changes, meta)) = changes.zip(host.meta()) else { return false };
        let late = watch.uninformed_since(host.groups.now).map(|informed| LateDeletions {
            groups: changes.gone.iter().cloned().collect(),
            informed,
        });
        let mut openings = Openings { founders: meta.all_founders(), held: SortedSet::new(), late };
        let mut needs_barriers = false;
        for change in &changes.changes {
            if let Change::StreamAssigned(key) | Change::StreamUpdated(key) = change
                && let Some(stream) = meta.assignments().stream(key).map(|it| &it.assignment)
            {
                self.conflicting.extend(settings_conflict(meta, key).map(|_| key.clone()));
                openings
                    .held
                    .extend(watch.hold(host, key, stream).then(|| stream.group.name.clone()));
                needs_barriers |= stream.config.retention != RetentionPolicy::Limits;
            }
        }
        let deltas = changes.changes.iter().map(|it| meta.assignments().delta(it)).collect();
        if needs_barriers {
            host.groups.listen(Channel::MetaRead);
        }
        host.tell(ToShard::Assignments(Reassignment { changes, deltas, openings }.into()));
        true
    }

    /// Sends the view of the cluster, if it may have changed.
    pub(super) fn send_view(&mut self, host: &mut MetaHost) {
        let health = host.groups.meta.and_then(|id| host.groups.health(id, host.groups.now));
        let was_healthy = core::mem::replace(&mut self.is_healthy, health == Some(Health::Healthy));
        if core::mem::take(&mut host.is_view_stale) || was_healthy != self.is_healthy {
            let meta = self.review(&mut host.groups);
            let (peers, common) = (host.groups.peers.clone(), &host.groups.common);
            let facts = common.cluster.clone();
            host.tell(ToShard::Cluster(ClusterView { peers, facts, meta }.into()));
        }
    }

    /// Updates the facts that follow from the meta group, and returns its status.
    fn review(&mut self, groups: &mut Groups) -> Option<MetaStatus> {
        let group @ Group { member: Member { raft, .. }, .. } = groups.slots.get(groups.meta?)?;
        let (meta, facts, applied) = (group.meta()?, &mut groups.common.cluster, group.applied());
        // The disk must hold the assignments. After a rescue, only the renumbered log shows which of
        // them may be outdated.
        let knows = meta.was_current()
            && !raft.receiving_snapshot()
            && raft.renumbers_to().is_none()
            && !raft.recovery().is_forked();
        facts.knows_assignments = knows;
        facts.is_meta_forked = raft.recovery().is_forked();
        facts.was_declared |= raft.recovery().is_declared();
        if group.member.takes_census() {
            facts.first_update = Incarnation::of_index(applied).first_index().get();
            facts.meta_members = raft.membership().at(applied).iter().filter(|_| knows).collect();
        }
        while knows && let Some(key) = self.conflicting.pop_first() {
            if let Some(why) = settings_conflict(meta, &key) {
                groups.out.report(group.id, Report::SettingsConflict(why));
            }
        }
        self.was_member |= !raft.is_opening() && group.has(groups.me);
        Some(MetaStatus {
            id: group.id,
            name: raft.name().clone(),
            presence: group.presence(),
            others: raft.others().clone(),
            servers: group.servers(groups.now, &groups.config.timers),
            leading: group.leading,
            has_succession: group.succession.is_some(),
            applied,
            commit: raft.log().commit(),
            is_current: raft.is_current(),
            is_healthy: self.is_healthy,
            is_alone: raft.is_alone(),
            is_self_managed: raft.is_self_managed(),
            changes_members: raft.status().change.is_some(),
            was_impaired: raft.recovery().was_impaired(),
            has_left: self.was_member && !group.has(groups.me) || knows && is_outside(group),
        })
    }
}

/// Describes the conflict between an assigned stream and this server's settings, if any.
fn settings_conflict(meta: &Meta, key: &StreamKey) -> Option<String> {
    let configured = meta.configured_like(&meta.assignments().stream(key)?.assignment.config);
    let configured = configured.filter(|_| meta.account(&key.account).is_none())?;
    let what = if configured.name == key.name { "the name" } else { "a subject" };
    Some(format!(
        "stream {:?} in the settings has {what} of stream {:?}, which a client created or \
         restored: remove it from the settings",
        configured.name, key.name
    ))
}
