//! How the servers of a cluster learn each other's inventories and progress.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use jetwake::ids::PeerId;
use jetwake::internals::file_store::Checksum;
use serde::{Deserialize, Serialize};

use crate::client::Client;
use crate::inventory::Inventory;
use crate::journal::Journal;
use crate::positions::Positions;
use crate::standby::Standby;
use crate::{Result, parse_json, to_json};

/// Every server gets the requests on this subject.
pub(crate) const SUBJECT: &str = "$SYS.REQ.SERVER.PING.IMPORT";
/// Maximum bytes of an inventory in one response.
const PART: usize = 512 << 10;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Stage {
    #[default]
    Begun,
    /// The server has restored its share of the plan with this digest.
    Copied(u64),
    /// All servers have, and clients may have changed the streams since.
    Done,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Status {
    pub(crate) server: String,
    /// `None` if the server has no store of the cluster.
    pub(crate) stage: Option<Stage>,
    /// The id of its journal. A new data directory may lack streams that others have restored.
    pub(crate) journal: u64,
    /// The digest of its inventory, once it has read its store.
    pub(crate) inventory: Option<u64>,
    #[serde(default)]
    pub(crate) decisions: Decisions,
}

/// What a server has decided for the others. It outlasts a restart.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Decisions {
    /// The servers of the old cluster without which the import goes on, even if they start later.
    pub(crate) retired: BTreeSet<PeerId>,
    /// The digest of a plan, and the positions in the origins that this server imports under it.
    pub(crate) positions: Option<(u64, Positions)>,
}

#[derive(Serialize, Deserialize)]
struct PartRequest {
    server: String,
    offset: usize,
}

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct StatusRequest {
    /// The servers of the old cluster, as far as the sender knows.
    pub(crate) awaited: BTreeSet<PeerId>,
}

/// What a server answers when the others ask about the import.
#[derive(Debug)]
pub struct Board(Mutex<Posted>);

#[derive(Debug)]
struct Posted {
    status: Status,
    inventory: Vec<u8>,
    standby: Option<Standby>,
}

pub(crate) fn digest(bytes: &[u8]) -> u64 {
    Checksum::keyed("").of(&[bytes])
}

impl Board {
    /// The board of a server that has nothing to import.
    pub fn new(server: &str) -> Self {
        let status = Status { server: server.into(), ..Status::default() };
        Self(Mutex::new(Posted { status, inventory: Vec::new(), standby: None }))
    }

    /// The response to a request on `$SYS.REQ.SERVER.PING.IMPORT`, unless that is for another server.
    pub fn answer(&self, request: &[u8]) -> Option<Vec<u8>> {
        let posted = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let Ok(PartRequest { server, offset }) = parse_json(request) else {
            return Some(to_json(&posted.status));
        };
        let rest = posted.inventory.get(offset..).unwrap_or_default();
        (server == posted.status.server).then(|| rest[..rest.len().min(PART)].into())
    }

    /// Returns the server's part once, if it has no store and the request awaits it.
    pub fn take_standby(&self, request: &[u8]) -> Option<Standby> {
        let mut posted = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let StatusRequest { awaited } = parse_json(request).ok()?;
        let is_awaited = awaited.contains(&PeerId::from_name(&posted.status.server));
        posted.standby.take_if(|_| is_awaited)
    }

    pub(crate) fn post_standby(&self, standby: Standby) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).standby =
            Some(standby).filter(|it| !it.journal.is_joint);
    }

    pub(crate) fn post_stage(&self, &Journal { stage, id, ref decisions, .. }: &Journal) {
        let mut posted = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        (posted.status.stage, posted.status.journal) = (Some(stage), id);
        posted.status.decisions = decisions.clone();
        if stage == Stage::Done {
            posted.inventory = Vec::new();
        }
    }

    pub(crate) fn post_inventory(&self, inventory: &Inventory) {
        let json = to_json(inventory);
        let mut posted = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        (posted.status.inventory, posted.inventory) = (Some(digest(&json)), json);
    }
}

/// The last that each server has said, this one included.
#[derive(Default)]
pub(crate) struct Peers {
    pub(crate) all: BTreeMap<String, Peer>,
    pub(crate) request: StatusRequest,
}

#[derive(Default)]
pub(crate) struct Peer {
    pub(crate) status: Status,
    pub(crate) inventory: Option<Inventory>,
}

impl Peers {
    pub(crate) fn are_done(&self) -> bool {
        self.all.values().any(|peer| peer.status.stage == Some(Stage::Done))
    }

    pub(crate) fn retired(&self) -> BTreeSet<PeerId> {
        self.all.values().flat_map(|peer| &peer.status.decisions.retired).copied().collect()
    }

    /// The positions that a server has found under the plan with this digest.
    pub(crate) fn positions(&self, server: &str, digest: u64) -> Option<&Positions> {
        let (plan, positions) = self.all.get(server)?.status.decisions.positions.as_ref()?;
        (*plan == digest).then_some(positions)
    }

    /// Asks all servers for their status.
    pub(crate) fn ask(&mut self, client: &mut Client) -> Result<()> {
        client.send(SUBJECT, &to_json(&self.request));
        // Distant servers need longer, but most clusters should not wait for that.
        let wait =
            Duration::from_millis(if client.requests.is_multiple_of(8) { 1000 } else { 100 });
        while let Some(response) = client.response(wait)? {
            let Ok(status) = parse_json::<Status>(&response) else { continue };
            let peer = self.all.entry(status.server.clone()).or_default();
            peer.inventory.take_if(|_| peer.status.inventory != status.inventory);
            peer.status = status;
        }
        Ok(())
    }

    /// Does that, and fetches the inventories that are new.
    pub(crate) fn refresh(&mut self, client: &mut Client) -> Result<()> {
        self.ask(client)?;
        for Peer { status, inventory } in self.all.values_mut() {
            let mut json = Vec::new();
            while inventory.is_none() && status.inventory.is_some() {
                let request = PartRequest { server: status.server.clone(), offset: json.len() };
                client.send(SUBJECT, &to_json(&request));
                let part = client.response(Duration::from_secs(5))?.unwrap_or_default();
                json.extend_from_slice(&part);
                if part.len() < PART {
                    break;
                }
            }
            if Some(digest(&json)) == status.inventory {
                let unreadable =
                    |why| format!("server {:?} sent an invalid inventory: {why}", status.server);
                *inventory =
                    Some(parse_json(&json).map_err(unreadable).map_err(crate::ImportError)?);
            }
        }
        Ok(())
    }
}
