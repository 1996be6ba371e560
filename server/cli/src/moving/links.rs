//! The mirrors and sources among the streams of one side.
//!
//! Streams that they link move together or not at all, because a stream that has moved ahead of its
//! readers cannot return without them.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result, bail, ensure};

use super::config::{TO, own};
use super::info::{Config, StreamInfo, field, origins, text};
use super::obstacles::check_config;
use super::side::Side;

#[derive(Default)]
pub(super) struct Links {
    /// The streams that the side still has in use, with their own configurations.
    staying: BTreeMap<String, Config>,
    /// Those of which it has only the retired copy.
    switched: BTreeSet<String>,
    /// For each stream, the staying ones that copy it.
    readers: BTreeMap<String, Vec<String>>,
}

/// The streams of its own domain that a stream copies.
fn local_origins(config: &Config) -> impl Iterator<Item = &str> {
    let local = origins(config).filter(|origin| field(origin, "external").is_null());
    local.map(|origin| text(origin, "name"))
}

impl Links {
    pub(super) async fn read(side: &Side) -> Result<Self> {
        Self::of(&side.streams().await?)
    }

    pub(super) fn of<'a>(streams: impl IntoIterator<Item = &'a StreamInfo>) -> Result<Self> {
        let mut links = Self::default();
        for stream in streams {
            let name = stream.name().to_owned();
            if stream.metadata(TO).is_some() && stream.is_sealed() {
                links.switched.insert(name);
                continue;
            }
            let config = own(stream).with_context(|| name.clone())?;
            for origin in local_origins(&config) {
                links.readers.entry(origin.to_owned()).or_default().push(name.clone());
            }
            links.staying.insert(name, config);
        }
        Ok(links)
    }

    /// The streams that still copy from a stream.
    pub(super) fn readers(&self, stream: &str) -> &[String] {
        self.readers.get(stream).map_or(&[], Vec::as_slice)
    }

    /// Checks the options of a stream, and of all that are linked to it.
    pub(super) fn check(&self, stream: &str) -> Result<()> {
        let (mut family, mut next) = (BTreeMap::new(), vec![stream]);
        while let Some(name) = next.pop() {
            let Some(config) = self.staying.get(name) else { continue };
            if family.insert(name, config).is_some() {
                continue;
            }
            match self.check_member(name, config) {
                checked if name == stream => checked?,
                checked => checked.with_context(|| format!("{name} is linked to it"))?,
            }
            next.extend(local_origins(config));
            next.extend(self.readers(name).iter().map(String::as_str));
        }
        check_order(family)
    }

    fn check_member(&self, name: &str, config: &Config) -> Result<()> {
        check_config(config)?;
        // What such a stream keeps for its readers is in consumers that cannot move.
        if text(config, "retention") != "limits"
            && let Some(reader) = self.readers(name).first()
        {
            bail!("it is a work queue or interest stream that {reader} copies");
        }
        for origin in local_origins(config) {
            let exists = self.staying.contains_key(origin) || self.switched.contains(origin);
            ensure!(exists, "it copies {origin}, which is missing");
        }
        Ok(())
    }
}

/// Checks that streams can move in an order in which each follows those that it copies.
fn check_order(mut waiting: BTreeMap<&str, &Config>) -> Result<()> {
    while !waiting.is_empty() {
        let before = waiting.clone();
        waiting.retain(|_, config| local_origins(config).any(|origin| before.contains_key(origin)));
        if waiting.len() == before.len() {
            let names = Vec::from_iter(waiting.into_keys()).join(", ");
            bail!("each of {names} would have to follow another of them");
        }
    }
    Ok(())
}
