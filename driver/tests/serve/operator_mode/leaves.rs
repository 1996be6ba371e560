//! The leaf connections that the configuration admits to an operator's account.

use nkeys::KeyPair;
use serde_json::json;

use super::full;
use super::issuer::{Operator, User};
use crate::leaf_callouts::{accepting, await_service, dialling};
use crate::{Raw, Servers};

#[tokio::test]
async fn a_service_on_the_hub_gets_the_requests_if_the_remotes_jwt_is_of_an_auth_user() {
    let (mut servers, operator, gate) = (Servers::new(), Operator::new(), KeyPair::new_account());
    let (remote, sentinel) = (User::of(&gate), User::of(&gate));
    let plain = operator.conf("MEMORY", &[(&gate, &operator.account(&gate, &json!({})))]);
    servers.start(1, &(plain + &accepting(&servers, 1, "")), &[]).await;
    let mut service = User::of(&gate).admitted(&servers.address(1)).await;
    service.send("SUB $SYS.REQ.USER.AUTH 1|").await;

    let file = servers.path("remote.creds");
    let seed = remote.key.seed().unwrap();
    std::fs::write(&file, format!("---\n{}\n---\n\n---\n{seed}\n---\n", remote.jwt)).unwrap();
    let keys = format!("account: {}, credentials: {file:?}", gate.public_key());
    let remotes = dialling(&servers, 1, "", &keys);
    let edge = operator.conf(&full(&servers, 0), &[(&gate, &operator.account(&gate, &json!({})))]);
    servers.start(0, &(edge + &remotes), &[]).await;
    await_service(&servers, 0).await;
    // The connection is older than the callout.
    let callout =
        json!({ "nats": { "authorization": { "auth_users": [remote.key.public_key()] } } });
    operator.change(&servers, "UPDATE", &operator.account(&gate, &callout), 1).await;
    await_service(&servers, 0).await;
    let address = servers.address(0);
    let (_, request) = tokio::join!(sentinel.apply(&address), service.line());
    assert!(request.contains("MSG $SYS.REQ.USER.AUTH"), "{request}");
}

#[tokio::test]
async fn a_leaf_with_a_login_of_its_port_has_the_limits_of_its_account() {
    let (mut servers, operator, shop) = (Servers::new(), Operator::new(), KeyPair::new_account());
    let jwt = operator.account(&shop, &json!({ "nats": { "limits": { "payload": 2 } } }));
    let login =
        format!("authorization {{ user: site, password: p, account: {} }}", shop.public_key());
    let conf = operator.conf("MEMORY", &[(&shop, &jwt)]) + &accepting(&servers, 0, &login);
    servers.start(0, &conf, &[]).await;
    let (address, fields) = (servers.ports.address(9), r#""user":"site","pass":"p","#);
    let mut leaf = Raw::connect(&address, fields, "LMSG a 3|abc|PING|").await;
    let mut line = String::from("INFO");
    while line.starts_with("INFO") || line.starts_with("LS+") {
        line = leaf.line().await;
    }
    assert_eq!(line, "-ERR 'Maximum Payload Violation'");
}
