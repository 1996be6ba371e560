//! Reads a disk's record of generations, independently of the core.

use jetwake::ids::PeerId;
use serde::Deserialize;

#[derive(Debug, Default, Deserialize)]
pub(crate) struct Generations {
    _version: u8,
    own: History,
    peers: Vec<Peer>,
    pending: Vec<(PeerId, u8)>,
}

#[derive(Debug, Default, Deserialize)]
struct History {
    disk: u64,
    rollbacks: u32,
    runs: Vec<Run>,
}

#[derive(Debug, Deserialize)]
struct Run {
    id: u64,
    generation: u64,
    _origin: u8,
}

#[derive(Debug, Deserialize)]
struct Peer {
    id: PeerId,
    history: History,
    _heard_in: u64,
    _is_partner: bool,
    _shown_fork: Option<u64>,
}

impl Generations {
    pub(crate) fn read(record: &[u8]) -> Self {
        match record {
            [] => Self::default(),
            _ => postcard::from_bytes(record).expect("a node has written the record"),
        }
    }

    /// Whether this disk knows a generation of a server that the `other` disk of that server lacks.
    pub(crate) fn knows_better(&self, server: PeerId, other: &Self) -> bool {
        let Some(Peer { history, .. }) = self.peers.iter().find(|it| it.id == server) else {
            return false;
        };
        let (Some(last), Some(first)) = (history.runs.last(), other.own.runs.first()) else {
            return false;
        };
        let has_last =
            other.own.runs.iter().any(|it| it.id == last.id && it.generation >= last.generation);
        let shares_run = history.runs.iter().any(|it| it.id == first.id);
        let has_outgrown = !shares_run && first.generation > last.generation;
        let is_later = history.disk > other.own.disk
            || history.disk == other.own.disk && !has_last && !has_outgrown;
        // A server has promised nothing before its first generation.
        is_later && last.generation > 0
    }

    /// A number that rises when the server learns of its rollback.
    pub(crate) const fn rollbacks(&self) -> u32 {
        self.own.rollbacks
    }

    /// Whether some replica may have yet to respond to a rollback.
    pub(crate) fn has_pending(&self) -> bool {
        !self.pending.is_empty()
    }
}
