//! The content of requests, and the logins that need one.

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use jetwake_auth::internals::{
    Applicant, CalloutSettings, ConnectOptions, KeyKind, PublicKey, TlsSession, Verifier,
};
use jetwake_router::{NATS_VERSION, Permissions};
use serde_json::{Value, json};

use crate::{Login, NOW, issuer, settings};

#[test]
fn a_request_describes_the_server_and_the_client() {
    let connect =
        ConnectOptions { auth_token: "secret".into(), protocol: 1, ..ConnectOptions::default() };
    let tls =
        TlsSession { version: "1.3".into(), cipher: "C".into(), verified_chain: vec![vec![0; 49]] };
    let host = "::ffff:10.1.2.3".parse().ok();
    let applicant = Applicant {
        is_leaf: false,
        id: 7,
        host,
        is_websocket: true,
        nonce: "n".into(),
        connect,
        tls: Some(tls),
        sentinel: None,
    };
    let Login { callout, request, .. } = Login::with(None, applicant);
    let payload = request.payload.split(|byte| *byte == b'.').nth(1).unwrap();
    let claims: Value =
        serde_json::from_slice(&BASE64_URL_SAFE_NO_PAD.decode(payload).unwrap()).unwrap();
    let id = callout.server_id().to_string();
    let pem = format!(
        "-----BEGIN CERTIFICATE-----\n{}\nAA==\n-----END CERTIFICATE-----\n",
        "A".repeat(64)
    );
    let expected = json!({
        "iss": id, "sub": issuer().public().to_string(), "aud": "nats-authorization-request",
        "iat": NOW, "exp": NOW + 2, "jti": claims["jti"],
        "nats": {
            "type": "authorization_request", "version": 2, "user_nkey": request.user_key.to_string(),
            "server_id": { "name": "n0", "host": "::", "id": id, "version": NATS_VERSION },
            "client_info": {
                "host": "10.1.2.3", "id": 7, "user": "[REDACTED]", "kind": "Client", "type": "websocket",
            },
            "connect_opts": { "auth_token": "secret", "protocol": 1 },
            "client_tls": { "version": "1.3", "cipher": "C", "verified_chains": [[pem]] },
        },
    });
    assert_eq!((claims, &*request.header), (expected, ""));
}

#[test]
fn a_key_needs_its_kind_and_its_checksum() {
    let text = issuer().public().to_string();
    assert_eq!(PublicKey::parse(KeyKind::Account, &text), Some(issuer().public()));
    assert_eq!(PublicKey::parse(KeyKind::User, &text), None);
    let mistyped = [&text[..9], if &text[9..10] == "A" { "B" } else { "A" }, &text[10..]].concat();
    for invalid in [&mistyped, &text[..55], &text.to_lowercase(), ""] {
        assert_eq!(PublicKey::parse(KeyKind::Account, invalid), None, "{invalid}");
    }
}

#[test]
fn allowed_accounts_exempt_only_the_users_of_other_named_accounts() {
    let (all, some) =
        (settings(), CalloutSettings { allowed_accounts: vec!["APP".into()], ..settings() });
    assert_eq!(all.verifier("service", "AUTH"), Verifier::Server);
    assert_eq!(all.verifier("alice", "SYS"), Verifier::Service);
    assert_eq!(some.verifier("service", "APP"), Verifier::Server);
    assert_eq!(some.verifier("alice", "APP"), Verifier::Service);
    assert_eq!(some.verifier("alice", "$G"), Verifier::Service);
    assert_eq!(some.verifier("alice", "SYS"), Verifier::ServerThenService);
    let with_empty_name = CalloutSettings { auth_users: vec![String::new()], ..settings() };
    assert_eq!(with_empty_name.verifier("", "$G"), Verifier::Service);
}

#[test]
fn only_a_configured_auth_user_of_the_services_account_serves_the_callout() {
    let serves = |(user, account)| settings().is_served_by(user, account);
    assert_eq!(
        [("service", "AUTH"), ("alice", "AUTH"), ("service", "APP")].map(serves),
        [true, false, false]
    );
    let named_like_the_service = json!({ "name": "service", "aud": "AUTH" });
    assert!(!Login::new().judge_user(&named_like_the_service).unwrap().is_auth_user);
}

#[test]
fn no_user_of_the_services_account_may_publish_a_request() {
    let denials = |account| {
        let mut permissions = Permissions::default();
        settings().deny_requests(account, &mut permissions);
        permissions.publish.deny.join(" ")
    };
    assert_eq!(["AUTH", "APP"].map(denials), ["$SYS.REQ.USER.AUTH", ""]);
}
