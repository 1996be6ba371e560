//! A callout service that speaks the protocol by hand, and signs with the library `nkeys`.

use std::sync::LazyLock;

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use nkeys::KeyPair;
use serde_json::{Value, json};

use crate::{Raw, Servers};

pub(super) const ACCOUNTS: &str = "system_account: SYS
accounts {
  AUTH { users: [{ user: service, password: p }, { user: neighbour, password: p }] }
  APP { jetstream: on }
  LAB {}
  SYS {}
}
";

pub(super) static ISSUER: LazyLock<KeyPair> = LazyLock::new(KeyPair::new_account);

/// The block `authorization`, with further keys for its callout.
pub(super) fn authorization(keys: &str) -> String {
    let issuer = ISSUER.public_key();
    let callout = format!("issuer: {issuer}, account: AUTH, auth_users: [service]\n{keys}");
    format!("authorization {{ timeout: 60, auth_callout {{ {callout} }} }}\n")
}

/// Starts a server with these further settings, and its service.
pub(super) async fn start(more: &str) -> (Servers, Service) {
    let mut servers = Servers::new();
    servers.start(0, &format!("{ACCOUNTS}{}{more}", authorization("")), &[]).await;
    let service = Service::connect(&servers.address(0)).await;
    (servers, service)
}

fn sign(mut claims: Value, kind: &str) -> String {
    claims["iss"] = ISSUER.public_key().into();
    claims["nats"]["type"] = kind.into();
    claims["nats"]["version"] = 2.into();
    let parts = [json!({ "typ": "JWT", "alg": "ed25519-nkey" }), claims];
    let signed = parts.map(|part| BASE64_URL_SAFE_NO_PAD.encode(part.to_string())).join(".");
    format!("{signed}.{}", BASE64_URL_SAFE_NO_PAD.encode(ISSUER.sign(signed.as_bytes()).unwrap()))
}

pub(super) struct Question {
    reply: String,
    /// The field `nats` of the request's claims.
    request: Value,
}

impl Question {
    /// A response with this user, who by default is in the account APP and has no limits.
    pub(super) fn response(&self, mut user: Value) -> String {
        let request = &self.request;
        user["sub"] = request["user_nkey"].clone();
        user["aud"] = user["aud"].as_str().unwrap_or("APP").into();
        for limit in ["subs", "payload"] {
            user["nats"][limit] = user["nats"][limit].as_i64().unwrap_or(-1).into();
        }
        let response = json!({
            "sub": request["user_nkey"], "aud": request["server_id"]["id"],
            "nats": { "jwt": sign(user, "user") },
        });
        sign(response, "authorization_response")
    }
}

pub(super) struct Service {
    pub(super) client: Raw,
}

impl Service {
    pub(super) async fn connect(address: &str) -> Self {
        let fields = r#""user":"service","pass":"p","#;
        let mut client = Raw::connect(address, fields, "SUB $SYS.REQ.USER.AUTH 1|PING|").await;
        assert_eq!(client.line().await, "PONG");
        Self { client }
    }

    pub(super) async fn question(&mut self) -> Question {
        let (head, token) = (self.client.line().await, self.client.line().await);
        let claims = BASE64_URL_SAFE_NO_PAD.decode(token.split('.').nth(1).expect(&head)).unwrap();
        let request = serde_json::from_slice::<Value>(&claims).unwrap()["nats"].take();
        Question { reply: head.split(' ').nth(3).unwrap().into(), request }
    }

    pub(super) async fn respond(&mut self, question: &Question, payload: &str) {
        self.client.send(&format!("PUB {} {}|{payload}|", question.reply, payload.len())).await;
    }

    /// Responds to the next request with this user, and returns the request.
    pub(super) async fn admit(&mut self, user: Value) -> Value {
        let question = self.question().await;
        self.respond(&question, &question.response(user)).await;
        question.request
    }
}
