//! What a running server does with changed settings.

use std::fs;

use crate::rig::{Cluster, JOINER};
use crate::support::assert_contains;

#[test]
fn sighup_applies_peers_and_leaves_the_members_alone() {
    let mut cluster = Cluster::start_configured();
    cluster.insist(&["pub", "ORDERS", "orders.a", "one"], None);

    cluster.add_server();
    for node in 0..3 {
        cluster.write_settings(node, "");
        let log = cluster.reload_settings(node);
        assert!(log.contains("settings reloaded") && !log.contains("restart"), "{log}");
    }
    let joiner = 3;
    cluster.write_settings(joiner, "servers = 'n1, n2, n3'\njoins = true");
    cluster.run_configured(joiner);
    assert_eq!(cluster.insist(&["peer", "add", "ORDERS", JOINER], None), "n4 was added\n");
    cluster.holds(joiner, &["one"]);
}

#[test]
fn sighup_reports_what_it_cannot_apply() {
    let mut cluster = Cluster::configured();
    cluster.run_configured(0);
    let path = cluster.path("n1.toml");
    let original = fs::read_to_string(&path).expect("a file");
    let cases = [
        ("[peers]", "[peers", "nothing changed: config file"),
        ("n1.key", "n2.key", "nothing changed: "),
        ("name = 'n1'", "name = 'n2'", "this server runs as \"n1\""),
        ("dir = 'n1'", "dir = 'other'", "need a restart: dir\n"),
        ("'50ms'", "'60ms'", "need a restart: timers.heartbeat\n"),
        ("[tls]", "max_age = '1h'\n[tls]", "need a restart: stream ORDERS.max_age\n"),
        ("ORDERS", "OTHERS", "need a restart: stream ORDERS, stream OTHERS\n"),
    ];
    for (old, new, expected) in cases {
        fs::write(&path, original.replace(old, new)).expect("a file");
        let log = cluster.reload_settings(0);
        assert!(log.contains(expected), "{new}: {log}");
    }
    cluster.stop(0);
}

#[test]
fn sighup_applies_certificates() {
    let mut cluster = Cluster::configured();
    cluster.run_configured(0);
    let info = || cluster.output(&["get", "NONE"], Some(0)).expect_err("there is no such stream");
    cluster.replace_authority();
    assert!(!info().contains("stream not found"), "the node still has the old CA");
    cluster.reload_settings(0);
    assert_contains(info(), "stream not found");
}
