//! The key `websocket`. Upstream: `parseWebsocket` in `opts.go`.

use super::tls::{client_tls, texts, timeout};
use super::users::{credentials, is_no_login};
use super::values::{Block, Setting};
use super::{Result, address, port};
use crate::config::websocket::WebSocket;
use crate::config::{Config, Credentials};

const ORIGINS: &str = "allowed_origins allowed_origin allow_origins allow_origin origins origin";

pub(super) fn read(top: &mut Block<'_>, config: &mut Config) -> Result<()> {
    let Some(setting) = top.take("websocket ws")? else { return Ok(()) };
    let mut block = setting.note(&mut config.places, "websocket").block()?;
    let mut own = WebSocket::default();
    let (host, number) = block.get("listen", address)?.unwrap_or_default();
    let number = block.get("port", port)?.flatten().or(number);
    own.host = block.get("host net", Setting::text)?.or(Some(host)).filter(|it| !it.is_empty());
    let names = [
        ("advertise", &mut own.advertise),
        ("no_auth_user", &mut own.no_auth_user),
        ("user_cookie", &mut own.user_cookie),
        ("pass_cookie", &mut own.pass_cookie),
        ("token_cookie", &mut own.token_cookie),
        ("jwt_cookie", &mut own.jwt_cookie),
    ];
    for (name, target) in names {
        *target = block.get(name, Setting::text)?.filter(|it| !it.is_empty());
    }
    own.handshake_timeout =
        block.get("handshake_timeout", timeout)?.flatten().unwrap_or(own.handshake_timeout);
    block.set("ping_interval", &mut own.ping_interval, timeout)?;
    block.set("tls", &mut own.tls, |it| client_tls(it, Some(own.handshake_timeout)))?;
    block.set("same_origin", &mut own.same_origin, Setting::boolean)?;
    block.set(ORIGINS, &mut own.allowed_origins, texts)?;
    block.get("authorization authentication", |it| authorization(it, &mut own))?;
    for (name, value) in block.get("headers", Setting::block)?.iter().flat_map(Block::rest) {
        if own.headers.insert(name.into(), value.text()?).is_some() {
            return Err(value.error("found a second time"));
        }
    }
    block.ignore("compression compress");
    if own.jwt_cookie.is_some() && config.operator.is_none() {
        return Err(setting.error("jwt_cookie: expected an operator too"));
    }
    let is_plain = block.get("no_tls", Setting::boolean)?.unwrap_or(false);
    block.finish();
    if number.is_some() && own.tls.is_none() && !is_plain {
        return Err(setting.error("expected a tls block, or no_tls: true"));
    }
    // As in nats-server, a block without a port starts no listener.
    config.websocket = number.map(|port| WebSocket { port, ..own });
    Ok(())
}

fn authorization(setting: &Setting<'_>, own: &mut WebSocket) -> Result<()> {
    let mut block = setting.block()?;
    block.set("timeout", &mut own.auth_timeout, timeout)?;
    let token = block.get("token", Setting::text)?.map(Credentials::Token);
    let is_login = |it: &Credentials| !is_no_login(setting, it);
    own.credentials =
        match (token.filter(is_login), credentials(setting, &mut block)?.filter(is_login)) {
            (Some(_), Some(_)) => return Err(setting.error("expected either a user or a token")),
            (token, user) => token.or(user),
        };
    block.finish();
    Ok(())
}
