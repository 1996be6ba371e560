//! The keys `exports`, `imports` and `mappings` of an account. Upstream: `opts.go`.

use jetwake_auth::internals::AccountHashes;
use jetwake_router::{Destination, Export, Import, Mapping, ResponseType, SharingKind};

use super::Result;
use super::tls::timeout;
use super::values::{Block, Setting};
use crate::config::Config;
use crate::config::sharing::place;

const ONLY_SERVICES: &str = "only a service has this key";
const ONLY_STREAMS: &str = "only a stream has this key";

/// Reads a subject, which may name the hashes of accounts.
fn read_subject(setting: &Setting<'_>, names: AccountHashes<'_>) -> Result<String> {
    names.expand(&setting.text()?).map_err(|why| setting.error(why))
}

/// Reads the exports and imports in the block of an account.
pub(super) fn exports_and_imports(
    name: &str,
    block: &mut Block<'_>,
    config: &mut Config,
) -> Result<()> {
    let names = AccountHashes { own: name, exporter: None };
    let subjects = config.subjects.entry(name.into()).or_default();
    for item in block.take("exports")?.iter().flat_map(Setting::items) {
        item.note(&mut config.places, place(name, "exports", subjects.exports.len()));
        subjects.exports.extend(item.reading.attempt(|| export(&item, names)));
    }
    for item in block.take("imports")?.iter().flat_map(Setting::items) {
        item.note(&mut config.places, place(name, "imports", subjects.imports.len()));
        subjects.imports.extend(item.reading.attempt(|| import(&item, names)));
    }
    Ok(())
}

/// Reads the mappings in the block of an account, or at the top for the global one.
pub(super) fn mappings(name: &str, block: &mut Block<'_>, config: &mut Config) -> Result<()> {
    let Some(block) = block.get("mappings maps", Setting::block)? else { return Ok(()) };
    let names = AccountHashes { own: name, exporter: None };
    let mappings = &mut config.subjects.entry(name.into()).or_default().mappings;
    for (source, setting) in block.rest() {
        setting.note(&mut config.places, place(name, "mappings", mappings.len()));
        mappings.extend(setting.reading.attempt(|| mapping(source, &setting, names)));
    }
    Ok(())
}

/// The one of the keys `stream` and `service` that a block has.
fn kind<'a>(setting: &Setting<'_>, block: &mut Block<'a>) -> Result<(SharingKind, Setting<'a>)> {
    match (block.take("stream")?, block.take("service")?) {
        (Some(stream), None) => Ok((SharingKind::Stream, stream)),
        (None, Some(service)) => Ok((SharingKind::Service, service)),
        _ => Err(block.lacks("stream service", setting, "expected either a stream or a service")),
    }
}

/// Takes a key that only one kind has.
fn take_if<'a>(
    block: &mut Block<'a>,
    names: &str,
    applies: bool,
    why: &str,
) -> Result<Option<Setting<'a>>> {
    match block.take(names)? {
        Some(setting) if !applies => Err(setting.error(why)),
        found => Ok(found),
    }
}

fn export(setting: &Setting<'_>, names: AccountHashes<'_>) -> Result<Export> {
    let mut block = setting.block()?;
    let (kind, subject) = kind(setting, &mut block)?;
    let mut export = Export::new(kind, read_subject(&subject, names)?);
    if let Some(list) = block.take("accounts")? {
        let accounts = list.items().iter().map(Setting::text).collect::<Result<Vec<_>>>()?;
        if accounts.is_empty() {
            list.warn("found an empty list, so every account may import this");
        }
        export.accounts = Some(accounts).filter(|accounts| !accounts.is_empty());
    }
    if let Some(position) = block.take("account_token_position")? {
        let number =
            position.number()?.ok_or_else(|| position.error("expected a position from 1"))?;
        export.account_token_position = Some(number).filter(|number| *number > 0);
    }
    let mut of_service =
        |names| take_if(&mut block, names, kind == SharingKind::Service, ONLY_SERVICES);
    if let Some(setting) = of_service("response_type response")? {
        export.response_type = match &*setting.text()?.to_lowercase() {
            "single" | "singleton" => ResponseType::Single,
            "stream" | "chunk" | "chunked" => ResponseType::Stream,
            _ => return Err(setting.error("expected singleton, stream or chunked")),
        };
    }
    if let Some(setting) =
        of_service("response_threshold threshold response_max_time response_time")?
    {
        export.response_threshold = timeout(&setting)?.unwrap_or(export.response_threshold);
    }
    if let Some(setting) = of_service("allow_trace")? {
        export.allow_trace = setting.boolean()?;
    }
    if let Some(setting) = of_service("latency")? {
        return Err(
            setting.error("jetwake sends no reports of a service's latency: remove this key")
        );
    }
    block.finish();
    Ok(export)
}

fn import(setting: &Setting<'_>, names: AccountHashes<'_>) -> Result<Import> {
    let mut block = setting.block()?;
    let (kind, origin) = kind(setting, &mut block)?;
    let mut inner = origin.block()?;
    let (Some(account), Some(subject)) = (inner.take("account")?, inner.take("subject")?) else {
        return Err(inner.lacks("account subject", &origin, "expected an account and a subject"));
    };
    inner.finish();
    let account = account.text()?;
    let names = AccountHashes { exporter: Some(&account), ..names };
    let mut import = Import::new(kind, &account, read_subject(&subject, names)?);
    let mut text = |key| block.take(key)?.map(|setting| read_subject(&setting, names)).transpose();
    let (to, prefix) = (text("to")?, text("prefix")?);
    // As in nats-server, a service ignores a prefix.
    import.to = match prefix.filter(|prefix| !prefix.is_empty() && kind == SharingKind::Stream) {
        None => to.filter(|to| !to.is_empty()),
        Some(_) if to.is_some() => return Err(setting.error("expected either a prefix or `to`")),
        Some(prefix) if prefix.split('.').any(|token| token == "*" || token == ">") => {
            return Err(setting.error("expected a prefix without wildcards"));
        }
        Some(prefix) => {
            Some(format!("{}.{}", prefix.strip_suffix('.').unwrap_or(&prefix), import.subject))
        }
    };
    block.set("share", &mut import.share, Setting::boolean)?;
    if let Some(setting) =
        take_if(&mut block, "allow_trace", kind == SharingKind::Stream, ONLY_STREAMS)?
    {
        import.allow_trace = setting.boolean()?;
    }
    block.finish();
    Ok(import)
}

fn mapping(source: &str, setting: &Setting<'_>, names: AccountHashes<'_>) -> Result<Mapping> {
    let mut mapping = Mapping::default();
    mapping.source = names.expand(source).map_err(|why| setting.error(why))?;
    if setting.text().is_ok() {
        mapping.destinations.push(Destination::new(read_subject(setting, names)?));
        return Ok(mapping);
    }
    for item in setting.items() {
        let mut block = item.block()?;
        let (Some(subject), Some(weight)) =
            (block.take("destination dest")?, block.take("weight")?)
        else {
            let why = "expected a destination and a weight";
            return Err(block.lacks("destination dest weight", &item, why));
        };
        let mut destination = Destination::new(read_subject(&subject, names)?);
        let percent =
            weight.text()?.trim_end_matches('%').parse().ok().filter(|percent| *percent <= 100);
        destination.weight = percent.ok_or_else(|| weight.error("expected 0 to 100 percent"))?;
        destination.cluster = block.get("cluster", Setting::text)?;
        block.finish();
        mapping.destinations.push(destination);
    }
    Ok(mapping)
}
