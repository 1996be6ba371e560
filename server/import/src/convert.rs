//! Converts the streams of a settings file into streams that the meta group assigns.
//! `docs/procedures/from-node.md` is its manual.
//!
//! Each server copies its old replicas, because its node may move their data. The servers exchange the
//! states of those, and all choose the same replica of each stream. Its server restores the stream,
//! and compares the result.
//!
//! Invariants: the chosen replica has every committed record. A server discards an old replica only
//! after every server has durably recorded that the new stream is complete.

mod choice;
mod restore;
mod servers;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use jetwake::time::Time;
use jetwake_disk::internals::Owner;
use jetwake_disk::internals::check::{SettledReplica, copy_configured, discard_configured};
use jetwake_disk::{DiskError, Encryption};
use serde::{Deserialize, Serialize};

use self::choice::{Choice, choose};
use self::servers::Servers;
use crate::client::{Client, Dial};
use crate::journal::replace;
use crate::store::files::{MAX_STATE, read};
use crate::{At, ImportError, LOG, Result, parse_json, to_json};

/// The file in the data directory that records the progress.
const JOURNAL: &str = "converted";
/// The subdirectory with the copies of the old replicas.
const COPIES: &str = "converting";

/// The outcome for one stream.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ConvertedStream {
    /// The stream's name, or that of its group if no replica has a configuration.
    pub name: String,
    /// The number of messages that it had, or the reason why it stays as it was.
    pub messages: Result<u64>,
}

#[derive(Serialize, Deserialize)]
struct Journal {
    /// The creation time of the streams that this server restores, which tells them from a client's.
    created: i64,
    /// The complete streams, by their old groups.
    complete: BTreeMap<String, Complete>,
}

#[derive(Serialize, Deserialize)]
struct Complete {
    outcome: ConvertedStream,
    /// The end of the log of this server's old replica, if it had one.
    position: Option<(u64, u64)>,
}

/// One server's part in a conversion.
pub struct Conversion {
    dir: PathBuf,
    encryption: Option<Encryption>,
    is_clustered: bool,
    /// The copies of the old replicas, by their groups.
    replicas: BTreeMap<String, SettledReplica>,
    journal: Journal,
    servers: Servers,
}

impl From<DiskError> for ImportError {
    fn from(error: DiskError) -> Self {
        Self(error.to_string())
    }
}

impl Conversion {
    /// Whether a conversion has run in this data directory. Its old streams then belong to no node any more.
    pub fn has_run(dir: &Path) -> bool {
        dir.join(JOURNAL).exists()
    }

    /// Copies and reads the old replicas in the data directory of a server that has not started.
    ///
    /// # Errors
    /// The directory is unreadable or in use, or does not fit the server's name or cluster.
    pub fn prepare(
        dir: &Path,
        owner: Owner<'_>,
        encryption: Option<Encryption>,
        now: Time,
    ) -> Result<Self> {
        let replicas = copy_configured(dir, owner, encryption.as_ref(), &dir.join(COPIES))?;
        let path = dir.join(JOURNAL);
        let journal = match read(&path, MAX_STATE)? {
            Some(json) => parse_json(&json).at(&path)?,
            None => Journal { created: now.as_timestamp(), complete: BTreeMap::new() },
        };
        let states = replicas.iter().map(|(group, copy)| (group.clone(), copy.state.clone()));
        let this = Self {
            dir: dir.into(),
            encryption,
            is_clustered: !owner.alone,
            servers: Servers::new(owner.name, states.collect()),
            replicas: replicas.into_iter().collect(),
            journal,
        };
        if let Some(why) = this.obstacle() {
            this.remove_copies()?;
            return Err(ImportError::at(dir, why));
        }
        for (group, Complete { outcome, .. }) in &this.journal.complete {
            this.servers.post(group, outcome.clone());
        }
        replace(dir, JOURNAL, &to_json(&this.journal))?;
        Ok(this)
    }

    /// The reason why the server must not start.
    fn obstacle(&self) -> Option<String> {
        self.replicas.iter().find_map(|(group, SettledReplica { state, .. })| {
            let (name, size) = (state.stream.as_ref().unwrap_or(group), state.size);
            let complete = self.journal.complete.get(group);
            if size > 1 && !self.is_clustered {
                Some(format!("stream {name:?} has {size} replicas: give the routes to their servers"))
            } else if complete.is_some_and(|complete| complete.position != Some(state.position)) {
                Some(format!(
                    "the old stream {name:?} has run since its conversion: to convert it again, back \
                     up and delete the new stream, and remove the file `{JOURNAL}` on all servers"
                ))
            } else {
                None
            }
        })
    }

    /// Whether the server is alone, and has no stream to convert.
    pub fn is_idle(&self) -> bool {
        !self.is_clustered && self.replicas.is_empty()
    }

    /// Responds to the other servers' requests on `$SYS.REQ.SERVER.PING.IMPORT`.
    pub fn responder(&self) -> impl Fn(&[u8]) -> Option<Vec<u8>> + Send + Sync + use<> {
        let servers = self.servers.clone();
        move |request| servers.answer(request)
    }

    /// Restores this server's share of the streams. Blocks until all servers know every outcome.
    ///
    /// # Errors
    /// The server has stopped, or the journal cannot be written.
    pub fn run(&mut self, dial: &dyn Dial) -> Result<()> {
        let mut system = Client::new(dial.dial(None));
        let groups = self.servers.gather(&mut system, self.is_clustered)?;
        let mut awaited = Vec::new();
        for (group, replicas) in &groups {
            let name = replicas.values().find_map(|state| state.stream.clone());
            let name = name.unwrap_or_else(|| group.clone());
            let outcome = match (self.servers.outcome(group), choose(replicas)) {
                (Some(outcome), _) => outcome,
                (None, Err(why)) => ConvertedStream { name, messages: Err(why) },
                (None, Ok(Choice::Unused)) => ConvertedStream { name, messages: Ok(0) },
                (None, Ok(Choice::Server(server))) => {
                    let copy = self.replicas.get_mut(group);
                    let Some(copy) = copy.filter(|_| server == self.servers.own_name()) else {
                        awaited.push((group, name, server));
                        continue;
                    };
                    tracing::info!(target: LOG, "converting stream {name:?}: {} messages", copy.state.messages);
                    ConvertedStream {
                        name,
                        messages: restore::run(dial, copy, self.journal.created),
                    }
                }
            };
            self.record(group, outcome)?;
        }
        for (group, name, server) in awaited {
            let outcome = self.servers.wait(&mut system, |_| {
                let waiting = || format!("server {server:?} to convert stream {name:?}");
                self.servers.outcome(group).ok_or_else(waiting)
            })?;
            self.record(group, outcome)?;
        }
        self.servers.leave(&mut system)
    }

    /// Tells the other servers of an outcome, once a success is durable.
    fn record(&mut self, group: &str, outcome: ConvertedStream) -> Result<()> {
        if outcome.messages.is_ok() {
            let position = self.replicas.get(group).map(|copy| copy.state.position);
            let complete = Complete { outcome: outcome.clone(), position };
            self.journal.complete.insert(group.into(), complete);
            replace(&self.dir, JOURNAL, &to_json(&self.journal))?;
        }
        self.servers.post(group, outcome);
        Ok(())
    }

    /// Discards the old replicas of the complete streams, and returns all outcomes. Call it after
    /// [`run`](Self::run) has succeeded and the server has stopped.
    ///
    /// # Errors
    /// The data directory cannot be changed.
    pub fn finish(self) -> Result<Vec<ConvertedStream>> {
        self.remove_copies()?;
        for group in self.replicas.keys().filter(|group| self.journal.complete.contains_key(*group))
        {
            discard_configured(&self.dir, group, self.encryption.as_ref())?;
        }
        Ok(self.servers.own_outcomes())
    }

    fn remove_copies(&self) -> Result<()> {
        let copies = self.dir.join(COPIES);
        std::fs::remove_dir_all(&copies).at(&copies)
    }
}
