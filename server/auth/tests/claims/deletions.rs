//! A stored request to delete an account, which reaches a server again after the account has changed.

use std::time::Duration;

use jetwake::Time;
use jetwake_auth::internals::{Change, Deletion, KeyKind, PublicKey, Registry, Source};
use serde_json::json;

use crate::registry::{key, operator, registry, signed, take};
use crate::{NOW, now};

fn account() -> PublicKey {
    key(KeyKind::Account, 1).public()
}

fn ago(seconds: u64) -> Time {
    Time::ZERO + Duration::from_secs(NOW - seconds)
}

/// A registry that has got the account's JWT when it was issued, so many seconds ago.
fn with_account(age: u64) -> Registry {
    let mut registry = registry();
    let jwt = signed(&operator(), account(), "account", &json!({ "iat": NOW - age }));
    take(&mut registry, &jwt, Source::Push(ago(age)));
    registry
}

fn request(age: u64) -> String {
    let claims = json!({ "iat": NOW - age, "nats": { "accounts": [account().to_string()] } });
    signed(&operator(), operator().public(), "generic", &claims)
}

/// Performs a request, and returns its record as another server reads it.
fn perform(registry: &mut Registry, request: &str, stamp: Time) -> Deletion {
    let planned = registry.plan_deletions(request, stamp).unwrap();
    let [(_, Some(change @ Change::Delete(_, record)))] = &planned[..] else {
        panic!("expected one record in {planned:?}")
    };
    registry.apply(change.clone());
    Deletion::parse(&record.to_string()).unwrap()
}

fn merge(registry: &mut Registry, record: Deletion) {
    if let Some(change) = registry.plan_record(now(), account(), record).unwrap() {
        registry.apply(change);
    }
}

#[test]
fn an_old_request_deletes_no_newer_account_through_a_server_that_lacks_it() {
    let mut informed = with_account(60);
    merge(&mut informed, perform(&mut registry(), &request(61), now()));
    assert!(informed.account(account()).is_some());
}

#[test]
fn a_record_deletes_no_account_that_is_newer_than_its_request() {
    let mut server = with_account(60);
    let line = format!("{} {NOW} 0 {}", now().as_nanos(), request(61));
    merge(&mut server, Deletion::parse(&line).unwrap());
    assert!(server.account(account()).is_some());
}

#[test]
fn a_repeated_old_request_does_not_replace_a_newer_one() {
    let mut uninformed = with_account(60);
    let newer = perform(&mut with_account(60), &request(30), ago(30));
    perform(&mut uninformed, &request(90), now());
    assert!(uninformed.account(account()).is_some());
    merge(&mut uninformed, newer);
    assert!(uninformed.is_deleted(account()));
}
