//! The key `authorization.auth_callout`. Upstream: `parseAuthCallout` in `opts.go`.

use jetwake_auth::internals::{CalloutSettings, KeyKind, PublicKey};

use super::Result;
use super::tls::texts;
use super::values::{Block, Setting};
use crate::config::callout::{ACCOUNT, ALLOWED_ACCOUNTS, AUTH_CALLOUT, AUTH_USERS};
use crate::config::{Config, GLOBAL};

/// Reads the callout of an `authorization` block.
pub(super) fn read(authorization: &mut Block<'_>, config: &mut Config) -> Result<()> {
    let settings = authorization.get("auth_callout auth_hook", |block| settings(block, config))?;
    config.auth_callout = settings.or(config.auth_callout.take());
    Ok(())
}

fn settings(setting: &Setting<'_>, config: &mut Config) -> Result<CalloutSettings> {
    let places = &mut config.places;
    let mut block = setting.note(places, AUTH_CALLOUT).block()?;
    let issuer = block.get("issuer", |issuer| {
        key(issuer, KeyKind::Account, "expected an account's public key, which begins with A")
    })?;
    let xkey = block.get("xkey key", |xkey| {
        key(xkey, KeyKind::Curve, "expected a public curve key, which begins with X")
    })?;
    let account = block.get("account acc", |name| name.note(places, ACCOUNT).text())?;
    let auth_users = block.get("auth_users users", |list| texts(list.note(places, AUTH_USERS)))?;
    let allowed =
        block.get("allowed_accounts", |list| texts(list.note(places, ALLOWED_ACCOUNTS)))?;
    block.finish();
    Ok(CalloutSettings {
        issuer: issuer.ok_or_else(|| setting.error("expected an issuer"))?,
        account: account.filter(|name| !name.is_empty()).unwrap_or_else(|| GLOBAL.into()),
        auth_users: auth_users
            .filter(|users| !users.is_empty())
            .ok_or_else(|| setting.error("expected auth_users, as which the service logs in"))?,
        xkey,
        allowed_accounts: allowed.unwrap_or_default(),
    })
}

fn key(setting: &Setting<'_>, kind: KeyKind, expected: &str) -> Result<PublicKey> {
    PublicKey::parse(kind, &setting.text()?).ok_or_else(|| setting.error(expected))
}
