//! The changes that a registry takes, and the templates of scoped signing keys.

use std::collections::BTreeMap;
use std::time::Duration;

use jetwake::Time;
use jetwake::internals::Random;
use jetwake_auth::internals::{
    Account, Applicant, Change, Credential, Deletion, KeyKind, Operator, PublicKey, Registry,
    SigningKey, Source, Trust, Zone,
};
use serde_json::{Value, json};

use crate::{NOW, issue, merged, now};

pub(crate) fn key(kind: KeyKind, number: u8) -> SigningKey {
    SigningKey::new(kind, &[number; 32])
}

pub(crate) fn signed(by: &SigningKey, subject: PublicKey, kind: &str, changes: &Value) -> String {
    let (issuer, subject) = (by.public().to_string(), subject.to_string());
    issue(
        by,
        &merged(
            json!({ "iss": issuer, "sub": subject, "nats": { "type": kind, "version": 2 } }),
            changes,
        ),
    )
}

pub(crate) fn operator() -> SigningKey {
    key(KeyKind::Operator, 0)
}

pub(crate) fn registry() -> Registry {
    let mut trust = Trust::default();
    trust.operators.push(
        Operator::decode(&signed(&operator(), operator().public(), "operator", &json!({})))
            .unwrap(),
    );
    trust.system_account = Some(key(KeyKind::Account, 9).public());
    Registry::new(trust)
}

fn deletion(by: &SigningKey, account: PublicKey) -> String {
    signed(by, by.public(), "", &json!({ "nats": { "accounts": [account.to_string()] } }))
}

pub(crate) fn take(registry: &mut Registry, jwt: &str, source: Source) {
    if let Some(change) =
        registry.plan_update(now(), Account::decode(jwt).unwrap(), source).unwrap()
    {
        registry.apply(change);
    }
}

fn delete(registry: &mut Registry, account: PublicKey, issued_at: u64, stamp: Time) {
    let claims = json!({ "iat": issued_at, "nats": { "accounts": [account.to_string()] } });
    let request = signed(&operator(), operator().public(), "", &claims);
    for (_, change) in registry.plan_deletions(&request, stamp).unwrap() {
        change.into_iter().for_each(|change| registry.apply(change));
    }
}

/// Gives a server what another has for it. `jwts` has the text of each JWT by its name.
fn compare(servers: &mut [Registry], to: usize, from: usize, jwts: &BTreeMap<String, String>) {
    for change in servers[from].news_for(&servers[to].summary()) {
        match change {
            Change::Update(account, stamp) => {
                take(&mut servers[to], &jwts[account.name()], Source::Store(stamp))
            }
            Change::Delete(key, record) => {
                let record = Deletion::parse(&record.to_string()).unwrap();
                if let Some(change) = servers[to].plan_record(now(), key, record).unwrap() {
                    servers[to].apply(change);
                }
            }
        }
    }
}

/// Each change reaches some servers, late and in any order. Three JWTs in a row share their second of issue.
#[test]
fn servers_that_miss_changes_or_get_them_late_end_with_the_last_one() {
    let account = key(KeyKind::Account, 1).public();
    let jwt_of = |step: u64| {
        signed(
            &operator(),
            account,
            "account",
            &json!({ "name": step.to_string(), "iat": step / 3 }),
        )
    };
    let jwts: BTreeMap<_, _> = (0..8).map(|step| (step.to_string(), jwt_of(step))).collect();
    for seed in 0..100 {
        let (mut random, mut servers) = (Random::new(seed), [(); 3].map(|()| registry()));
        let is_deletion = [(); 8].map(|()| random.below(3) == 0);
        let mut arrivals: Vec<_> =
            (0..16).map(|number| (random.bits(), number / 2, random.below(3))).collect();
        arrivals.sort_unstable();
        for (_, step, server) in arrivals {
            let (registry, stamp) =
                (&mut servers[server], Time::ZERO + Duration::from_secs(10 + step));
            if is_deletion[step as usize] {
                delete(registry, account, step / 3, stamp);
            } else if let Ok(Some(change)) = registry.plan_update(
                now(),
                Account::decode(&jwts[&step.to_string()]).unwrap(),
                Source::Push(stamp),
            ) {
                registry.apply(change);
            }
            compare(&mut servers, random.below(3), random.below(3), &jwts);
        }
        for (to, from) in [(0, 1), (0, 2), (1, 0), (2, 0)] {
            compare(&mut servers, to, from, &jwts);
        }
        for server in &servers {
            let name = server.account(account).map(|account| account.name());
            assert_eq!(name, (!is_deletion[7]).then_some("7"), "seed {seed}");
            assert!(server.news_for(&servers[0].summary()).is_empty(), "seed {seed}");
        }
    }
}

#[test]
fn a_jwt_from_the_future_blocks_no_update() {
    let (account, mut registry) = (key(KeyKind::Account, 1).public(), registry());
    let issued =
        |seconds: u64| signed(&operator(), account, "account", &json!({ "iat": NOW + seconds }));
    let later = |seconds| now() + Duration::from_secs(seconds);
    take(&mut registry, &issued(86_400), Source::Push(now()));
    take(&mut registry, &issued(1), Source::Push(later(1)));
    take(&mut registry, &issued(86_400), Source::Undated);
    assert!(registry.has_jwt(account, &issued(1)));
    take(&mut registry, &issued(2), Source::Store(later(86_400)));
    delete(&mut registry, account, NOW + 2, later(2));
    assert!(registry.is_deleted(account));
    // A clock that is a little ahead still orders the JWTs.
    take(&mut registry, &issued(60), Source::Push(later(3)));
    assert!(
        registry
            .plan_update(now(), Account::decode(&issued(50)).unwrap(), Source::Push(later(70)))
            .is_err()
    );
}

#[test]
fn only_a_changed_jwt_restores_a_deleted_account() {
    let (account, mut registry) = (key(KeyKind::Account, 1).public(), registry());
    let [first, changed] =
        ["a", "b"].map(|name| signed(&operator(), account, "account", &json!({ "name": name })));
    take(&mut registry, &first, Source::Push(now()));
    let later = now() + Duration::from_secs(1);
    delete(&mut registry, account, 0, now());
    for (jwt, source, is_restored) in [
        (&first, Source::Push(later), false),
        (&changed, Source::Push(now()), false),
        (&changed, Source::Push(later), true),
    ] {
        take(&mut registry, jwt, source);
        assert_eq!(registry.account(account).is_some(), is_restored);
    }
}

#[test]
fn only_a_trusted_operator_deletes_an_account_and_never_the_system_account() {
    let [shop, lab, system] = [1, 2, 9].map(|number| key(KeyKind::Account, number).public());
    for (request, cause) in [
        (deletion(&key(KeyKind::Operator, 1), shop), "not trusted"),
        (deletion(&operator(), system), "not allowed to delete system account"),
        (deletion(&operator(), lab), "the request is for other accounts"),
        (signed(&operator(), operator().public(), "operator", &json!({})), "expected accounts"),
        (
            signed(&operator(), shop, "account", &json!({ "nats": { "accounts": [] } })),
            "not self signed",
        ),
    ] {
        let record = Deletion::parse(&format!("1 0 0 {request}")).unwrap();
        let refusal = registry().plan_record(now(), shop, record).unwrap_err().to_string();
        assert!(refusal.contains(cause), "{refusal}");
    }
}

/// The rules for publishing that a template gives a user with this name, or the cause of its refusal.
fn fill(rules: &Value, name: &str) -> Result<(Vec<String>, Vec<String>), String> {
    let [account, signer] = [1, 2].map(|number| key(KeyKind::Account, number));
    let template = json!({ "pub": rules, "bearer_token": true });
    let scope =
        json!({ "kind": "user_scope", "key": signer.public().to_string(), "template": template });
    let claims =
        json!({ "name": "shop", "nats": { "signing_keys": [scope], "tags": ["zone:eu"] } });
    let mut registry = registry();
    take(
        &mut registry,
        &signed(&operator(), account.public(), "account", &claims),
        Source::Push(now()),
    );
    let many = (0..70).flat_map(|number| [format!("x:{number}"), format!("y:{number}")]);
    let tags: Vec<_> = many.chain(["team:a".into(), "team:b".into()]).collect();
    let claims = json!({ "name": name, "nats": { "issuer_account": account.public().to_string(), "tags": tags } });
    let (jwt, applicant) =
        (signed(&signer, key(KeyKind::User, 1).public(), "user", &claims), Applicant::default());
    let pass = registry.admit(
        now(),
        &Zone::UTC,
        &applicant,
        &Credential::verify(&jwt, &applicant).unwrap(),
    );
    let rules = registry
        .review(now(), &pass.map_err(|cause| cause.to_string())?)
        .unwrap()
        .permissions
        .publish;
    Ok((rules.allow.unwrap_or_default(), rules.deny))
}

#[test]
fn a_template_is_filled_in_once_and_within_limits() {
    for (rule, name, allowed) in [
        ("{{account-name()}}.{{ NAME() }}", "eve", &["shop.eve"][..]),
        ("{{tag(team)}}.{{account-tag(zone)}}.{{tag(team)}}", "eve", &["a.eu.a", "b.eu.b"]),
        ("{{name()}}", "{{tag(team)}}", &["{{tag(team)}}"]),
        ("{{a}b.{{name()}}", "eve", &["{{a}b.eve"]),
        ("a.{{name()}}", "two words", &[]),
        ("a.{{tag(none)}}", "eve", &[]),
    ] {
        let (allow, deny) = fill(&json!({ "allow": [rule] }), name).unwrap();
        assert_eq!(allow, allowed, "{rule}");
        assert_eq!(deny == [">"], allowed.is_empty(), "{rule}");
    }
    for (rules, name, cause) in [
        (json!({ "deny": ["a.{{tag(none)}}"] }), String::new(), "gives no valid subject"),
        (json!({ "allow": ["{{other()}}"] }), String::new(), "unknown function"),
        (json!({ "allow": ["{{tag(x)}}.{{tag(y)}}"] }), String::new(), "more than 4,096 rules"),
        (json!({ "allow": ["{{tag(x)}}.{{name()}}"] }), "n".repeat(20_000), "more than 1 MiB"),
    ] {
        let refusal = fill(&rules, &name).unwrap_err();
        assert!(refusal.contains(cause), "{refusal}");
    }
}
