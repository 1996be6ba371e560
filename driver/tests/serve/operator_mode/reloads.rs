//! What a reload or a restart keeps of the pushes before it, and when a right ends.

use std::path::PathBuf;

use nkeys::KeyPair;
use serde_json::{Value, json};

use super::issuer::{Operator, User, now, sign};
use super::{ACCOUNT_ENDED, REVOKED, full};
use crate::support::{Run, assert_contains, eventually, jetwake, utf8};
use crate::{REFUSED, Raw, Servers};

const RELOADED: &str = "Reloaded server";

/// A server with one account and its user.
struct Shop {
    servers: Servers,
    operator: Operator,
    account: KeyPair,
    user: User,
    resolver: String,
}

impl Shop {
    fn new(is_full: bool) -> Self {
        let (servers, account) = (Servers::new(), KeyPair::new_account());
        let resolver = if is_full { full(&servers, 0) } else { "MEMORY".into() };
        Self { servers, operator: Operator::new(), user: User::of(&account), account, resolver }
    }

    /// A JWT of this second, which admits the user or revokes it. Each has another text.
    fn jwt(&self, issued_at: u64, revokes: bool) -> String {
        let mut claims = if revokes { self.user.revocation() } else { json!({}) };
        claims["iat"] = issued_at.into();
        claims["jti"] = KeyPair::new_user().public_key().into();
        self.operator.account(&self.account, &claims)
    }

    fn conf(&self, jwt: &str) -> String {
        self.operator.conf(&self.resolver, &[(&self.account, jwt)])
    }

    async fn start(&mut self, jwt: &str) {
        let conf = self.conf(jwt);
        self.servers.kill(0);
        self.servers.start(0, &conf, &[]).await;
    }

    async fn reload(&self, jwt: &str) {
        self.servers.reload(&self.conf(jwt), RELOADED).await;
    }

    /// Returns the server's message.
    async fn push(&self, jwt: &str) -> Value {
        let mut client = User::of(&self.operator.system).admitted(&self.servers.address(0)).await;
        let subject = format!("$SYS.REQ.ACCOUNT.{}.CLAIMS.UPDATE", self.account.public_key());
        client.send(&format!("SUB me 1|PUB {subject} me {}|{jwt}|", jwt.len())).await;
        assert_contains(client.line().await, "MSG me");
        let mut response: Value = serde_json::from_str(&client.line().await).unwrap();
        assert_eq!(response["data"]["code"], 200, "{response}");
        response["data"]["message"].take()
    }

    async fn admits(&self) -> bool {
        let (_, response) = self.user.apply(&self.servers.address(0)).await;
        assert!(["PONG", REFUSED].contains(&&*response), "{response}");
        response == "PONG"
    }

    fn file(&self, extension: &str) -> PathBuf {
        self.servers.file(0, "jwt").join(format!("{}.{extension}", self.account.public_key()))
    }
}

#[tokio::test]
async fn no_reload_undoes_a_pushed_revocation_until_the_configuration_has_a_newer_jwt() {
    for is_full in [false, true] {
        let (mut shop, start) = (Shop::new(is_full), now() - 100);
        let first = shop.jwt(start, false);
        shop.start(&first).await;
        let message = shop.push(&shop.jwt(start + 2, true)).await;
        assert_eq!(message.as_str().unwrap().contains("a restart undoes that"), !is_full);
        assert_eq!(shop.servers.log(0).contains("a restart undoes that"), !is_full);
        for (change, conf) in [
            ("none", shop.conf(&first)),
            ("JetStream off", shop.conf(&first) + "jetstream: off"),
            ("JetStream on", shop.conf(&first)),
            ("an older JWT", shop.conf(&shop.jwt(start + 1, false))),
            ("a JWT of the same second", shop.conf(&shop.jwt(start + 2, false))),
            ("no JWT", shop.operator.conf(&shop.resolver, &[])),
            ("the first JWT again", shop.conf(&first)),
        ] {
            shop.servers.reload(&conf, RELOADED).await;
            assert!(!shop.admits().await, "{change}");
        }
        shop.start(&first).await;
        assert_eq!(shop.admits().await, !is_full);
        shop.push(&shop.jwt(start + 3, true)).await;
        shop.reload(&shop.jwt(start + 4, false)).await;
        assert!(shop.admits().await);
    }
}

#[tokio::test]
async fn an_edit_of_the_configuration_applies_within_one_second_but_never_goes_back() {
    for is_full in [false, true] {
        let (mut shop, start) = (Shop::new(is_full), now() - 100);
        shop.start(&shop.jwt(start, false)).await;
        // The digests of the JWTs must not decide.
        for revokes in [true, false].repeat(4).into_iter().chain([true]) {
            shop.reload(&shop.jwt(start, revokes)).await;
            assert_eq!(shop.admits().await, !revokes);
        }
        shop.reload(&shop.jwt(start - 1, false)).await;
        assert!(!shop.admits().await);
    }
}

#[tokio::test]
async fn a_reload_that_turns_jetstream_off_ends_the_clients_of_a_removed_account() {
    let mut shop = Shop::new(false);
    shop.start(&shop.jwt(1, false)).await;
    let mut client = shop.user.admitted(&shop.servers.address(0)).await;
    shop.servers.reload(&(shop.operator.conf("MEMORY", &[]) + "jetstream: off"), RELOADED).await;
    client.send("PING|").await;
    assert_eq!(client.line().await, ACCOUNT_ENDED);
}

#[tokio::test]
async fn a_reload_undoes_nothing_that_the_directory_has_lost() {
    let (mut shop, start) = (Shop::new(true), now() - 100);
    let (first, revoking) = (shop.jwt(start, false), shop.jwt(start + 1, true));
    shop.start(&first).await;
    let mut client = shop.user.admitted(&shop.servers.address(0)).await;
    shop.push(&revoking).await;
    assert_eq!(client.line().await, REVOKED);
    for contents in [Some(&*first), Some("damaged"), None] {
        match contents {
            Some(text) => std::fs::write(shop.file("jwt"), text).unwrap(),
            None => std::fs::remove_file(shop.file("jwt")).unwrap(),
        }
        shop.reload(&first).await;
        assert!(!shop.admits().await, "{contents:?}");
        assert_contains(
            &shop.servers.get(0, "/healthz").await.1["error"],
            "push the account again",
        );
        shop.push(&revoking).await;
        eventually("health", async || shop.servers.get(0, "/healthz").await.0 == 200).await;
        assert_eq!(std::fs::read_to_string(shop.file("jwt")).unwrap(), revoking);
    }

    let last = shop.jwt(start + 2, false);
    shop.push(&last).await;
    let request = shop.operator.deletion_with(&shop.account, &json!({ "iat": now() }));
    shop.operator.change(&shop.servers, "DELETE", &request, 1).await;
    std::fs::remove_file(shop.file("deletion")).unwrap();
    shop.reload(&last).await;
    assert!(!shop.admits().await);
    shop.start(&last).await;
    assert!(!shop.admits().await);
}

#[tokio::test]
async fn no_older_jwt_in_the_configuration_replaces_a_damaged_file_at_a_start() {
    let mut shop = Shop::new(true);
    let first = shop.jwt(now() - 100, false);
    shop.start(&first).await;
    shop.push(&shop.jwt(now() - 99, true)).await;
    std::fs::write(shop.file("jwt"), "damaged").unwrap();
    shop.start(&first).await;
    assert!(!shop.admits().await);
    assert_contains(shop.servers.log(0), "issue its JWT again");
    shop.start(&shop.jwt(now(), false)).await;
    assert!(shop.admits().await);
}

#[tokio::test]
async fn a_jwt_from_a_clock_that_is_ahead_does_not_block_a_revocation_in_the_configuration() {
    for is_full in [false, true] {
        let mut shop = Shop::new(is_full);
        shop.start(&shop.jwt(now() + 3600, false)).await;
        assert!(shop.admits().await);
        shop.reload(&shop.jwt(now(), true)).await;
        assert!(!shop.admits().await);
    }
}

#[tokio::test]
async fn a_repeated_push_restores_a_file_that_has_changed_unnoticed() {
    let (mut shop, start) = (Shop::new(true), now() - 100);
    let (first, revoking) = (shop.jwt(start, false), shop.jwt(start + 1, true));
    shop.start(&first).await;
    shop.push(&revoking).await;
    std::fs::write(shop.file("jwt"), &first).unwrap();
    shop.push(&revoking).await;
    shop.start(&first).await;
    assert!(!shop.admits().await);
}

#[test]
fn the_test_of_a_configuration_names_the_unusable_jwts_and_writes_nothing() {
    let shop = Shop::new(true);
    let other = Operator::new().account(&shop.account, &json!({}));
    let test = |jwt: &str| {
        shop.servers.configure(0, &shop.conf(jwt));
        let ended = jetwake(&["serve", "-t", "-c", utf8(&shop.servers.file(0, "conf"))]).run();
        ended.succeeds();
        ended.stderr
    };
    assert_contains(test(&other), "the JWT is left out");
    assert!(!test(&shop.jwt(1, false)).contains("JWT"));
    assert!(!shop.servers.file(0, "jwt").exists());
    std::fs::create_dir(shop.servers.file(0, "jwt")).unwrap();
    std::fs::write(shop.file("jwt"), other).unwrap();
    assert_contains(test(&shop.jwt(1, false)), utf8(&shop.file("jwt")));
}

#[tokio::test]
async fn the_log_warns_before_the_operator_expires_and_the_health_check_fails_after_it() {
    const WARNING: &str = "which closes all of its clients";
    let mut shop = Shop::new(false);
    let conf = |expires: u64| shop.operator.conf_with("MEMORY", &[], &json!({ "exp": expires }));
    shop.servers.start(0, &conf(now() + 31 * 86_400), &[]).await;
    assert!(!shop.servers.log(0).contains(WARNING));
    shop.servers.reload(&conf(now() + 5), RELOADED).await;
    assert_contains(shop.servers.log(0), WARNING);
    let health = async || shop.servers.get(0, "/healthz").await;
    eventually("the expiry", async || health().await.1.to_string().contains("has expired")).await;
    shop.servers.reload(&conf(0), RELOADED).await;
    eventually("health", async || health().await.0 == 200).await;
}

/// Whether a message of the exporter reaches the importer, which has subscribed to it.
async fn crosses(exporter: &mut Raw, importer: &mut Raw) -> bool {
    exporter.send("PUB news 0||PING|").await;
    assert_eq!(exporter.line().await, "PONG");
    importer.send("PING|").await;
    let mut has_crossed = false;
    while let line = importer.line().await
        && line != "PONG"
    {
        assert!(has_crossed || line.starts_with("MSG news"), "{line}");
        has_crossed = true;
    }
    has_crossed
}

#[tokio::test]
async fn an_import_ends_before_the_push_is_answered_or_when_its_activation_expires() {
    let (mut servers, operator) = (Servers::new(), Operator::new());
    let [exporter, importer] = [(); 2].map(|()| KeyPair::new_account());
    let exporting = |subject: &str| {
        let export = json!({ "type": "stream", "subject": subject, "token_req": true });
        operator.account(&exporter, &json!({ "nats": { "exports": [export] } }))
    };
    let importing = |expires: u64| {
        let nats = json!({ "type": "activation", "subject": "news", "kind": "stream" });
        let claims =
            json!({ "sub": importer.public_key(), "iat": 1, "exp": expires, "nats": nats });
        let token = sign(&exporter, claims, &json!({}));
        let import = json!({ "type": "stream", "subject": "news", "account": exporter.public_key(), "token": token });
        operator.account(&importer, &json!({ "nats": { "imports": [import] } }))
    };
    let preload = [(&exporter, &*exporting("news")), (&importer, &*importing(0))];
    servers.start(0, &operator.conf(&full(&servers, 0), &preload), &[]).await;
    let mut publisher = User::of(&exporter).admitted(&servers.address(0)).await;
    let mut subscriber = User::of(&importer).admitted(&servers.address(0)).await;
    subscriber.send("SUB news 1|PING|").await;
    assert_eq!(subscriber.line().await, "PONG");
    for subject in ["other", "news"] {
        operator.change(&servers, "UPDATE", &exporting(subject), 1).await;
        assert_eq!(crosses(&mut publisher, &mut subscriber).await, subject == "news");
    }

    let expires = now() + 2;
    operator.change(&servers, "UPDATE", &importing(expires), 1).await;
    // The server has one second to notice.
    eventually("the expiry", async || now() > expires).await;
    assert!(!crosses(&mut publisher, &mut subscriber).await);
}
