//! The keys of operator mode. Upstream: `opts.go`, and `validateTrustedOperators` in `jwt.go`.

use std::path::Path;

use jetwake_auth::internals::{
    Account, AllowedAlgorithms, Applicant, Credential, KeyKind, Operator, PublicKey, Trust,
};
use jetwake_net::internals::text::read_file;

use super::tls::timeout;
use super::values::{Block, Setting};
use super::{Result, path};
use crate::config::Config;
use crate::config::callout::AUTH_CALLOUT;
use crate::config::operator::{FullResolver, OPERATOR, OperatorMode, Preload, RESOLVER};
use crate::error::ServeError;

const OPERATORS: &str = "operator operators root roots root_operator root_operators";
const ONLY_JWTS: &str = "cannot be used with an operator, whose JWTs define all accounts and users";
const KINDS: &str =
    "expected MEMORY, or a block with `type: full`: jetwake has no URL or cache resolver";

/// Reads the keys of operator mode, after `authorization`. Returns whether there is an operator.
pub(super) fn read(top: &mut Block<'_>, config: &mut Config) -> Result<bool> {
    let is_named = |setting: &Setting<'_>| {
        setting.items().iter().any(|item| !item.text().is_ok_and(|text| text.is_empty()))
    };
    let Some(setting) = top.take(OPERATORS)?.filter(is_named) else { return Ok(false) };
    setting.note(&mut config.places, OPERATOR);
    check_no_users(top, config)?;
    let mut trust = Trust::default();
    trust.algorithms = config.algorithms;
    for item in setting.items() {
        trust.operators.push(operator(&item, config.algorithms)?);
    }
    if !trust.operators.iter().any(Operator::can_sign) {
        return Err(
            setting.error("its JWT has strict_signing_key_usage but no signing key: add one")
        );
    }
    trust.system_account = system_account(top, &setting, &trust.operators)?;
    let pinned = top.take("resolver_pinned_accounts")?;
    trust.pinned_accounts = pinned
        .iter()
        .flat_map(Setting::items)
        .map(|item| account_key(&item))
        .collect::<Result<_>>()?;
    if let Some(list) = pinned.filter(|_| trust.pinned_accounts.is_empty()) {
        return Err(list.error("expected at least one account"));
    }
    let resolver = top.take("resolver account_resolver accounts_resolver")?;
    let resolver =
        resolver.ok_or_else(|| top.lacks("resolver", &setting, "expected a resolver too"))?;
    let full = read_resolver(resolver.note(&mut config.places, RESOLVER))?;
    if full.is_some() && trust.system_account.is_none() {
        return Err(resolver.error("expected a system_account, here or in the operator's JWT"));
    }
    let listed = top.get("resolver_preload", Setting::block)?;
    let preload = listed.iter().flat_map(Block::rest).map(|(key, jwt)| preload(key, &jwt));
    let preload = preload.collect::<Result<_>>()?;
    let default_sentinel = top.get("default_sentinel", sentinel)?.flatten().map(Into::into);
    config.system_account = trust.system_account.map(|key| key.to_string());
    config.operator = Some(OperatorMode { trust, full, preload, default_sentinel });
    Ok(true)
}

fn check_no_users(top: &mut Block<'_>, config: &mut Config) -> Result<()> {
    if config.auth_callout.is_some() {
        return Err(
            config.refuse(AUTH_CALLOUT, format!("{ONLY_JWTS}: put it into an account's JWT"))
        );
    }
    if let Some(place) = config.users_listed.as_ref().filter(|_| !config.logins.is_empty()) {
        return Err(ServeError::setting(place, ONLY_JWTS));
    }
    for key in ["accounts", "no_auth_user"] {
        let is_empty = |setting: &Setting<'_>| {
            setting.block().is_ok_and(|block| block.rest().next().is_none())
        };
        if let Some(setting) = top.take(key)?.filter(|setting| !is_empty(setting)) {
            return Err(setting.error(ONLY_JWTS));
        }
    }
    Ok(())
}

/// Reads an operator's JWT, or the file that has it.
fn operator(setting: &Setting<'_>, algorithms: AllowedAlgorithms) -> Result<Operator> {
    let text = setting.text()?;
    let jwt = match read_file(Path::new(&text)) {
        Ok(contents) => contents,
        Err(_) if text.starts_with("eyJ") => text,
        Err(error) => {
            return Err(setting.error(format!("expected a JWT, or a file with one: {error}")));
        }
    };
    let invalid = |why| setting.error(format!("invalid operator JWT: {why}"));
    let operator = Operator::decode(&jwt).map_err(invalid)?;
    operator.check_algorithm(algorithms).map_err(invalid)?;
    Ok(operator)
}

pub(super) fn account_key(setting: &Setting<'_>) -> Result<PublicKey> {
    PublicKey::parse(KeyKind::Account, &setting.text()?)
        .ok_or_else(|| setting.error("expected an account's public key, which begins with A"))
}

/// The system account of the configuration, or else the one that its operators name.
fn system_account(
    top: &mut Block<'_>,
    listed: &Setting<'_>,
    operators: &[Operator],
) -> Result<Option<PublicKey>> {
    let mut all_named = operators.iter().filter_map(Operator::system_account);
    let named = all_named.next();
    if all_named.any(|other| Some(other) != named) {
        return Err(listed.error("expected the same system_account in all operators' JWTs"));
    }
    let Some(setting) = top.take("system_account system")? else { return Ok(named) };
    let key = account_key(&setting)?;
    if named.is_some_and(|named| named != key) {
        return Err(setting.error("expected the one that the operator's JWT names"));
    }
    Ok(Some(key))
}

fn read_resolver(setting: &Setting<'_>) -> Result<Option<FullResolver>> {
    let is_memory = |kind: &str| ["mem", "memory"].contains(&&*kind.trim().to_lowercase());
    if !setting.is_block() {
        return if is_memory(&setting.text()?) { Ok(None) } else { Err(setting.error(KINDS)) };
    }
    let mut block = setting.block()?;
    let kind = block.get("type", Setting::text)?.unwrap_or_default();
    if is_memory(&kind) {
        block.finish();
        return Ok(None);
    } else if !kind.eq_ignore_ascii_case("full") {
        return Err(block.lacks("type", setting, KINDS));
    }
    let dir = block.take("dir")?.ok_or_else(|| block.lacks("dir", setting, "expected a dir"))?;
    let mut full = FullResolver::new(path(&dir)?);
    block.set("allow_delete", &mut full.allow_delete, Setting::boolean)?;
    block.set("hard_delete", &mut full.hard_delete, Setting::boolean)?;
    full.interval = block.get("interval", timeout)?.flatten().unwrap_or(full.interval);
    full.timeout = block.get("timeout", timeout)?.flatten().unwrap_or(full.timeout);
    full.limit =
        full.limit.min(block.get("limit", Setting::limit)?.flatten().unwrap_or(usize::MAX));
    block.finish();
    if full.hard_delete && !full.allow_delete {
        return Err(setting.error("hard_delete has no effect without allow_delete"));
    }
    Ok(Some(full))
}

/// As in nats-server, invalid claims only keep their account out, which the start then logs.
fn preload(key: &str, setting: &Setting<'_>) -> Result<Preload> {
    let jwt = setting.text()?;
    match Account::subject_of(&jwt) {
        Ok(subject) if subject.to_string() == key => {
            Ok(Preload { place: format!("{}: {}", setting.value.place(), setting.name), jwt })
        }
        Ok(subject) => Err(setting.error(format!("found the JWT of another account, {subject}"))),
        Err(why) => Err(setting.error(format!("invalid account JWT: {why}"))),
    }
}

fn sentinel(setting: &Setting<'_>) -> Result<Option<String>> {
    let Some(jwt) = Some(setting.text()?).filter(|jwt| !jwt.is_empty()) else { return Ok(None) };
    let credential =
        Credential::verify(&jwt, &Applicant::default()).map_err(|why| setting.error(why))?;
    if !credential.may_be_bearer() {
        return Err(setting.error("expected a bearer token"));
    }
    Ok(Some(jwt))
}
