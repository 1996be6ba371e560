//! The history of a server's disk, as the servers exchange and store it. Both formats are postcard.

use alloc::format;
use alloc::vec::Vec;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::ids::PeerId;
use crate::subject::Subject;
use crate::time::Time;

/// Maximum runs in a history.
pub(crate) const MAX_RUNS: usize = 16;
/// Maximum peers whose histories a server keeps. The record then stays below 32 KiB.
pub(crate) const MAX_PEERS: usize = 80;
/// The first byte of a [`Record`].
const VERSION: u8 = 1;

/// The last runs of a server on one disk.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct History {
    /// The time of the disk's first use, in nanoseconds. It orders the disks of one server.
    /// It is zero for a disk that had data before it had a history.
    pub(crate) disk: u64,
    /// Rises with each rollback that the server learns of, beyond the value that its peer knew.
    pub(crate) rollbacks: u32,
    /// Oldest first.
    pub(crate) runs: Vec<Run>,
}

/// The time from a server's start to its stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Run {
    /// The time of the start in nanoseconds, with random bits below a millisecond.
    pub(crate) id: u64,
    /// The last value of a counter that rises with the disk's writes, across all runs. It is zero until
    /// the server may first vote or acknowledge.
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
    /// One that another copy of the disk has replaced since, as the server learned before it acted again.
    /// Or an earlier one, from which it has acted only among a former majority of the cluster.
    Abandoned,
}

/// The message on `$JSC.GENERATION.<recipient>`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Comparison {
    pub(crate) sender: PeerId,
    /// The sender's history, as far as it is durable.
    pub(crate) own: History,
    /// The recipient's history, as the sender knows it.
    pub(crate) yours: History,
    /// The peers whose messages the sender took in its forked runs, before it learned of the rollback.
    pub(crate) partners: Vec<PeerId>,
    /// On a new connection, the last runs that the sender knows of each third server.
    pub(crate) others: Vec<(PeerId, History)>,
    /// Whether the recipient responds with its own message.
    pub(crate) is_request: bool,
    /// The sender's [`Record::members`].
    pub(crate) members: Vec<PeerId>,
}

/// What a server stores.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Record {
    pub(crate) own: History,
    pub(crate) peers: Vec<(PeerId, Acquaintance)>,
    /// The rollbacks that some local replica may not have stored its response to.
    pub(crate) pending: Vec<(PeerId, Origin)>,
    /// The wall-clock time since which the server may have missed the deletion of a stream.
    pub(crate) cut_off: Option<Time>,
    /// The wall-clock time at which its replica of the meta group was last found to be forked.
    pub(crate) meta_forked_at: Option<Time>,
    /// The committed members of the meta group when the server last followed its leader.
    pub(crate) members: Vec<PeerId>,
    /// Whether the last run is missing from `own`, because it had written nothing after a peer's message.
    /// An only replica may still have taken writes in it. If set, it is one byte after the other fields.
    #[serde(skip)]
    pub(crate) ran_alone: bool,
    /// Whether a declared restore has yet to open the groups that are newer than its snapshot. If set, it
    /// is a second byte after the other fields.
    #[serde(skip)]
    pub(crate) is_declared: bool,
}

/// What a server stores about one peer.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Acquaintance {
    pub(crate) history: History,
    /// The last run of this server in which its groups got a message of the peer.
    pub(crate) heard_in: u64,
    /// See [`Comparison::partners`].
    pub(crate) is_partner: bool,
    /// The first run of the last fork of this peer that a third server has shown.
    pub(crate) shown_fork: Option<u64>,
}

impl Comparison {
    pub(crate) fn subject(recipient: PeerId) -> Subject {
        format!("$JSC.GENERATION.{recipient}").into()
    }

    pub(crate) fn to_bytes(&self) -> Bytes {
        // This cannot fail: the vector grows as needed, and the type always serializes.
        postcard::to_vec(self).unwrap_or_default().into()
    }

    pub(crate) fn decode(payload: &[u8]) -> Option<Self> {
        let fits = |it: &Self| {
            it.own.runs.len().max(it.yours.runs.len()) <= MAX_RUNS
                && it.partners.len().max(it.others.len()).max(it.members.len()) <= MAX_PEERS
                && it.others.iter().all(|(_, other)| other.runs.len() <= MAX_RUNS)
        };
        postcard::from_bytes(payload).ok().filter(fits)
    }
}

impl Record {
    pub(crate) fn to_bytes(&self) -> Bytes {
        let mut bytes = postcard::to_vec(&(VERSION, self)).unwrap_or_default();
        bytes.extend((self.ran_alone || self.is_declared).then_some(u8::from(self.ran_alone)));
        bytes.extend(self.is_declared.then_some(1));
        bytes.into()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let (record, rest) = postcard::take_from_bytes(bytes.strip_prefix(&[VERSION])?).ok()?;
        let is_set = |at: usize| rest.get(at) == Some(&1);
        Some(Self { ran_alone: is_set(0), is_declared: is_set(1), ..record })
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use super::*;

    #[test]
    fn the_formats_keep_their_bytes() {
        let peer = PeerId::from_name("n1");
        let id = postcard::to_vec(&peer).unwrap();
        let run = Run { id: 7, generation: 300, origin: Origin::Forked };
        let own = History { disk: 5, rollbacks: 3, runs: vec![run] };
        let history = &[5, 3, 1, 7, 0xac, 2, 2][..];

        let yours = History::default();
        let message = Comparison {
            sender: peer,
            own: own.clone(),
            yours,
            partners: vec![peer],
            others: vec![(peer, own.clone())],
            is_request: true,
            members: vec![peer],
        };
        let bytes = [&id, history, &[0, 0, 0, 1], &id, &[1], &id, history, &[1, 1], &id].concat();
        assert_eq!(message.to_bytes(), bytes);
        assert_eq!(Comparison::decode(&bytes), Some(message));

        let pending = vec![(peer, Origin::RolledBack)];
        let known = Acquaintance {
            history: own.clone(),
            heard_in: 7,
            is_partner: true,
            shown_fork: Some(8),
        };
        let record = Record {
            own,
            peers: vec![(peer, known)],
            pending,
            cut_off: Some(Time::from_nanos(9)),
            meta_forked_at: Some(Time::from_nanos(4)),
            members: vec![peer],
            ran_alone: false,
            is_declared: false,
        };
        let bytes =
            [&[1], history, &[1], &id, history, &[7, 1, 1, 8, 1], &id, &[1, 1, 9, 1, 4, 1], &id]
                .concat();
        assert_eq!(record.to_bytes(), bytes);
        assert_eq!(Record::decode(&bytes).as_ref(), Some(&record));

        let declared = Record { is_declared: true, ..record.clone() };
        assert_eq!(declared.to_bytes(), [&bytes[..], &[0, 1]].concat());
        assert_eq!(Record::decode(&declared.to_bytes()), Some(declared));

        let (record, bytes) = (Record { ran_alone: true, ..record }, [&bytes[..], &[1]].concat());
        assert_eq!(record.to_bytes(), bytes);
        assert_eq!(Record::decode(&bytes), Some(record));
    }
}
