//! Tells the handles of changes to a group's leadership and status.

use std::collections::BTreeMap;

use jetwake::command::Leadership;
use jetwake::ids::{GroupId, PeerId};
use jetwake::internals::names::Names;
use jetwake::node::Node;
use tokio::sync::watch;

use super::machines::Machines;
use super::{GroupStatus, Leader};

#[derive(Default)]
pub(super) struct Watchers {
    leaders: BTreeMap<GroupId, (Leadership, watch::Sender<Leader>)>,
    statuses: BTreeMap<GroupId, watch::Sender<GroupStatus>>,
}

impl Watchers {
    pub(super) fn leader(
        &mut self,
        node: &Node,
        group: GroupId,
        names: &Names,
    ) -> Option<watch::Receiver<Leader>> {
        let leadership = node.leadership(group)?;
        let new = || (leadership, watch::Sender::new(leader(leadership, names)));
        Some(self.leaders.entry(group).or_insert_with(new).1.subscribe())
    }

    pub(super) fn status(
        &mut self,
        group: GroupId,
        status: GroupStatus,
    ) -> watch::Receiver<GroupStatus> {
        self.statuses.entry(group).or_insert_with(|| watch::Sender::new(status)).subscribe()
    }

    pub(super) fn update(&mut self, node: &Node, machines: &Machines, names: &Names) {
        self.leaders.retain(|group, (sent, sender)| {
            let Some(leadership) = node.leadership(*group) else { return false };
            if std::mem::replace(sent, leadership) != leadership {
                sender.send_replace(leader(leadership, names));
            }
            !sender.is_closed()
        });
        self.statuses.retain(|group, sender| {
            let Some(status) = status(node, machines, *group, names) else { return false };
            sender.send_if_modified(|sent| std::mem::replace(sent, status) != *sent);
            !sender.is_closed()
        });
    }
}

fn leader(leadership: Leadership, names: &Names) -> Leader {
    let Leadership { term, leader, takes_proposals, .. } = leadership;
    Leader { name: leader.map(|id| names.server(id)), term, takes_proposals }
}

pub(super) fn sorted(peers: Vec<PeerId>, names: &Names) -> Vec<String> {
    let mut sorted: Vec<_> = peers.into_iter().map(|id| names.server(id)).collect();
    sorted.sort();
    sorted
}

pub(super) fn status(
    node: &Node,
    machines: &Machines,
    group: GroupId,
    names: &Names,
) -> Option<GroupStatus> {
    let status = node.status(group)?;
    Some(GroupStatus {
        role: status.role,
        leader: leader(node.leadership(group)?, names),
        members: sorted(status.members, names),
        learners: sorted(status.learners, names),
        commit: status.commit,
        applied: status.machine_applied,
        keeps_up: node.keeps_up(group),
        recovery: status.repair,
        failure: machines.failure(group).cloned().or(status.aside),
    })
}
