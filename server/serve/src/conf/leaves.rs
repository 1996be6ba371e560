//! The keys `leafnodes` and `default_js_domain`. Upstream: `parseLeafNodes` in `opts.go`.

use std::time::Duration;

use jetwake::subject::is_valid_filter;
use jetwake_auth::internals::AccountHashes;
use jetwake_nkeys::internals::{KeyKind, KeyPair};

use super::tls::{client_tls, hub_tls, refuse_if_on, timeout};
use super::users::{NO_PROXIES, credentials, is_no_login};
use super::values::{Block, Setting};
use super::{Result, address, path, port};
use crate::config::leaves::{
    DEFAULT_DOMAINS, LEAFNODES, LeafListener, RemoteSettings, Signer, remote_place,
};
use crate::config::{Config, Credentials, GLOBAL, Login, is_domain};
use crate::remotes::url::HubUrl;

/// The default time for a hub to accept a connection, and then to send its `INFO`.
const STEP_TIMEOUT: Duration = Duration::from_secs(2);
const ISOLATE: &str = "isolate_leafnode_interest isolate";
/// The first release of nats-server that tells its version.
const LEAST_MIN_VERSION: [u32; 3] = [2, 8, 0];

pub(super) fn read(top: &mut Block<'_>, config: &mut Config) -> Result<()> {
    if let Some(setting) = top.take(DEFAULT_DOMAINS)? {
        for (account, domain) in setting.note(&mut config.places, DEFAULT_DOMAINS).block()?.rest() {
            let name = Some(domain.text()?).filter(|name| is_domain(name));
            let name = name.ok_or_else(|| domain.error("expected one token of a subject"))?;
            config.leaves.default_domains.insert(account.into(), name);
        }
    }
    let Some(setting) = top.take("leafnodes leaf")? else { return Ok(()) };
    if setting.boolean().is_ok_and(|is_on| !is_on) {
        return Ok(());
    }
    let mut block = setting.note(&mut config.places, LEAFNODES).block()?;
    let own = &mut config.leaves;
    own.listener = listener(&mut block)?;
    let reconnect = block.get("reconnect reconnect_delay reconnect_interval", timeout)?;
    own.reconnect = reconnect.flatten().unwrap_or(own.reconnect);
    block.set(ISOLATE, &mut own.isolates, Setting::boolean)?;
    block.set("write_deadline", &mut own.write_deadline, timeout)?;
    block.set("ping_interval", &mut own.ping_interval, timeout)?;
    own.ping_max = block.get("ping_max", Setting::number)?.flatten().filter(|most| *most > 0);
    let dial_timeout = block.get("dial_timeout", timeout)?.flatten().unwrap_or(STEP_TIMEOUT);
    own.remotes.clear();
    for item in block.take("remotes")?.iter().flat_map(Setting::items) {
        item.note(&mut config.places, remote_place(own.remotes.len()));
        own.remotes.extend(item.reading.attempt(|| remote(&item, dial_timeout)).flatten());
    }
    block.ignore("compression write_timeout");
    block.finish();
    Ok(())
}

/// As in nats-server, a block without a port starts no listener.
fn listener(block: &mut Block<'_>) -> Result<Option<LeafListener>> {
    let mut own = LeafListener::default();
    let (host, number) = block.get("listen", address)?.unwrap_or_default();
    let number = block.get("port", port)?.flatten().or(number);
    own.host = block.get("host net", Setting::text)?.or(Some(host)).filter(|host| !host.is_empty());
    let advertise = block.get("advertise leafnode_advertise", Setting::text)?;
    own.advertise = advertise.filter(|address| !address.is_empty());
    block.set("no_advertise", &mut own.no_advertise, Setting::boolean)?;
    block.set("tls", &mut own.tls, |setting| client_tls(setting, None))?;
    block.set("min_version minimum_version", &mut own.min_version, min_version)?;
    block.get("authorization", |setting| authorization(setting, &mut own))?;
    Ok(number.map(|port| LeafListener { port, ..own }))
}

fn min_version(setting: &Setting<'_>) -> Result<[u32; 3]> {
    let text = setting.text()?;
    let release = text.trim_start_matches('v').split(['-', '+']).next().unwrap_or_default();
    let numbers: Option<Vec<u32>> = release.split('.').map(|number| number.parse().ok()).collect();
    let version = numbers.and_then(|numbers| numbers.try_into().ok());
    let version = version.filter(|version| *version >= LEAST_MIN_VERSION);
    version.ok_or_else(|| setting.error("expected a version such as \"2.10.0\", from 2.8.0 on"))
}

fn account(block: &mut Block<'_>) -> Result<String> {
    Ok(block.get("account", Setting::text)?.filter(|name| name != GLOBAL).unwrap_or_default())
}

fn authorization(setting: &Setting<'_>, own: &mut LeafListener) -> Result<()> {
    let mut block = setting.block()?;
    block.set("timeout", &mut own.auth_timeout, timeout)?;
    own.account = account(&mut block)?;
    let user = credentials(setting, &mut block)?.filter(|user| !is_no_login(setting, user));
    let key = block.get("nkey", Setting::text)?.map(Credentials::Nkey);
    own.logins
        .extend(user.or(key).map(|only| Login { account: own.account.clone(), ..only.into() }));
    let users = block.take("users")?.iter().flat_map(Setting::items).collect::<Vec<_>>();
    own.has_list = !users.is_empty();
    if own.has_list && !own.logins.is_empty() {
        return Err(setting.error("expected either a single login or a list of users"));
    }
    for item in users {
        let mut user = item.block()?;
        let credentials = credentials(&item, &mut user)?
            .ok_or_else(|| user.lacks("user username", &item, "expected a user"))?;
        own.logins.push(Login { account: account(&mut user)?, ..credentials.into() });
        refuse_if_on(&mut user, "proxy_required", NO_PROXIES)?;
        user.finish();
    }
    refuse_if_on(&mut block, "proxy_required", NO_PROXIES)?;
    block.finish();
    Ok(())
}

fn urls(setting: &Setting<'_>) -> Result<Vec<HubUrl>> {
    let parse = |item: &Setting<'_>| HubUrl::parse(&item.text()?).map_err(|why| item.error(why));
    let urls = setting.items().iter().map(parse).collect::<Result<Vec<_>>>()?;
    if urls.iter().any(|url| url.is_websocket != urls[0].is_websocket) {
        return Err(setting.error("expected WebSocket for all of them, or for none"));
    }
    Ok(urls)
}

fn signer(setting: &Setting<'_>, block: &mut Block<'_>) -> Result<Option<Signer>> {
    let seed = |key: &Setting<'_>| {
        let seed = key.text()?;
        let is_valid = KeyPair::from_seed(&seed).is_some_and(|key| key.kind() == KeyKind::User);
        is_valid
            .then_some(seed)
            .ok_or_else(|| key.error("expected a user's seed, which begins with SU"))
    };
    match (block.get("credentials creds", path)?, block.get("nkey seed", seed)?) {
        (Some(_), Some(_)) => Err(setting.error("expected either credentials or an nkey")),
        (file, seed) => Ok(file.map(Signer::Credentials).or(seed.map(Signer::Seed))),
    }
}

fn denied(setting: &Setting<'_>, account: &str) -> Result<Vec<String>> {
    let subject = |item: &Setting<'_>| {
        let names = AccountHashes { own: account, exporter: None };
        let text = names.expand(&item.text()?).map_err(|why| item.error(why))?;
        // A placeholder that stayed would deny nothing.
        match is_valid_filter(text.as_bytes())
            && !text.contains([' ', '\t'])
            && !text.contains("{{")
        {
            true => Ok(text),
            false => Err(item.error(format!("{text:?} is not a valid subject"))),
        }
    };
    setting.items().iter().map(subject).collect()
}

/// Returns `None` for a remote that is disabled.
fn remote(setting: &Setting<'_>, dial_timeout: Duration) -> Result<Option<RemoteSettings>> {
    let mut block = setting.block()?;
    let account = block.get("account local", Setting::text)?.filter(|name| !name.is_empty());
    let account = account.unwrap_or_else(|| GLOBAL.into());
    let mut flag = |names| block.get(names, Setting::boolean).map(Option::unwrap_or_default);
    let is_disabled = flag("disabled")?;
    let remote = RemoteSettings {
        is_hub: flag("hub")?,
        isolates: flag(ISOLATE)?,
        requests_isolation: flag("request_isolation")?,
        keeps_order: flag("no_randomize dont_randomize")?,
        ignores_discovered: flag("ignore_discovered_servers")?,
        urls: block.get("url urls", urls)?.unwrap_or_default(),
        signer: signer(setting, &mut block)?,
        tls: block.get("tls", hub_tls)?,
        deny_imports: block
            .get("deny_imports deny_import", |list| denied(list, &account))?
            .unwrap_or_default(),
        deny_exports: block
            .get("deny_exports deny_export", |list| denied(list, &account))?
            .unwrap_or_default(),
        dial_timeout: block.get("dial_timeout", timeout)?.flatten().unwrap_or(dial_timeout),
        first_info_timeout: block
            .get("first_info_timeout", timeout)?
            .flatten()
            .unwrap_or(STEP_TIMEOUT),
        account,
    };
    block.ignore("compression jetstream_cluster_migrate js_cluster_migrate");
    block.ignore("ws_compress ws_compression websocket_compress websocket_compression");
    block.ignore("ws_no_masking websocket_no_masking");
    block.finish();
    if remote.urls.is_empty() {
        return Err(setting.error("expected a url"));
    }
    Ok((!is_disabled).then_some(remote))
}
