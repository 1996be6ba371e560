//! jetwake answers the monitoring requests of a nats-server's system account.

use std::collections::BTreeMap;

use futures_util::StreamExt;
use serde_json::{Value, json};

use super::bed::{PATIENCE, create};
use super::embedded::Embedded;
use super::rig::{Layout, Rig};
use crate::support::{eventually, node_name};

const ACCOUNTS: &str = "accounts { $SYS { users: [{ user: operator, password: operator }] } }";

#[tokio::test]
async fn an_operator_sees_embedded_nodes_beside_the_server_also_after_its_restart() {
    let Some(hub) = Rig::spawn(Layout::plain(1).with(ACCOUNTS)) else { return };
    let address = hub.address(0);
    let settings = format!(
        "jetstream = true\nnats_system = 'nats://operator:operator@{address}'\n\
         nats_clients = {{ servers = ['{address}'] }}"
    );
    let mut nodes = Embedded::stopped(2);
    (0..2).for_each(|node| nodes.run(node, &settings));
    create(&hub.client(0).await, &json!({ "name": "S", "num_replicas": 2 })).await;
    assert_seen_after_a_restart(hub, [0, 1].map(node_name)).await;
}

#[tokio::test]
async fn an_operator_sees_leaves_beside_their_hub_also_after_its_restart() {
    let layout = Layout { leafnodes: Some(""), ..Layout::plain(1) };
    let Some(hub) = Rig::spawn(layout.with(ACCOUNTS)) else { return };
    let url = format!("nats://operator:operator@{}", hub.leaf_address(0));
    let remote = format!("leafnodes {{ remotes: [{{ url: {url:?}, account: '$SYS' }}] }}");
    let layout = Layout { jetstream: Some("domain: edge"), ..Layout::jetwake(2) };
    let Some(leaves) = Rig::spawn(layout.with(&remote)) else { return };
    let clients = [leaves.client(0).await, leaves.client(1).await];
    leaves.create(&clients[0], json!({ "name": "S", "num_replicas": 2 })).await;
    assert_seen_after_a_restart(hub, clients.map(|client| client.server_info().server_id)).await;
}

/// Checks that the two nodes with these server IDs report one stream and their meta group.
async fn assert_seen_after_a_restart(mut hub: Rig, ids: [String; 2]) {
    hub.stop(0);
    hub.run(0);
    let operator = hub.login(0, "operator").await;
    for id in ids {
        let health =
            async || operator.request(format!("$SYS.REQ.SERVER.{id}.HEALTHZ"), "".into()).await;
        eventually("a response", health).await;
    }
    for (page, pointer, expected) in
        [("JSZ", "/data/streams", 1), ("STATSZ", "/statsz/jetstream/meta/cluster_size", 2)]
    {
        let mut responses = operator.subscribe(page).await.unwrap();
        operator
            .publish_with_reply(format!("$SYS.REQ.SERVER.PING.{page}"), page, "".into())
            .await
            .unwrap();
        let mut found = BTreeMap::new();
        while found.len() < 3 {
            let response = tokio::time::timeout(PATIENCE, responses.next()).await.unwrap().unwrap();
            let response: Value = serde_json::from_slice(&response.payload).unwrap();
            found.insert(
                response["server"]["name"].as_str().unwrap().to_owned(),
                response.pointer(pointer).cloned(),
            );
        }
        assert_eq!(
            [0, 1].map(|node| found[&node_name(node)].clone()),
            [(); 2].map(|()| Some(expected.into())),
            "{page}"
        );
    }
}
