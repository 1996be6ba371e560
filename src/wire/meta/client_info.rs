//! The client that made a request, in nats-server's JSON. Part of purges, deletes and assignments.
//!
//! Upstream: `ClientInfo` in `server/events.go`.

use alloc::string::String;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use crate::wire::codec::go_json::is_zero;
use crate::wire::codec::go_time::GoTime;
use crate::wire::codec::newer_fields::{NewerFields, keeps_newer_fields};

/// A client and its connection. Empty fields are not written.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, remote = "Self")]
pub struct ClientInfo {
    /// The time at which it connected.
    #[serde(skip_serializing_if = "is_zero")]
    pub start: Option<GoTime>,
    /// Its address.
    #[serde(skip_serializing_if = "is_zero")]
    pub host: String,
    /// Its connection id.
    #[serde(skip_serializing_if = "is_zero")]
    pub id: u64,
    /// Its account.
    #[serde(rename = "acc", skip_serializing_if = "is_zero")]
    pub account: String,
    /// The account on whose behalf it acts, if that is not its own.
    #[serde(rename = "svc", skip_serializing_if = "is_zero")]
    pub service: String,
    /// Its user.
    #[serde(skip_serializing_if = "is_zero")]
    pub user: String,
    /// Its name.
    #[serde(skip_serializing_if = "is_zero")]
    pub name: String,
    /// The language of its library.
    #[serde(rename = "lang", skip_serializing_if = "is_zero")]
    pub language: String,
    /// The version of its library.
    #[serde(rename = "ver", skip_serializing_if = "is_zero")]
    pub version: String,
    /// Its round-trip time in nanoseconds.
    #[serde(rename = "rtt", skip_serializing_if = "is_zero")]
    pub round_trip: i64,
    /// The server that it is connected to.
    #[serde(skip_serializing_if = "is_zero")]
    pub server: String,
    /// The cluster of that server.
    #[serde(skip_serializing_if = "is_zero")]
    pub cluster: String,
    /// Alternate clusters, nearest first.
    #[serde(rename = "alts", skip_serializing_if = "is_zero")]
    pub alternates: Vec<String>,
    /// The time at which it disconnected.
    #[serde(skip_serializing_if = "is_zero")]
    pub stop: Option<GoTime>,
    /// Its user JWT, which nats-server removes before replicating.
    #[serde(skip_serializing_if = "is_zero")]
    pub jwt: String,
    /// The key that issued the JWT.
    #[serde(skip_serializing_if = "is_zero")]
    pub issuer_key: String,
    /// The name tag in the JWT.
    #[serde(skip_serializing_if = "is_zero")]
    pub name_tag: String,
    /// The other tags in the JWT.
    #[serde(skip_serializing_if = "is_zero")]
    pub tags: Vec<String>,
    /// The kind of connection.
    #[serde(skip_serializing_if = "is_zero")]
    pub kind: String,
    /// The client protocol.
    #[serde(skip_serializing_if = "is_zero")]
    pub client_type: String,
    /// Its MQTT client id.
    #[serde(rename = "client_id", skip_serializing_if = "is_zero")]
    pub mqtt_client: String,
    /// The challenge that it signed.
    #[serde(skip_serializing_if = "is_zero")]
    pub nonce: String,
    /// Unknown fields from newer servers, preserved for re-encoding.
    #[serde(flatten, skip_deserializing)]
    pub newer: NewerFields,
}

keeps_newer_fields!(ClientInfo);

impl ClientInfo {
    /// The account of clients that have no other.
    pub const GLOBAL_ACCOUNT: &str = "$G";

    /// The account that a request is attributed to: `service`, or else `account`, or else the
    /// global account.
    ///
    /// Upstream: `serviceAccount`.
    pub fn service_account(&self) -> &str {
        match (self.service.as_str(), self.account.as_str()) {
            ("", "") => Self::GLOBAL_ACCOUNT,
            ("", account) | (account, _) => account,
        }
    }

    /// The [`service_account`](Self::service_account) of `client`, or the global account for
    /// `None`.
    pub fn account_of(client: Option<&Self>) -> &str {
        client.map_or(Self::GLOBAL_ACCOUNT, Self::service_account)
    }
}
