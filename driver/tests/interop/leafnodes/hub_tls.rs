//! What a leaf requires of its hub's TLS beyond the keys of the remote.

use super::{Port, Sites, remote};
use crate::listener::System;
use crate::support::{certify, eventually, jetwake, utf8};

const LOGIN: &str = "authorization { user: site, password: secret }";

#[tokio::test]
async fn a_leaf_logs_in_at_no_server_without_tls_once_its_hub_has_required_it() {
    let Some(mut sites) = Sites::new(&[System::Nats, System::Jetwake, System::Nats]) else {
        return;
    };
    let keys = sites.path("keys");
    certify(&keys, "localhost").succeeds();
    let [configured, discovered] = [0, 2].map(|hub| sites.address(hub, Port::Leaves));
    let secure = format!(
        "{LOGIN}, advertise: '{discovered}'
        tls {{ cert_file: '{0}/localhost.pem', key_file: '{0}/localhost.key', timeout: 60 }}",
        utf8(&keys)
    );
    sites.start(0, &sites.accepting(0, &secure)).await;
    sites.start(2, &sites.accepting(2, LOGIN)).await;
    let configured = configured.replace("127.0.0.1", "localhost");
    let leaf = remote(&format!("nats://site:secret@{configured}"), "");
    sites.configure(1, &leaf);
    let mut command =
        jetwake(&["serve", "--until-stdin-closes", "-c", utf8(&sites.file(1, "conf"))]);
    sites.launch(1, command.env("SSL_CERT_FILE", keys.join("ca.pem")));
    sites.logs(1, "Server is ready").await;
    sites.await_leaves(1, 1).await;

    sites.reload(1, &format!("max_payload: 2MB\n{leaf}")).await;
    sites.start(0, &sites.accepting(0, LOGIN)).await;
    for address in [configured, discovered] {
        let refusal = format!("{address} for account $G: the hub has required TLS before");
        eventually(&refusal, async || {
            assert!(sites.leaves(0).await.is_empty() && sites.leaves(2).await.is_empty());
            sites.log(1).contains(&refusal)
        })
        .await;
    }

    sites.start(1, &leaf).await;
    sites.await_leaves(0, 1).await;
}

#[tokio::test]
async fn a_reload_applies_the_pins_of_the_port_for_leaves_to_a_connected_hub() {
    let Some(mut sites) = Sites::new(&[System::Nats, System::Jetwake]) else { return };
    let keys = sites.path("keys");
    certify(&keys, "localhost").succeeds();
    let files = format!(
        "cert_file: '{0}/localhost.pem', key_file: '{0}/localhost.key', ca_file: '{0}/ca.pem', timeout: 60",
        utf8(&keys)
    );
    sites.start(0, &sites.accepting(0, &format!("tls {{ {files} }}"))).await;
    let hub = sites.address(0, Port::Leaves).replace("127.0.0.1", "localhost");
    let remotes = format!("remotes: [{{ url: 'tls://{hub}', tls {{ {files} }} }}]");
    let [unpinned, pinned] =
        [String::new(), format!("pinned_certs: ['{}']", "ab".repeat(32))].map(|pins| {
            sites.accepting(1, &format!("{remotes}, tls {{ {files}, verify: true\n{pins} }}"))
        });
    sites.start(1, &unpinned).await;
    sites.await_leaves(1, 1).await;
    sites.reload(1, &pinned).await;
    sites.logs(1, "leaf connection closed: TLS Certificate Not Pinned").await;
    sites.logs(1, "the hub's key is not in pinned_certs").await;
}
