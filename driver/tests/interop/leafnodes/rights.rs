//! A pull over a leaf connection ends with a right that only the client's side withdraws.

use async_nats::{Client, Subscriber};
use futures_util::StreamExt;
use serde_json::json;

use super::{JETWAKE_LEAF, JETWAKE_ONLY, Pair, Sites, assert_reaches};
use crate::bed;
use crate::support::{ensure, eventually};

const NEXT: &str = "$JS.hub.API.CONSUMER.MSG.NEXT.S.C";
const INBOX: &str = "inbox";

/// The payloads in an inbox, once the hub has stored a message and has sent what its consumer delivers.
async fn after_storing(hub: &Client, inbox: &mut Subscriber, payload: &'static str) -> Vec<String> {
    let sequence = bed::store(hub, "S", payload).await;
    eventually("a delivery", async || {
        let info = bed::api(hub, "CONSUMER.INFO.S.C", &json!({})).await?;
        ensure(info["delivered"]["stream_seq"] == sequence, info)
    })
    .await;
    hub.publish(INBOX, "end".into()).await.unwrap();
    let payloads = inbox.map(|message| String::from_utf8_lossy(&message.payload).into_owned());
    let payloads = payloads.take_while(|payload| std::future::ready(payload != "end"));
    payloads.filter(|payload| std::future::ready(!payload.is_empty())).collect().await
}

async fn a_client_gets_nothing_for_its_pull_after_a_reload_of_the_leaf(pair: Pair) {
    for (permissions, remote) in [
        (format!("publish {{ deny: {NEXT:?} }}"), String::new()),
        (String::new(), format!("deny_exports: {NEXT:?}")),
    ] {
        let Some(mut sites) = Sites::new(&pair) else { return };
        let [before, after] = [("", ""), (&*permissions, &*remote)].map(|(permissions, remote)| {
            let user = format!("{{ user: app, permissions {{ {permissions} }} }}");
            format!(
                "authorization {{ users: [{user}] }}, no_auth_user: app\n{}",
                sites.dialling(0, remote)
            )
        });
        sites.start(0, &(sites.jetstream(0, "hub") + &sites.accepting(0, ""))).await;
        sites.start(1, &before).await;
        let (hub, edge) = (sites.client(0).await, sites.client(1).await);
        bed::create(&hub, &json!({ "name": "S" })).await;
        let consumer =
            json!({ "stream_name": "S", "config": { "durable_name": "C", "ack_policy": "none" } });
        bed::api(&hub, "CONSUMER.CREATE.S.C", &consumer).await.unwrap();
        let mut inbox = edge.subscribe(INBOX).await.unwrap();
        assert_reaches(&edge, &hub).await;
        edge.publish_with_reply(NEXT, INBOX, "100".into()).await.unwrap();
        assert_eq!(after_storing(&hub, &mut inbox, "allowed").await, ["allowed"]);

        sites.reload(1, &after).await;
        assert_reaches(&edge, &hub).await;
        assert_eq!(after_storing(&hub, &mut inbox, "denied").await, [""; 0], "{after}");
    }
}

test_cases!(a_client_gets_nothing_for_its_pull_after_a_reload_of_the_leaf:
    nats_hub = super::JETWAKE_LEAF, jetwake_hub = super::JETWAKE_ONLY);
