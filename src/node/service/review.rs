//! Follows the state of the local groups: sets their subscriptions, and reports their elections.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;

use super::advisory::Asset;
use crate::ids::{GroupId, PeerId, Term};
use crate::internal::client_link::{API, Route};
use crate::node::Node;
use crate::node::group::{Group, StateMachine};
use crate::raft::Health;
use crate::time::Time;
use crate::wire::{PeerInfo, StorageType};

/// The queue group in which a stream's replicas share its direct gets. Upstream: `dgetGroup`.
const DIRECT_GET_QUEUE: &[u8] = b"_sys_";

/// A group's state at its last review.
#[derive(Debug, Default)]
pub(super) struct Reviewed {
    /// The group's name.
    name: String,
    leading: Option<Term>,
    leader: Option<PeerId>,
    /// Whether this node is the only member, so that no other can respond for the group.
    alone: bool,
    /// For a consumer, the term in which this node began to take its pulls and acks.
    serving: Option<Term>,
    /// The time since which a group that had a leader has none, until that is reported.
    leaderless_since: Option<Time>,
    /// The subjects on which this node takes the stream's publishes.
    subjects: Vec<String>,
    /// Whether this node takes the stream's direct gets.
    direct_gets: bool,
    /// Whether it also takes those of the stream that it mirrors.
    mirror_gets: bool,
    /// The replica's bytes in memory and on disk.
    usage: [u64; 2],
}

impl Node {
    /// Whether this node leads a group, and has the subscriptions that its clients need.
    pub(super) fn is_serving(&self, group: &Group) -> bool {
        let serving = || self.service.reviewed.get(&group.id).and_then(|last| last.serving);
        match group.machine {
            StateMachine::Consumer(_) => group.leading.is_some() && serving() == group.leading,
            _ => group.leading.is_some(),
        }
    }

    /// Responds to the clients that wait for a consumer. Its leader calls this once it has
    /// subscribed and committed the starting position, before the first delivery.
    pub(in crate::node) fn consumer_serving(&mut self, id: GroupId) {
        let Some(group) = self.group_at(id) else { return };
        let (name, leading) = (String::from(group.raft.name().as_str()), group.leading);
        self.service.reviewed.entry(id).or_default().serving = leading;
        self.collect_changes();
        self.report_changes(id, &name);
        self.retry_standby();
    }

    /// The groups that this node led at their last review.
    pub(super) fn led_groups(&self) -> impl Iterator<Item = GroupId> {
        self.service.reviewed.iter().filter(|(_, last)| last.leading.is_some()).map(|(id, _)| *id)
    }

    /// Acts on the changes in a group since its last review. Returns whether they may concern the
    /// requests that wait for a leader.
    pub(super) fn review_group(&mut self, id: GroupId) -> bool {
        self.advance_gets(id);
        let mut last = self.service.reviewed.remove(&id).unwrap_or_default();
        let Some(group) = self.group_at(id) else {
            self.change_usage(last.usage, [0; 2]);
            self.report_removal(&last.name, last.leading.is_some() || last.alone);
            return true;
        };
        if last.name.is_empty() {
            last.name = group.raft.name().as_str().into();
        }
        let (leading, leader) = (group.leading, group.raft.leader());
        let (elected, is_meta) =
            (leading.is_some() && leading != last.leading, Some(id) == self.meta);
        let (changed, replicated) =
            (elected || leader != last.leader, !group.raft.others().is_empty());
        if elected {
            // The group proposes its configuration at its next step, and takes no message before.
            self.with(id, |_, _| {});
        }
        self.review_stream(id, &mut last);
        if changed {
            last.leaderless_since = leader.is_none().then_some(self.now);
        }
        (last.leading, last.leader, last.alone) = (leading, leader, !replicated);
        // An election that needs a second round is no loss of the quorum.
        let overdue = |since: &mut Time| self.now.since(*since) >= self.config.timers.lost_quorum;
        let lost_quorum = last.leaderless_since.take_if(overdue).is_some();
        let name = self.service.unreported.has(&last.name).then(|| last.name.clone());
        self.service.reviewed.insert(id, last);
        if let Some(name) = name {
            self.report_changes(id, &name);
        }
        if elected && !self.out.clients.leaf && self.consumer(id).is_some() {
            self.consumer_serving(id);
        }
        if is_meta && changed {
            self.schedule_usage_announcement();
        }
        if elected && replicated || lost_quorum {
            self.advise_of_leader(id, elected);
        }
        changed || is_meta
    }

    fn review_stream(&mut self, id: GroupId, last: &mut Reviewed) {
        let Some(group) = self.group_at(id) else { return };
        let StateMachine::Stream(stream) = &group.machine else { return };
        let config = stream.config();
        let subjects = if group.leading.is_some() { &config.subjects[..] } else { &[] };
        let subjects = (subjects != last.subjects).then(|| subjects.to_vec());
        let offered = self.service.options.api && !self.takes_whole_api();
        // A replica that only lags by the records in flight keeps serving.
        let current = || match group.health(self.now, &self.config.timers) {
            Health::Healthy => group.has(self.me),
            Health::Applying { .. } | Health::NoSpace(_) => last.direct_gets,
            _ => false,
        };
        let direct_gets = offered && config.allow_direct && (group.leading.is_some() || current());
        let serves_origin = offered && config.mirror_direct && stream.origins.caught_up;
        let origin = config.mirror.as_ref().filter(|_| serves_origin).map(|origin| &origin.name);
        let mirror_gets = origin.is_some();
        let names = direct_gets.then_some(&config.name).into_iter().chain(origin);
        let direct = ((direct_gets, mirror_gets) != (last.direct_gets, last.mirror_gets))
            .then(|| names.cloned().collect::<Vec<_>>());
        let bytes = stream.stored_bytes();
        let usage = if config.storage == StorageType::Memory { [bytes, 0] } else { [0, bytes] };
        if let Some(subjects) = subjects {
            let wanted = subjects.iter().map(|subject| (subject.clone().into(), Bytes::new()));
            self.out.set_client_subscriptions(Route::Publish(id), wanted.collect());
            last.subjects = subjects;
        }
        if let Some(names) = direct {
            let queue = Bytes::from_static(DIRECT_GET_QUEUE);
            let wanted = names.iter().flat_map(|name| {
                ["", ".>"].map(|end| (format!("{API}DIRECT.GET.{name}{end}").into(), queue.clone()))
            });
            self.out.set_client_subscriptions(Route::DirectGet(id), wanted.collect());
            (last.direct_gets, last.mirror_gets) = (direct_gets, mirror_gets);
        }
        self.change_usage(core::mem::replace(&mut last.usage, usage), usage);
    }

    /// Publishes that this node was elected, or that a group has lost its quorum.
    fn advise_of_leader(&mut self, id: GroupId, elected: bool) {
        let Some(group) = self.group_at(id).filter(|group| group.info.subject.is_some()) else {
            return;
        };
        let topic = &group.info.topic;
        let asset = Asset { stream: topic.stream.clone(), consumer: topic.consumer.clone() };
        let cluster = self.inspect(id, |group, context, names| group.cluster_info(context, names));
        let mut replicas = cluster.map(|cluster| cluster.replicas).unwrap_or_default();
        if elected {
            let (name, peer) = (self.config.name.clone(), Some(self.me));
            replicas.push(PeerInfo { name, current: true, peer, ..PeerInfo::default() });
        }
        let mut fields = serde_json::json!({ "replicas": replicas });
        if elected {
            fields["leader"] = self.config.name.clone().into();
            self.advise_of(&asset, ("LEADER_ELECTED", "leader_elected"), fields);
        } else {
            self.advise_of(&asset, ("QUORUM_LOST", "quorum_lost"), fields);
        }
    }
}
