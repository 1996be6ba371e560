//! Several accounts behind one nats-server, as `docs/accounts.md` sets them up.

use std::process::Command;

use async_nats::ConnectOptions;
use serde_json::json;

use super::bed::{api, nats_tool};
use super::leaf::{Layout, Rig};
use crate::support::{Run, assert_contains, ensure, eventually, tempdir};

const PAGE: &str = include_str!("../../../docs/accounts.md");

fn block(language: &str) -> &'static str {
    let mut blocks = PAGE.split("```").skip(1).step_by(2);
    blocks.find_map(|block| block.strip_prefix(language)).expect("the example")
}

#[tokio::test]
async fn each_account_has_its_own_streams_backups_and_limits() {
    let home = tempdir();
    let settings = home.path().join("accounts.toml");
    std::fs::write(&settings, block("toml\n")).expect("a file");
    let (config, url_prefix) = (block("text\n").into(), "nats://ops:ops-secret@".into());
    let layout = Layout { config, url_prefix, ..Layout::of(3) };
    let Some(mut rig) = Rig::spawn(layout.flags(&["--config", &settings.to_string_lossy()])) else {
        return;
    };
    let mut clients = Vec::new();
    for user in ["ops", "shop"] {
        let options = ConnectOptions::with_user_and_password(user.into(), format!("{user}-secret"));
        let client = options.connect(rig.server_address(0)).await.expect("a connection");
        let config = json!({ "name": "S", "subjects": ["s"], "num_replicas": 3 });
        eventually("a stream", async || api(&client, "STREAM.CREATE.S", &config).await).await;
        client.request("s", user.into()).await.expect("an acknowledgement");
        clients.push((user, client));
    }
    let tool = nats_tool().expect("Go was found before");
    let script = format!(
        "nats() {{ {tool:?} --timeout 30s --user shop --password shop-secret \"$@\"; }}
        nats consumer add S C --pull --defaults
        nats stream backup S backup
        nats stream rm S --force
        nats stream restore backup
        nats consumer next S C --raw"
    );
    let mut shell = Command::new("bash");
    shell.args(["-ec", &script]).env("NATS_URL", rig.server_address(0));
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
