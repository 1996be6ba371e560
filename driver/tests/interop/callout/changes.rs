//! The ways in which the service varies a valid response. `tests/interop/callout/response.go` applies them.

use std::time::UNIX_EPOCH;

use nkeys::KeyPair;
use serde_json::{Value, json};

const HOUR: i64 = 3600;

#[derive(Clone, Debug)]
pub(super) struct Change {
    path: String,
    value: Value,
}

impl Change {
    pub(super) fn new(path: &str, value: impl Into<Value>) -> Self {
        Self { path: path.into(), value: value.into() }
    }

    pub(super) fn to_json(&self) -> Value {
        json!({ "path": self.path, "value": self.value })
    }
}

fn now() -> i64 {
    UNIX_EPOCH.elapsed().unwrap().as_secs().cast_signed()
}

/// A daily period between two offsets from the present in UTC, in seconds.
fn window(start: i64, end: i64) -> Value {
    let [start, end] = [start, end].map(|offset| {
        let second = (now() + offset).rem_euclid(24 * HOUR);
        format!("{}:{:02}:{:02}", second / HOUR, second / 60 % 60, second % 60)
    });
    json!({ "start": start, "end": end })
}

/// Changes after which a client is refused, or stays for the rest of a test.
pub(super) fn all() -> Vec<Change> {
    let [user, account, server] =
        [KeyPair::new_user(), KeyPair::new_account(), KeyPair::new_server()]
            .map(|pair| pair.public_key());
    let (past, future) = (now() - HOUR, now() + HOUR);
    let of_each_token = json!({
        ".sub": [user, account, null],
        ".iss": [account, user, null],
        ".exp": [past, future, 0, null, "soon", 1.5],
        ".EXP": [past],
        ".nbf": [past, future, -1],
        ".iat": [future, "now"],
        ".jti": ["other", 1],
        ".name": ["Alice", []],
        ".unknown": [{ "a": [1.5] }],
        ".type": ["user", "authorization_response"],
        ".nats.type": ["account", "generic", null],
        ".nats.version": [0, 1, 3, "2"],
        ".nats.tags": [["a", null], "a"],
        ".nats.issuer_account": [account, user, ""],
        "_header.typ": ["jwt", "JWS", null],
        "_header.alg": ["ed25519", "ED25519-NKEY", "none"],
        "_header.crit": [["a"], null],
        "_header.b64": [true, false, null],
        ".nats.public_key": [user, "", 1],
        "_signing.by": [true],
        "_signing.forged": [true],
        "_signing.v1": [true],
    });
    let others = json!({
        "response.aud": [server, account, null],
        "response.nats.error": ["no", ""],
        "response.nats.jwt": ["", "a.b.c"],
        "send.plain": [true],
        "send.sealed_by": [true],
        "send.suffix": ["\n", " ", "=", "."],
        "send.instead": ["", "eyJ", "xkv1"],
        "send.before": [""],
        "send.after": [""],
        "user.aud": ["LAB", "AUTH", "SYS", "EMPTY", "$G", "$SYS", "app", null],
        "user.issuer_account": [account],
        "user.nats.pub.allow": [["a.*"], [">"], [], ["a.>.x"], ["a.x q"], ["a..x"], [""], "b"],
        "user.nats.pub.deny": [["a.x"], ["*", "a.>.x"], ["a.y\tq"], ["b."]],
        "user.nats.sub.allow": [["a.*"], ["a.* q", "b"], ["a.y r"], [], [">.x"], ["a q r"]],
        "user.nats.sub.deny": [["a.>"], ["a.y q"], ["a.y\tq"], ["b  q"]],
        "user.nats.sub.DENY": [["b"]],
        "user.nats.resp": [{}, { "max": -1, "ttl": -1 }, null, true],
        "user.nats.subs": [1, 2, 1_u64 << 40, "1"],
        "user.nats.payload": [5, 0, null, 1_u64 << 40],
        "user.nats.data": [1, "1"],
        "user.nats.bearer_token": [true, 1],
        "user.nats.proxy_required": [true, false],
        "user.nats.allowed_connection_types":
            [["standard"], ["WEBSOCKET"], ["new"], ["new", "STANDARD"], [], "STANDARD"],
        "user.nats.src": [
            ["127.0.0.0/8"], ["10.0.0.0/8"], ["10.0.0.0/8", "127.0.0.1/032"], ["::/0"], ["127.0.0.1"],
            ["::ffff:127.0.0.0/104"], ["0.0.0.0/0", "1.2.3.4/33"], "10.0.0.0/8, 127.0.0.0/8", "", [], 1,
        ],
        // The servers' own zone is nine hours ahead of UTC.
        "user.nats.times": [
            [window(-HOUR, HOUR)], [window(8 * HOUR, 10 * HOUR)], [window(10 * HOUR, 8 * HOUR)],
            [window(HOUR, -HOUR)], [window(-HOUR, HOUR), window(7 * HOUR, 11 * HOUR)], [],
            [{ "start": "00:00:00" }], [{ "start": "0:0:0", "end": "23:59:59" }],
        ],
        "user.nats.times_location": ["UTC", "Local", "Asia/Seoul", "Mars/Olympus"],
    });
    let mut changes = Vec::new();
    for (prefix, table) in [("user", &of_each_token), ("response", &of_each_token), ("", &others)] {
        for (path, values) in table.as_object().unwrap() {
            let change =
                |value: &Value| Change { path: format!("{prefix}{path}"), value: value.clone() };
            changes.extend(values.as_array().unwrap().iter().map(change));
        }
    }
    changes
}

/// Changes after which the server ends the connection, each with its error.
pub(super) fn ending_a_connection() -> Vec<(Change, &'static str)> {
    let (expired, no_subscriptions) =
        ("User Authentication Expired", "maximum subscriptions exceeded");
    let cases = [
        ("user.exp", json!(now() + 5), expired),
        ("user.exp", json!(-1), expired),
        ("user.nats.times", json!([window(8 * HOUR, 9 * HOUR + 5)]), expired),
        ("user.nats.subs", json!(0), no_subscriptions),
        ("user.nats.subs", json!(null), no_subscriptions),
        ("user.nats.subs", json!(-2), no_subscriptions),
    ];
    cases.map(|(path, value, error)| (Change::new(path, value), error)).into()
}
