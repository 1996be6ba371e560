//! The keys `authorization`, `accounts` and `system_account`. Upstream: `opts.go`.

use std::time::Duration;

use jetwake::subject::is_valid_filter;
use jetwake_router::{Permissions, Role, Rules};

use super::values::{Block, Setting};
use crate::config::{Config, Credentials, Login};
use crate::error::ServeError;

type Result<T> = std::result::Result<T, ServeError>;

const DEFAULT_PERMISSIONS: &str = "default_permissions default_permission permissions";
const RESPONSE_TIME: Duration = Duration::from_mins(2);

pub(super) fn read(top: &mut Block<'_>, config: &mut Config) -> Result<()> {
    let authorization = top.take("authorization")?;
    if let Some(setting) = &authorization {
        let mut block = setting.block()?;
        block.set("timeout", &mut config.limits.auth_timeout, Setting::duration)?;
        let token = block.get("token", Setting::text)?.map(Credentials::Token);
        let single: Vec<_> = token.into_iter().chain(credentials(setting, &mut block)?).collect();
        let permissions = block.get(DEFAULT_PERMISSIONS, permissions)?.unwrap_or_default();
        let login = |credentials: Credentials| Login {
            permissions: permissions.clone(),
            ..credentials.into()
        };
        config.logins.extend(single.into_iter().map(login));
        config.logins.extend(users(&mut block, Role::Application, &permissions)?);
        block.finish()?;
    }
    let system = top.take("system_account system")?;
    let system_name = system.as_ref().map_or(Ok("$SYS".into()), Setting::text)?;
    let (mut has_system, mut applications) = (false, usize::from(!config.logins.is_empty()));
    let accounts = top.get("accounts", Setting::block)?;
    for (name, setting) in accounts.iter().flat_map(Block::rest) {
        let role = if name == system_name { Role::System } else { Role::Application };
        has_system |= role == Role::System;
        applications += usize::from(role == Role::Application);
        if applications > 1 {
            return Err(setting.error(
                "`jetwake serve` has one account beside the system account, and the users of \
                 authorization count as one; for more, run nats-server and connect jetwake as its leaf",
            ));
        }
        let mut block = setting.block()?;
        let has_jetstream = block.get("jetstream", account_jetstream)?.unwrap_or(false);
        let permissions = block.get(DEFAULT_PERMISSIONS, permissions)?.unwrap_or_default();
        for mut login in users(&mut block, role, &permissions)? {
            if role == Role::Application && !has_jetstream {
                login.permissions.publish.deny.push("$JS.>".into());
            }
            config.logins.push(login);
        }
        block.finish()?;
    }
    if let Some(system) = system.filter(|_| !has_system) {
        return Err(system.error("there is no such account"));
    }
    config.open_application_account = applications == 0 && authorization.is_none();
    top.set("no_auth_user", &mut config.no_auth_user, Setting::text)
}

fn account_jetstream(setting: &Setting<'_>) -> Result<bool> {
    if setting.is_block() {
        return Err(setting.error("accounts have no limits of their own: write `enabled`, and limit the server's jetstream"));
    }
    setting.boolean()
}

/// A user with a password, if the block has one.
fn credentials(setting: &Setting<'_>, block: &mut Block<'_>) -> Result<Option<Credentials>> {
    match (block.get("user username", Setting::text)?, block.get("password pass", Setting::text)?) {
        (Some(user), password) => {
            Ok(Some(Credentials::Password { user, password: password.unwrap_or_default() }))
        }
        (None, Some(_)) => Err(setting.error("found a password without a user")),
        (None, None) => Ok(None),
    }
}

fn users(block: &mut Block<'_>, role: Role, default: &Permissions) -> Result<Vec<Login>> {
    let read = |setting: &Setting<'_>| {
        let mut user = setting.block()?;
        let nkey = user.get("nkey", Setting::text)?.map(Credentials::Nkey);
        let credentials = nkey.xor(credentials(setting, &mut user)?);
        let own = user.get("permissions permission authorization", permissions)?;
        user.finish()?;
        let credentials =
            credentials.ok_or_else(|| setting.error("expected either a user or an nkey"))?;
        Ok(Login { credentials, role, permissions: own.unwrap_or_else(|| default.clone()) })
    };
    block.take("users")?.iter().flat_map(Setting::items).map(|user| read(&user)).collect()
}

fn permissions(setting: &Setting<'_>) -> Result<Permissions> {
    let (mut block, mut permissions) = (setting.block()?, Permissions::default());
    block.set("publish pub import", &mut permissions.publish, |it| rules(it, false))?;
    block.set("subscribe sub export", &mut permissions.subscribe, |it| rules(it, true))?;
    block.set("allow_responses publish_allow_responses", &mut permissions.responses, responses)?;
    if permissions.responses.is_some() {
        permissions.publish.allow.get_or_insert_default();
    }
    block.finish().map(|()| permissions)
}

fn responses(setting: &Setting<'_>) -> Result<Option<(u64, Duration)>> {
    if !setting.is_block() {
        return Ok(setting.boolean()?.then_some((1, RESPONSE_TIME)));
    }
    let mut block = setting.block()?;
    let most = block.get("max max_msgs max_messages max_responses", Setting::number::<u64>)?;
    let time = block.get("expires expiration ttl", Setting::duration)?.unwrap_or(RESPONSE_TIME);
    block.finish().map(|()| Some((most.map_or(1, |most| most.unwrap_or(u64::MAX).max(1)), time)))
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
        block.finish()?;
    } else {
        rules.allow = Some(list(setting)?);
    }
    Ok(rules)
}
