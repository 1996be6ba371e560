//! Chooses the replica of each stream and consumer. The same inventories give the same plan.
//!
//! The most advanced meta log says what exists, so a server that missed a deletion brings nothing back.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use jetwake::ids::{PeerId, Sequence};
use jetwake::wire::{ConsumerConfig, ConsumerState, RetentionPolicy, StorageType, StreamConfig};

use crate::inventory::{Catalog, Definition, Inventory, Replica, StreamEntry, key};
use crate::positions::Doubt;
use crate::{ImportError, LOG, Result};

/// The inventories by the names of their servers.
pub(crate) type Inventories<'a> = BTreeMap<&'a str, &'a Inventory>;

/// The import of one stream.
pub(crate) struct Job<'a> {
    pub(crate) key: &'a str,
    pub(crate) stream: &'a StreamEntry,
    /// The server that performs it.
    pub(crate) server: &'a str,
    /// The stream's servers, except retired ones.
    pub(crate) peers: Vec<PeerId>,
    pub(crate) messages: u64,
    pub(crate) doubts: &'a [Doubt],
    pub(crate) consumers: Vec<Chosen<'a>>,
    /// The messages of a work queue that its consumers have acknowledged.
    pub(crate) finished: BTreeSet<Sequence>,
    /// The streams that must exist first, because they keep this one from removing messages.
    pub(crate) after: Vec<&'a str>,
}

pub(crate) struct Chosen<'a> {
    pub(crate) name: &'a str,
    pub(crate) definition: &'a Definition<ConsumerConfig>,
    pub(crate) state: Option<&'a ConsumerState>,
    /// Whether its stream removes the messages that it skips.
    pub(crate) has_interest: bool,
    /// Whether no server has a replica of it.
    pub(crate) is_lost: bool,
}

/// The most advanced catalog, and its server.
pub(crate) fn newest<'a>(all: &Inventories<'a>) -> Option<(&'a str, &'a Catalog)> {
    let intact = all.iter().filter(|(_, it)| it.fault.is_none());
    intact.map(|(server, it)| (*server, &it.catalog)).max_by_key(|(_, it)| it.position)
}

/// Returns the jobs in the order in which they start, or all streams that cannot be imported.
pub(crate) fn plan<'a>(all: &Inventories<'a>, retired: &BTreeSet<PeerId>) -> Result<Vec<Job<'a>>> {
    let (jobs, faults) = plan_each(all, retired);
    if faults.is_empty() { Ok(jobs) } else { Err(ImportError(faults.join("\n"))) }
}

/// Like [`plan`], with the jobs of the other streams.
pub(crate) fn plan_each<'a>(
    all: &Inventories<'a>,
    retired: &BTreeSet<PeerId>,
) -> (Vec<Job<'a>>, Vec<String>) {
    let (mut jobs, mut faults) = (Vec::new(), Vec::new());
    let Some((server, catalog)) = newest(all) else { return (jobs, faults) };
    for (key, stream) in &catalog.streams {
        let peers =
            stream.definition.peers.iter().filter(|it| !retired.contains(it)).copied().collect();
        let (messages, doubts, consumers, after) = Default::default();
        let finished = BTreeSet::new();
        let job = Job { key, stream, server, peers, messages, doubts, consumers, finished, after };
        match job.choose(all, catalog) {
            Ok(job) => jobs.extend(job),
            Err(why) => faults.push(format!("stream {key:?}: {why}")),
        }
    }
    let removes = |job: &Job| job.stream.definition.config.retention != RetentionPolicy::Limits;
    jobs.sort_by_cached_key(|it| (Reverse(depth(catalog, it.stream)), Reverse(it.messages)));
    let mut copies = BTreeMap::<String, Vec<&str>>::new();
    for job in &mut jobs {
        job.after = copies.remove(job.key).filter(|_| removes(job)).unwrap_or_default();
        for origin in origins(job.stream) {
            copies.entry(origin).or_default().push(&job.stream.definition.config.name);
        }
    }
    (jobs, faults)
}

/// The keys of the streams in the same account that a stream copies.
fn origins(stream: &StreamEntry) -> impl Iterator<Item = String> {
    let config = &stream.definition.config;
    let local = config.mirror.iter().chain(&config.sources).filter(|it| it.external.is_none());
    local.map(|origin| key(&stream.account, &origin.name))
}

/// The length of the longest chain of a stream's origins. The limit ends a cycle.
fn depth(catalog: &Catalog, stream: &StreamEntry) -> usize {
    let first: BTreeSet<_> = origins(stream).collect();
    let levels = std::iter::successors(Some(first), |level| {
        Some(level.iter().filter_map(|it| catalog.streams.get(it)).flat_map(origins).collect())
    });
    levels.take(16).take_while(|level| !level.is_empty()).count()
}

impl<C> Definition<C> {
    /// Whether a server's files, which it has under `own`, are a replica of this.
    fn includes(&self, server: &str, own: &Self) -> bool {
        let is_same = own.group == self.group || own.created == self.created;
        is_same && self.peers.contains(&PeerId::from_name(server))
    }

    /// The best readable replica. The others must be too few to have committed anything alone.
    fn best<'a, R, K: Ord>(
        &self,
        replicas: impl Iterator<Item = Candidate<'a, R>>,
        rank: impl Fn(&R) -> K,
    ) -> Result<Option<(&'a str, &'a R)>, String> {
        if let Some(why) = &self.unsupported {
            return Err(why.escape_debug().to_string());
        }
        let (mut readable, mut faults) = (Vec::new(), Vec::new());
        for Candidate { server, group, replica } in replicas {
            match replica {
                Ok(replica) => readable.push((group == self.group, server, replica)),
                Err(why) => faults.push(format!("server {server:?}: {why}")),
            }
        }
        if !faults.is_empty() && readable.len() < self.peers.len().div_ceil(2) {
            return Err(faults.join("; "));
        }
        faults.iter().for_each(|why| tracing::warn!(target: LOG, "{why}: using another replica"));
        let best = readable.into_iter().max_by_key(|(is_current, _, it)| (*is_current, rank(it)));
        Ok(best.map(|(_, server, replica)| (server, replica)))
    }
}

struct Candidate<'a, R> {
    server: &'a str,
    /// The group that its log belongs to.
    group: &'a str,
    replica: &'a Result<R>,
}

/// The replica with the most advanced log, unless it has lost messages that another one has.
fn best_of_stream<'a>(
    key: &str,
    definition: &Definition<StreamConfig>,
    replicas: impl Iterator<Item = Candidate<'a, Replica>> + Clone,
) -> Result<Option<(&'a str, &'a Replica)>, String> {
    let current = replicas.clone().filter(|it| it.group == definition.group);
    let readable: Vec<_> =
        current.filter_map(|it| Some((it.server, it.replica.as_ref().ok()?))).collect();
    // The blocks of a replica without a log have only committed messages.
    let logless = readable.iter().filter(|(_, it)| it.log.term == 0);
    let committed = logless.map(|(_, it)| it.last).max().unwrap_or(0);
    let best = definition.best(replicas, |it| {
        let completeness = Reverse((it.unexplained.sequences, it.messages));
        (!it.is_behind, it.last >= committed, it.log.term, it.last, it.log.index, completeness)
    })?;
    let Some((server, chosen)) = best else { return Ok(None) };
    // Servers do not lose the same block, so a limit that has since been lifted caused such a gap.
    let is_shared = |gap: &RangeInclusive<u64>| {
        let gaps = readable.iter().filter_map(|(_, it)| it.unexplained.lost.as_ref());
        gaps.filter(|it| it.start() <= gap.end() && gap.start() <= it.end()).count() > 1
    };
    if let Some(gap) = chosen.unexplained.lost.as_ref().filter(|gap| !is_shared(gap))
        && let Some((other, _)) = readable.iter().find(|(_, it)| {
            it.unexplained.lost.is_none() && it.last >= *gap.end() && it.messages > chosen.messages
        })
    {
        return Err(format!(
            "server {server:?} has the most advanced replica, but lacks the messages {gap:?}, which \
             {other:?} may have: move the stream's directory away on the servers not to use"
        ));
    }
    let (found, all) = (readable.len(), definition.peers.len());
    if found < all.div_ceil(2) {
        tracing::warn!(target: LOG, "stream {key:?}: found {found} of {all} replicas, so acknowledged messages may be missing");
    }
    Ok(best)
}

impl<'a> Job<'a> {
    fn choose(mut self, all: &Inventories<'a>, catalog: &Catalog) -> Result<Option<Self>, String> {
        let Self { key, stream: StreamEntry { definition, consumers, .. }, .. } = self;
        let holders = all.iter().filter_map(|(server, it)| {
            let (own, held) = (it.catalog.streams.get(key)?, it.held.get(key)?);
            definition.includes(server, &own.definition).then_some((*server, own, held))
        });
        let replicas = holders.clone().map(|(server, own, held)| Candidate {
            server,
            group: &own.definition.group,
            replica: &held.replica,
        });
        match best_of_stream(key, definition, replicas)? {
            Some((_, replica)) if replica.is_behind => {
                return Err("every replica lacks messages that its Raft log covers".into());
            }
            Some((server, replica)) => {
                (self.server, self.messages, self.doubts) =
                    (server, replica.messages, &replica.doubts);
                // The first one leads, so the messages stay on their server.
                self.peers.sort_by_key(|peer| *peer != PeerId::from_name(server));
            }
            None if definition.config.storage == StorageType::Memory => {}
            None => {
                tracing::warn!(target: LOG, "skipping stream {key:?}: no server has its files");
                return Ok(None);
            }
        }
        let has_interest = definition.config.retention == RetentionPolicy::Interest;
        for (name, definition) in consumers {
            if definition.config.direct || self.serves_local_copy(catalog, &definition.config) {
                continue;
            }
            let replicas = holders.clone().filter_map(|(server, own, held)| {
                let own = own.consumers.get(name).filter(|own| definition.includes(server, own))?;
                Some(Candidate { server, group: &own.group, replica: held.consumers.get(name)? })
            });
            // Equal logs have the same acks, so a replica with fewer pending has missed deliveries.
            let known = |it: &ConsumerState| (it.delivered.consumer, it.pending.len());
            let best = definition.best(replicas, |it| (it.log, it.state.as_ref().map(known)));
            let best = best.map_err(|why| format!("consumer {name:?}: {why}"))?;
            let state = best.and_then(|(_, replica)| replica.state.as_ref());
            self.finished.extend(best.iter().flat_map(|(_, replica)| &replica.finished));
            if best.is_none() && !definition.config.mem_storage {
                tracing::warn!(target: LOG, "stream {key:?}: no server has the state of consumer {name:?}, so it may deliver messages again");
            }
            // A client replaces its ordered consumer.
            if !definition.config.mem_storage || !definition.config.durable_name.is_empty() {
                let is_lost = best.is_none();
                self.consumers.push(Chosen { name, definition, state, has_interest, is_lost });
            }
        }
        Ok(Some(self))
    }

    /// Whether nats-server created a consumer for a mirror or source that needs none in jetwake.
    fn serves_local_copy(&self, catalog: &Catalog, config: &ConsumerConfig) -> bool {
        let copy = |kind| {
            let field = |name| config.metadata.get(&format!("_nats.{kind}.{name}"));
            catalog.streams.get(&key(field("acc")?, field("stream")?))
        };
        ["mirror", "src"].into_iter().filter_map(copy).flat_map(origins).any(|it| it == self.key)
    }
}
