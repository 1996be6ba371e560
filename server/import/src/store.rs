//! The directory `jetstream` of a nats-server, which is only read.

mod blocks;
mod capacity;
pub(crate) mod consumer;
pub(crate) mod files;
mod gaps;
pub(crate) mod keys;
mod meta;
mod raft;
mod removals;
mod sources;
mod staged;
pub(crate) mod stream;
mod tail;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use jetwake::ids::PeerId;
use jetwake::internals::file_store::Checksum;
use jetwake::wire::RetentionPolicy;
use jetwake::wire::api_level::{API_LEVEL, REQUIRED_LEVEL};

use self::blocks::Blocks;
use self::files::{MAX_STATE, MetaFile, directories, name, read};
use self::keys::StoreKeys;
use self::stream::Messages;
use crate::inventory::{Catalog, Definition, Held, Inventory, StreamEntry, key};
use crate::run::Pace;
use crate::{At, ImportError, LOG, Result};

/// The space that jetwake takes beyond nats-server's size of a message, and for a stream or consumer.
const SPACE_PER_MESSAGE: u64 = 64;
const SPACE_PER_GROUP: u64 = 32 << 10;
/// The divisor of all that which gives the space for parity, and for logs that are not freed yet.
const SPACE_DIVISOR: u64 = 4;

/// The file store of a stopped nats-server.
#[derive(Debug)]
pub struct Store {
    pub(crate) root: PathBuf,
    /// The directory of each stream, by its key.
    streams: BTreeMap<String, PathBuf>,
    /// The directory of the Raft groups, if the server was in a cluster.
    pub(crate) groups: Option<PathBuf>,
    keys: StoreKeys,
}

/// The contents of a store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Summary {
    /// The streams that have files.
    pub streams: usize,
    /// Their consumers.
    pub consumers: usize,
    /// Their messages.
    pub messages: u64,
}

/// A store whose files have been checked.
#[derive(Default)]
pub(crate) struct Scan {
    pub(crate) inventory: Inventory,
    pub(crate) messages: BTreeMap<String, Messages>,
}

impl Store {
    /// Lists the store in a `store_dir`. Returns `None` if it has neither streams nor a cluster's state.
    ///
    /// # Errors
    /// A directory cannot be read.
    pub fn open(store_dir: &Path) -> Result<Option<Self>> {
        let root = store_dir.join("jetstream");
        let (mut streams, mut metas) = (BTreeMap::new(), Vec::new());
        for account in if root.is_dir() { directories(&root)? } else { Vec::new() } {
            for dir in directories(&account.join("streams"))? {
                streams.insert(key(&name(&account), &name(&dir)), dir);
            }
            // An earlier system account leaves its groups behind.
            if let Ok(found) = account.join("_js_/_meta_").metadata() {
                metas.push((found.modified().ok(), account.join("_js_")));
            }
        }
        let groups = metas.into_iter().max().map(|(_, dir)| dir);
        let store = Self { root, streams, groups, keys: StoreKeys::default() };
        Ok((store.groups.is_some() || !store.streams.is_empty()).then_some(store))
    }

    /// Sets the keys of an encrypted store.
    #[must_use]
    pub fn with_keys(self, keys: StoreKeys) -> Self {
        Self { keys, ..self }
    }

    /// Fails if the store is encrypted, and the keys open none of its streams and groups.
    pub(crate) fn check_keys(&self) -> Result<()> {
        let (meta, mut fault) = (self.groups.as_ref().map(|it| it.join("_meta_")), None);
        for dir in meta.iter().chain(self.streams.values()) {
            match self.keys.of_stream(dir) {
                Ok(Some(_)) => return Ok(()),
                Ok(None) => {}
                Err(why) => fault = fault.or(Some(why)),
            }
        }
        fault.map_or(Ok(()), Err)
    }

    /// Whether the server was in a cluster.
    pub const fn is_clustered(&self) -> bool {
        self.groups.is_some()
    }

    /// Takes a store with replicated streams for a cluster's, although it has lost its Raft groups.
    pub(crate) fn infer_cluster(&mut self) {
        let mut files =
            (self.streams.values()).filter_map(|dir| MetaFile::of_stream(dir, &self.keys).ok()?);
        if self.groups.is_none() && files.any(|it| it.config.num_replicas > 1) {
            self.groups = Some(self.root.join("$SYS/_js_"));
        }
    }

    /// The accounts that have streams, with `$G` for the global one.
    pub fn accounts(&self) -> BTreeSet<String> {
        match self
            .groups
            .as_ref()
            .and_then(|it| meta::read_catalog(&it.join("_meta_"), &self.keys).ok())
        {
            Some(catalog) => catalog.streams.into_values().map(|stream| stream.account).collect(),
            None => self.streams.keys().map(|key| account_of(key).into()).collect(),
        }
    }

    /// Reads all messages and consumer states, and verifies their checksums.
    ///
    /// # Errors
    /// Names the first file that cannot be read.
    pub fn check(&self) -> Result<Summary> {
        let (Scan { inventory, messages }, mut summary) =
            (self.scan(self.catalog("")?), Summary::default());
        for held in inventory.held.into_values() {
            summary.messages += held.replica?.messages;
            summary.consumers += held.consumers.len();
            summary.streams += 1;
            held.consumers.into_values().try_for_each(|it| it.map(drop))?;
        }
        messages.values().try_for_each(|it| it.each::<ImportError>(|_| Ok(())))?;
        Ok(summary)
    }

    /// For each stream and consumer, a number that changes when nats-server uses it, but not when
    /// its files are copied.
    pub(crate) fn fingerprints(&self) -> Result<BTreeMap<String, u64>> {
        let (checksum, mut all) = (Checksum::keyed(""), BTreeMap::new());
        let mut add = |key: String, dir: &Path, state: &[u8]| {
            let config = read(&dir.join("meta.inf"), MAX_STATE)?.unwrap_or_default();
            all.insert(key, checksum.of(&[&config, state]));
            Ok::<_, ImportError>(())
        };
        // Every server of a cluster that has run again must notice, or it would call the next import done.
        if let Some(dir) = self.groups.as_ref().map(|groups| groups.join("_meta_")) {
            add(name(&dir), &dir, &read(&dir.join("tav.idx"), MAX_STATE)?.unwrap_or_default())?;
        }
        for (stream, dir) in &self.streams {
            let (block, _, end) = Blocks::of(dir, &self.keys)?.last_bytes()?;
            add(stream.clone(), dir, [block.to_le_bytes(), end].as_flattened())?;
            for dir in directories(&dir.join("obs"))? {
                let state = read(&dir.join("o.dat"), MAX_STATE)?.unwrap_or_default();
                add(format!("{stream}/{}", name(&dir)), &dir, &state)?;
            }
        }
        Ok(all)
    }

    /// The streams and consumers that the named server knows of.
    pub(crate) fn catalog(&self, server: &str) -> Result<Catalog> {
        let (catalog, faults) = self.readable_catalog(server);
        faults.into_iter().next().map_or(Ok(catalog), Err)
    }

    /// The readable part of that, and the faults of the rest.
    pub(crate) fn readable_catalog(&self, server: &str) -> (Catalog, Vec<ImportError>) {
        let (mut catalog, mut faults) = (Catalog::default(), Vec::new());
        if let Some(groups) = &self.groups {
            let read = meta::read_catalog(&groups.join("_meta_"), &self.keys);
            return (read.map_err(|why| faults.push(why)).unwrap_or_default(), faults);
        }
        for (key, dir) in &self.streams {
            match self.list(key, dir, PeerId::from_name(server), &mut faults) {
                Ok(stream) => catalog.streams.extend(stream.map(|stream| (key.clone(), stream))),
                Err(why) => faults.push(why),
            }
        }
        (catalog, faults)
    }

    /// Another server's catalog, without the streams whose files here belong to a deleted namesake.
    pub(crate) fn borrow(&self, mut catalog: Catalog) -> Catalog {
        catalog.streams.retain(|key, StreamEntry { definition, .. }| {
            let created = || {
                let dir = self.streams.get(key)?;
                MetaFile::of_stream(dir, &self.keys).ok()??.created.unix_nanos()
            };
            definition.peers.len() == 1
                || self.groups.as_ref().is_some_and(|it| it.join(&definition.group).is_dir())
                || created() >= definition.created.unix_nanos()
        });
        catalog
    }

    /// Reads the replicas of a catalog's streams. A replica's fault is kept, since another may be intact.
    pub(crate) fn scan(&self, catalog: Catalog) -> Scan {
        let group = |name: &str| Some(self.groups.as_ref()?.join(name)).filter(|it| it.is_dir());
        let (mut held, mut messages, mut pace) = (BTreeMap::new(), BTreeMap::new(), Pace::new());
        for (done, (key, dir)) in self.streams.iter().enumerate() {
            if pace.is_due() {
                tracing::info!(target: LOG, "checked {done} of {} streams", self.streams.len());
            }
            let Some(StreamEntry { definition, consumers, .. }) = catalog.streams.get(key) else {
                // A meta group that cannot be read says nothing about a stream. A single server has no
                // other record of one than its files.
                if !catalog.peers.is_empty() {
                    tracing::warn!(target: LOG, "skipping {dir:?}: nats-server has no such stream");
                }
                continue;
            };
            let replicas = consumers.iter().map(|(name, it)| {
                let (dir, group) = (dir.join("obs").join(name), group(&it.group));
                let (group, retention) = (group.as_deref(), definition.config.retention);
                (
                    name.clone(),
                    consumer::read_replica(&dir, &it.config, group, &self.keys, retention),
                )
            });
            let found = Messages::scan(
                dir,
                &definition.config,
                group(&definition.group).as_deref(),
                &self.keys,
            );
            // Only a cluster has a record of the consumers in memory.
            let found = found.and_then(|it| match definition.config.retention {
                RetentionPolicy::Interest if !self.is_clustered() => {
                    it.find_unclaimed(consumers.values().map(|it| &it.config))
                }
                _ => Ok(it),
            });
            let replica = found.as_ref().map(Messages::replica).map_err(Clone::clone);
            held.insert(key.clone(), Held { replica, consumers: replicas.collect() });
            messages.extend(found.map(|found| (key.clone(), found)));
        }
        Scan { inventory: Inventory { catalog, held, fault: None }, messages }
    }

    /// A stream of a single server, with its readable consumers.
    fn list(
        &self,
        key: &str,
        dir: &Path,
        server: PeerId,
        faults: &mut Vec<ImportError>,
    ) -> Result<Option<StreamEntry>> {
        let file = MetaFile::of_stream(dir, &self.keys)?;
        // A kill has interrupted its creation.
        if file.is_none() && Blocks::of(dir, &self.keys)?.end()?.checksum == 0 {
            return Ok(None);
        }
        let mut file = file.ok_or("meta.inf is missing").at(dir)?;
        file.config.num_replicas = 1;
        let mut consumers = BTreeMap::new();
        for own in directories(&dir.join("obs"))? {
            match MetaFile::of_consumer(&own, &name(dir), &self.keys) {
                Ok(Some(mut file)) => {
                    file.config.num_replicas = file.config.num_replicas.min(1);
                    consumers.insert(name(&own), file.define(server, |it| &it.metadata));
                }
                Ok(None) if !own.join("o.dat").exists() => {}
                Ok(None) => faults.push(ImportError::at(&own, "meta.inf is missing")),
                Err(why) => faults.push(why),
            }
        }
        let (account, definition) =
            (account_of(key).into(), file.define(server, |it| &it.metadata));
        Ok(Some(StreamEntry { account, definition, consumers }))
    }
}

impl Scan {
    /// The bytes of this server's messages, at most.
    pub(crate) fn contents(&self) -> u64 {
        self.messages.values().map(|it| it.bytes).sum()
    }

    /// The bytes that the import of this server's replicas takes on its disk, at most.
    pub(crate) fn space(&self) -> u64 {
        let held = self.inventory.held.values();
        let states = held.clone().flat_map(|it| it.consumers.values().flatten());
        let pending: usize =
            states.clone().flat_map(|it| &it.state).map(|it| it.pending.len()).sum();
        let messages: u64 = self.messages.values().map(Messages::count).sum();
        let contents = self.contents() + (messages + pending as u64) * SPACE_PER_MESSAGE;
        contents
            + contents / SPACE_DIVISOR
            + (held.count() + states.count()) as u64 * SPACE_PER_GROUP
    }
}

fn account_of(key: &str) -> &str {
    key.rsplit_once('/').map_or(key, |(account, _)| account)
}

impl<C> MetaFile<C> {
    fn define(self, peer: PeerId, metadata: fn(&C) -> &BTreeMap<String, String>) -> Definition<C> {
        let Self { config, created } = self;
        let level = metadata(&config).get(REQUIRED_LEVEL);
        let level = level.filter(|it| !it.parse().is_ok_and(|level: u32| level <= API_LEVEL));
        let unsupported = level.map(|it| format!("needs API level {it}, above {API_LEVEL}"));
        Definition { config, created, group: String::new(), peers: vec![peer], unsupported }
    }
}
