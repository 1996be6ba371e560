//! A callout whose service is on the other side of a leaf connection.

use nkeys::KeyPair;

use crate::support::{assert_contains, eventually};
use crate::{Raw, Servers};

const SUBSCRIBE: &str = "SUB $SYS.REQ.USER.AUTH 1|";

/// The block of a server that accepts leaves, with further keys.
pub(crate) fn accepting(servers: &Servers, index: usize, keys: &str) -> String {
    format!("leafnodes {{ listen: {}\n{keys}\n}}\n", servers.ports.address(9 + index))
}

/// The block of a server that dials another. `login` is the part of the URL before the host.
pub(crate) fn dialling(servers: &Servers, hub: usize, login: &str, keys: &str) -> String {
    let url = format!("nats://{login}{}", servers.ports.address(9 + hub));
    format!("leafnodes {{ reconnect: 100ms, remotes: [{{ url: {url:?}\n{keys}\n}}] }}\n")
}

/// Waits until a server knows of a subscription to the requests beyond its leaf connection.
pub(crate) async fn await_service(servers: &Servers, index: usize) {
    eventually("the service's subscription", async || {
        servers.get(index, "/leafz?subs=1").await.1.to_string().contains("$SYS.REQ.USER.AUTH")
    })
    .await;
}

fn callout(auth_user: &str, users: &str) -> String {
    let issuer = KeyPair::new_account().public_key();
    format!(
        "accounts {{ AUTH {{ users: [{users}] }}, APP {{}} }}
        authorization {{ auth_callout {{ issuer: {issuer}, account: AUTH, auth_users: [{auth_user}] }} }}\n"
    )
}

/// Checks that a login at the first server reaches a service on the second.
async fn assert_service_is_asked(servers: &Servers) {
    let mut service = Raw::connect(&servers.address(1), "", SUBSCRIBE).await;
    await_service(servers, 0).await;
    let _client = Raw::connect(&servers.address(0), r#""user":"alice","#, "PING|").await;
    assert_contains(service.line().await, "MSG $SYS.REQ.USER.AUTH");
    assert!(!servers.log(0).contains("there is no user"));
}

#[tokio::test]
async fn a_service_on_the_hub_gets_the_requests_if_the_remote_logs_in_as_an_auth_user() {
    let key = KeyPair::new_user();
    let with_key = format!("nkey: {}", key.seed().unwrap());
    for (name, login, keys) in [("edge", "edge:p@", ""), (&*key.public_key(), "", &*with_key)] {
        let mut servers = Servers::new();
        servers.start(1, &accepting(&servers, 1, ""), &[]).await;
        let remote = dialling(&servers, 1, login, &format!("account: AUTH, {keys}"));
        let conf = callout(name, "") + &remote;
        servers.start(0, &conf, &[]).await;
        assert_service_is_asked(&servers).await;
        servers.reload(&conf, "Reloaded server").await;
        assert_service_is_asked(&servers).await;
    }
}

#[tokio::test]
async fn a_service_on_a_leaf_gets_the_requests_if_the_leaf_logs_in_as_an_auth_user() {
    for (users, own_login) in [
        ("{ user: edge, password: p }", ""),
        ("", "authorization { user: edge, password: p, account: AUTH }"),
    ] {
        let mut servers = Servers::new();
        servers.start(0, &(callout("edge", users) + &accepting(&servers, 0, own_login)), &[]).await;
        servers.start(1, &dialling(&servers, 0, "edge:p@", ""), &[]).await;
        assert_service_is_asked(&servers).await;
    }
}

#[tokio::test]
async fn the_login_of_a_remote_in_another_account_is_no_auth_user() {
    let mut servers = Servers::new();
    let conf = callout("edge", "") + &dialling(&servers, 1, "edge:p@", "account: APP");
    servers.start(0, &conf, &[]).await;
    assert_contains(servers.log(0), r#"there is no user "edge""#);
}
