//! Decides whether a start must import, and takes the import through its stages.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use jetwake::ids::PeerId;

use crate::client::{Client, Dial};
use crate::copy::{Work, copy_all};
use crate::exchange::{Board, Decisions, Peer, Peers, Stage, digest};
use crate::inventory::Catalog;
use crate::journal::Journal;
use crate::members::{Members, needs};
use crate::plan::{Inventories, Job, newest, plan};
use crate::positions::{self, Positions};
use crate::standby::Standby;
use crate::store::keys::StoreKeys;
use crate::store::{Scan, Store};
use crate::{At, ImportError, LOG, Result, now, to_json};

/// The time after which a server that waits for the others' positions compares the inventories again.
const POSITIONS_WAIT: Duration = Duration::from_secs(10);
/// The time for which a server with a fault stays, so that the others learn of it.
const LINGER: Duration = Duration::from_secs(2);

/// Spaces the log's lines about progress.
pub(crate) struct Pace(Instant);

impl Pace {
    pub(crate) fn new() -> Self {
        Self(now())
    }

    pub(crate) fn is_due(&mut self) -> bool {
        let is_due = self.0.elapsed() >= Duration::from_secs(2);
        if is_due {
            self.0 = now();
        }
        is_due
    }
}

/// The server that starts.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Target {
    /// The directory that may contain nats-server's `jetstream`.
    pub store_dir: PathBuf,
    /// The server's own data directory, within that. If it exists, an import was asked for.
    pub data_dir: PathBuf,
    /// The server's name.
    pub server: String,
    /// Whether the server is in a cluster.
    pub is_clustered: bool,
    /// Whether the server may begin an import.
    pub may_import: bool,
    /// Whether it admits clients afterwards.
    pub serves: bool,
    /// The keys with which nats-server has encrypted its store.
    pub keys: StoreKeys,
}

/// The work that a start must do before it admits clients.
#[derive(Debug)]
pub struct Import {
    target: Target,
    store: Option<Store>,
    journal: Journal,
    board: Arc<Board>,
    _lock: Option<File>,
}

impl Import {
    /// Examines the directories before the node starts. Returns `None` if an import is complete.
    ///
    /// # Errors
    /// An import is needed but not allowed, or nats-server has used its store since the import.
    pub fn prepare(target: Target, board: &Arc<Board>) -> Result<Option<Self>> {
        let Target { store_dir, data_dir, is_clustered, keys, .. } = &target;
        let mut store = Store::open(store_dir)?.map(|store| store.with_keys(keys.clone()));
        let lock = store.as_ref().map(|it| File::open(&it.root).at(&it.root)).transpose()?;
        // Some network file systems cannot lock a directory. The node locks its own anyway.
        if matches!(lock.as_ref().map(File::try_lock), Some(Err(std::fs::TryLockError::WouldBlock)))
        {
            return Err(ImportError::at(store_dir, "another process is importing this store"));
        }
        let fingerprints = store.as_ref().map(Store::fingerprints).transpose()?.unwrap_or_default();
        let (fresh, is_clustered) = (fresh_journal(&target, fingerprints), *is_clustered);
        // Without a store, a damaged journal is no reason to stay down.
        let old =
            Journal::read(data_dir).or_else(|why| store.as_ref().map_or(Ok(None), |_| Err(why)));
        let remedy = "If the import was complete, move each account's `streams` and `_js_` away";
        let mut journal = match old.map_err(|why| ImportError(format!("{why}\n{remedy}")))? {
            Some(old) => match resume(&target, old, fresh)? {
                Resumption::With(journal) => journal,
                Resumption::Anew(journal) => discard(data_dir).map(|()| journal)?,
            },
            None if store.is_none() || target.may_import || data_dir.exists() => fresh,
            None => {
                let why = format!(
                    "found the store of a nats-server: to import it, set JETWAKE_NATS_DEFAULTS=true \
                     or run `jetwake import {}`",
                    store_dir.display()
                );
                return Err(ImportError::at(store_dir, why));
            }
        };
        if let Some(store) = store.as_mut().filter(|_| journal.stage != Stage::Done) {
            // The node would encrypt its new directory with a wrong key too.
            store.check_keys()?;
            if is_clustered {
                store.infer_cluster();
            }
            journal.is_joint = store.is_clustered();
        }
        let groups = store.as_ref().and_then(|store| store.groups.as_ref());
        if groups.is_some() || journal.stage == Stage::Done && journal.is_joint {
            board.post_stage(&journal);
        }
        if journal.stage == Stage::Done {
            store.iter().for_each(name_kept_store);
            board.post_standby(Standby { journal, data_dir: data_dir.clone() });
            return Ok(None);
        } else if let Some(groups) = groups.filter(|_| !is_clustered) {
            let why = "this store belongs to a cluster: start all its servers with their routes, or \
                       move this directory away to import only this server's replicas";
            return Err(ImportError::at(groups, why));
        }
        Ok(Some(Self { target, store, journal, board: Arc::clone(board), _lock: lock }))
    }

    /// Whether there is a store. Without one, the server only records that it has nothing to import.
    pub const fn has_store(&self) -> bool {
        self.store.is_some()
    }

    /// The accounts that the server must have, with `$G` for the global one.
    pub fn accounts(&self) -> impl Iterator<Item = String> {
        self.store.iter().flat_map(Store::accounts)
    }

    /// Imports into the running node. Blocks until the whole cluster has all streams.
    ///
    /// # Errors
    /// Names what cannot be imported. The server must then admit no client.
    pub fn run(mut self, dial: &dyn Dial) -> Result<()> {
        self.journal.write(&self.target.data_dir)?;
        let is_needed = |it: &Store| it.is_clustered() || self.journal.stage == Stage::Begun;
        if let Some(store) = self.store.take().filter(is_needed) {
            tracing::info!(target: LOG, "importing nats-server's store {:?}", store.root);
            let start = now();
            self.import(&store, dial).map_err(|why| {
                ImportError(format!(
                    "{why}\nnats-server's files are unchanged. Correct the cause, or move the \
                     directory of a stream or consumer out of {:?} to go on without it",
                    store.root
                ))
            })?;
            tracing::info!(target: LOG, "the import is complete after {:.1?}", start.elapsed());
            name_kept_store(&store);
        }
        if self.target.serves {
            self.enter(Stage::Done)?;
            let (journal, data_dir) = (self.journal, self.target.data_dir);
            self.board.post_standby(Standby { journal, data_dir });
        }
        Ok(())
    }

    fn enter(&mut self, stage: Stage) -> Result<()> {
        self.journal.stage = stage;
        self.journal.write(&self.target.data_dir)
    }

    fn import(&mut self, store: &Store, dial: &dyn Dial) -> Result<()> {
        let server = self.target.server.clone();
        if !store.is_clustered() {
            let scan = store.scan(store.catalog(&server)?);
            let jobs = plan(&[(&*server, &scan.inventory)].into(), &BTreeSet::new())?;
            return self.copy_share(jobs, 0, &scan, dial);
        }
        let mut members = Members::default();
        let (mut peers, mut pace, mut scan) = (Peers::default(), Pace::new(), Scan::default());
        let catalog = store.catalog(&server);
        let mut client = Client::new(dial.dial(None));
        match catalog {
            Ok(catalog) => scan = scan_aloud(store, catalog, &mut peers, &mut client)?,
            Err(why) => {
                tracing::warn!(target: LOG, "{why}: using another server's meta group");
                scan.inventory.fault = Some(why);
            }
        }
        self.board.post_inventory(&scan.inventory);
        loop {
            peers.refresh(&mut client)?;
            if peers.are_done() {
                break;
            }
            let awaited = match next_step(&peers, &server) {
                Step::Finish => break,
                Step::Wait(awaited) => awaited,
                Step::Retire(absent) if members.are_complete(&mut client, peers.all.len())? => {
                    tracing::warn!(target: LOG, "going on without the servers with the peer IDs {:?}: they are not in this cluster, and the others have all their data", names(&absent));
                    self.journal.decisions.retired.extend(absent);
                    self.record()?;
                    continue;
                }
                Step::Retire(absent) => {
                    format!(
                        "the servers with the peer IDs {:?}, or for a cluster without them",
                        names(&absent)
                    )
                }
                Step::Fail(why) => {
                    std::thread::sleep(LINGER);
                    return Err(why);
                }
                Step::Borrow(catalog) => {
                    let fault = scan.inventory.fault.take();
                    scan =
                        scan_aloud(store, store.borrow(catalog.clone()), &mut peers, &mut client)?;
                    scan.inventory.fault = fault;
                    self.board.post_inventory(&scan.inventory);
                    continue;
                }
                Step::Copy(_, digest) if self.journal.stage == Stage::Copied(digest) => continue,
                Step::Copy(all, _)
                    if all.len() < peers.all.len() && !members.is_led_by(&mut client, &all)? =>
                {
                    "a meta leader among the servers that have a store".into()
                }
                Step::Copy(all, digest) => {
                    drop(client);
                    let jobs = plan(&all, &peers.retired());
                    let copied = jobs.and_then(|jobs| self.copy_share(jobs, digest, &scan, dial));
                    copied.inspect_err(|_| std::thread::sleep(LINGER))?;
                    self.board.post_stage(&self.journal);
                    client = Client::new(dial.dial(None));
                    continue;
                }
            };
            if pace.is_due() {
                tracing::info!(target: LOG, "the import waits for {awaited}");
            }
        }
        self.enter(Stage::Done)?;
        self.board.post_stage(&self.journal);
        Ok(())
    }

    /// Writes the journal, and shows it to the other servers.
    fn record(&self) -> Result<()> {
        self.journal.write(&self.target.data_dir)?;
        self.board.post_stage(&self.journal);
        Ok(())
    }

    /// Does this server's jobs of the plan with that digest, unless it must first wait for another server.
    fn copy_share(
        &mut self,
        mut jobs: Vec<Job<'_>>,
        digest: u64,
        scan: &Scan,
        dial: &dyn Dial,
    ) -> Result<()> {
        let server = self.target.server.clone();
        let known = self.journal.decisions.positions.take().filter(|(plan, _)| *plan == digest);
        let own = known.map_or_else(|| positions::resolve(&jobs, &server, scan), |it| Ok(it.1))?;
        (self.journal.has_planned, self.journal.decisions.positions) =
            (true, Some((digest, own.clone())));
        self.record()?;
        let Some(positions) = gather(own, &jobs, (&server, digest), dial)? else { return Ok(()) };
        jobs.retain(|job| job.server == server);
        let work = Work { jobs: &jobs, scan, dial, positions: &positions };
        copy_all(work, self.target.is_clustered, self.journal.is_new)?;
        if let Some(store) = Store::open(&self.target.store_dir)?
            && let Some(key) = self.journal.changed(&store.fingerprints()?)
        {
            return Err(ImportError(format!(
                "{key:?} changed during the import: stop nats-server"
            )));
        }
        self.enter(Stage::Copied(digest))
    }
}

/// Adds the positions that this server's jobs need from the servers that import their origins. Returns
/// `None` if one of those has not found them yet.
fn gather(
    mut positions: Positions,
    jobs: &[Job<'_>],
    (server, digest): (&str, u64),
    dial: &dyn Dial,
) -> Result<Option<Positions>> {
    let own = jobs.iter().filter(|job| job.server == server);
    let origins =
        own.flat_map(|job| job.doubts.iter().filter_map(move |it| it.origin_in(job, jobs)));
    let others: BTreeSet<_> = origins.map(|job| job.server).filter(|it| *it != server).collect();
    let (mut peers, mut client, began) = (Peers::default(), Client::new(dial.dial(None)), now());
    while others.iter().any(|other| peers.positions(other, digest).is_none()) {
        if began.elapsed() >= POSITIONS_WAIT {
            tracing::info!(target: LOG, "the import waits for {others:?} to read the origins of its sources");
            return Ok(None);
        }
        peers.ask(&mut client)?;
    }
    for (stream, found) in others.iter().filter_map(|it| peers.positions(it, digest)).flatten() {
        positions.entry(stream.clone()).or_default().extend(found.clone());
    }
    Ok(Some(positions))
}

fn names(peers: &BTreeSet<PeerId>) -> Vec<String> {
    peers.iter().map(PeerId::to_string).collect()
}

/// Scans a store, and meanwhile tells the servers without one to keep their clients out.
fn scan_aloud(
    store: &Store,
    catalog: Catalog,
    peers: &mut Peers,
    client: &mut Client,
) -> Result<Scan> {
    peers.request.awaited.clone_from(&catalog.peers);
    std::thread::scope(|scope| {
        let scan = scope.spawn(|| store.scan(catalog));
        while !scan.is_finished() {
            peers.ask(client)?;
        }
        Ok(scan.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
    })
}

fn name_kept_store(store: &Store) {
    tracing::info!(target: LOG, "nats-server's store {:?} keeps its messages, also if you delete them here: to free it, remove each account's `streams` and `_js_`", store.root);
}

/// The journal of an import that has not begun.
pub(crate) fn fresh_journal(target: &Target, fingerprints: BTreeMap<String, u64>) -> Journal {
    Journal {
        stage: Stage::Begun,
        id: std::time::UNIX_EPOCH.elapsed().unwrap_or_default().as_nanos() as u64,
        server: target.server.clone(),
        is_clustered: target.is_clustered,
        is_new: !target.data_dir.join("format").exists(),
        has_planned: false,
        is_joint: false,
        decisions: Decisions::default(),
        fingerprints,
    }
}

/// The way in which a server that has a journal goes on.
pub(crate) enum Resumption {
    With(Journal),
    /// It discards its data directory first.
    Anew(Journal),
}

fn discard(data_dir: &Path) -> Result<()> {
    tracing::warn!(target: LOG, "the store or the server's identity has changed, and no client has used {data_dir:?}: importing again");
    // A kill must not leave a part of the directory under its name.
    let discarded = data_dir.with_extension("discarded");
    let _ = std::fs::remove_dir_all(&discarded);
    std::fs::rename(data_dir, &discarded).at(data_dir)?;
    std::fs::remove_dir_all(&discarded).at(&discarded)
}

pub(crate) fn resume(target: &Target, old: Journal, fresh: Journal) -> Result<Resumption> {
    let Target { store_dir, data_dir, .. } = target;
    let changed = old.changed(&fresh.fingerprints);
    // `jetwake import` may not have known the server's configuration.
    let is_for_another = (&old.server, old.is_clustered) != (&fresh.server, fresh.is_clustered)
        && old.fingerprints == fresh.fingerprints;
    let is_disposable = old.is_new && old.stage != Stage::Done && !old.is_clustered;
    if is_disposable && (changed.is_some() || is_for_another) {
        return Ok(Resumption::Anew(Journal { is_new: true, ..fresh }));
    }
    let Some(key) = changed else { return Ok(Resumption::With(old)) };
    if old.stage == Stage::Begun && !old.has_planned {
        return Ok(Resumption::With(Journal { fingerprints: fresh.fingerprints, ..old }));
    } else if old.stage == Stage::Begun && old.is_new {
        let why = format!(
            "{key:?} has changed during the import. On every server, move {data_dir:?} away to import again"
        );
        return Err(ImportError::at(store_dir, why));
    }
    let why = format!(
        "nats-server has changed {key:?} since the import. On every server, either move {data_dir:?} \
         away to import again, or move each account's `streams` and `_js_` away to keep jetwake's data"
    );
    Err(ImportError::at(store_dir, why))
}

enum Step<'a> {
    Wait(String),
    /// Go on without these servers, if the new cluster does.
    Retire(BTreeSet<PeerId>),
    Fail(ImportError),
    /// Read this server's replicas with another one's catalog.
    Borrow(&'a Catalog),
    /// Restore this server's share of the plan for these inventories, which have this digest.
    Copy(Inventories<'a>, u64),
    Finish,
}

fn next_step<'a>(peers: &'a Peers, server: &str) -> Step<'a> {
    let (retired, peers) = (peers.retired(), &peers.all);
    if retired.contains(&PeerId::from_name(server)) {
        return Step::Wait("the other servers, which have gone on without this one".into());
    }
    let read = peers.iter().filter_map(|(name, peer)| Some((&**name, peer.inventory.as_ref()?)));
    let mut all: Inventories<'a> = read.collect();
    all.retain(|name, _| !retired.contains(&PeerId::from_name(name)));
    let Some((author, catalog)) = newest(&all) else {
        return Step::Wait("a server that can read its meta group: if none can, move `_js_` away on one, and start it without routes".into());
    };
    let has_told = |peer: &&Peer| peer.inventory.is_some() || peer.status.stage.is_none();
    let present: Vec<_> = peers.values().filter(has_told).map(|it| &it.status.server).collect();
    let is_absent = |id: &&PeerId| present.iter().all(|name| PeerId::from_name(name) != **id);
    let absent: BTreeSet<_> =
        catalog.peers.difference(&retired).filter(is_absent).copied().collect();
    if !absent.is_empty() {
        let Some(needy) = needs(catalog, &absent.iter().chain(&retired).copied().collect()) else {
            return Step::Retire(absent);
        };
        return Step::Wait(format!(
            "the servers with the peer IDs {:?}, which {needy} needs, and has {present:?}: start every \
             server of the cluster under its old name, a lost one with an empty directory",
            names(&absent)
        ));
    }
    all.retain(|name, _| *name == author || catalog.peers.contains(&PeerId::from_name(name)));
    let faults = all.iter().filter_map(|(name, it)| Some((name, it.fault.as_ref()?)));
    let faults: Vec<_> = faults.map(|(name, why)| format!("server {name:?}: {why}")).collect();
    if faults.len() > catalog.peers.len() / 2 {
        return Step::Fail(ImportError(faults.join("\n")));
    }
    match all.iter().find(|(_, it)| it.fault.is_some() && it.catalog.peers.is_empty()) {
        Some((name, _)) if *name == server => return Step::Borrow(catalog),
        Some((name, _)) => return Step::Wait(format!("{name:?} to read its store")),
        None => {}
    }
    let digests: Vec<_> = all
        .keys()
        .map(|name| &peers[*name].status)
        .map(|it| (&it.server, it.journal, it.inventory))
        .collect();
    let digest = digest(&to_json(&(digests, retired)));
    let is_busy = |name: &&str| peers[*name].status.stage != Some(Stage::Copied(digest));
    match all.keys().copied().filter(is_busy).collect::<Vec<_>>() {
        busy if busy.is_empty() => Step::Finish,
        busy if busy.contains(&server) => Step::Copy(all, digest),
        busy => Step::Wait(format!("{busy:?} to restore their streams")),
    }
}
