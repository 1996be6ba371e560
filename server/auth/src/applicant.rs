//! What a server knows about a client that wants to log in. Upstream: `authorization_claims.go`.

use std::net::IpAddr;

use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::{Value, json};

use crate::user::Grant;

/// A client that wants to log in.
#[derive(Clone, Default)]
pub struct Applicant {
    /// The number of its connection.
    pub id: u64,
    /// Its address, if that is known.
    pub host: Option<IpAddr>,
    /// Whether it has connected over WebSocket.
    pub is_websocket: bool,
    /// Whether it is a leaf node.
    pub is_leaf: bool,
    /// The text that the server has given it to sign, or empty.
    pub nonce: String,
    /// Its credentials.
    pub connect: ConnectOptions,
    /// Its TLS session, if any.
    pub tls: Option<TlsSession>,
    /// In operator mode, the rights that its own JWT would give it.
    pub sentinel: Option<Grant>,
}

/// The fields of a client's `CONNECT`. An absent one is empty.
#[derive(Clone, Default)]
pub struct ConnectOptions {
    /// A user's name.
    pub user: String,
    /// The user's password.
    pub pass: String,
    /// A token.
    pub auth_token: String,
    /// A user's JWT.
    pub jwt: String,
    /// A public nkey.
    pub nkey: String,
    /// The nkey's signature of the nonce, which the server has not verified.
    pub sig: String,
    /// The name that the application gave the connection.
    pub name: String,
    /// The language of the client's library.
    pub lang: String,
    /// The version of the client's library.
    pub version: String,
    /// The level of the protocol.
    pub protocol: i64,
}

/// The result of a TLS handshake.
#[derive(Clone, Debug, Default)]
pub struct TlsSession {
    /// `1.2` or `1.3`.
    pub version: String,
    /// The IANA name of the cipher suite.
    pub cipher: String,
    /// The client's certificate and its issuers, in DER. Each must have been verified.
    pub verified_chain: Vec<Vec<u8>>,
}

/// Leaves out the fields of an object that have no value, as Go's `omitempty` does.
pub(crate) fn without_empty(mut object: Value) -> Value {
    if let Some(fields) = object.as_object_mut() {
        fields.retain(|_, value| !value.is_null() && *value != "" && *value != json!([]));
    }
    object
}

impl Applicant {
    /// The name that the client has given as its identity, or empty. A token is a secret, and so has a
    /// placeholder.
    pub fn claimed_name(&self) -> &str {
        let ConnectOptions { nkey, user, auth_token, .. } = &self.connect;
        let of_sentinel = self.sentinel.as_ref().map_or("", |sentinel| &sentinel.name);
        let of_token = if auth_token.is_empty() { "" } else { "[REDACTED]" };
        [nkey, user, of_sentinel, of_token].into_iter().find(|name| !name.is_empty()).unwrap_or("")
    }

    pub(crate) fn client_info(&self) -> Value {
        let labels = self.sentinel.as_ref().and_then(|sentinel| sentinel.labels.as_deref());
        without_empty(json!({
            "host": self.host.map(|host| host.to_canonical().to_string()), "id": self.id,
            "user": self.claimed_name(), "name": self.connect.name,
            "kind": if self.is_leaf { "Leafnode" } else { "Client" },
            "name_tag": labels.map(|labels| &labels.name), "tags": labels.map(|labels| &labels.tags),
            "type": (!self.is_leaf).then_some(if self.is_websocket { "websocket" } else { "nats" }),
            "nonce": (!self.connect.sig.is_empty()).then_some(&self.nonce),
        }))
    }
}

impl ConnectOptions {
    pub(crate) fn to_json(&self) -> Value {
        let Self { user, pass, auth_token, jwt, nkey, sig, name, lang, version, protocol } = self;
        without_empty(json!({
            "user": user, "pass": pass, "auth_token": auth_token, "jwt": jwt, "nkey": nkey, "sig": sig,
            "name": name, "lang": lang, "version": version, "protocol": protocol,
        }))
    }
}

impl TlsSession {
    pub(crate) fn to_json(&self) -> Value {
        let chain: Vec<_> =
            self.verified_chain.iter().map(|certificate| pem(certificate)).collect();
        without_empty(json!({
            "version": self.version, "cipher": self.cipher,
            "verified_chains": (!chain.is_empty()).then_some([chain]),
        }))
    }
}

fn pem(certificate: &[u8]) -> String {
    let lines: String =
        certificate.chunks(48).map(|line| BASE64_STANDARD.encode(line) + "\n").collect();
    format!("-----BEGIN CERTIFICATE-----\n{lines}-----END CERTIFICATE-----\n")
}
