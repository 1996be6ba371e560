//! The life of leaf connections: reloads, other servers of a hub, loops, refusals, and leaves that misbehave.

use futures_util::StreamExt;
use rustix::process::Signal;
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::{JETWAKE_HUB, JETWAKE_LEAF, JETWAKE_ONLY, Pair, Port, Sites, assert_reaches};
use crate::listener::System;
use crate::support::{assert_contains, eventually};

#[tokio::test]
async fn a_reload_adds_changes_and_removes_remotes_and_keeps_the_others() {
    let Some(mut sites) = Sites::new(&[System::Nats, System::Nats, System::Jetwake]) else {
        return;
    };
    for hub in [0, 1] {
        sites.start(hub, &sites.accepting(hub, "")).await;
    }
    let remotes = |keys: [&str; 2]| {
        let [first, second] = [0, 1].map(|hub| {
            format!("{{ url: 'nats://{}', {} }}", sites.address(hub, Port::Leaves), keys[hub])
        });
        format!("leafnodes {{ remotes: [{first}, {second}] }}")
    };
    let steps = [
        ["", "disabled: true"],
        ["", ""],
        ["", "deny_exports: a"],
        ["disabled: true", "deny_exports: a"],
    ]
    .map(remotes);
    sites.start(2, &steps[0]).await;
    let id = async |hub| {
        sites.await_leaves(hub, 1).await;
        sites.leaves(hub).await[0]["id"].clone()
    };
    let first = id(0).await;
    assert_eq!(sites.leaves(1).await.len(), 0);
    sites.reload(2, &steps[1]).await;
    let second = id(1).await;
    assert_reaches(&sites.client(1).await, &sites.client(2).await).await;
    sites.reload(2, &steps[2]).await;
    eventually("a new connection", async || {
        sites.leaves(1).await.first().is_some_and(|leaf| leaf["id"] != second)
    })
    .await;
    assert_eq!(id(0).await, first);
    sites.reload(2, &steps[3]).await;
    sites.await_leaves(0, 0).await;
    sites.await_leaves(2, 1).await;
    let remote = json!({ "local_account": "$G", "urls": [sites.address(1, Port::Leaves)], "deny": { "exports": ["a"] } });
    assert_eq!(sites.page(2, "varz").await["leaf"]["remotes"], json!([remote]));
}

#[tokio::test]
async fn a_hubs_reload_renews_a_leafs_permissions_and_ends_its_login() {
    let Some(mut sites) = Sites::new(&JETWAKE_HUB) else { return };
    let hub = |user: &str| {
        let users =
            format!("accounts {{ A {{ users: [{{ user: app }}, {user}] }} }}, no_auth_user: app");
        format!("{users}\n{}", sites.accepting(0, ""))
    };
    let steps = [
        hub("{ user: edge, password: p, permissions { subscribe { deny: probe } } }"),
        hub("{ user: edge, password: p }"),
        hub("{ user: edge, password: other }"),
    ];
    sites.start(0, &steps[0]).await;
    sites
        .start(1, &super::remote(&format!("nats://edge:p@{}", sites.address(0, Port::Leaves)), ""))
        .await;
    let (at_hub, at_edge) = (sites.client(0).await, sites.client(1).await);
    let _hidden = at_edge.subscribe("probe").await.unwrap();
    assert_reaches(&at_edge, &at_hub).await;
    assert!(!sites.leaves(0).await[0]["subscriptions_list"].to_string().contains("probe"));
    sites.reload(0, &steps[1]).await;
    assert_reaches(&at_hub, &at_edge).await;
    sites.reload(0, &steps[2]).await;
    sites.await_leaves(0, 0).await;
    sites.logs(0, "leaf connection closed: Authorization Violation").await;
}

async fn a_leaf_moves_to_a_server_that_its_hub_has_named([hub, leaf]: Pair) {
    let Some(mut sites) = Sites::new(&[hub, hub, hub, leaf]) else { return };
    for at in 0..3 {
        sites.start(at, &(sites.accepting(at, "") + &sites.cluster(at, "hub"))).await;
    }
    sites.start(3, &sites.dialling(0, "")).await;
    let (far, edge) = (sites.client(2).await, sites.client(3).await);
    assert_reaches(&edge, &far).await;
    sites.kill(0);
    assert_reaches(&far, &edge).await;
}

test_cases!(a_leaf_moves_to_a_server_that_its_hub_has_named:
    jetwake_hub = super::JETWAKE_HUB, jetwake_leaf = super::JETWAKE_LEAF);

async fn a_ring_of_servers_is_detected(systems: &[System]) {
    let Some(mut sites) = Sites::new(systems) else { return };
    let servers = systems.len();
    for at in 0..servers {
        let next = sites.address((at + 1) % servers, Port::Leaves);
        sites
            .start(
                at,
                &sites.accepting(
                    at,
                    &format!("reconnect: 100ms, remotes: [{{ url: 'nats://{next}' }}]"),
                ),
            )
            .await;
    }
    eventually("a loop", async || {
        (0..servers).filter(|at| sites.log(*at).contains("Loop detected")).count() >= 2
    })
    .await;
}

test_cases!(a_ring_of_servers_is_detected:
    jetwake_only = &[super::System::Jetwake; 3],
    of_two = &super::JETWAKE_ONLY,
    of_two_systems = &super::JETWAKE_HUB,
    mixed = &[super::System::Jetwake, super::System::Nats, super::System::Nats]);

async fn a_shared_system_account_monitors_both_sides(pair: Pair) {
    let Some(mut sites) = Sites::new(&pair) else { return };
    let system =
        "accounts { SYS { users: [{ user: sys, password: sys }] } }, system_account: SYS\n";
    sites.start(0, &(system.to_owned() + &sites.accepting(0, ""))).await;
    let url = format!("nats://sys:sys@{}", sites.address(0, Port::Leaves));
    sites.start(1, &(system.to_owned() + &super::remote(&url, "account: SYS"))).await;
    for at in [0, 1] {
        let operator = crate::bed::connect(&[sites.address(at, Port::Clients)], "sys").await;
        let mut responses = operator.subscribe("responses").await.unwrap();
        let other = format!("\"name\":\"n{}\"", 1 - at);
        eventually("the other server's response", async || {
            operator
                .publish_with_reply("$SYS.REQ.SERVER.PING.IDZ", "responses", "".into())
                .await
                .unwrap();
            String::from_utf8_lossy(&responses.next().await.unwrap().payload).contains(&other)
        })
        .await;
    }
}

test_cases!(a_shared_system_account_monitors_both_sides:
    jetwake_hub = super::JETWAKE_HUB, jetwake_leaf = super::JETWAKE_LEAF, jetwake_only = super::JETWAKE_ONLY);

async fn a_leaf_that_would_extend_jetstream_is_told_to_take_a_domain(
    (pair, told): (Pair, &[usize]),
) {
    let Some(mut sites) = Sites::new(&pair) else { return };
    let system =
        "accounts { SYS { users: [{ user: sys, password: sys }] } }, system_account: SYS\n";
    sites
        .start(0, &(system.to_owned() + &sites.jetstream(0, "hub") + &sites.accepting(0, "")))
        .await;
    let url = format!("nats://sys:sys@{}", sites.address(0, Port::Leaves));
    let jetstream = sites.jetstream(1, "hub, extension_hint: will_extend");
    sites.start(1, &(system.to_owned() + &jetstream + &super::remote(&url, "account: SYS"))).await;
    for at in told {
        sites.logs(*at, "give it a JetStream domain of its own").await;
    }
}

test_cases!(a_leaf_that_would_extend_jetstream_is_told_to_take_a_domain:
    jetwake_hub = (super::JETWAKE_HUB, &[0, 1]), jetwake_leaf = (super::JETWAKE_LEAF, &[1]));

#[tokio::test]
async fn two_sides_with_one_domain_warn_of_that() {
    let Some(mut sites) = Sites::new(&super::JETWAKE_ONLY) else { return };
    sites.start(0, &(sites.jetstream(0, "edge") + &sites.accepting(0, ""))).await;
    let url = format!("nats://{}", sites.address(0, Port::Leaves));
    sites.start(1, &(sites.jetstream(1, "edge") + &super::remote(&url, ""))).await;
    for at in [0, 1] {
        sites.logs(at, "also has the JetStream domain \"edge\"").await;
    }
}

#[tokio::test]
async fn a_leaf_that_sends_nonsense_or_stops_reading_loses_only_its_own_connection() {
    let Some(mut sites) = Sites::new(&JETWAKE_HUB) else { return };
    sites.start(0, &format!("max_pending: 4MB\n{}", sites.accepting(0, ""))).await;
    for leaf in [1, 2] {
        sites.start(leaf, &sites.dialling(0, "")).await;
    }
    let mut rogue = TcpStream::connect(sites.address(0, Port::Leaves)).await.unwrap();
    rogue.write_all(b"CONNECT {}\r\nLS+ >\r\nLMSG\r\n").await.unwrap();
    let mut output = String::new();
    rogue.read_to_string(&mut output).await.unwrap();
    assert_contains(output, "-ERR 'Parser Error'");

    let (publisher, paused, healthy) =
        (sites.client(0).await, sites.client(1).await, sites.client(2).await);
    let _unread = paused.subscribe("bulk").await.unwrap();
    let mut messages = healthy.subscribe("bulk").await.unwrap();
    assert_reaches(&publisher, &paused).await;
    assert_reaches(&publisher, &healthy).await;
    sites.process(1).signal(Signal::STOP);
    for _ in 0..400 {
        publisher.publish("bulk", vec![0; 100_000].into()).await.unwrap();
        messages.next().await.unwrap();
    }
    sites.logs(0, "leaf connection closed: Slow Consumer (Pending Bytes) name=\"n1\"").await;
    sites.process(1).signal(Signal::CONT);
    assert_reaches(&publisher, &paused).await;
    assert!(!sites.log(2).contains("Leafnode connection closed"));
}
