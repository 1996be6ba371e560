//! Operator mode on one server. `tests/interop/operator` compares each claim's effect with nats-server.

mod cluster;
mod issuer;
mod leaves;
mod reloads;

use async_nats::jetstream;
use futures_util::StreamExt;
use nkeys::KeyPair;
use serde_json::{Value, json};

use self::issuer::{Operator, User, admitting, now};
use crate::support::{Run, assert_contains, eventually, jetwake, utf8};
use crate::{REFUSED, Raw, Servers, create_orders};

const REVOKED: &str = "-ERR 'User Authentication Revoked'";
const ACCOUNT_ENDED: &str = "-ERR 'Account Authentication Expired'";

fn full(servers: &Servers, index: usize) -> String {
    format!(
        "{{ type: full, dir: {:?}, allow_delete: true, interval: 1h }}",
        servers.file(index, "jwt")
    )
}

fn with_jetstream() -> Value {
    json!({ "nats": { "limits": { "disk_storage": -1 } } })
}

async fn stored_orders(client: &async_nats::Client) -> u64 {
    let context = jetstream::new(client.clone());
    eventually("the stream", async || context.get_stream("ORDERS").await)
        .await
        .cached_info()
        .state
        .messages
}

async fn place_order(client: &async_nats::Client) {
    jetstream::new(client.clone())
        .publish("orders.new", "tea".into())
        .await
        .unwrap()
        .await
        .unwrap();
}

#[tokio::test]
async fn a_reload_revokes_a_user_or_distrusts_an_operator_and_keeps_the_other_clients() {
    let (mut servers, operator, shop) = (Servers::new(), Operator::new(), KeyPair::new_account());
    let conf =
        |changes: &Value| operator.conf("MEMORY", &[(&shop, &operator.account(&shop, changes))]);
    servers.start(0, &conf(&json!({})), &[]).await;
    let ([alice, bob], address) = ([(); 2].map(|()| User::of(&shop)), servers.address(0));
    let (mut of_alice, mut of_bob) = (alice.admitted(&address).await, bob.admitted(&address).await);
    assert_eq!(servers.get(0, "/connz").await.1["total"], 2);

    servers.reload(&conf(&alice.revocation()), "Reloaded server").await;
    assert_eq!(of_alice.line().await, REVOKED);
    assert_eq!(alice.apply(&address).await.1, REFUSED);
    servers.reload("", "would no longer need credentials").await;
    servers
        .reload(&operator.conf(&full(&servers, 0), &[]), "resolver: a change needs a restart")
        .await;
    of_bob.send("PING|").await;
    assert_eq!(of_bob.line().await, "PONG");

    let mut successor = Operator::new();
    successor.system = operator.system.clone();
    let of_predecessor = operator.account(&shop, &json!({}));
    servers.reload(&successor.conf("MEMORY", &[(&shop, &of_predecessor)]), "Reloaded server").await;
    assert_eq!(of_bob.line().await, ACCOUNT_ENDED);
    servers.logs(0, "is not a key with which a trusted operator signs").await;
}

#[tokio::test]
async fn each_refusal_has_its_cause_in_the_log() {
    let (mut servers, operator, shop) = (Servers::new(), Operator::new(), KeyPair::new_account());
    let conf = operator.conf("MEMORY", &[(&shop, &operator.account(&shop, &json!({})))]);
    servers.start(0, &conf, &[]).await;
    let (valid, stranger) = (User::of(&shop), KeyPair::new_account());
    let with_jwt = |jwt: String| User { jwt, ..User::of(&shop) };
    let forged = User::with(&stranger, &json!({ "iss": shop.public_key() }));
    let of_foreign_key =
        User::with(&stranger, &json!({ "nats": { "issuer_account": shop.public_key() } }));
    for (user, cause) in [
        (with_jwt(String::new()), "expected a user's JWT"),
        (with_jwt("a.b".into()), "expected a JWT, which has three parts"),
        (with_jwt(valid.jwt.clone()), "has not signed the nonce"),
        (forged, "its signature is invalid"),
        (User::of(&stranger), "is unknown"),
        (of_foreign_key, "is not a signing key of the account"),
        (
            User::with(&shop, &json!({ "exp": 1, "name": "a\nb" })),
            r#"it has expired (user "a\nb")"#,
        ),
    ] {
        assert_eq!(user.apply(&servers.address(0)).await.1, REFUSED, "{cause}");
        servers.logs(0, cause).await;
    }
    let (_, response) = with_jwt("e".repeat(64 * 1024)).apply(&servers.address(0)).await;
    assert_eq!(response, "-ERR 'maximum control line exceeded'");
    assert_eq!(Raw::connect(&servers.address(0), "", "PING|").await.line().await, REFUSED);
    assert!(!servers.log(0).contains(&valid.jwt));
}

/// Since 2.15.4, nats-server leaves the operator's request in `KEY.jwt.deleted`.
#[tokio::test]
async fn an_account_that_nats_server_has_deleted_stays_deleted() {
    let (mut servers, operator, shop) = (Servers::new(), Operator::new(), KeyPair::new_account());
    let (user, address, deleted_at) = (User::of(&shop), servers.address(0), now() - 10);
    let issued_at = |time: u64| operator.account(&shop, &json!({ "iat": time }));
    let dir = servers.file(0, "jwt");
    std::fs::create_dir_all(&dir).unwrap();
    let request = operator.deletion_with(&shop, &json!({ "iat": deleted_at }));
    std::fs::write(dir.join(format!("{}.jwt.deleted", shop.public_key())), request).unwrap();
    let old = issued_at(deleted_at);
    let conf = operator.conf(&full(&servers, 0), &[(&shop, &old)]);
    servers.start(0, &conf, &[]).await;
    assert_eq!(user.apply(&address).await.1, REFUSED);
    let refusal = operator.ask(address.clone(), "UPDATE", &old, 1).await;
    assert_contains(&refusal[0]["error"]["description"], "older than the account's deletion");

    operator.change(&servers, "UPDATE", &issued_at(deleted_at + 1), 1).await;
    servers.kill(0);
    servers.start(0, &conf, &[]).await;
    user.admitted(&address).await;
}

#[tokio::test]
async fn an_account_keeps_its_streams_while_it_is_expired_deleted_damaged_or_without_jetstream() {
    let (mut servers, operator, shop) = (Servers::new(), Operator::new(), KeyPair::new_account());
    let (conf, user, address) =
        (operator.conf(&full(&servers, 0), &[]), User::of(&shop), servers.address(0));
    servers.start(0, &conf, &[]).await;
    let valid = || operator.account(&shop, &with_jetstream());
    let first = valid();
    operator.change(&servers, "UPDATE", &first, 1).await;
    let client = user.client(&address).await;
    create_orders(&client, 1).await;
    place_order(&client).await;

    let mut connected = user.admitted(&address).await;
    operator
        .change(&servers, "UPDATE", &operator.account(&shop, &json!({ "exp": now() + 2 })), 1)
        .await;
    assert_eq!(connected.line().await, ACCOUNT_ENDED);
    let refusal = operator.ask(address.clone(), "UPDATE", &first, 1).await;
    assert_contains(&refusal[0]["error"]["description"], "older than the account's last JWT");

    let last = valid();
    operator.change(&servers, "UPDATE", &last, 1).await;
    operator.change(&servers, "DELETE", &operator.deletion(&shop), 1).await;
    servers.kill(0);
    let path = servers.file(0, "jwt").join(format!("{}.jwt", shop.public_key()));
    std::fs::write(&path, last).unwrap();
    servers.start(0, &conf, &[]).await;
    assert_eq!(user.apply(&address).await.1, REFUSED);
    servers.logs(0, "is deleted").await;

    operator.change(&servers, "UPDATE", &valid(), 1).await;
    servers.kill(0);
    std::fs::write(&path, "damaged").unwrap();
    servers.start(0, &conf, &[]).await;
    servers
        .logs(0, &format!("is left out until its JWT is pushed again: {}", path.display()))
        .await;
    operator.change(&servers, "UPDATE", &valid(), 1).await;
    let client = user.client(&address).await;
    assert_eq!(stored_orders(&client).await, 1);
    place_order(&client).await;
}

#[tokio::test]
async fn accounts_keep_their_own_streams_whatever_the_order_of_their_arrival() {
    let (mut servers, operator) = (Servers::new(), Operator::new());
    let mut accounts = [(); 3].map(|()| KeyPair::new_account());
    // A start numbers them in the other order.
    accounts.sort_by_key(|account| std::cmp::Reverse(account.public_key()));
    let conf = operator.conf(&full(&servers, 0), &[]);
    servers.start(0, &conf, &[]).await;
    let mut clients = Vec::new();
    for (count, account) in accounts.iter().enumerate() {
        operator.change(&servers, "UPDATE", &operator.account(account, &with_jetstream()), 1).await;
        let client = User::of(account).client(&servers.address(0)).await;
        create_orders(&client, 1).await;
        for _ in 0..count {
            place_order(&client).await;
        }
        clients.push(client);
    }
    let mut connected = User::of(&accounts[0]).admitted(&servers.address(0)).await;
    for text in [format!("{conf}jetstream: off"), conf] {
        servers.reload(&text, "Reloaded server").await;
    }
    for (count, client) in clients.iter().enumerate() {
        assert_eq!(stored_orders(client).await, count as u64);
    }
    connected.send("PING|").await;
    assert_eq!(connected.line().await, "PONG");
}

#[tokio::test]
async fn an_account_monitors_itself_through_an_import_of_the_system_account() {
    let (mut servers, operator, shop) = (Servers::new(), Operator::new(), KeyPair::new_account());
    servers.start(0, &operator.conf(&full(&servers, 0), &[]), &[]).await;
    let export = json!({ "type": "service", "subject": "$SYS.REQ.ACCOUNT.*.*", "account_token_position": 4 });
    let import = |account: &KeyPair, local: &str| {
        let subject = format!("$SYS.REQ.ACCOUNT.{}.*", account.public_key());
        json!({ "type": "service", "account": operator.system.public_key(), "subject": subject, "local_subject": local })
    };
    let imports = [import(&shop, "own.*"), import(&operator.system, "foreign.*")];
    for (account, nats) in
        [(&shop, json!({ "imports": imports })), (&operator.system, json!({ "exports": [export] }))]
    {
        operator
            .change(&servers, "UPDATE", &operator.account(account, &json!({ "nats": nats })), 1)
            .await;
    }
    let client = User::of(&shop).client(&servers.address(0)).await;
    let response = client.request("own.CONNZ", "".into()).await.unwrap();
    assert_eq!(serde_json::from_slice::<Value>(&response.payload).unwrap()["data"]["total"], 1);
    assert_contains(client.request("foreign.CONNZ", "".into()).await.unwrap_err(), "no responders");
    servers.logs(0, "it is left out").await;
}

#[tokio::test]
async fn the_system_accounts_own_users_push_its_first_jwt_but_replace_no_damaged_one() {
    let (mut servers, operator) = (Servers::new(), Operator::new());
    let conf = operator.conf(&full(&servers, 0), &[]);
    let (without_preload, _) = conf.split_once("resolver_preload").unwrap();
    servers.start(0, without_preload, &[]).await;
    let user = User::of(&operator.system);
    let mut client = user.admitted(&servers.address(0)).await;
    operator
        .change(&servers, "UPDATE", &operator.account(&operator.system, &user.revocation()), 1)
        .await;
    assert_eq!(client.line().await, REVOKED);
    servers.kill(0);
    let path = servers.file(0, "jwt").join(format!("{}.jwt", operator.system.public_key()));
    std::fs::write(path, "damaged").unwrap();
    servers.start(0, without_preload, &[]).await;
    assert_eq!(user.apply(&servers.address(0)).await.1, REFUSED);
}

#[tokio::test]
async fn a_revocation_applies_while_the_directory_fails_and_is_stored_later() {
    for jetstream in ["on", "off"] {
        revoke_while_the_directory_fails(jetstream).await;
    }
}

async fn revoke_while_the_directory_fails(jetstream: &str) {
    let (mut servers, operator, shop) = (Servers::new(), Operator::new(), KeyPair::new_account());
    let conf = operator.conf(&full(&servers, 0), &[(&shop, &operator.account(&shop, &json!({})))]);
    let conf = format!("{conf}jetstream: {jetstream}");
    servers.start(0, &conf, &[]).await;
    let (user, address) = (User::of(&shop), servers.address(0));
    let mut client = user.admitted(&address).await;
    let (dir, away) = (servers.file(0, "jwt"), servers.path("away"));
    std::fs::rename(&dir, &away).unwrap();
    let revoking = operator.account(&shop, &user.revocation());
    let response = operator.ask(address.clone(), "UPDATE", &revoking, 1).await;
    assert_contains(&response[0]["error"]["description"], "a restart would undo it");
    assert_eq!(client.line().await, REVOKED);
    let (status, health) = servers.get(0, "/healthz").await;
    assert_eq!(status, 503);
    assert_contains(&health["error"], &format!("{}.jwt: No such file", shop.public_key()));
    assert_contains(&health["error"], "make the directory writable");
    for probe in ["js-enabled-only", "js-server-only"] {
        assert_eq!(servers.get(0, &format!("/healthz?{probe}=true")).await.0, 200);
    }
    servers.reload(&conf, "its directory lacks a change").await;
    std::fs::rename(&away, &dir).unwrap();
    eventually("health", async || servers.get(0, "/healthz").await.0 == 200).await;
    servers.kill(0);
    servers.start(0, &conf, &[]).await;
    assert_eq!(user.apply(&address).await.1, REFUSED);
}

#[tokio::test]
async fn a_callout_admits_nobody_whose_sentinel_is_revoked_meanwhile() {
    let (mut servers, operator, gate) = (Servers::new(), Operator::new(), KeyPair::new_account());
    let (service, sentinel, address) = (User::of(&gate), User::of(&gate), servers.address(0));
    let delegating = |mut claims: Value| {
        claims["nats"]["authorization"] = json!({ "auth_users": [service.key.public_key()] });
        operator.account(&gate, &claims)
    };
    let conf = operator.conf(&full(&servers, 0), &[(&gate, &delegating(json!({})))]);
    servers.start(0, &format!("{conf}authorization {{ timeout: 60 }}"), &[]).await;
    let client = service.client(&address).await;
    let mut requests = client.subscribe("$SYS.REQ.USER.AUTH").await.unwrap();
    client.request("$SYS.REQ.USER.INFO", "".into()).await.unwrap();
    for (claims, expected) in [(json!({}), "PONG"), (sentinel.revocation(), REFUSED)] {
        let respond = async {
            let request = requests.next().await.unwrap();
            operator.change(&servers, "UPDATE", &delegating(claims), 1).await;
            client
                .publish(request.reply.unwrap(), admitting(&gate, &request.payload).into())
                .await
                .unwrap();
        };
        assert_eq!(tokio::join!(sentinel.apply(&address), respond).0.1, expected);
    }
}

#[test]
fn a_fault_names_its_file_line_and_key() {
    let (servers, operator, shop) = (Servers::new(), Operator::new(), KeyPair::new_account());
    let check = |text: &str| {
        std::fs::write(servers.path("nats.conf"), text).unwrap();
        jetwake(&["serve", "-t", "-c", utf8(&servers.path("nats.conf"))]).run()
    };
    let valid = operator.conf("MEMORY", &[]);
    check(&valid).succeeds();
    let (key, seed) = (shop.public_key(), shop.seed().unwrap());
    for (text, expected) in [
        (valid.replace("resolver: MEMORY", ""), "1: operator: expected a resolver"),
        (valid.replace("operator: ey", "operator: eyJ"), "1: operator: invalid operator JWT"),
        (operator.conf("'URL(http://localhost/)'", &[]), "2: resolver: expected MEMORY"),
        (operator.conf("{ type: cache, dir: a }", &[]), "2: resolver: expected MEMORY"),
        (operator.conf("{ type: full }", &[]), "2: resolver: expected a dir"),
        (operator.conf("{ type: full, dir: a, ttl: 1s }", &[]), "2: resolver.ttl"),
        (operator.conf("MEMORY", &[(&shop, "a.b.c")]), "5: resolver_preload.A"),
        (format!("{valid}system_account: {key}"), "6: system_account: expected the one"),
        (
            format!("{valid}resolver_pinned_accounts: {seed}"),
            "6: resolver_pinned_accounts: expected",
        ),
        (
            format!("{valid}default_sentinel: {}", User::of(&shop).jwt),
            "6: default_sentinel: expected a bearer",
        ),
        (format!("{valid}accounts {{ A {{}} }}"), "6: accounts: cannot be used with an operator"),
        (format!("{valid}authorization {{ users: [{{ user: a }}] }}"), "6: authorization.users"),
    ] {
        let error = check(&text).result().expect_err(&text);
        assert_contains(&error, &format!("nats.conf:{expected}"));
        assert!(!error.contains(&seed));
    }
}
