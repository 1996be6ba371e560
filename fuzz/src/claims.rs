//! The responses of an auth callout service, and the users in them.

use std::time::Duration;

use jetwake::Time;
use jetwake::subject::is_valid_filter;
use jetwake_auth::internals::{
    AllowedAlgorithms, Applicant, Callout, CalloutSettings, KeyKind, PublicKey, SigningKey, Zone,
};

/// A response whose user is to be inserted.
const RESPONSE: &str = r#"{"iss":"ISSUER","sub":"USER","aud":"SERVER",
    "nats":{"type":"authorization_response","version":2,"jwt":"TOKEN"}}"#;

/// Checks that no input is admitted without a signature, that causes are fit for a log, and that
/// permissions are valid. To get past the signatures, the input is also signed as a response and as a user,
/// with the keys in place of `ISSUER`, `SERVER` and `USER`.
pub fn response(input: &[u8]) {
    let text = String::from_utf8_lossy(input);
    if let Some(key) = PublicKey::parse(KeyKind::Account, &text) {
        assert_eq!(key.to_string(), text);
    }
    let key = |kind| SigningKey::new(kind, &[1; 32]);
    let (issuer, user) = (key(KeyKind::Account), key(KeyKind::User).public());
    let settings = CalloutSettings {
        issuer: issuer.public(),
        account: "AUTH".into(),
        auth_users: Vec::new(),
        xkey: input.starts_with(b"xkv1").then(|| key(KeyKind::Curve).public()),
        allowed_accounts: Vec::new(),
    };
    let callout = Callout::new(settings, [[2; 32], [3; 32]], Zone::UTC);
    let issue = |claims: &str| {
        let claims = claims
            .replace("ISSUER", &issuer.public().to_string())
            .replace("SERVER", &callout.server_id().to_string())
            .replace("USER", &user.to_string());
        issuer.issue(claims.as_bytes())
    };
    let applicant = Applicant { host: Some([10, 1, 2, 3].into()), ..Applicant::default() };
    let now = Time::ZERO + Duration::from_secs(1_800_014_400);
    let allowed = AllowedAlgorithms::default();
    let is_admitted =
        |response: &[u8]| match callout.judge(now, allowed, &applicant, user, response) {
            Ok(grant) => {
                for rules in [grant.permissions.publish, grant.permissions.subscribe] {
                    let rules = rules.allow.iter().flatten().chain(&rules.deny);
                    let mut words = rules.flat_map(|rule| rule.split(' '));
                    assert!(words.all(|word| is_valid_filter(word.as_bytes())));
                }
                true
            }
            Err(refusal) => {
                let cause = refusal.to_string();
                assert!(cause.len() < 4096 && !cause.contains(char::is_control), "{cause:?}");
                false
            }
        };
    assert!(!is_admitted(input));
    is_admitted(issue(&text).as_bytes());
    is_admitted(issue(&RESPONSE.replace("TOKEN", &issue(&text))).as_bytes());
}
