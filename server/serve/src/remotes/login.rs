//! The credentials with which this server logs in at a hub.

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use jetwake_net::internals::text::read_file;
use jetwake_nkeys::internals::{KeyPair, split_credentials};
use jetwake_router::Connect;
use serde_json::Value;

use super::url::HubUrl;
use crate::config::leaves::{RemoteSettings, Signer};

/// The credentials for a hub that has sent this nonce.
pub(super) fn log_in(
    settings: &RemoteSettings,
    url: &HubUrl,
    nonce: &str,
) -> Result<Connect, String> {
    let mut login = Connect::default();
    let named = [url].into_iter().chain(&settings.urls).find(|url| url.user.is_some());
    if let Some(HubUrl { user, password, .. }) = named {
        login.user.clone_from(user);
        login.pass.clone_from(password);
        login.auth_token = user.clone().filter(|_| password.is_none());
    }
    let key = match &settings.signer {
        None => return Ok(login),
        Some(Signer::Seed(seed)) => {
            let key = KeyPair::from_seed(seed).ok_or("nkey: expected a seed")?;
            login.nkey = Some(key.public_text());
            key
        }
        Some(Signer::Credentials(file)) => {
            let fault = |why: &dyn std::fmt::Display| format!("{}: {why}", file.display());
            let text = read_file(file).map_err(|why| fault(&why))?;
            let (jwt, key) = split_credentials(&text)
                .and_then(|(jwt, seed)| Some((jwt, KeyPair::from_seed(seed)?)))
                .ok_or_else(|| fault(&"expected a user JWT and an nkey seed"))?;
            login.jwt = Some(jwt.into());
            key
        }
    };
    login.sig = Some(BASE64_URL_SAFE_NO_PAD.encode(key.sign(nonce.as_bytes())));
    Ok(login)
}

/// The names that a login states: its user, its nkey, and the subject of its JWT.
pub(super) fn names_in(login: &Connect) -> Vec<String> {
    let subject = login.jwt.as_deref().and_then(subject_of);
    [login.user.clone(), login.nkey.clone(), subject].into_iter().flatten().collect()
}

/// The names under which a remote would log in now, at any of its URLs.
pub(crate) fn login_names(settings: &RemoteSettings) -> impl Iterator<Item = String> {
    let logins = settings.urls.iter().filter_map(|url| log_in(settings, url, "").ok());
    logins.flat_map(|login| names_in(&login))
}

/// Only the hub verifies the JWT, which comes from this server's own configuration.
fn subject_of(jwt: &str) -> Option<String> {
    let claims = BASE64_URL_SAFE_NO_PAD.decode(jwt.split('.').nth(1)?).ok()?;
    Some(serde_json::from_slice::<Value>(&claims).ok()?["sub"].as_str()?.into())
}
