//! Leaf nodes answer the monitoring requests of the NATS server's system account.

use std::collections::BTreeMap;

use async_nats::ConnectOptions;
use futures_util::StreamExt;
use serde_json::{Value, json};

use super::bed::PATIENCE;
use super::leaf::{DEFAULT_DOMAIN, Layout, Rig, eventually};
use crate::support::utf8;

#[tokio::test]
async fn an_operator_sees_the_nodes_beside_the_server_also_after_its_restart() {
    let config = format!(
        "{DEFAULT_DOMAIN}accounts {{ $SYS {{ users: [{{ user: operator, password: p }}] }} }}"
    );
    let Some(mut rig) = Rig::stopped(Layout { config, ..Layout::of(2) }) else { return };
    let file = rig.path("system.toml");
    std::fs::write(&file, format!("nats_system = 'nats://operator:p@{}'", rig.server_address(0)))
        .unwrap();
    rig.layout.flags = vec!["--config".into(), utf8(&file).into()];
    rig.run_server(0);
    (0..2).for_each(|node| rig.run(node));
    rig.create(&rig.client(0).await, json!({ "name": "S", "num_replicas": 2 })).await;
    rig.stop_server(0);
    rig.run_server(0);

    let options = ConnectOptions::with_user_and_password("operator".into(), "p".into());
    let operator = options.connect(rig.url(0)).await.unwrap();
    let names = [0, 1].map(crate::support::node_name);
    for name in &names {
        let health =
            async || operator.request(format!("$SYS.REQ.SERVER.{name}.HEALTHZ"), "".into()).await;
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
            names.each_ref().map(|name| found[name].clone()),
            [(); 2].map(|()| Some(expected.into())),
            "{page}"
        );
    }
}
