//! The conditions and the rights in a user's JWT.

use std::time::Duration;

use jetwake_auth::internals::{Applicant, KeyKind, SigningKey};
use serde_json::{Value, json};

use crate::{Login, NOW, assert_refused, issue, issuer, stranger};

fn nats(fields: Value) -> Value {
    json!({ "nats": fields })
}

#[test]
fn a_user_that_breaks_a_rule_is_refused() {
    let login = Login::new();
    let other_user = SigningKey::new(KeyKind::User, &[9; 32]).public().to_string();
    let account = issuer().public().to_string();
    for (changes, cause) in [
        (json!({ "sub": other_user }), "sub: expected the user_nkey"),
        (json!({ "exp": NOW - 1 }), "it has expired"),
        (json!({ "EXP": NOW - 1 }), "it has expired"),
        (json!({ "exp": 1e10 }), "exp: expected an integer"),
        (json!({ "nbf": NOW + 1 }), "it is not yet valid"),
        (nats(json!({ "type": "account" })), "expected the type user"),
        (nats(json!({ "issuer_account": account })), "only for operator mode"),
        (nats(json!({ "proxy_required": true })), "proxy_required"),
        (nats(json!({ "allowed_connection_types": ["WEBSOCKET", "x"] })), "STANDARD is not"),
        (nats(json!({ "allowed_connection_types": "STANDARD" })), "expected a list"),
        (nats(json!({ "\u{17f}rc": ["11.0.0.0/8"] })), "in none of the networks"),
        (nats(json!({ "src": ["10.0.0.0/8", "10.0.0.0"] })), "src: expected a network"),
        (nats(json!({ "src": ["10.0.0.0/33"] })), "src: expected a network"),
        (nats(json!({ "src": ["10.0.0.0/+8"] })), "src: expected a network"),
        (nats(json!({ "times_location": "europe/berlin" })), "unknown zone"),
        (nats(json!({ "times": [{ "start": "00:00:00" }] })), "expected HH:MM:SS"),
        (nats(json!({ "times": [{ "start": "0:0:0", "end": "23:00:00" }] })), "expected HH:MM:SS"),
        (nats(json!({ "times": [{ "start": "00:00:00", "end": "24:00:00" }] })), "HH:MM:SS"),
        (nats(json!({ "pub": { "allow": ["a q"] } })), "allow: expected a subject"),
        (nats(json!({ "pub": { "deny": ["a..b"] } })), "deny: expected a subject"),
        (nats(json!({ "sub": { "deny": ["a q r"] } })), "deny: expected a subject"),
        (nats(json!({ "sub": { "allow": [""] } })), "allow: expected a subject"),
        (nats(json!({ "pub": [] })), "pub: expected an object"),
    ] {
        assert_refused(login.judge_user(&changes), cause);
    }
    assert_refused(login.judge_jwt(&issue(&stranger(), &login.user(&json!({})))), "signature");
}

#[test]
fn half_of_a_surrogate_pair_is_read_as_a_replacement_character() {
    let login = Login::new();
    let claims = login.user(&json!({ "name": "a@" })).to_string().replace('@', r"\ud800");
    assert_eq!(login.judge_jwt(&issuer().issue(claims.as_bytes())).unwrap().name, "a\u{fffd}");
}

#[test]
fn a_client_must_come_from_a_listed_network() {
    let admits = |host: &str, src: Value| {
        let login = Login::with(None, Applicant { host: host.parse().ok(), ..Default::default() });
        login.judge_user(&nats(json!({ "src": src }))).is_ok()
    };
    assert!(admits("10.1.2.3", json!(["192.168.0.0/16", "10.1.2.2/31"])));
    assert!(admits("10.1.2.3", json!("192.168.0.0/16, 0.0.0.0/0,")));
    assert!(admits("10.1.2.3", json!(["::ffff:10.0.0.0/104"])));
    assert!(admits("::ffff:10.1.2.3", json!(["10.1.2.3/32"])));
    assert!(admits("fd00::1", json!(["::/0"])));
    assert!(admits("unknown", json!([])));
    assert!(!admits("10.1.2.3", json!(["10.1.2.2/32"])));
    assert!(!admits("10.1.2.3", json!(["::/0"])));
    assert!(!admits("fd00::1", json!(["0.0.0.0/0", "fd01::/16"])));
    assert!(!admits("unknown", json!(["0.0.0.0/0"])));
}

#[test]
fn a_connection_lasts_until_the_expiry_or_the_end_of_its_times() {
    let login = Login::new();
    let hours = |zone: &str, windows: &[(&str, &str)]| {
        let times = windows.iter().map(|(start, end)| json!({ "start": start, "end": end }));
        let changes = nats(json!({ "times": Vec::from_iter(times), "times_location": zone }));
        let grant = login.judge_user(&changes).ok()?;
        Some(grant.lifetime.unwrap().as_secs() / 3600)
    };
    assert_eq!(hours("UTC", &[("9:00:00", "13:00:00.5")]), Some(1));
    assert_eq!(hours("UTC", &[("09:00:00", "17:00:00"), ("11:00:00", "14:00:00")]), Some(5));
    assert_eq!(hours("UTC", &[("22:00:00", "14:00:00")]), Some(2));
    assert_eq!(hours("UTC", &[("11:00:00", "01:00:00")]), Some(13));
    assert_eq!(hours("America/New_York", &[("06:00:00", "10:00:00")]), Some(3));
    assert_eq!(hours("", &[("20:00:00", "23:00:00")]), Some(2), "it is 21:00 in the local zone");
    assert_eq!(hours("UTC", &[("09:00:00", "12:00:00")]), None);
    assert_eq!(hours("UTC", &[("13:00:00", "11:00:00")]), None);
    assert_eq!(hours("UTC", &[("10:00:00", "10:00:00")]), None);

    let for_an_hour = json!({ "times": [{ "start": "20:00:00", "end": "22:00:00" }] });
    let seconds = |changes| login.judge_user(&changes).unwrap().lifetime.map(|left| left.as_secs());
    assert_eq!(seconds(json!({ "exp": 0 })), None);
    assert_eq!(seconds(json!({ "exp": NOW })), Some(0));
    assert_eq!(seconds(json!({ "exp": i64::MIN })), Some(0));
    assert_eq!(seconds(json!({ "exp": NOW + 60, "nats": for_an_hour })), Some(60));
    assert_eq!(seconds(json!({ "exp": NOW + 7200, "nats": for_an_hour })), Some(3600));
}

#[test]
fn permissions_and_limits_have_the_defaults_of_nats_server() {
    let grant = |fields| Login::new().judge_user(&nats(fields)).unwrap();
    let may_publish = |rules| grant(json!({ "pub": rules })).permissions.publish.allow;
    assert_eq!(may_publish(json!({ "allow": [] })), None);
    assert_eq!(may_publish(json!({ "deny": ["a"] })), None);
    assert_eq!(may_publish(json!({ "allow": [], "deny": ["a"] })), Some(vec![]));
    assert_eq!(may_publish(json!({ "allow": ["a.>.b", "a\tb"] })), Some(vec![]));
    let rules = json!({ "sub": { "Allow": ["a q", "b.>.c"], "deny": ["c\tq"] } });
    let subscribe = grant(rules).permissions.subscribe;
    assert_eq!((subscribe.allow, subscribe.deny), (Some(vec!["a q".into()]), vec!["c q".into()]));

    let responder = grant(json!({ "resp": {} })).permissions;
    assert_eq!(responder.publish.allow, Some(vec![]));
    assert_eq!(responder.responses, Some((1, Duration::from_mins(2))));
    let unlimited = grant(json!({ "resp": { "max": -1, "ttl": 5 } })).permissions;
    assert_eq!(unlimited.responses, Some((u64::MAX, Duration::from_nanos(5))));

    let limits = |fields| {
        let grant = grant(fields);
        (grant.max_subscriptions, grant.max_payload)
    };
    assert_eq!(limits(json!({})), (usize::MAX, usize::MAX));
    assert_eq!(limits(json!({ "subs": 3, "payload": 100 })), (3, 100));
    assert_eq!(limits(json!({ "subs": null, "payload": -2 })), (0, 0));
}
