//! The claims of operator mode. To get past the signatures, each target also signs its input.
//!
//! In an input, `OPERATOR`, `ACCOUNT`, `EXPORTER`, `SIGNER` and `USER` stand for public keys.

use std::time::Duration;

use jetwake::Time;
use jetwake::subject::is_valid_filter;
use jetwake_auth::internals::{
    Account, Applicant, Credential, Deletion, KeyKind, Operator, Refusal, Registry, SigningKey,
    Source, Trust, Zone,
};
use jetwake_router::Sharing;

const OPERATOR: &str =
    r#"{"iss":"OPERATOR","sub":"OPERATOR","nats":{"type":"operator","version":2}}"#;
const EXPORTER: &str = r#"{"iss":"OPERATOR","sub":"EXPORTER","nats":{"type":"account","version":2,
    "limits":{"exports":-1},"exports":[{"type":"stream","subject":"a.>","token_req":true}]}}"#;
/// An account with a scoped signing key.
const ACCOUNT: &str = r#"{"iss":"OPERATOR","sub":"ACCOUNT","nats":{"type":"account","version":2,"signing_keys":[
    {"kind":"user_scope","key":"SIGNER","template":{"pub":{"allow":["{{name()}}.{{tag(a)}}"]}}}]}}"#;
/// An account whose activation is to be inserted.
const IMPORTER: &str = r#"{"iss":"OPERATOR","sub":"ACCOUNT","nats":{"type":"account","version":2,"limits":{"imports":1},
    "imports":[{"type":"stream","account":"EXPORTER","subject":"a.b","token":"TOKEN"}]}}"#;
const SCOPED_USER: &str = r#"{"iss":"SIGNER","sub":"USER","name":"n","nats":{"type":"user","version":2,
    "issuer_account":"ACCOUNT","tags":["a:1","a:2"]}}"#;

fn now() -> Time {
    Time::ZERO + Duration::from_secs(1_800_014_400)
}

/// Checks that a cause is fit for a log.
fn checked<T>(result: Result<T, Refusal>) -> Option<T> {
    let check = |refusal: &Refusal| {
        let cause = refusal.to_string();
        assert!(cause.len() < 8192 && !cause.contains(char::is_control), "{cause:?}");
    };
    result.inspect_err(check).ok()
}

struct Keys(Vec<(&'static str, SigningKey)>);

impl Keys {
    fn new() -> Self {
        let kinds = [
            ("OPERATOR", KeyKind::Operator),
            ("ACCOUNT", KeyKind::Account),
            ("EXPORTER", KeyKind::Account),
            ("SIGNER", KeyKind::Account),
            ("USER", KeyKind::User),
        ];
        Self(
            (1..)
                .zip(kinds)
                .map(|(seed, (name, kind))| (name, SigningKey::new(kind, &[seed; 32])))
                .collect(),
        )
    }

    fn get(&self, name: &str) -> &SigningKey {
        &self.0.iter().find(|(own, _)| *own == name).expect("a key's name").1
    }

    fn fill(&self, claims: &str) -> String {
        self.0.iter().fold(claims.into(), |claims, (name, key)| {
            claims.replace(name, &key.public().to_string())
        })
    }

    fn issue(&self, signer: &str, claims: &str) -> String {
        self.get(signer).issue(self.fill(claims).as_bytes())
    }

    /// A registry with the exporter, and with these claims of an account if they are valid.
    fn registry(&self, account: &str) -> Registry {
        let mut trust = Trust::default();
        trust.operators.extend(Operator::decode(&self.issue("OPERATOR", OPERATOR)));
        let mut registry = Registry::new(trust);
        for claims in [self.fill(EXPORTER), account.into()] {
            let account = Account::decode(&self.get("OPERATOR").issue(claims.as_bytes()));
            let planned = account
                .and_then(|account| registry.plan_update(now(), account, Source::Push(now())));
            if let Some(change) = checked(planned).flatten() {
                registry.apply(change);
            }
        }
        registry
    }

    /// Returns whether a client with the user's key is admitted, and checks that its rules are valid.
    fn log_in(&self, registry: &Registry, jwt: &str) -> bool {
        let mut applicant = Applicant {
            nonce: "n".into(),
            host: Some([10, 1, 2, 3].into()),
            ..Applicant::default()
        };
        applicant.connect.sig = self.get("USER").sign("n");
        let credential = Credential::verify(jwt, &applicant);
        let pass = checked(
            credential
                .and_then(|credential| registry.admit(now(), &Zone::UTC, &applicant, &credential)),
        );
        let Some(pass) = pass else { return false };
        let permissions = registry.review(now(), &pass).expect("nothing has changed").permissions;
        for rules in [permissions.publish, permissions.subscribe] {
            let mut words =
                rules.allow.iter().flatten().chain(&rules.deny).flat_map(|rule| rule.split(' '));
            assert!(words.all(|word| is_valid_filter(word.as_bytes())));
        }
        true
    }

    /// The number of the account's imports that their exporters admit.
    fn imports(&self, registry: &Registry) -> usize {
        let (subjects, _) = registry.subjects(now());
        Sharing::of_usable(&subjects, "$SYS");
        assert!(registry.next_change(now()).is_none_or(|next| next > now()));
        subjects.get(&self.fill("ACCOUNT")).map_or(0, |own| own.imports.len())
    }
}

/// An operator's JWT, its request to delete accounts, and the record of that.
pub fn operator(input: &[u8]) {
    let (keys, text) = (Keys::new(), String::from_utf8_lossy(input));
    let (jwt, registry) = (keys.issue("OPERATOR", &text), keys.registry(""));
    checked(Operator::decode(&text));
    checked(Operator::decode(&jwt));
    checked(registry.plan_deletions(&jwt, now()));
    assert!(checked(registry.plan_deletions(&text, now())).is_none());
    let tombstone = |text| Deletion::of_tombstone(now(), keys.get("EXPORTER").public(), text);
    assert!(tombstone(&text).is_none());
    if let Some(record) = tombstone(&jwt) {
        assert_eq!(Deletion::parse(&record.to_string()).as_ref(), Ok(&record));
    }
    if let Some(record) = checked(Deletion::parse(&text)) {
        assert_eq!(Deletion::parse(&record.to_string()).as_ref(), Ok(&record));
        assert!(
            checked(registry.plan_record(now(), keys.get("EXPORTER").public(), record))
                .flatten()
                .is_none()
        );
    }
}

/// An account's JWT, with its imports and the template of its signing key.
pub fn account(input: &[u8]) {
    let (keys, text) = (Keys::new(), String::from_utf8_lossy(input));
    checked(Account::decode(&text));
    let registry = keys.registry(&keys.fill(&text));
    keys.imports(&registry);
    keys.log_in(&registry, &keys.issue("SIGNER", SCOPED_USER));
}

/// A user's JWT, from its account and from a scoped signing key. No other key admits it.
pub fn user(input: &[u8]) {
    let (keys, text) = (Keys::new(), String::from_utf8_lossy(input));
    let registry = keys.registry(&keys.fill(ACCOUNT));
    for signer in ["ACCOUNT", "SIGNER"] {
        keys.log_in(&registry, &keys.issue(signer, &text));
    }
    assert!(!keys.log_in(&registry, &text) && !keys.log_in(&registry, &keys.issue("USER", &text)));
}

/// An activation. Only the exporter's key can admit the import.
pub fn activation(input: &[u8]) {
    let (keys, text) = (Keys::new(), String::from_utf8_lossy(input));
    let imports = |signer| {
        let importer = keys.fill(IMPORTER).replace("TOKEN", &keys.issue(signer, &text));
        keys.imports(&keys.registry(&importer))
    };
    imports("EXPORTER");
    assert_eq!(imports("SIGNER"), 0);
}
