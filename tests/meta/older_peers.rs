//! A server refuses a peer that runs a release before 0.4.0.

use jetwake::time::Duration;
use serde_json::json;

use crate::rig::{Servers, ok, server_name};

#[test]
fn an_older_peer_is_named_and_gets_nothing_until_it_is_upgraded() {
    let mut servers = Servers::serving(3);
    servers.js_create(json!({ "name": "S", "num_replicas": 3 }));
    let old = servers.follower("S");
    servers.revisions.insert(old, 0);
    servers.wait(Duration::from_secs(20));
    let names_release = |text: &String| text.contains(&server_name(old)) && text.contains("0.4.0");
    assert!(servers.complaints.iter().any(names_release), "{:?}", servers.complaints);

    ok(servers.js_publish("S", "x"));
    servers.wait(Duration::from_secs(5));
    assert!(!servers.is_replicated("S", 3, 1));
    servers.revisions.clear();
    servers.wait_for("the catchup", |servers| servers.is_replicated("S", 3, 1));
}
