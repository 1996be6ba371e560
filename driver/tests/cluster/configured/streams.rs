//! The streams of the settings change, or meet those of clients. A mistake destroys nothing.

use std::fs;

use jetwake::ids::PeerId;
use serde_json::json;

use crate::rig::{Cluster, stream_config};
use crate::support::{assert_contains, wait_for};

impl Cluster {
    /// Restarts whichever other node leads ORDERS until this one does.
    fn elect(&mut self, node: usize) {
        wait_for("the wanted leader", || {
            let info = Some(self.info("ORDERS", node));
            let info = info.filter(|info| info["jetwake"]["healthy"] == true)?;
            let leader = info["cluster"]["leader"].as_str()?[1..].parse::<usize>().ok()? - 1;
            if leader != node {
                self.stop(leader);
                self.run_configured(leader);
            }
            (leader == node).then_some(())
        });
    }
}

/// Fails if each node applies the limit in its own settings.
#[test]
fn a_limit_that_is_changed_node_by_node_leaves_the_same_messages_everywhere() {
    let mut cluster = Cluster::start_configured();
    let publish = |cluster: &Cluster, n: usize| {
        cluster.insist(&["pub", "ORDERS", "orders.new", &n.to_string()], None);
    };
    (0..5).for_each(|n| publish(&cluster, n));
    for node in 0..3 {
        cluster.stop(node);
        cluster.write_settings(node, "max_msgs_per_subject = 2");
        cluster.run_configured(node);
        if node < 2 {
            publish(&cluster, 5 + node);
        }
    }
    (0..3).for_each(|node| cluster.holds(node, &["5", "6"]));
}

#[test]
fn a_limit_takes_effect_only_once_a_majority_has_it() {
    let mut cluster = Cluster::configured();
    cluster.write_settings(2, "max_msgs = 2");
    (0..3).for_each(|node| cluster.run_configured(node));
    cluster.store("first");
    cluster.elect(2);
    (0..4).for_each(|_| cluster.store("more"));
    for node in 0..3 {
        let difference = "n3 has max_msgs = 2, but max_msgs = -1 stays in effect";
        wait_for("all messages, and the difference in the log and in info", || {
            let info = cluster.output(&["info", "ORDERS"], Some(node)).ok()?;
            let shown = info.contains(difference) && cluster.log(node).contains(difference);
            (shown && cluster.payloads(node).len() == 5).then_some(())
        });
    }
    cluster.stop(1);
    cluster.write_settings(1, "max_msgs = 2");
    cluster.run_configured(1);
    wait_for("the limit on n1 too", || cluster.payloads(0).len() == 2);
}

#[test]
fn a_stream_that_left_the_settings_is_named_and_kept() {
    let mut cluster = Cluster::configured();
    cluster.add_local_stream(0);
    cluster.run_configured(0);
    // 50 KiB that the store cannot compress.
    let payload: String =
        (0..6400).map(|n| PeerId::from_name(&n.to_string()).to_string()).collect();
    cluster.output(&["pub", "LOCAL", "local", &payload], Some(0)).unwrap();
    cluster.stop(0);
    assert!(!cluster.log(0).contains("is kept"), "{}", cluster.log(0));

    cluster.write_settings(0, "");
    fs::create_dir(cluster.dir(0).join("log.damaged-1")).unwrap();
    cluster.run_configured(0);
    cluster.stop(0);
    let log = cluster.log(0);
    let warnings: Vec<_> = log.lines().filter(|line| line.contains("is kept")).collect();
    let [stream, damaged] = warnings[..] else { panic!("{log}") };
    let group = format!("stream LOCAL (group S-{})", PeerId::from_name("LOCAL"));
    for part in ["WARN", &group, "kept (50.", "KiB of messages"] {
        assert!(stream.contains(part), "{part}: {stream}");
    }
    assert!(damaged.contains("log.damaged-1"), "{damaged}");

    cluster.add_local_stream(0);
    cluster.run_configured(0);
    let kept = cluster.insist(&["get", "LOCAL", "1", "--format", "payload"], Some(0));
    assert_eq!(kept.trim_end(), payload);
}

#[test]
fn the_commands_see_created_streams_beside_configured_ones() {
    let mut cluster = Cluster::configured();
    for node in 0..3 {
        cluster.write_settings(node, "[jetstream]");
        cluster.run_configured(node);
    }
    cluster.native_api("STREAM.CREATE.ALL", &stream_config("ALL", "all", None));
    let expected = [".meta n1 healthy", "ALL n1 healthy", "ORDERS n1 healthy"];
    wait_for("both streams", || cluster.checked(&[], Some(0)) == expected);
    for (stream, subject) in [("ALL", "all"), ("ORDERS", "orders.new")] {
        cluster.output(&["pub", stream, subject, "first"], Some(0)).expect(stream);
        assert_eq!(cluster.insist(&["get", stream], Some(2)), format!("1 {subject} first\n"));
    }
}

#[test]
fn a_node_stops_if_its_settings_take_the_name_or_a_subject_of_a_created_stream() {
    let mut cluster = Cluster::configured();
    let run_with_stream = |cluster: &mut Cluster, name: &str, subject: &str| {
        let stream = format!("[[stream]]\nname = '{name}'\nsubjects = ['{subject}']");
        cluster.write_settings(0, &format!("{stream}\n[jetstream]\nservers = 'n1'"));
        cluster.run_configured(0);
    };
    let create = |cluster: &Cluster, name: &str| {
        cluster.native_api(&format!("STREAM.CREATE.{name}"), &json!({ "name": name }));
    };
    run_with_stream(&mut cluster, "APART", "apart");
    ["MADE", "GONE"].into_iter().for_each(|name| create(&cluster, name));
    cluster.insist(&["pub", "MADE", "MADE", "first"], Some(0));
    cluster.native_api("STREAM.DELETE.GONE", &json!({}));
    cluster.kill(0);
    for (name, subject, conflict) in [("MADE", "other", "the name"), ("OTHER", "*", "a subject")] {
        run_with_stream(&mut cluster, name, subject);
        assert_ne!(cluster.process_mut(0).exit_code(), Some(0));
        assert_contains(cluster.log(0), &format!("has {conflict} of stream \"MADE\""));
    }
    // The log still names the deleted stream.
    run_with_stream(&mut cluster, "GONE", "GONE");
    create(&cluster, "LATER");
    assert_eq!(cluster.insist(&["get", "MADE"], Some(0)), "1 MADE first\n");
}
