//! Jepsen's findings in nats-server 2.12.1 and before, played on simulated clusters: each situation
//! under the number of its report. Nothing acknowledged may be lost, and replicas end identical.
//!
//! Flipped bits and short files (`report_7549_…`, `report_7556_…`, `report_4410_…`) are in
//! `tests/cluster/disk_corruption.rs`.

use jetwake_sim::{Change, ClientPlan, Cluster, Machine, Setup};

use crate::common::{GROUP, busy_client, crash_all_for, crash_for, milliseconds, quick, seconds};

fn cluster(seed: u64) -> Cluster {
    cluster_of(3, seed)
}

fn cluster_of(machines: usize, seed: u64) -> Cluster {
    let mut setup = quick(Setup::stream(machines));
    setup.disk.sync = milliseconds(2)..milliseconds(20);
    let mut cluster = Cluster::new(seed, setup);
    cluster.wait_for_leader(GROUP);
    for _ in 0..2 {
        cluster.add_client(ClientPlan { repeats: 20_000, ..busy_client() });
    }
    cluster.run_for(milliseconds(500));
    cluster
}

/// Some were acknowledged before, and more since.
fn settle(mut cluster: Cluster, before: u64) {
    cluster.settle_soundly();
    let acknowledged = cluster.history(GROUP).acknowledgements();
    assert!(before > 0 && acknowledged > before, "{before} acknowledged, then {acknowledged}");
}

fn acknowledgements(cluster: &Cluster) -> u64 {
    cluster.history(GROUP).acknowledgements()
}

/// All nodes lose power at once, again and again: acks had left before they were on disk.
#[test]
fn report_7564_all_nodes_lose_power() {
    for seed in 1..=5 {
        let mut cluster = cluster(seed);
        let before = acknowledgements(&cluster);
        for _ in 0..5 {
            crash_all_for(&mut cluster, milliseconds(50));
            cluster.run_for(milliseconds(1_500));
        }
        assert!(cluster.coverage().get("log writes lost") > 0, "a power cut costs something");
        settle(cluster, before);
    }
}

/// One node loses power, and the others are paused before and after, so that the one that lost what
/// was not on disk forms the next quorum.
#[test]
fn report_7567_the_one_that_lost_power_forms_the_next_quorum() {
    for seed in 1..=5 {
        let mut cluster = cluster(seed);
        let before = acknowledgements(&cluster);
        for _ in 0..3 {
            let leader = cluster.wait_for_leader(GROUP);
            let followers = cluster.followers(GROUP);
            let (behind, victim) = (followers[0], followers[1]);
            // Messages acknowledged now are only on the leader and the victim.
            cluster.pause(behind);
            cluster.run_for(milliseconds(300));
            cluster.pause(leader);
            cluster.crash(victim);
            cluster.resume(behind);
            cluster.restart(victim);
            // The victim must not help elect the member that misses them.
            cluster.run_for(seconds(3));
            cluster.resume(leader);
            cluster.run_for(milliseconds(500));
        }
        settle(cluster, before);
    }
}

/// A node is killed a few times in a row: the stream was forgotten for good.
#[test]
fn report_6888_a_few_kills_do_not_forget_the_stream() {
    for seed in 1..=5 {
        let mut cluster = cluster(seed);
        let before = acknowledgements(&cluster);
        for kill in 0..9 {
            let victim = Machine(kill % 3);
            crash_for(&mut cluster, victim, milliseconds(37 * (kill as u64 % 4)));
            cluster.run_for(milliseconds(13 * (kill as u64 % 5)));
        }
        settle(cluster, before);
    }
}

/// Members come and go, nodes are killed, and the network falls apart, all at once.
#[test]
fn report_7545_changes_of_members_kills_and_partitions_together() {
    for seed in 1..=5 {
        let mut cluster = cluster_of(5, seed);
        let before = acknowledgements(&cluster);
        for round in 0..4 {
            let leader = cluster.wait_for_leader(GROUP);
            let goes = cluster.followers(GROUP)[round % 3];
            cluster.change_membership(GROUP, Change::Remove(goes));
            cluster.run_for(milliseconds(5 * round as u64));
            cluster.isolate(Machine(round));
            cluster.run_for(milliseconds(200));
            cluster.crash(leader);
            cluster.run_for(seconds(1));
            cluster.mend();
            cluster.restart(leader);
            let next = cluster.wait_for_leader(GROUP);
            cluster.change_membership(GROUP, Change::Add(goes));
            cluster.run_for(milliseconds(40 * round as u64));
            crash_for(&mut cluster, next, milliseconds(700));
            for machine in cluster.machines() {
                cluster.change_members(GROUP, Change::Add(machine));
            }
        }
        for change in ["members removed", "members added"] {
            assert!(cluster.coverage().get(change) > 0, "seed {seed}: no {change}");
        }
        settle(cluster, before);
    }
}
