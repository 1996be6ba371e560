//! The resolver `full` on three servers, each with its own directory.

use async_nats::jetstream::{self, stream};
use nkeys::KeyPair;
use rustix::process::Signal;
use serde_json::json;

use super::issuer::{Operator, User};
use super::{ACCOUNT_ENDED, REVOKED, full, place_order, stored_orders};
use crate::cluster::start_with;
use crate::support::{assert_contains, certify, eventually};
use crate::{REFUSED, Servers, create_orders};

const NO_SEAT: &str = "-ERR 'maximum account active connections exceeded'";

async fn start(servers: &mut Servers, operator: &Operator, index: usize) {
    let conf = operator.conf(&full(servers, index), &[]);
    start_with(servers, index, &conf).await;
}

/// Returns when a request through any server reaches all resolvers.
async fn cluster(operator: &Operator) -> Servers {
    let mut servers = Servers::new();
    certify(&servers.path("certs"), "n0 n1 n2").succeeds();
    for index in 0..3 {
        start(&mut servers, operator, index).await;
    }
    let has_interest = |route: &serde_json::Value| route["subscriptions"].as_u64() >= Some(9);
    for index in 0..3 {
        eventually("the routes", async || {
            let routes = servers.get(index, "/routez").await.1["routes"].take();
            routes.as_array().into_iter().flatten().filter(|route| has_interest(route)).count() == 2
        })
        .await;
    }
    servers
}

#[tokio::test]
async fn a_push_gives_every_server_an_account_with_its_tiers_and_a_revocation() {
    let (operator, shop) = (Operator::new(), KeyPair::new_account());
    let (servers, user) = (cluster(&operator).await, User::of(&shop));
    let tiers =
        json!({ "nats": { "limits": { "tiered_limits": { "R3": { "disk_storage": -1 } } } } });
    operator.change(&servers, "UPDATE", &operator.account(&shop, &tiers), 3).await;
    let client = user.client(&servers.address(2)).await;
    create_orders(&client, 3).await;
    place_order(&client).await;
    assert_eq!(stored_orders(&user.client(&servers.address(1)).await).await, 1);
    let single = stream::Config { name: "SINGLE".into(), ..Default::default() };
    assert_contains(jetstream::new(client).create_stream(single).await.unwrap_err(), "10120");

    let mut clients = Vec::new();
    for index in 0..3 {
        clients.push(user.admitted(&servers.address(index)).await);
    }
    operator.change(&servers, "UPDATE", &operator.account(&shop, &user.revocation()), 3).await;
    for (index, client) in clients.iter_mut().enumerate() {
        assert_eq!(client.line().await, REVOKED);
        assert_eq!(user.apply(&servers.address(index)).await.1, REFUSED);
    }
}

#[tokio::test]
async fn a_server_that_was_down_learns_of_each_change_and_undoes_none() {
    let (operator, [revoking, deleted, new]) =
        (Operator::new(), [(); 3].map(|()| KeyPair::new_account()));
    let mut servers = cluster(&operator).await;
    let of_deleted = operator.account(&deleted, &json!({}));
    // Within one second, only the order of the pushes shows which JWT is newer.
    let same_second = |mut changes: serde_json::Value| {
        changes["iat"] = 7.into();
        operator.account(&revoking, &changes)
    };
    for jwt in [&of_deleted, &same_second(json!({}))] {
        operator.change(&servers, "UPDATE", jwt, 3).await;
    }
    servers.kill(2);
    let users = [&revoking, &deleted, &new].map(User::of);
    operator.change(&servers, "UPDATE", &same_second(users[0].revocation()), 2).await;
    operator.change(&servers, "DELETE", &operator.deletion(&deleted), 2).await;
    operator.change(&servers, "UPDATE", &operator.account(&new, &json!({})), 2).await;

    // Alone, it knows no better.
    (0..2).for_each(|index| servers.kill(index));
    start(&mut servers, &operator, 2).await;
    let address = servers.address(2);
    let (mut revoked, mut ended) =
        (users[0].admitted(&address).await, users[1].admitted(&address).await);
    start(&mut servers, &operator, 0).await;
    assert_eq!([revoked.line().await, ended.line().await], [REVOKED, ACCOUNT_ENDED]);
    users[2].admitted(&address).await;
    for user in &users[..2] {
        assert_eq!(user.apply(&servers.address(0)).await.1, REFUSED);
    }

    operator.change(&servers, "UPDATE", &operator.account(&deleted, &json!({})), 2).await;
    start(&mut servers, &operator, 1).await;
    eventually("the restored account", async || {
        users[1].apply(&servers.address(1)).await.1 == "PONG"
    })
    .await;
}

#[tokio::test]
async fn a_paused_server_restores_no_account_that_was_deleted_after_its_push() {
    let (operator, shop) = (Operator::new(), KeyPair::new_account());
    let servers = cluster(&operator).await;
    servers.process(2).signal(Signal::STOP);
    operator.change(&servers, "UPDATE", &operator.account(&shop, &json!({})), 2).await;
    operator.ask(servers.address(1), "DELETE", &operator.deletion(&shop), 2).await;
    servers.process(2).signal(Signal::CONT);
    eventually("both requests", async || {
        let log = servers.log(2);
        log.contains("deleted 1 accounts") && log.contains("jwt update")
    })
    .await;
    for index in 0..3 {
        assert_eq!(User::of(&shop).apply(&servers.address(index)).await.1, REFUSED);
    }
}

#[tokio::test]
async fn the_limit_on_an_accounts_clients_counts_all_servers() {
    let (operator, shop) = (Operator::new(), KeyPair::new_account());
    let (mut servers, user) = (cluster(&operator).await, User::of(&shop));
    let limited =
        |most: u64| operator.account(&shop, &json!({ "nats": { "limits": { "conn": most } } }));
    operator.change(&servers, "UPDATE", &limited(2), 3).await;
    let mut seated = user.admitted(&servers.address(1)).await;
    seated.send("SUB a 1|").await;
    let mut first = user.admitted(&servers.address(0)).await;
    // The subscription follows the count on its route.
    eventually("the subscription", async || {
        first.send("PUB a 0||").await;
        tokio::time::timeout(std::time::Duration::from_millis(100), seated.line()).await.is_ok()
    })
    .await;
    assert_eq!(user.apply(&servers.address(0)).await.1, NO_SEAT);

    servers.kill(1);
    let seat = async || {
        Some(user.apply(&servers.address(0)).await).filter(|(_, response)| response == "PONG")
    };
    let (mut second, _) = eventually("the dead server's seat", seat).await;
    operator.change(&servers, "UPDATE", &limited(1), 2).await;
    assert_eq!(second.line().await, NO_SEAT);
    first.send("PING|").await;
    assert_eq!(first.line().await, "PONG");
}
