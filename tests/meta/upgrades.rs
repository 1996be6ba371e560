//! New features are refused while a server of the previous release is a member.

use jetwake::event::Event;
use jetwake::options::{AccountOptions, ServerOptions};
use jetwake::time::Duration;
use serde_json::{Value, json};

use crate::rig::nats::json;
use crate::rig::{Servers, code, ok, server_name};

/// The responses to a request for each new feature.
fn try_features(servers: &mut Servers) -> [Value; 4] {
    let cron = "NATS/1.0\r\nNats-Schedule: @hourly\r\nNats-Schedule-Target: s.b\r\n\r\n";
    let config = json!({ "durable_name": "C", "ack_policy": "flow_control", "deliver_subject": "d", "flow_control": true, "idle_heartbeat": 1_000_000_000 });
    [
        json(&servers.account(0).request("s.a", cron, "").expect("a response")),
        servers.js("STREAM.CREATE.B", r#"{"name":"B","allow_batched":true}"#),
        servers.js(
            "CONSUMER.CREATE.S.C",
            &json!({ "stream_name": "S", "config": config }).to_string(),
        ),
        servers.account(1).js("STREAM.CREATE.S", r#"{"name":"S"}"#),
    ]
}

#[test]
fn new_features_wait_until_the_last_server_is_upgraded_or_removed() {
    for is_removed in [false, true] {
        let mut servers = Servers::serving_with(3, |_, options| {
            // This adds another tag to the reports.
            options.server.insert(ServerOptions::default()).memory =
                jetwake::ids::ByteCount::new(0);
        });
        servers.serve_accounts(vec![AccountOptions::new("A".into())]);
        servers.wait(Duration::from_secs(20));
        let old = servers.meta_follower();
        servers.stop(old);
        servers.wait(Duration::from_secs(20));
        // The report of the previous release.
        let report =
            json!({ "name": server_name(old), "cluster": "", "offline": true, "tags": [] });
        for at in servers.others(old) {
            let (from, payload) = (Some(servers.peer(old)), report.to_string().into());
            servers.handle(
                at,
                Event::Received {
                    from,
                    subject: "$JSC.SERVER".to_owned().into(),
                    reply: None,
                    payload,
                },
            );
        }
        servers.js_create(json!({ "name": "S", "subjects": ["s.*"], "allow_msg_schedules": true }));
        for response in try_features(&mut servers) {
            assert_eq!(code(&response), Some(10185), "{response}");
            assert!(
                response.to_string().contains(&format!("upgrade the server {}", server_name(old)))
            );
        }
        if is_removed {
            ok(servers
                .account(0)
                .js("SERVER.REMOVE", &json!({ "peer": server_name(old) }).to_string()));
        } else {
            servers.start(old);
        }
        servers.wait(Duration::from_secs(20));
        assert_eq!(try_features(&mut servers).each_ref().map(code), [None; 4]);
    }
}
