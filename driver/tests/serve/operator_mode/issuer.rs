//! An operator with its accounts and users. It signs with the library `nkeys`, not with the server's code.

use std::cell::Cell;
use std::sync::Arc;
use std::time::UNIX_EPOCH;

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use nkeys::KeyPair;
use serde_json::{Value, json};
use tokio::io::BufReader;
use tokio::net::TcpStream;

use crate::{Raw, Servers};

pub(super) fn now() -> u64 {
    UNIX_EPOCH.elapsed().unwrap().as_secs()
}

/// Sets each field of `changes` in `claims`, at any depth.
fn merge(claims: &mut Value, changes: &Value) {
    for (key, value) in changes.as_object().unwrap() {
        match claims[key].is_object() && value.is_object() {
            true => merge(&mut claims[key], value),
            false => claims[key] = value.clone(),
        }
    }
}

pub(super) fn sign(key: &KeyPair, mut claims: Value, changes: &Value) -> String {
    claims["iss"] = key.public_key().into();
    claims["nats"]["version"] = 2.into();
    merge(&mut claims, changes);
    let header = r#"{"typ":"JWT","alg":"ed25519-nkey"}"#.to_owned();
    let signed =
        [header, claims.to_string()].map(|part| BASE64_URL_SAFE_NO_PAD.encode(part)).join(".");
    format!("{signed}.{}", BASE64_URL_SAFE_NO_PAD.encode(key.sign(signed.as_bytes()).unwrap()))
}

/// The response by which a callout's account admits the client of a request.
pub(super) fn admitting(account: &KeyPair, request: &[u8]) -> String {
    let claims = BASE64_URL_SAFE_NO_PAD.decode(request.split(|byte| *byte == b'.').nth(1).unwrap());
    let request = &serde_json::from_slice::<Value>(&claims.unwrap()).unwrap()["nats"];
    let jwt = User::with(account, &json!({ "sub": request["user_nkey"] })).jwt;
    let nats = json!({ "type": "authorization_response", "jwt": jwt });
    sign(
        account,
        json!({ "sub": request["user_nkey"], "aud": request["server_id"]["id"], "nats": nats }),
        &json!({}),
    )
}

pub(super) struct Operator {
    pub(super) key: KeyPair,
    pub(super) system: KeyPair,
    /// The `iat` of its last JWT.
    issued_at: Cell<u64>,
}

impl Operator {
    pub(super) fn new() -> Self {
        Self {
            key: KeyPair::new_operator(),
            system: KeyPair::new_account(),
            issued_at: Cell::new(0),
        }
    }

    /// The newest JWT of an account, which has no limits and no JetStream before the changes.
    pub(super) fn account(&self, account: &KeyPair, changes: &Value) -> String {
        self.issued_at.set(self.issued_at.get() + 1);
        let limits = json!({ "subs": -1, "payload": -1, "conn": -1, "leaf": -1, "imports": -1, "exports": -1 });
        let nats = json!({ "type": "account", "limits": limits });
        sign(
            &self.key,
            json!({ "sub": account.public_key(), "iat": self.issued_at.get(), "nats": nats }),
            changes,
        )
    }

    pub(super) fn deletion(&self, account: &KeyPair) -> String {
        self.deletion_with(account, &json!({}))
    }

    pub(super) fn deletion_with(&self, account: &KeyPair, changes: &Value) -> String {
        let claims = json!({ "sub": self.key.public_key(), "iat": self.issued_at.get(), "nats": { "accounts": [account.public_key()] } });
        sign(&self.key, claims, changes)
    }

    /// A configuration with this resolver, which preloads the system account and these JWTs.
    pub(super) fn conf(&self, resolver: &str, preload: &[(&KeyPair, &str)]) -> String {
        self.conf_with(resolver, preload, &json!({}))
    }

    /// The same with these changes to the operator's claims.
    pub(super) fn conf_with(
        &self,
        resolver: &str,
        preload: &[(&KeyPair, &str)],
        changes: &Value,
    ) -> String {
        let nats = json!({ "type": "operator", "system_account": self.system.public_key() });
        let own = sign(&self.key, json!({ "sub": self.key.public_key(), "nats": nats }), changes);
        let system = self.account(&self.system, &json!({ "iat": 1 }));
        let all = [&[(&self.system, &*system)], preload].concat();
        let lines: String =
            all.iter().map(|(key, jwt)| format!("{}: {jwt}\n", key.public_key())).collect();
        format!("operator: {own}\nresolver: {resolver}\nresolver_preload {{\n{lines}}}\n")
    }

    /// Sends a request to the resolvers, and returns the responses of so many servers.
    pub(super) async fn ask(
        &self,
        address: String,
        verb: &str,
        jwt: &str,
        servers: usize,
    ) -> Vec<Value> {
        let mut client = User::of(&self.system).admitted(&address).await;
        client.send(&format!("SUB me 1|PUB $SYS.REQ.CLAIMS.{verb} me {}|{jwt}|", jwt.len())).await;
        let mut responses = Vec::new();
        while responses.len() < servers {
            if client.line().await.starts_with("MSG") {
                responses.push(serde_json::from_str(&client.line().await).unwrap());
            }
        }
        responses
    }

    /// Sends a change through the first server, and waits until so many have taken it.
    pub(super) async fn change(&self, servers: &Servers, verb: &str, jwt: &str, count: usize) {
        for response in self.ask(servers.address(0), verb, jwt, count).await {
            assert_eq!(response["data"]["code"], 200, "{response}");
        }
    }
}

pub(super) struct User {
    pub(super) key: Arc<KeyPair>,
    pub(super) jwt: String,
}

impl User {
    pub(super) fn of(account: &KeyPair) -> Self {
        Self::with(account, &json!({}))
    }

    pub(super) fn with(account: &KeyPair, changes: &Value) -> Self {
        let key = Arc::new(KeyPair::new_user());
        let nats = json!({ "type": "user", "subs": -1, "payload": -1 });
        let jwt =
            sign(account, json!({ "sub": key.public_key(), "iat": 1, "nats": nats }), changes);
        Self { key, jwt }
    }

    /// The claims of an account that revoke this user.
    pub(super) fn revocation(&self) -> Value {
        json!({ "nats": { "revocations": { self.key.public_key(): 1 } } })
    }

    /// Logs in, and returns the client with the server's response to a `PING`.
    pub(super) async fn apply(&self, address: &str) -> (Raw, String) {
        let mut client = Raw(BufReader::new(TcpStream::connect(address).await.unwrap()));
        let info: Value = serde_json::from_str(&client.line().await["INFO ".len()..]).unwrap();
        let signature = self.key.sign(info["nonce"].as_str().unwrap().as_bytes()).unwrap();
        let connect = json!({ "jwt": self.jwt, "sig": BASE64_URL_SAFE_NO_PAD.encode(signature), "verbose": false });
        client.send(&format!("CONNECT {connect}|PING|")).await;
        let response = client.line().await;
        (client, response)
    }

    pub(super) async fn admitted(&self, address: &str) -> Raw {
        let (client, response) = self.apply(address).await;
        assert_eq!(response, "PONG");
        client
    }

    pub(super) async fn client(&self, address: &str) -> async_nats::Client {
        let key = Arc::clone(&self.key);
        let options = async_nats::ConnectOptions::with_jwt(self.jwt.clone(), move |nonce| {
            std::future::ready(key.sign(&nonce).map_err(async_nats::AuthError::new))
        });
        options.connect(address).await.unwrap()
    }
}
