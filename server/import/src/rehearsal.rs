//! Rehearses an import, and changes no file.
//!
//! It reads the whole store, plans, and restores every stream and consumer into a server in memory. That
//! server gets no messages except the largest of a stream, so the rehearsal needs little memory.

use std::collections::BTreeSet;
use std::time::Duration;

use jetwake::ids::PeerId;
use jetwake::wire::StorageType;

use crate::client::Dial;
use crate::copy::{Work, rehearse_all};
use crate::inventory::Inventory;
use crate::journal::Journal;
use crate::plan::plan_each;
use crate::run::{Resumption, Target, fresh_journal, resume};
use crate::store::consumer::UNKNOWN_RECORD;
use crate::store::keys::KEY_SETTING;
use crate::store::{Scan, Store, Summary};
use crate::{ImportError, Result, now};

/// The speeds that the estimate of the downtime assumes.
const BYTES_PER_SECOND: f64 = 50e6;
const MESSAGES_PER_SECOND: f64 = 100e3;
const ASSETS_PER_SECOND: f64 = 50.0;

const UNREADABLE: &str =
    "restore the file, or move the directory of the stream or consumer away to go on without it";
const DAMAGED_BLOCK: &str = "restore the file; or stop nats-server, delete the index.db beside the \
    file, and start and stop nats-server, which drops that block's messages from the damage on";
const NEWER_LOG: &str = "stop all nats-servers in order, which replaces the log by a snapshot; or \
    move the stream with a backup";
const REFUSED: &str = "update or delete it with nats-server, or move its directory away";

/// Something that would make a start fail.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Obstacle {
    /// It names the file, stream or setting.
    pub cause: String,
    /// What the operator can do, unless the cause says that.
    pub remedy: Option<String>,
}

impl Obstacle {
    /// Describes an obstacle.
    pub fn new(cause: impl ToString, remedy: Option<&str>) -> Self {
        Self { cause: cause.to_string(), remedy: remedy.map(String::from) }
    }

    fn unreadable(ImportError(cause): ImportError) -> Self {
        let for_key =
            "give the server's configuration with -c, and in it the key as key or prev_key";
        let remedy = match () {
            () if cause.ends_with(KEY_SETTING) => for_key,
            () if cause.ends_with(UNKNOWN_RECORD) => NEWER_LOG,
            () if cause.contains("/msgs") => DAMAGED_BLOCK,
            () => UNREADABLE,
        };
        Self::new(cause, Some(remedy))
    }
}

/// The outcome of a rehearsal.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Rehearsal {
    /// What this server's store has.
    pub summary: Summary,
    /// The space that the import takes on this server, at most.
    pub bytes: u64,
    /// An estimate of the time from the start until the first client.
    pub downtime: Duration,
    /// Whether the import is complete already, so that a start reads nothing of the store.
    pub is_done: bool,
    /// The start succeeds if there is none, and the disk has room for `bytes`.
    pub obstacles: Vec<Obstacle>,
}

impl Store {
    /// Rehearses the import into `target`. `dial` must lead to an empty single server that has the
    /// [accounts](Self::accounts), and is told that it imports.
    ///
    /// # Errors
    /// A directory cannot be listed.
    pub fn rehearse(&self, target: &Target, dial: &dyn Dial) -> Result<Rehearsal> {
        let (mut outcome, fingerprints) = (Rehearsal::default(), self.fingerprints()?);
        let old = Journal::read(&target.data_dir).transpose();
        match old.map(|old| resume(target, old?, fresh_journal(target, fingerprints.clone()))) {
            Some(Ok(Resumption::With(journal))) if journal.is_done() => {
                return Ok(Rehearsal { is_done: true, ..outcome });
            }
            Some(Err(why)) => outcome.obstacles.push(Obstacle::new(why, None)),
            _ => {}
        }
        let (began, (catalog, faults)) = (now(), self.readable_catalog(&target.server));
        outcome.obstacles.extend(faults.into_iter().map(Obstacle::unreadable));
        let mut scan = self.scan(catalog);
        let reading = began.elapsed();
        outcome.take_faults(&mut scan.inventory, PeerId::from_name(&target.server));
        outcome.restore(&scan, &target.server, dial);
        outcome.estimate(&scan, reading);
        if !outcome.obstacles.is_empty() && self.fingerprints().ok() != Some(fingerprints) {
            let cause =
                "nats-server has changed the store meanwhile, so intact files may look damaged";
            let remedy = "check again, on a stopped server or a snapshot of its volume";
            outcome.obstacles.push(Obstacle::new(cause, Some(remedy)));
        }
        Ok(outcome)
    }
}

impl Rehearsal {
    /// Lists the unreadable streams and consumers, and leaves the others as those of a single server.
    fn take_faults(&mut self, Inventory { catalog, held, .. }: &mut Inventory, me: PeerId) {
        let mut fault = |why: &ImportError, replicas: usize| {
            let mut obstacle = Obstacle::unreadable(why.clone());
            if let Some(remedy) = obstacle.remedy.as_mut().filter(|_| replicas > 1) {
                remedy
                    .push_str(". The import needs none of that if half of the replicas are intact");
            }
            self.obstacles.push(obstacle);
        };
        catalog.streams.retain(|key, stream| {
            let replicas = std::mem::replace(&mut stream.definition.peers, vec![me]).len();
            stream.definition.config.num_replicas = 1;
            let Some(held) = held.get_mut(key) else {
                stream.consumers.clear();
                return stream.definition.config.storage == StorageType::Memory;
            };
            stream.consumers.retain(|name, consumer| {
                let replicas = std::mem::replace(&mut consumer.peers, vec![me]).len();
                let found = held.consumers.get(name).and_then(|it| it.as_ref().err());
                found.inspect(|why| fault(why, replicas)).is_none()
            });
            match &mut held.replica {
                // The other replicas have what one that is behind lacks.
                Ok(replica) => replica.is_behind &= replicas == 1,
                Err(why) => fault(why, replicas),
            }
            held.replica.is_ok()
        });
    }

    fn restore(&mut self, scan: &Scan, server: &str, dial: &dyn Dial) {
        let (mut jobs, faults) = plan_each(&[(server, &scan.inventory)].into(), &BTreeSet::new());
        self.obstacles.extend(faults.into_iter().map(|why| Obstacle::new(why, Some(REFUSED))));
        for job in &mut jobs {
            job.after.clear();
            self.summary.streams += 1;
            self.summary.consumers += job.consumers.len();
            self.summary.messages += job.messages;
        }
        let work = Work { jobs: &jobs, scan, dial, positions: &Default::default() };
        let faults = rehearse_all(work).into_iter();
        self.obstacles.extend(faults.map(|why| Obstacle::new(why, Some(REFUSED))));
    }

    /// `reading` is the time of one pass over the store. An import takes two, and reads the new streams back.
    fn estimate(&mut self, scan: &Scan, reading: Duration) {
        let Summary { streams, consumers, messages } = self.summary;
        let (assets, contents) = ((streams + consumers) as u64, scan.contents());
        self.bytes = scan.space();
        let copying = contents as f64 / BYTES_PER_SECOND
            + messages as f64 / MESSAGES_PER_SECOND
            + assets as f64 / ASSETS_PER_SECOND;
        self.downtime = 2 * reading + Duration::from_secs_f64(copying);
    }
}
