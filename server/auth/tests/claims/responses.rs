//! The envelope of a response: its form, its signature, its encryption and its addressee.

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use crypto_box::aead::Aead;
use crypto_box::{SalsaBox, SecretKey};
use data_encoding::BASE32_NOPAD;
use jetwake_auth::internals::{Applicant, KeyKind, PublicKey, SigningKey};
use serde_json::json;

use crate::{Login, NOW, assert_refused, issue, issuer, stranger};

#[test]
fn a_response_must_be_for_this_login_and_valid_now() {
    let login = Login::new();
    let other = |kind| SigningKey::new(kind, &[9; 32]).public().to_string();
    let judge = |changes| login.judge(issue(&issuer(), &login.response(&changes)));
    for (changes, cause) in [
        (json!({ "sub": other(KeyKind::User) }), "sub: expected the user_nkey"),
        (json!({ "aud": other(KeyKind::Server) }), "aud: expected the ID of this server"),
        (json!({ "aud": null }), "aud: expected the ID of this server"),
        (json!({ "iss": stranger().public().to_string() }), "its signature is invalid"),
        (json!({ "iss": other(KeyKind::User) }), "iss: expected the public key"),
        (json!({ "exp": NOW - 1 }), "it has expired"),
        (json!({ "nbf": NOW + 1 }), "it is not yet valid"),
        (json!({ "iat": "now" }), "iat: expected an integer"),
        (json!({ "nats": { "error": "no\nway" } }), r#"it has the error "no\nway""#),
        (json!({ "nats": { "jwt": "" } }), "neither a jwt nor an error"),
        (json!({ "nats": { "issuer_account": "APP" } }), "issuer_account: expected"),
        (json!({ "nats": { "type": "user" } }), "expected the type authorization_response"),
        (json!({ "nats": { "version": 3 } }), "newer than 2"),
        (json!({ "nats": { "version": 1 } }), "version: expected 2"),
        (json!({ "nats": [] }), "nats: expected an object"),
    ] {
        assert_refused(judge(changes), cause);
    }
    for changes in [
        json!({}),
        json!({ "exp": NOW, "nbf": NOW }),
        json!({ "unknown": [1.5], "nats": { "issuer_account": other(KeyKind::Account) } }),
    ] {
        assert_eq!(judge(changes).unwrap().account, "APP");
    }
    let own_name = login.response(&json!({ "iss": stranger().public().to_string() }));
    assert_refused(login.judge(issue(&stranger(), &own_name)), "expected the configured issuer");
}

#[test]
fn a_malformed_token_is_refused_with_a_short_cause() {
    let login = Login::new();
    let valid = issue(&issuer(), &login.response(&json!({})));
    let (_, rest) = valid.split_once('.').unwrap();
    let with_header = |json: &str| format!("{}.{rest}", BASE64_URL_SAFE_NO_PAD.encode(json));
    let long_error = json!({ "nats": { "error": "e".repeat(100_000) } });
    for (token, cause) in [
        (String::new(), "it is empty"),
        (rest.into(), "three parts"),
        (format!("{valid}."), "three parts"),
        (format!("{valid}="), "invalid base64"),
        (valid[..valid.len() - 4].into(), "its signature is invalid"),
        (with_header(r#"{"typ":"JWT","alg":"none"}"#), "alg: expected ed25519-nkey"),
        (with_header(r#"{"typ":"JWT","alg":"ML-DSA-44"}"#), "--alg ed25519"),
        (with_header(r#"{"alg":"ed25519-nkey"}"#), "typ: expected JWT"),
        (with_header(r#"{"typ":"jwt","alg":"ed25519"}"#), "its signature is invalid"),
        (issuer().issue(b"[]"), "expected a JSON object"),
        (issuer().issue(br#"{"exp":1,"exp":0}"#), "a key is repeated"),
        (issuer().issue(br#"{"nats":{},"Nats":{}}"#), "nats: a key is repeated"),
        (issuer().issue(&[b'['; 100_000]), "recursion limit"),
        (valid.clone() + &"\n".repeat((1 << 20) + 1 - valid.len()), "larger than 1 MiB"),
        (issue(&issuer(), &login.response(&long_error)), "it has the error"),
    ] {
        let verdict = login.judge(token);
        assert!(verdict.as_ref().is_err_and(|found| found.len() < 300), "{cause}");
        assert_refused(verdict, cause);
    }
    assert_eq!(login.judge(valid + "\r\n").unwrap().account, "APP");
}

fn xkey(secret: &SecretKey) -> PublicKey {
    let mut bytes = [&[23 << 3], &secret.public_key().as_bytes()[..]].concat();
    bytes.extend(crc::Crc::<u16>::new(&crc::CRC_16_XMODEM).checksum(&bytes).to_le_bytes());
    PublicKey::parse(KeyKind::Curve, &BASE32_NOPAD.encode(&bytes)).unwrap()
}

#[test]
fn an_xkey_encrypts_the_request_and_the_response() {
    let [service, intruder, server] = [7, 8, 4].map(|seed| SecretKey::from([seed; 32]));
    let login = Login::with(Some(xkey(&service)), Applicant::default());
    let header = format!("NATS/1.0\r\nNats-Server-Xkey: {}\r\n\r\n", xkey(&server));
    assert_eq!(login.request.header, header);
    let cipher = |secret| SalsaBox::new(&server.public_key(), secret);
    let (nonce, sealed) = login.request.payload.strip_prefix(b"xkv1").unwrap().split_at(24);
    assert!(cipher(&service).decrypt(nonce.into(), sealed).unwrap().starts_with(b"eyJ"));

    let seal = |secret, token: &str| {
        let sealed = cipher(secret).encrypt(&[0; 24].into(), token.as_bytes()).unwrap();
        [&b"xkv1"[..], &[0; 24], &sealed].concat()
    };
    let valid = issue(&issuer(), &login.response(&json!({})));
    let own_name = json!({ "iss": stranger().public().to_string() });
    let foreign = issue(&stranger(), &login.response(&own_name));
    for response in [seal(&service, &valid), valid.clone().into()] {
        assert_eq!(login.judge(response).unwrap().account, "APP");
    }
    assert_refused(login.judge(seal(&service, &foreign)), "expected the configured issuer");
    assert_refused(login.judge(foreign), "expected the configured issuer");
    assert_refused(login.judge(seal(&intruder, &valid)), "not encrypted with the xkey");
    assert_refused(login.judge("xkv1"), "not encrypted with the xkey");
    assert_refused(login.judge(&login.request.payload), "expected the type authorization_response");
    let foreign_user = issue(&stranger(), &login.user(&own_name));
    let response = issue(&issuer(), &login.response(&json!({ "nats": { "jwt": foreign_user } })));
    assert_refused(login.judge(seal(&service, &response)), "the user JWT: iss: expected the conf");
}
