//! Tables of a callout's requests, responses and settings, and of an operator's accounts.

mod deletions;
mod keys;
mod registry;
mod requests;
mod responses;
mod users;

use std::time::Duration;

use jetwake::Time;
use jetwake_auth::internals::{
    AllowedAlgorithms, Applicant, Callout, CalloutSettings, Grant, KeyKind, PublicKey, Request,
    ServerDescription, SigningKey, Zone,
};
use serde_json::{Value, json};

/// Noon in UTC on 15 January 2027.
const NOW: u64 = 1_800_014_400;
const TIMEOUT: Duration = Duration::from_secs(2);

fn now() -> Time {
    Time::ZERO + Duration::from_secs(NOW)
}

fn issuer() -> SigningKey {
    SigningKey::new(KeyKind::Account, &[1; 32])
}

fn stranger() -> SigningKey {
    SigningKey::new(KeyKind::Account, &[2; 32])
}

fn settings() -> CalloutSettings {
    CalloutSettings {
        issuer: issuer().public(),
        account: "AUTH".into(),
        auth_users: vec!["service".into()],
        xkey: None,
        allowed_accounts: Vec::new(),
    }
}

/// Sets each field of `changes` in `claims`, at any depth.
fn merged(mut claims: Value, changes: &Value) -> Value {
    for (key, value) in changes.as_object().unwrap() {
        claims[key] = match claims[key].is_object() && value.is_object() {
            true => merged(claims[key].take(), value),
            false => value.clone(),
        };
    }
    claims
}

fn issue(key: &SigningKey, claims: &Value) -> String {
    key.issue(claims.to_string().as_bytes())
}

/// One login, up to its request.
struct Login {
    callout: Callout,
    applicant: Applicant,
    request: Request,
}

impl Login {
    fn new() -> Self {
        Self::with(None, Applicant { host: Some([10, 1, 2, 3].into()), ..Applicant::default() })
    }

    fn with(xkey: Option<PublicKey>, applicant: Applicant) -> Self {
        let local_zone = Zone::named("Asia/Tokyo").unwrap();
        let settings = CalloutSettings { xkey, ..settings() };
        let callout = Callout::new(settings, [[3; 32], [4; 32]], local_zone);
        let server =
            ServerDescription { name: "n0".into(), host: "::".into(), ..Default::default() };
        let request = callout.request(now(), TIMEOUT, &server, &applicant, ([5; 32], [6; 24]));
        Self { callout, applicant, request }
    }

    /// The claims of a user without restrictions, after some changes.
    fn user(&self, changes: &Value) -> Value {
        let valid = json!({
            "iss": issuer().public().to_string(), "sub": self.request.user_key.to_string(),
            "aud": "APP", "nats": { "type": "user", "version": 2, "subs": -1, "payload": -1 },
        });
        merged(valid, changes)
    }

    /// The claims of a response with that user, after some changes.
    fn response(&self, changes: &Value) -> Value {
        let jwt = issue(&issuer(), &self.user(&json!({})));
        let valid = json!({
            "iss": issuer().public().to_string(), "sub": self.request.user_key.to_string(),
            "aud": self.callout.server_id().to_string(),
            "nats": { "type": "authorization_response", "version": 2, "jwt": jwt },
        });
        merged(valid, changes)
    }

    fn judge(&self, response: impl AsRef<[u8]>) -> Result<Grant, String> {
        let Self { callout, applicant, request } = self;
        let verdict = callout.judge(
            now(),
            AllowedAlgorithms::default(),
            applicant,
            request.user_key,
            response.as_ref(),
        );
        verdict.map_err(|refusal| refusal.to_string())
    }

    fn judge_jwt(&self, jwt: &str) -> Result<Grant, String> {
        self.judge(issue(&issuer(), &self.response(&json!({ "nats": { "jwt": jwt } }))))
    }

    fn judge_user(&self, changes: &Value) -> Result<Grant, String> {
        self.judge_jwt(&issue(&issuer(), &self.user(changes)))
    }
}

#[track_caller]
fn assert_refused(verdict: Result<Grant, String>, cause: &str) {
    let found = verdict.expect_err(cause);
    assert!(found.contains(cause), "expected {cause:?} in {found:?}");
}
