//! Streams whose members are configured from their own settings: agreement on those settings, and
//! adding, removing and replacing servers.

use jetwake::command::Answer;
use jetwake::config::GroupKind;
use jetwake::event::Request;
use jetwake::ids::{ByteCount, Sequence};
use jetwake::time::Duration;
use jetwake::wire::StreamConfig;
use jetwake_sim::internals::client::Told;
use jetwake_sim::internals::setup::stream;
use jetwake_sim::internals::workload::quick_timers;
use jetwake_sim::{Change, ClientPlan, Cluster, Machine, Setup};
use serde_json::{Value, json};

use crate::common::{
    GROUP, N1, N2, N3, N4, acknowledged, info, mute_stream_catchups, publish, quick,
};

const SECOND: Duration = Duration::from_secs(1);

fn setup(machines: usize, founders: usize) -> Setup {
    Setup { founders, ..quick(Setup::stream(machines)) }
}

fn settings(change: impl FnOnce(&mut StreamConfig)) -> StreamConfig {
    let GroupKind::Stream(mut config) = stream("S") else { unreachable!() };
    change(&mut config);
    config
}

fn answer(cluster: &mut Cluster, machine: Machine, request: Request) -> Value {
    match cluster.call(machine, GROUP, request, SECOND).expect("an answer") {
        Answer::Json(json) => serde_json::from_slice(&json).expect("JSON"),
        Answer::Messages { messages, .. } => json!(messages.len()),
        other => panic!("{other:?}"),
    }
}

/// Publishes for a second.
fn publish_for_a_second(cluster: &mut Cluster) {
    cluster.add_client(ClientPlan { interval: Duration::from_millis(20), ..ClientPlan::default() });
    cluster.run_for(SECOND);
    cluster.stop_clients();
    cluster.run_for(SECOND);
}

fn lead(cluster: &mut Cluster, machine: Machine) {
    cluster.run_for(SECOND);
    if cluster.wait_for_leader(GROUP) != machine {
        cluster.run_for(SECOND);
        cluster.step_down(GROUP, Some(machine));
    }
    cluster.run_for(SECOND);
    assert_eq!(cluster.leader(GROUP), Some(machine));
}

#[test]
fn the_settings_of_one_member_change_nothing_and_every_member_shows_them() {
    for from_the_start in [true, false] {
        let mut cluster = Cluster::new(1, setup(3, 3));
        if !from_the_start {
            lead(&mut cluster, N1);
            publish_for_a_second(&mut cluster);
        }
        cluster.restart_with(N3, settings(|typo| (typo.max_msgs, typo.first_seq) = (2, 900)));
        lead(&mut cluster, N3);
        publish_for_a_second(&mut cluster);
        let stored = acknowledged(&cluster);
        assert!(stored > 10);
        for machine in [N1, N2, N3] {
            let info = info(&mut cluster, machine);
            assert_eq!(
                (&info["state"]["messages"], &info["state"]["first_seq"]),
                (&json!(stored), &json!(1))
            );
            assert_eq!(info["config"]["max_msgs"], 0);
            let differ = info["jetwake"]["settings_differ"].to_string();
            assert!(differ.contains("n3 has max_msgs = 2, but max_msgs = 0 stays"), "{differ}");
            assert!(differ.contains("n3 has first_seq = 900, but first_seq = unset"), "{differ}");
        }
        cluster.restart_with(N3, settings(|_| {}));
        cluster.settle_soundly();
        assert_eq!(info(&mut cluster, N1)["jetwake"]["settings_differ"], Value::Null);
    }
}

#[test]
fn a_rolling_restart_changes_the_settings_with_the_second_of_three_members() {
    let mut cluster = Cluster::new(2, setup(3, 3));
    lead(&mut cluster, N3);
    let new = settings(|new| new.description = "new".into());
    // Members that had the settings at different times are not a majority.
    cluster.restart_with(N1, new.clone());
    cluster.run_for(SECOND);
    cluster.restart_with(N1, settings(|_| {}));
    cluster.run_for(SECOND);
    for (machine, in_effect, differing) in
        [(N2, Value::Null, Some("n2")), (N1, json!("new"), Some("n3")), (N3, json!("new"), None)]
    {
        cluster.restart_with(machine, new.clone());
        cluster.run_for(SECOND * 3);
        for machine in [N1, N2, N3] {
            let info = info(&mut cluster, machine);
            assert_eq!(info["config"]["description"], in_effect);
            let first = info["jetwake"]["settings_differ"][0].as_str();
            assert_eq!(first.map(|text| &text[..2]), differing, "{first:?}");
        }
    }
    publish_for_a_second(&mut cluster);
    cluster.settle_soundly();
}

#[test]
fn a_new_stream_waits_for_the_settings_of_a_majority() {
    let mut cluster = Cluster::new(3, setup(3, 3));
    cluster.restart_with(N2, settings(|other| other.max_age = 5_000_000_000));
    cluster.restart_with(N3, settings(|other| other.max_msgs = 7));
    cluster.run_for(SECOND * 10);

    let leader = cluster.wait_for_leader(GROUP);
    let refused = answer(&mut cluster, leader, publish("s.a", "", "x"));
    assert_eq!(refused["error"]["err_code"], 10023);
    let differ = info(&mut cluster, N1)["jetwake"]["settings_differ"].to_string();
    assert!(differ.contains("n2 has max_age = 5s, but n1 has max_age = 0ns"), "{differ}");
}

#[test]
fn a_dead_server_is_replaced_in_either_order() {
    let (add, remove) = (Change::Add(N4), Change::Remove(N3));
    for changes in [[add, remove], [remove, add]] {
        let mut cluster = Cluster::new(4, setup(4, 3));
        cluster.crash(N4);
        lead(&mut cluster, N1);
        publish_for_a_second(&mut cluster);
        cluster.snapshot(N1, GROUP);
        cluster.crash(N3);
        cluster.restart(N4);
        for change in changes {
            cluster.change_members(GROUP, change);
            let info = info(&mut cluster, N1);
            assert_eq!(info["config"]["num_replicas"], info["jetwake"]["cluster_size"]);
        }
        lead(&mut cluster, N4);
        publish_for_a_second(&mut cluster);

        // The dead server returns, and learns that its replica is out of date.
        cluster.restart(N3);
        cluster.run_for(SECOND);
        let read =
            Request::Read { first: Sequence::new(1), max_messages: 1, bytes: ByteCount::new(99) };
        assert_eq!(answer(&mut cluster, N4, read.clone()), 1);
        let refused = answer(&mut cluster, N3, read).to_string();
        assert!(refused.contains("not a member of the stream: it was removed"), "{refused}");
        assert_eq!(info(&mut cluster, N3)["jetwake"]["removed"], true);
        cluster.settle_soundly();
    }
}

#[test]
fn a_jetwake_node_is_never_admitted_without_its_messages() {
    let clusters = [(Cluster::shared(5, setup(2, 1)), N2), (Cluster::new(5, setup(4, 3)), N4)];
    for (mut cluster, joiner) in clusters {
        lead(&mut cluster, N1);
        publish_for_a_second(&mut cluster);
        cluster.snapshot(N1, GROUP);
        cluster.run_for(SECOND);
        // It receives the log, but none of the messages that the snapshot stands for.
        mute_stream_catchups(&mut cluster);
        let request = cluster.change_membership(GROUP, Change::Add(joiner)).expect("a leader");
        let timers = quick_timers();
        cluster.run_for((timers.catchup_silence + timers.lost_quorum) * 2);
        assert!(!cluster.has_changed(GROUP, Change::Add(joiner)));
        assert!(matches!(cluster.told(request), Some(Told::Refused { .. })));
        cluster.network_mut().muted.clear();
        cluster.change_members(GROUP, Change::Add(joiner));
        cluster.settle_soundly();
    }
}
