//! Replicas of running clusters that differ, though no checksum says so: they find it out, and repair it.

use jetwake::time::Duration;
use jetwake_sim::{ClientPlan, Cluster, Machine, Setup};
use serde_json::json;

use crate::common::{
    GROUP, busy_client, info, milliseconds, quick, seconds, snapshot_all, status, with_client,
};

/// The interval between a leader's comparisons.
const REST: Duration = Duration::from_secs(2);

fn busy_cluster(seed: u64, machines: usize) -> Cluster {
    let mut setup = quick(Setup::stream(machines));
    setup.timers.comparison_rest = REST;
    let deleting = ClientPlan { deletes: 50_000, ..busy_client() };
    let mut cluster = with_client(seed, setup, ClientPlan { purges: 2_000, ..deleting.clone() });
    cluster.run_for(seconds(2));
    // A later purge would remove the falsified message before a comparison finds it.
    cluster.stop_clients();
    cluster.add_client(deleting);
    cluster.run_for(seconds(1));
    cluster
}

fn falsify(cluster: &mut Cluster, machine: Machine) {
    // A member syncs its messages before it compacts its log.
    snapshot_all(cluster, milliseconds(100));
    assert!(falsifies(cluster, machine));
    assert!(!cluster.holds_truth(machine, GROUP));
}

fn falsifies(cluster: &mut Cluster, machine: Machine) -> bool {
    (0..100).any(|pick| cluster.falsify(machine, GROUP, pick * 7919))
}

#[test]
fn a_diverged_follower_repairs_itself_under_load() {
    for seed in 0..3 {
        let mut cluster = busy_cluster(seed, 3);
        let follower = cluster.followers(GROUP)[0];
        falsify(&mut cluster, follower);
        let begins = status(&cluster, follower).first;
        cluster.wait("it has what the others have", REST * 2, |c| c.holds_truth(follower, GROUP));
        cluster.run_for(milliseconds(100));
        assert!(status(&cluster, follower).first > begins, "its snapshot was made before");
        assert!(cluster.coverage().get("differences between replicas") > 0);
        let leader = cluster.wait_for_leader(GROUP);
        let compared = &info(&mut cluster, leader)["jetwake"]["compared"];
        assert_eq!(compared["differed"]["wrong"], json!([follower.to_string()]), "{compared}");
        cluster.settle_soundly();
    }
}

#[test]
fn a_diverged_leader_hands_over_and_repairs_itself() {
    for seed in 0..3 {
        let mut cluster = busy_cluster(10 + seed, 5);
        let leader = cluster.wait_for_leader(GROUP);
        falsify(&mut cluster, leader);
        cluster.wait("it has what the others have", REST * 2, |c| c.holds_truth(leader, GROUP));
        assert_ne!(cluster.wait_for_leader(GROUP), leader);
        cluster.settle_soundly();
    }
}

/// Such a member may get it from the one whose message is false, and then the majority is wrong.
#[test]
fn nothing_is_falsified_that_a_crash_takes_from_another_member() {
    // A delete would make the members compact their logs, and so sync their messages.
    let mut cluster = with_client(20, quick(Setup::stream(3)), busy_client());
    cluster.run_for(seconds(3));
    let follower = cluster.followers(GROUP)[0];
    assert!(!falsifies(&mut cluster, follower), "the others have their messages in memory alone");
    snapshot_all(&mut cluster, milliseconds(100));
    assert!(falsifies(&mut cluster, follower));
}

/// The leader skips a stream that has not changed since it was compared.
#[test]
fn a_message_that_changes_in_an_idle_stream_is_found_by_the_next_leader() {
    let mut cluster = busy_cluster(30, 3);
    cluster.stop_clients();
    cluster.run_for(REST * 3);
    let follower = cluster.followers(GROUP)[0];
    falsify(&mut cluster, follower);
    cluster.run_for(REST * 3);
    assert!(!cluster.holds_truth(follower, GROUP));
    cluster.settle_soundly();
}
