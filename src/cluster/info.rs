//! Builds nats-server's `ClusterInfo`: a group's leader and the progress of its replicas.
//!
//! Upstream: `clusterInfo` and `checkClusterInfo` in `server/jetstream_cluster.go`.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use super::servers::Servers;
use crate::ids::PeerId;
use crate::internal::sorted::sort_by;
use crate::raft::{PeerStatus, Status};
use crate::stream::catchup::peers::CatchupPeers;
use crate::time::{Duration, Time};
use crate::wire::{ClusterInfo, GoTime, PeerInfo, RaftGroup};

/// One member's view of its group and cluster.
#[derive(Clone, Copy, Debug)]
pub(crate) struct View<'a> {
    /// This member.
    pub me: PeerId,
    /// The current time.
    pub now: Time,
    /// A peer counts as offline after this long without contact.
    pub lost_quorum: Duration,
    /// The names of servers by their ids.
    pub names: &'a BTreeMap<PeerId, String>,
    /// The cluster's name; empty if it has none.
    pub cluster: &'a str,
    /// The group's name.
    pub group: &'a str,
    /// The group's Raft status on this member.
    pub status: &'a Status,
    /// The followers whose streams this member is catching up.
    pub catchups: &'a CatchupPeers,
}

/// Describes a group: its leader and the other replicas sorted by name, or all replicas if it has
/// no leader. A replica whose name is unknown gets a placeholder with its id, and no lag, which
/// would be misleading.
pub(crate) fn cluster_info(view: View<'_>) -> ClusterInfo {
    let leader = view.status.leader;
    let mut replicas: Vec<PeerInfo> = match leader {
        Some(_) => view.status.peers.iter().map(|peer| peer_info(view, peer)).collect(),
        None => view.status.members.iter().map(|peer| leaderless_info(view, *peer)).collect(),
    };
    sort_by(&mut replicas, |a, b| a.name.cmp(&b.name));
    let name = |peer: PeerId| view.names.get(&peer).cloned().unwrap_or_else(|| peer.to_string());
    ClusterInfo {
        name: view.cluster.into(),
        raft_group: view.group.into(),
        leader: leader.map(name).unwrap_or_default(),
        leader_since: view.status.leader_since.map(GoTime::from_time),
        replicas,
        ..ClusterInfo::default()
    }
}

/// Describes a replica of a leaderless group. Its lag is unknown, and it counts as offline unless
/// it is this member, which receives no heartbeats.
fn leaderless_info(view: View<'_>, peer: PeerId) -> PeerInfo {
    let offline = peer != view.me;
    PeerInfo { name: name(view, peer), offline, peer: Some(peer), ..PeerInfo::default() }
}

fn name(view: View<'_>, peer: PeerId) -> String {
    view.names.get(&peer).cloned().unwrap_or_else(|| unknown(peer))
}

fn unknown(peer: PeerId) -> String {
    format!("Server name unknown at this time (peerID: {peer})")
}

fn peer_info(view: View<'_>, peer: &PeerStatus) -> PeerInfo {
    let since_contact = peer.heard.map(|last_contact| view.now.since(last_contact));
    // Records in flight do not count, or no follower would be current under load.
    let log_lag = view.status.commit.since(peer.last);
    // During a stream catchup, the log lag understates how much the peer is missing.
    let missing = if view.catchups.any() { view.catchups.lag(peer.peer) } else { 0 };
    let lag = if missing > 0 { missing } else { log_lag };
    let offline = since_contact.is_none_or(|since_contact| since_contact >= view.lost_quorum);
    PeerInfo {
        name: name(view, peer.peer),
        current: lag == 0 && !offline,
        offline,
        active: since_contact
            .map_or(0, |since_contact| i64::try_from(since_contact.as_nanos()).unwrap_or(i64::MAX)),
        lag: if view.names.contains_key(&peer.peer) { lag } else { 0 },
        peer: Some(peer.peer),
        ..PeerInfo::default()
    }
}

/// Counts a follower as current while it is acknowledging and only its latest writes are missing. A
/// follower acknowledges after its fsync, so under load a quorum is often just ahead of it.
pub(crate) fn allow_for_writes(info: &mut ClusterInfo, catchups: &CatchupPeers, in_flight: usize) {
    /// The time since the last contact after which a follower is not just writing, in nanoseconds.
    const WRITE_TIME: i64 = 250_000_000;
    for replica in &mut info.replicas {
        let writing = (1..=in_flight as u64).contains(&replica.lag) && replica.active < WRITE_TIME;
        let complete = replica.peer.is_some_and(|peer| catchups.lag(peer) == 0);
        replica.current |= writing && complete && !replica.offline;
    }
}

/// Gives an info the form that NATS clients expect.
///
/// For a single replica, keeps only the fields that nats-server reports, which runs it without
/// Raft. Strict clients reject the others.
pub(crate) fn adapt_for_clients(info: &mut ClusterInfo) {
    if info.replicas.is_empty() {
        (info.raft_group, info.leader_since) = (String::new(), None);
    }
    for replica in &mut info.replicas {
        // Clients show zero as "not seen".
        replica.active = replica.active.max(i64::from(!replica.offline));
    }
}

/// Adds the assigned servers that are not members, as replicas that are not current.
pub(crate) fn add_joining(
    info: &mut ClusterInfo,
    assigned: &[PeerId],
    names: &BTreeMap<PeerId, String>,
) {
    for peer in assigned {
        let name = names.get(peer).cloned().unwrap_or_else(|| unknown(*peer));
        if name != info.leader && !info.replicas.iter().any(|known| known.peer == Some(*peer)) {
            info.replicas.push(PeerInfo { name, peer: Some(*peer), ..PeerInfo::default() });
        }
    }
    sort_by(&mut info.replicas, |a, b| a.name.cmp(&b.name));
}

/// Describes a group from its assignment and the server names alone.
pub(crate) fn assigned_cluster_info<'a>(
    group: &RaftGroup,
    name: impl Fn(&PeerId) -> Option<&'a str>,
) -> ClusterInfo {
    let replica = |peer: &PeerId| PeerInfo {
        name: name(peer).map_or_else(|| unknown(*peer), String::from),
        peer: Some(*peer),
        ..PeerInfo::default()
    };
    let mut replicas: Vec<_> = group.peers.iter().map(replica).collect();
    sort_by(&mut replicas, |a, b| a.name.cmp(&b.name));
    ClusterInfo {
        name: group.cluster.clone(),
        raft_group: group.name.clone(),
        replicas,
        ..ClusterInfo::default()
    }
}

/// Describes a group in which no replica responds: the known servers, all marked offline.
///
/// Upstream: `offlineClusterInfo`.
pub(crate) fn offline_cluster_info(
    cluster: &str,
    group: &RaftGroup,
    servers: &Servers,
) -> ClusterInfo {
    let replica = |peer: &PeerId| {
        let name = servers.get(peer)?.name.clone();
        Some(PeerInfo { name, offline: true, peer: Some(*peer), ..PeerInfo::default() })
    };
    ClusterInfo {
        name: cluster.into(),
        raft_group: group.name.clone(),
        replicas: group.peers.iter().filter_map(replica).collect(),
        ..ClusterInfo::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::servers::Server;
    use crate::ids::{Index, Term};
    use crate::raft::Position;

    #[test]
    fn replicas_are_sorted_and_lag_by_log_or_by_catchup() {
        let [n1, n2, n3, n4, n5] = ["n1", "n2", "n3", "n4", "n5"].map(PeerId::from_name);
        let names = [n1, n2, n3, n5].into_iter().zip(["n1", "n2", "n3", "n5"].map(String::from));
        let names = names.collect();
        let second = 1_000_000_000;
        let now = Time::from_nanos(100 * second);
        let peer = |peer, last, last_contact: Option<u64>| PeerStatus {
            peer,
            last: Index::new(last),
            heard: last_contact.map(|at| Time::from_nanos(at * second)),
        };
        let status = Status {
            leader: Some(n1),
            leader_since: Some(Time::from_nanos(second)),
            term: Term::new(3),
            last: Position { index: Index::new(54), term: Term::new(3) },
            commit: Index::new(50),
            peers: alloc::vec![
                peer(n5, 49, Some(99)),
                peer(n4, 50, None),
                peer(n3, 50, Some(99)),
                peer(n2, 41, Some(89)),
            ],
            ..Status::default()
        };
        let mut catchups = CatchupPeers::default();
        catchups.set(n3, 7);
        catchups.set(n5, 1000);
        let lost_quorum = Duration::from_secs(10);
        let view = View {
            me: n1,
            now,
            lost_quorum,
            names: &names,
            cluster: "C",
            group: "G",
            status: &status,
            catchups: &catchups,
        };
        let info = cluster_info(view);
        assert_eq!((info.name.as_str(), info.leader.as_str()), ("C", "n1"));
        assert_eq!(info.raft_group, "G");
        let told: Vec<_> =
            info.replicas.iter().map(|r| (r.name.as_str(), r.current, r.offline, r.lag)).collect();
        let unknown = format!("Server name unknown at this time (peerID: {n4})");
        let mut expected = alloc::vec![
            ("n2", false, true, 9),
            ("n3", false, false, 7),
            // It lacks a record of the log as well, which says less.
            ("n5", false, false, 1000),
            (unknown.as_str(), false, true, 0),
        ];
        expected.sort();
        assert_eq!(told, expected);
    }

    #[test]
    fn a_group_of_which_nobody_answers_is_all_offline() {
        let [n1, n2] = ["n1", "n2"].map(PeerId::from_name);
        let servers: Servers =
            [(n1, Server { name: "n1".into(), ..Server::default() })].into_iter().collect();
        let peers = alloc::vec![n1, n2];
        let group = RaftGroup { name: "S-R2F-x".into(), peers, ..RaftGroup::default() };
        let info = offline_cluster_info("C", &group, &servers);
        assert_eq!((info.name.as_str(), info.raft_group.as_str()), ("C", "S-R2F-x"));
        assert_eq!(info.leader, "");
        let assigned = assigned_cluster_info(&group, |peer| (*peer == n2).then_some("n2"));
        let unknown = format!("Server name unknown at this time (peerID: {n1})");
        let told: Vec<_> = assigned.replicas.iter().map(|replica| replica.name.as_str()).collect();
        assert_eq!((assigned.raft_group.as_str(), told), ("S-R2F-x", alloc::vec![&*unknown, "n2"]));
        let told: Vec<_> =
            info.replicas.iter().map(|r| (r.name.as_str(), r.current, r.offline, r.peer)).collect();
        // Of n2 nothing was ever heard.
        assert_eq!(told, [("n1", false, true, Some(n1))]);
    }
}
