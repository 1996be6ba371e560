//! The assignments of a cluster, as one server's meta group has them.

use std::collections::BTreeMap;
use std::path::Path;

use jetwake::wire::{
    ClientInfo, ConsumerAssignment, MetaOp, MetaSnapshot, PeerState, StreamAssignment,
};

use super::files::{limits, read};
use super::keys::StoreKeys;
use super::raft::{Entry, Log};
use crate::inventory::{Catalog, Definition, StreamEntry, key};
use crate::{At, Result};

pub(super) fn read_catalog(dir: &Path, keys: &StoreKeys) -> Result<Catalog> {
    let (log, mut catalog, limits) = (Log::open(dir, keys)?, Catalog::default(), limits());
    catalog.position = log.replay(|entry| {
        let entry = match entry {
            Entry::Normal(entry) => entry,
            Entry::Snapshot(data) => {
                catalog.streams.clear();
                for listed in MetaSnapshot::decode(data, &limits)?.streams {
                    let key = catalog.assign(listed.stream);
                    listed.consumers.into_iter().for_each(|it| catalog.assign_consumer(&key, it));
                }
                return Ok(());
            }
        };
        match MetaOp::decode(entry, &limits)? {
            MetaOp::UpdateStream(it)
                if !catalog.streams.contains_key(&key_of(&it.client, &it.config.name)) => {}
            MetaOp::AssignStream(it) | MetaOp::UpdateStream(it) => _ = catalog.assign(*it),
            MetaOp::RemoveStream(it) => {
                catalog.streams.remove(&key_of(&it.client, &it.config.name));
            }
            MetaOp::AssignConsumer(it) => {
                catalog.assign_consumer(&key_of(&it.client, &it.stream), *it);
            }
            MetaOp::RemoveConsumer(it) => {
                // A late removal may be for an earlier consumer of the same name.
                if let Some(stream) = catalog.streams.get_mut(&key_of(&it.client, &it.stream))
                    && stream.consumers.get(&it.name).is_some_and(|old| old.group == it.group.name)
                {
                    stream.consumers.remove(&it.name);
                }
            }
            _ => return Err("expected an entry of nats-server 2.10 to 2.15".into()),
        }
        Ok(())
    })?;
    let path = dir.join("peers.idx");
    let file = read(&path, 1 << 20)?.ok_or("the file is missing").at(&path)?;
    catalog.peers.extend(PeerState::decode(&file, &limits).at(&path)?.peers);
    catalog.peers.extend(catalog.streams.values().flat_map(|it| &it.definition.peers));
    Ok(catalog)
}

fn key_of(client: &Option<ClientInfo>, stream: &str) -> String {
    key(ClientInfo::account_of(client.as_ref()), stream)
}

impl Catalog {
    fn assign(&mut self, assignment: StreamAssignment) -> String {
        let StreamAssignment { client, created, config, group, unsupported, .. } = assignment;
        let (key, unsupported) = (key_of(&client, &config.name), unsupported.map(|it| it.reason));
        let definition =
            Definition { config, created, group: group.name, peers: group.peers, unsupported };
        let consumers = self.streams.remove(&key).map_or_else(BTreeMap::new, |old| old.consumers);
        let account = ClientInfo::account_of(client.as_ref()).into();
        self.streams.insert(key.clone(), StreamEntry { account, definition, consumers });
        key
    }

    fn assign_consumer(&mut self, stream: &str, assignment: ConsumerAssignment) {
        let ConsumerAssignment { name, created, config, group, unsupported, .. } = assignment;
        let unsupported = unsupported.map(|it| it.reason);
        let definition =
            Definition { config, created, group: group.name, peers: group.peers, unsupported };
        if let Some(stream) = self.streams.get_mut(stream) {
            stream.consumers.insert(name, definition);
        }
    }
}
