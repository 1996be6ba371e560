//! The keys `authorization`, `accounts` and `system_account`. Upstream: `opts.go`.

use std::collections::BTreeSet;
use std::time::Duration;

use jetwake::options::AccountOptions;
use jetwake::subject::is_valid_filter;
use jetwake_router::{Permissions, Role, Rules};

use super::account::{account_jetstream, client_limits};
use super::tls::{refuse_if_on, timeout};
use super::values::{Block, Setting};
use super::{callout, operator, sharing};
use crate::config::access::ConnectionType;
use crate::config::account::Account;
use crate::config::{ACCOUNT_NAME, Config, Credentials, GLOBAL, Login};
use crate::error::ServeError;

type Result<T> = std::result::Result<T, ServeError>;

const DEFAULT_PERMISSIONS: &str = "default_permissions default_permission permissions";
const CONNECTION_TYPES: &str = "allowed_connection_types connection_types clients";
pub(super) const NO_PROXIES: &str = "admit only the proxy with tls.pinned_certs instead";
const RESPONSE_TIME: Duration = Duration::from_mins(2);

pub(super) fn read(top: &mut Block<'_>, config: &mut Config) -> Result<()> {
    let authorization = top.take("authorization")?;
    if let Some(setting) = &authorization {
        let mut block = setting.block()?;
        let auth_timeout = block.get("timeout", timeout)?.flatten();
        config.limits.auth_timeout = auth_timeout.unwrap_or(config.limits.auth_timeout);
        config.has_auth_timeout |= auth_timeout.is_some();
        callout::read(&mut block, config)?;
        let token = block.get("token", Setting::text)?.map(Credentials::Token);
        let single: Vec<_> = token.into_iter().chain(credentials(setting, &mut block)?).collect();
        let permissions = block.get(DEFAULT_PERMISSIONS, permissions)?.unwrap_or_default();
        let login = |credentials: Credentials| Login {
            permissions: permissions.clone(),
            ..credentials.into()
        };
        for credentials in single {
            if is_no_login(setting, &credentials) {
                continue;
            }
            setting.note(&mut config.places, config.logins.len());
            config.logins.push(login(credentials));
        }
        let listed = users(&mut block, Role::Application, &permissions, config)?;
        config.logins.extend(listed);
        refuse_if_on(&mut block, "proxy_required", NO_PROXIES)?;
        block.finish();
    }
    sharing::mappings(GLOBAL, top, config)?;
    if operator::read(top, config)? {
        return Ok(());
    }
    let system = top.take("system_account system")?;
    let system_name = system.as_ref().map_or(Ok("$SYS".into()), Setting::text)?;
    let (mut has_system, mut names) = (false, BTreeSet::new());
    let accounts = top.take("accounts")?;
    if let Some(text) = accounts.as_ref().filter(|it| it.text().is_ok()) {
        return Err(text.error("expected a block in braces, or a list"));
    }
    // A list has only names, and so accounts without users.
    let listed = accounts.iter().filter(|it| !it.is_block()).flat_map(Setting::items);
    let listed = listed.map(|it| it.text()).collect::<Result<Vec<_>>>()?;
    names.extend(listed.iter().map(String::as_str));
    has_system |= listed.contains(&system_name);
    for name in &listed {
        config.subjects.entry(name.clone()).or_default();
    }
    let accounts = accounts.filter(Setting::is_block).map(|it| it.block()).transpose()?;
    for (name, setting) in accounts.iter().flat_map(Block::rest) {
        if !names.insert(name) {
            return Err(setting.error("found a second time"));
        }
        has_system |= name == system_name;
        let role = if name == system_name { Role::System } else { Role::Application };
        account(name, role, &setting, config)?;
    }
    if let Some(system) = system.filter(|_| !has_system && system_name != "$SYS") {
        return Err(system.error("there is no such account"));
    }
    config.system_account = has_system.then(|| system_name.clone());
    config.global_needs_stream = names.len() > usize::from(has_system) && !names.contains(GLOBAL);
    config.open_application_account =
        names.len() == usize::from(has_system) && authorization.is_none();
    top.set("no_auth_user", &mut config.no_auth_user, |it| {
        it.note(&mut config.places, "no_auth_user").text()
    })
}

fn account(name: &str, role: Role, setting: &Setting<'_>, config: &mut Config) -> Result<()> {
    let mut block = setting.block()?;
    if let Some(nkey) = block.take("nkey")? {
        operator::account_key(&nkey)?;
        // It identifies the account only to imports and auth callout.
        nkey.ignore();
    }
    if let Some(limits) = block.get("limits", client_limits)? {
        config.client_limits.insert(name.into(), limits);
    }
    sharing::exports_and_imports(name, &mut block, config)?;
    sharing::mappings(name, &mut block, config)?;
    let is_named = role == Role::Application && name != GLOBAL;
    match block.get("jetstream", account_jetstream)? {
        _ if name.is_empty() => return Err(setting.error(ACCOUNT_NAME)),
        Some(Some(_)) if role == Role::System => {
            return Err(setting.error("the system account cannot have JetStream"));
        }
        Some(limits) if name == GLOBAL && limits != Some(Account::default()) => {
            return Err(setting.error("the global account has JetStream, with the server's limits"));
        }
        Some(Some(_)) if is_named && !AccountOptions::is_valid_name(name) => {
            return Err(setting.error(ACCOUNT_NAME));
        }
        Some(Some(limits)) if is_named => _ = config.accounts.insert(name.into(), limits),
        _ => {}
    }
    let permissions = block.get(DEFAULT_PERMISSIONS, permissions)?.unwrap_or_default();
    let account = if name == GLOBAL { "" } else { name };
    let logins = users(&mut block, role, &permissions, config)?.into_iter();
    config.logins.extend(logins.map(|login| Login { account: account.into(), ..login }));
    block.finish();
    Ok(())
}

/// Whether credentials are empty, and nats-server's defaults make that no error.
pub(super) fn is_no_login(setting: &Setting<'_>, credentials: &Credentials) -> bool {
    let is_none = setting.reading.nats_defaults && credentials.is_empty();
    if is_none {
        setting.warn("found an empty token or user, which configures no login");
    }
    is_none
}

/// A user with a password, if the block has one.
pub(super) fn credentials(
    setting: &Setting<'_>,
    block: &mut Block<'_>,
) -> Result<Option<Credentials>> {
    match (block.get("user username", Setting::text)?, block.get("password pass", Setting::text)?) {
        (Some(user), password) => {
            Ok(Some(Credentials::Password { user, password: password.unwrap_or_default() }))
        }
        (None, Some(_)) => {
            Err(block.lacks("user username", setting, "found a password without a user"))
        }
        (None, None) => Ok(None),
    }
}

fn users(
    block: &mut Block<'_>,
    role: Role,
    default: &Permissions,
    config: &mut Config,
) -> Result<Vec<Login>> {
    let read = |setting: &Setting<'_>| {
        let mut user = setting.block()?;
        let nkey = user.get("nkey", Setting::text)?.map(Credentials::Nkey);
        let credentials = nkey.xor(credentials(setting, &mut user)?);
        let own = user.get("permissions permission authorization", permissions)?;
        let allowed_connection_types = user.get(CONNECTION_TYPES, connection_types)?.flatten();
        refuse_if_on(&mut user, "proxy_required", NO_PROXIES)?;
        user.finish();
        let credentials =
            credentials.ok_or_else(|| setting.error("expected either a user or an nkey"))?;
        Ok(Login {
            role,
            allowed_connection_types,
            permissions: own.unwrap_or_else(|| default.clone()),
            ..credentials.into()
        })
    };
    let listed = block.take("users")?;
    if let Some(setting) = &listed {
        config.users_listed = Some(setting.error("found a list of users").to_string());
    }
    let users = listed.iter().flat_map(Setting::items).zip(config.logins.len()..);
    users.map(|(user, position)| read(user.note(&mut config.places, position))).collect()
}

/// The listed types that the server has. As in nats-server, an empty list allows all.
fn connection_types(setting: &Setting<'_>) -> Result<Option<Vec<ConnectionType>>> {
    let (items, mut types) = (setting.items(), Vec::new());
    for item in &items {
        match &*item.text()?.to_uppercase() {
            "STANDARD" => types.push(ConnectionType::Standard),
            "WEBSOCKET" => types.push(ConnectionType::WebSocket),
            "LEAFNODE" => types.push(ConnectionType::Leaf),
            "LEAFNODE_WS" => types.push(ConnectionType::WebSocketLeaf),
            "MQTT" | "MQTT_WS" | "IN_PROCESS" => {}
            _ => return Err(item.error("expected a type such as STANDARD or WEBSOCKET")),
        }
    }
    Ok((!items.is_empty()).then_some(types))
}

fn permissions(setting: &Setting<'_>) -> Result<Permissions> {
    let (mut block, mut permissions) = (setting.block()?, Permissions::default());
    block.set("publish pub import", &mut permissions.publish, |it| rules(it, false))?;
    block.set("subscribe sub export", &mut permissions.subscribe, |it| rules(it, true))?;
    block.set("allow_responses publish_allow_responses", &mut permissions.responses, responses)?;
    if permissions.responses.is_some() {
        permissions.publish.allow.get_or_insert_default();
    }
    block.finish();
    Ok(permissions)
}

fn responses(setting: &Setting<'_>) -> Result<Option<(u64, Duration)>> {
    if !setting.is_block() {
        return Ok(setting.boolean()?.then_some((1, RESPONSE_TIME)));
    }
    let mut block = setting.block()?;
    let most = block.get("max max_msgs max_messages max_responses", Setting::number::<u64>)?;
    let time = block.get("expires expiration ttl", timeout)?.flatten().unwrap_or(RESPONSE_TIME);
    block.finish();
    Ok(Some((most.map_or(1, |most| most.unwrap_or(u64::MAX).max(1)), time)))
}

fn rules(setting: &Setting<'_>, has_queues: bool) -> Result<Rules> {
    let rule = |item: &Setting<'_>| {
        let text = item.text()?;
        let parts: Vec<_> = text.split_whitespace().collect();
        let is_valid = (1..=1 + usize::from(has_queues)).contains(&parts.len())
            && parts.iter().all(|part| is_valid_filter(part.as_bytes()));
        if is_valid {
            Ok(parts.join(" "))
        } else {
            Err(item.error(format!("{text:?} is not a valid subject")))
        }
    };
    let list = |setting: &Setting<'_>| setting.items().iter().map(rule).collect::<Result<Vec<_>>>();
    let mut rules = Rules::default();
    if setting.is_block() {
        let mut block = setting.block()?;
        block.set("allow", &mut rules.allow, list)?;
        block.set("deny", &mut rules.deny, list)?;
        block.finish();
    } else {
        rules.allow = Some(list(setting)?);
    }
    Ok(rules)
}
