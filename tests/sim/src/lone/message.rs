//! The messages between a [`Lone`](super::Lone) node and its simulated peers.

use bytes::Bytes;
use jetwake::command::Destination;
use jetwake::ids::{Index, PeerId, Term};
use jetwake::subject::{Kind, Subject};
use jetwake::wire::{
    AppendEntry, AppendEntryBuilder, AppendResponse, EntryKind, PeerState, SnapshotTransfer,
    VoteRequest, VoteResponse,
};

/// A message that the node sent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sent {
    /// Its recipients.
    pub to: Destination,
    /// Its subject.
    pub subject: Subject,
    /// Its reply subject.
    pub reply: Option<Subject>,
    /// Its decoded payload.
    pub message: Message,
}

/// A decoded message of the node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Message {
    /// Entries or a heartbeat, live or for a catchup.
    Append(AppendEntry),
    /// The response to an append entry.
    AppendResponse(AppendResponse),
    /// A candidate's request for votes.
    VoteRequest(VoteRequest),
    /// The response to that.
    VoteResponse(VoteResponse),
    /// A message of a snapshot transfer in parts.
    Transfer(SnapshotTransfer),
    /// Any other message, such as a forwarded proposal or a part of a stream catchup.
    Other(Bytes),
}

impl Message {
    /// Decodes a message of the node.
    ///
    /// # Panics
    /// If it is malformed.
    pub fn read(subject: &Subject, payload: &Bytes) -> Self {
        const READS: &str = "what the node sends can be read";
        match Kind::borrowed(subject) {
            Some(Kind::AppendEntry(_)) => Self::Append(AppendEntry::decode(payload).expect(READS)),
            // A request for a corrupt log record shares the subject.
            Some(Kind::Vote(_)) if payload.starts_with(b"\xfdjtr") => Self::Other(payload.clone()),
            Some(Kind::Vote(_)) => Self::VoteRequest(VoteRequest::decode(payload).expect(READS)),
            Some(Kind::RaftReply(_) | Kind::CatchupProgress(_))
                if payload.len() == AppendResponse::LEN =>
            {
                Self::AppendResponse(AppendResponse::decode(payload).expect(READS))
            }
            Some(Kind::RaftReply(_)) if payload.len() == VoteResponse::LEN => {
                Self::VoteResponse(VoteResponse::decode(payload).expect(READS))
            }
            // A follower that has requested a newer snapshot waits at such an inbox.
            Some(Kind::RaftReply(_)) => Self::Append(AppendEntry::decode(payload).expect(READS)),
            Some(Kind::RaftCatchupInParts(_) | Kind::CatchupProgress(_))
                if SnapshotTransfer::is_one(payload) =>
            {
                Self::Transfer(SnapshotTransfer::decode(payload).expect(READS))
            }
            Some(Kind::RaftCatchup(_) | Kind::RaftCatchupInParts(_)) => {
                Self::Append(AppendEntry::decode(payload).expect(READS))
            }
            _ => Self::Other(payload.clone()),
        }
    }
}

/// A builder for a peer's append entry. It starts as the heartbeat of an empty log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Append {
    leader: PeerId,
    term: u64,
    commit: u64,
    previous: (u64, u64),
    leader_term: u64,
    entries: Vec<(EntryKind, Bytes)>,
}

impl Append {
    /// An append entry from this leader, with the term of its record.
    pub fn by(leader: &str, term: u64) -> Self {
        let leader = PeerId::from_name(leader);
        Self { leader, term, commit: 0, previous: (0, 0), leader_term: 0, entries: Vec::new() }
    }

    /// Sets the term and index of the previous record.
    pub const fn after(mut self, term: u64, index: u64) -> Self {
        self.previous = (term, index);
        self
    }

    /// Sets the commit index.
    pub const fn commit(mut self, commit: u64) -> Self {
        self.commit = commit;
        self
    }

    /// Sets the leader's current term, which may be later than the record's.
    pub const fn led_in(mut self, term: u64) -> Self {
        self.leader_term = term;
        self
    }

    /// Adds a normal entry.
    pub fn entry(self, text: &'static str) -> Self {
        self.part(EntryKind::Normal, text)
    }

    /// Adds an entry of any kind.
    pub fn part(mut self, kind: EntryKind, data: impl Into<Bytes>) -> Self {
        self.entries.push((kind, data.into()));
        self
    }

    /// Adds the two entries of a snapshot: its data and its members.
    pub fn snapshot(self, data: impl Into<Bytes>, members: &[&str]) -> Self {
        let state = PeerState {
            cluster_size: u32::try_from(members.len()).expect("a test has few members"),
            peers: members.iter().map(|name| PeerId::from_name(name)).collect(),
            domain: Default::default(),
        };
        self.part(EntryKind::Snapshot, data).part(EntryKind::PeerState, state.to_bytes())
    }

    /// The sender.
    pub const fn leader(&self) -> PeerId {
        self.leader
    }

    /// Encodes the append entry.
    ///
    /// # Panics
    /// If it has more entries than the format allows.
    pub fn to_bytes(&self) -> Bytes {
        let mut builder = AppendEntryBuilder::new();
        for (kind, data) in &self.entries {
            assert!(builder.push(*kind, data), "a test has few entries");
        }
        let (previous_term, previous_index) = self.previous;
        builder.finish(
            self.leader,
            Term::new(self.term),
            Index::new(self.commit),
            Term::new(previous_term),
            Index::new(previous_index),
            Term::new(self.leader_term),
        )
    }
}
