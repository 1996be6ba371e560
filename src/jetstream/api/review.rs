//! Follows the state of the local groups: sets their subscriptions, and reports their elections.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;

use super::Api;
use super::holds::release;
use crate::groups::Groups;
use crate::groups::group::StateMachine;
use crate::ids::{GroupId, PeerId, Term};
use crate::internal::client_link::{API, DIRECT_GET_QUEUE, Route};
use crate::jetstream::link::{Asset, Link};
use crate::jetstream::parts::Parts;
use crate::raft::Health;
use crate::time::Time;
use crate::wire::PeerInfo;

/// A group's state at its last review.
#[derive(Debug, Default)]
pub(super) struct Reviewed {
    /// The group's name.
    name: String,
    leading: Option<Term>,
    leader: Option<PeerId>,
    /// Whether this node is the only member, so that no other can respond for the group.
    alone: bool,
    /// The time since which a group that had a leader has none, until that is reported.
    leaderless_since: Option<Time>,
    /// The revision of the configuration on whose subjects this node takes the stream's publishes.
    subscribed: Option<u64>,
    /// Whether this node takes the stream's direct gets.
    direct_gets: bool,
    /// Whether it also takes those of the stream that it mirrors.
    mirror_gets: bool,
    /// The replica's bytes in memory and on disk.
    usage: [u64; 2],
}

impl Api {
    /// Responds to the clients that wait for a consumer. Its leader calls this once it has
    /// subscribed and committed the starting position, before the first delivery.
    pub(crate) fn consumer_serving(&mut self, groups: &mut Groups, parts: &mut Parts, id: GroupId) {
        let Some(group) = groups.group_at(id) else { return };
        let (name, leading) = (String::from(group.member.raft.name().as_str()), group.leading);
        parts.link.serving.insert(id, leading.unwrap_or_default());
        release(&mut groups.out, &name);
        self.report_changes(groups, parts, id, &name);
        self.retry_standby(groups, parts);
    }

    /// The groups that this node led at their last review.
    pub(super) fn led_groups(&self) -> impl Iterator<Item = GroupId> {
        self.reviewed.iter().filter(|(_, last)| last.leading.is_some()).map(|(id, _)| *id)
    }

    /// Acts on the changes in a group since its last review. Returns whether they may concern the
    /// requests that wait for a leader.
    pub(super) fn review_group(
        &mut self,
        groups: &mut Groups,
        parts: &mut Parts,
        id: GroupId,
    ) -> bool {
        self.holds.review(groups, id);
        if let Some(meta) = groups.view.meta.as_ref().filter(|meta| meta.id == id) {
            let last = self.reviewed.entry(id).or_default();
            if last.leading < meta.leading && groups.siblings.is_home() {
                release(&mut groups.out, meta.name.as_str());
            }
            if last.leading < meta.leading || last.leader != meta.presence.leader {
                parts.link.schedule_usage_announcement(groups);
            }
            (last.leading, last.leader) = (meta.leading, meta.presence.leader);
            return true;
        }
        parts.gets.advance(groups, &mut parts.link, id);
        let mut last = core::mem::take(self.reviewed.entry(id).or_default());
        let Some(group) = groups.group_at(id) else {
            self.reviewed.remove(&id);
            parts.link.serving.remove(&id);
            parts.link.end_fast_batches(id);
            parts.link.change_usage(groups, last.usage, [0; 2]);
            self.report_removal(
                groups,
                &mut parts.link,
                &last.name,
                last.leading.is_some() || last.alone,
            );
            return true;
        };
        if last.name.is_empty() {
            last.name = group.member.raft.name().as_str().into();
        }
        let (leading, leader) = (group.leading, group.member.raft.leader());
        let elected = leading.is_some() && leading != last.leading;
        let (changed, replicated) =
            (elected || leader != last.leader, !group.member.raft.others().is_empty());
        if last.leading.is_some() && leading != last.leading {
            parts.link.end_fast_batches(id);
        }
        if elected {
            // The group proposes its configuration at its next step, and takes no message before.
            groups.with(id, |_, _| {});
        }
        let takes_publishes = leading.is_some() && !self.holds.refuses_publishes(id);
        review_stream(groups, &mut parts.link, (id, takes_publishes), &mut last);
        if elected && groups.stream(id).is_some() {
            release(&mut groups.out, &last.name);
        }
        advise_of_abandoned_batches(groups, &mut parts.link, id);
        if changed {
            last.leaderless_since = leader.is_none().then_some(groups.now);
        }
        (last.leading, last.leader, last.alone) = (leading, leader, !replicated);
        // An election that needs a second round is no loss of the quorum.
        let overdue =
            |since: &mut Time| groups.now.since(*since) >= groups.config.timers.lost_quorum;
        let lost_quorum = last.leaderless_since.take_if(overdue).is_some();
        let name = self.unreported.has(&last.name).then(|| last.name.clone());
        self.reviewed.insert(id, last);
        if let Some(name) = name {
            self.report_changes(groups, parts, id, &name);
        }
        if elected && !groups.out.clients.leaf && groups.consumer(id).is_some() {
            self.consumer_serving(groups, parts, id);
        }
        if elected && replicated || lost_quorum {
            advise_of_leader(groups, &mut parts.link, id, elected);
        }
        changed
    }
}

fn review_stream(
    groups: &mut Groups,
    link: &mut Link,
    (id, takes_publishes): (GroupId, bool),
    last: &mut Reviewed,
) {
    let Some(group) = groups.group_at(id) else { return };
    let StateMachine::Stream(stream) = &group.machine else { return };
    let config = stream.config();
    let subjects = if takes_publishes { &config.subjects[..] } else { &[] };
    let revision = takes_publishes.then_some(stream.revision);
    let wanted = subjects.iter().map(|subject| (subject.clone().into(), Bytes::new()));
    let wanted = (revision != last.subscribed).then(|| wanted.collect());
    let offered = link.options.api;
    // A replica that only lags by the records in flight keeps serving.
    let current = || match group.health(groups.now, groups.timers_of(group)) {
        Health::Healthy => group.has(groups.me),
        Health::Applying { .. } | Health::NoSpace(_) => last.direct_gets,
        _ => last.direct_gets && group.member.raft.expects_successor && group.has(groups.me),
    };
    let fitness = &groups.common.fitness;
    let current = || {
        !(fitness.avoids_reads() && fitness.yields_to_any(group.member.raft.others())) && current()
    };
    let direct_gets = offered && config.allow_direct && (group.leading.is_some() || current());
    let serves_origin = offered && config.mirror_direct && stream.origins.caught_up;
    let serves_origin =
        serves_origin && !(fitness.avoids_reads() && fitness.fitter_peers().next().is_some());
    let origin = config.mirror.as_ref().filter(|_| serves_origin).map(|origin| &origin.name);
    let origin = origin.filter(|name| !crate::jetstream::get::is_linearizable(groups, link, name));
    let mirror_gets = origin.is_some();
    let names = direct_gets.then_some(&config.name).into_iter().chain(origin);
    let direct = ((direct_gets, mirror_gets) != (last.direct_gets, last.mirror_gets))
        .then(|| names.cloned().collect::<Vec<_>>());
    let usage = group.stored_by_type();
    if let Some(wanted) = wanted {
        groups.out.set_client_subscriptions(Route::Publish(id), wanted);
        last.subscribed = revision;
    }
    if let Some(names) = direct {
        let queue = Bytes::from_static(DIRECT_GET_QUEUE);
        let wanted = names.iter().flat_map(|name| {
            ["", ".>"].map(|end| (format!("{API}DIRECT.GET.{name}{end}").into(), queue.clone()))
        });
        groups.out.set_client_subscriptions(Route::DirectGet(id), wanted.collect());
        (last.direct_gets, last.mirror_gets) = (direct_gets, mirror_gets);
    }
    link.change_usage(groups, core::mem::replace(&mut last.usage, usage), usage);
}

fn advise_of_abandoned_batches(groups: &mut Groups, link: &mut Link, id: GroupId) {
    while let Some(stream) = groups.stream_mut(id)
        && let Some((batch, reason)) =
            stream.publisher().and_then(|mut it| it.take_abandoned_batch())
    {
        let asset = Asset { stream: stream.config().name.clone(), consumer: None };
        let fields = serde_json::json!({ "batch": batch, "reason": reason });
        link.advise_of(groups, &asset, ("BATCH_ABANDONED", "batch_abandoned"), fields);
    }
}

/// Publishes that this node was elected, or that a group has lost its quorum.
fn advise_of_leader(groups: &mut Groups, link: &mut Link, id: GroupId, elected: bool) {
    let Some(group) = groups.group_at(id).filter(|group| group.info.subject.is_some()) else {
        return;
    };
    let topic = &group.info.topic;
    let asset = Asset { stream: topic.stream.clone(), consumer: topic.consumer.clone() };
    let cluster = groups.inspect(id, |group, context, names| group.cluster_info(context, names));
    let mut replicas = cluster.map(|cluster| cluster.replicas).unwrap_or_default();
    if elected {
        let (name, peer) = (groups.config.name.clone(), Some(groups.me));
        replicas.push(PeerInfo { name, current: true, peer, ..PeerInfo::default() });
    }
    let mut fields = serde_json::json!({ "replicas": replicas });
    if elected {
        fields["leader"] = groups.config.name.clone().into();
        link.advise_of(groups, &asset, ("LEADER_ELECTED", "leader_elected"), fields);
    } else {
        link.advise_of(groups, &asset, ("QUORUM_LOST", "quorum_lost"), fields);
    }
}
