//! The history of a server's disk, as the servers exchange and store it. Both formats are postcard.

use alloc::format;
use alloc::vec::Vec;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::ids::PeerId;
use crate::subject::Subject;

/// Maximum runs in a history.
pub(crate) const MAX_RUNS: usize = 16;
/// The first byte of a [`Record`].
const VERSION: u8 = 1;

/// The last runs of a server on one disk.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct History {
    /// The time of the disk's first use, in nanoseconds. It orders the disks of one server.
    /// It is zero for a disk that had data before it had a history.
    pub(crate) disk: u64,
    /// Oldest first.
    pub(crate) runs: Vec<Run>,
}

/// The time from a server's start to its stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Run {
    /// A random number.
    pub(crate) id: u64,
    /// The last value of a counter that rises with the disk's writes, across all runs.
    pub(crate) generation: u64,
    pub(crate) origin: Origin,
}

/// The state from which a run began.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Origin {
    /// The newest that any peer has mentioned.
    Latest,
    /// An earlier one. The server learned that before it voted or acknowledged.
    RolledBack,
    /// An earlier one. The server may have helped to commit records before it learned that.
    Forked,
}

/// The message on `$JSC.GENERATION.<recipient>`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Comparison {
    pub(crate) sender: PeerId,
    /// The sender's history, as far as it is durable.
    pub(crate) own: History,
    /// The recipient's history, as the sender knows it.
    pub(crate) yours: History,
    /// Whether the recipient responds with its own message.
    pub(crate) is_request: bool,
}

/// What a server stores.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Record {
    pub(crate) own: History,
    pub(crate) peers: Vec<(PeerId, History)>,
    /// The rollbacks that some local replica may not have stored its response to.
    pub(crate) pending: Vec<(PeerId, Origin)>,
}

impl Comparison {
    pub(crate) fn subject(recipient: PeerId) -> Subject {
        format!("$JSC.GENERATION.{recipient}").into()
    }

    pub(crate) fn to_bytes(&self) -> Bytes {
        // This cannot fail: the vector grows as needed, and the type always serializes.
        postcard::to_allocvec(self).unwrap_or_default().into()
    }

    pub(crate) fn decode(payload: &[u8]) -> Option<Self> {
        let fits = |it: &Self| it.own.runs.len().max(it.yours.runs.len()) <= MAX_RUNS;
        postcard::from_bytes(payload).ok().filter(fits)
    }
}

impl Record {
    pub(crate) fn to_bytes(&self) -> Bytes {
        postcard::to_allocvec(&(VERSION, self)).unwrap_or_default().into()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        postcard::from_bytes(bytes.strip_prefix(&[VERSION])?).ok()
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use super::*;

    #[test]
    fn the_formats_keep_their_bytes() {
        let peer = PeerId::from_name("n1");
        let id = postcard::to_allocvec(&peer).unwrap();
        let run = Run { id: 7, generation: 300, origin: Origin::Forked };
        let own = History { disk: 5, runs: vec![run] };
        let history = &[5, 1, 7, 0xac, 2, 2][..];

        let yours = History::default();
        let message = Comparison { sender: peer, own: own.clone(), yours, is_request: true };
        let bytes = [&id, history, &[0, 0, 1]].concat();
        assert_eq!(message.to_bytes(), bytes);
        assert_eq!(Comparison::decode(&bytes), Some(message));

        let pending = vec![(peer, Origin::RolledBack)];
        let record = Record { own: own.clone(), peers: vec![(peer, own)], pending };
        let bytes = [&[1], history, &[1], &id, history, &[1], &id, &[1]].concat();
        assert_eq!(record.to_bytes(), bytes);
        assert_eq!(Record::decode(&bytes), Some(record));
    }
}
