//! Several accounts of `jetwake serve`.

use std::process::Command;

use serde_json::json;

use super::bed::{api, granted, nats_tool};
use super::rig::{Layout, Rig};
use crate::support::{Run, assert_contains, ensure, eventually, tempdir};

const ACCOUNTS: &str = "accounts {
    $G { users: [{ user: ops, password: ops }] }
    SHOP { users: [{ user: shop, password: shop }], jetstream { max_streams: 2, max_bytes: 10Gi } }
}";

#[tokio::test]
async fn each_account_has_its_own_streams_backups_and_limits() {
    let Some(mut rig) = Rig::spawn(Layout::jetwake(3).with(ACCOUNTS)) else { return };
    let (home, mut clients) = (tempdir(), Vec::new());
    for user in ["ops", "shop"] {
        let client = rig.login(0, user).await;
        let config = json!({ "name": "S", "subjects": ["s"], "num_replicas": 3 });
        eventually("a stream", async || api(&client, "STREAM.CREATE.S", &config).await).await;
        client.request("s", user.into()).await.expect("an acknowledgement");
        clients.push((user, client));
    }
    let tool = nats_tool().expect("Go was found before");
    let script = format!(
        "nats() {{ {tool:?} --timeout 30s --user shop --password shop \"$@\"; }}
        nats consumer add S C --pull --defaults
        nats stream backup S backup
        nats stream rm S --force
        nats stream restore backup
        nats consumer next S C --raw"
    );
    let mut shell = Command::new("bash");
    shell.args(["-ec", &script]).env("NATS_URL", rig.address(0));
    shell.current_dir(home.path()).env("HOME", home.path()).env("XDG_CONFIG_HOME", home.path());
    assert_contains(shell.run_async().await.succeeds(), "\nshop\n");
    let (_, metrics) = rig.http_get(0, "/metrics");
    assert!(
        metrics.contains(r#"stream="S""#) && metrics.contains(r#"stream="SHOP/S""#),
        "{metrics}"
    );
    rig.kill(0);
    for ((user, client), (consumers, limit)) in clients.iter().zip([(0, -1), (1, 2)]) {
        eventually(user, async || {
            let info = api(client, "INFO", &json!({})).await?;
            let message = api(client, "STREAM.MSG.GET.S", &json!({ "last_by_subj": "s" })).await?;
            let found = json!([
                info["consumers"],
                info["limits"]["max_streams"],
                message["message"]["data"]
            ]);
            let data = if *user == "ops" { "b3Bz" } else { "c2hvcA==" };
            ensure(found == json!([consumers, limit, data]), found)
        })
        .await;
    }
}

#[tokio::test]
async fn a_message_that_two_imports_match_is_stored_under_both_subjects() {
    let accounts = "accounts {
        SHOP { users: [{ user: shop, password: shop }], exports: [{ stream: '>' }] }
        APP { jetstream: on, users: [{ user: app, password: app }], imports: [
            { stream: { account: SHOP, subject: 'orders.>' }, prefix: ALL }
            { stream: { account: SHOP, subject: 'orders.new.>' }, prefix: NEW }
        ] }
    }";
    let Some(rig) = Rig::spawn(Layout::jetwake(1).with(accounts)) else { return };
    let (app, shop) = (rig.login(0, "app").await, rig.login(0, "shop").await);
    for name in ["ALL", "NEW"] {
        rig.create(&app, json!({ "name": name, "subjects": [format!("{name}.>")] })).await;
    }
    shop.publish("orders.new.1", "x".into()).await.expect("a connection");
    for name in ["ALL", "NEW"] {
        let stored = granted(&app, &format!("STREAM.MSG.GET.{name}"), &json!({ "seq": 1 })).await;
        assert_eq!(stored["message"]["subject"], format!("{name}.orders.new.1"));
    }
}
