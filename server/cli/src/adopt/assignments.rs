//! Reads the meta group's stream assignments by acting as a follower with an empty log.
//!
//! A follower whose log does not match rejects an append entry and names an inbox, to which the
//! leader sends its snapshot and log. This module acknowledges none of it, because older servers
//! count such acknowledgements towards their quorum; a leader sends 2 MiB without any. The
//! rejection must carry a member's peer id, because a leader adds unknown senders to its group.

use std::collections::BTreeMap;
use std::time::Duration;

use async_nats::{Client, Subscriber};
use futures_util::StreamExt;
use jetwake::ids::{Index, PeerId, Term};
use jetwake::limits::Limits;
use jetwake::wire::{
    AppendEntry, AppendResponse, ClientInfo, EntryKind, MetaOp, MetaSnapshot, StreamAssignment,
    WireError,
};
use tokio::time::timeout;

use super::{AdoptError, failed};

/// The subject of the meta leader's append entries.
const APPENDS: &str = "$NRG.AE._meta_";
/// The timeout for the leader's heartbeat, sent every second, and for each part of its log.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Reads all stream assignments, using the peer id of a dead `member`.
pub(super) async fn read(
    client: &Client,
    member: PeerId,
) -> Result<Vec<StreamAssignment>, AdoptError> {
    let mut appends = client.subscribe(APPENDS).await.map_err(failed)?;
    let (latest, replies) = loop {
        let message = next(&mut appends, "no heartbeat from a leader").await?;
        let Some(replies) = message.reply else { continue };
        let latest = AppendEntry::decode(&message.payload)?;
        if latest.commit > Index::ZERO {
            break (latest, replies);
        }
    };
    let digits = PeerId::from_name(&client.new_inbox());
    let inbox = format!("$NRG.CR.{digits}");
    let mut log = client.subscribe(inbox.clone()).await.map_err(failed)?;
    let rejection =
        AppendResponse { term: Term::ZERO, index: Index::ZERO, peer: member, success: false };
    let sent = client.publish_with_reply(replies, inbox, rejection.to_bytes());
    sent.await.map_err(failed)?;
    let mut read = Assignments::default();
    while read.through < latest.commit {
        let message = next(&mut log, "the leader did not send its log").await?;
        read.take(&AppendEntry::decode(&message.payload)?, latest.commit)?;
    }
    Ok(read.streams.into_values().collect())
}

async fn next(from: &mut Subscriber, otherwise: &str) -> Result<async_nats::Message, AdoptError> {
    let silent = || AdoptError::Meta(format!("{otherwise} within {TIMEOUT:?}"));
    timeout(TIMEOUT, from.next()).await.map_err(|_| silent())?.ok_or_else(silent)
}

/// The assignments read so far.
#[derive(Default)]
struct Assignments {
    through: Index,
    /// Keyed by account and stream name.
    streams: BTreeMap<(String, String), StreamAssignment>,
}

impl Assignments {
    /// Applies one catchup message, ignoring entries after `commit`.
    fn take(&mut self, part: &AppendEntry, commit: Index) -> Result<(), WireError> {
        let limits = Limits::default();
        for entry in part.entries.iter() {
            match entry.kind {
                EntryKind::Snapshot | EntryKind::OldSnapshot => {
                    let snapshot = MetaSnapshot::decode(&entry.data, &limits)?;
                    self.streams.clear();
                    for stream in snapshot.streams {
                        self.assign(stream.stream);
                    }
                    self.through = part.previous_index;
                }
                EntryKind::Normal if part.previous_index < commit => {
                    match MetaOp::decode(&entry.data, &limits)? {
                        MetaOp::AssignStream(stream) | MetaOp::UpdateStream(stream) => {
                            self.assign(*stream);
                        }
                        MetaOp::RemoveStream(stream) => {
                            self.streams.remove(&key(&stream));
                        }
                        _ => {}
                    }
                }
                _ => {}
            }
        }
        if !part.entries.iter().any(|entry| entry.kind == EntryKind::Snapshot) {
            self.through = self.through.max(part.previous_index.next());
        }
        Ok(())
    }

    fn assign(&mut self, stream: StreamAssignment) {
        self.streams.insert(key(&stream), stream);
    }
}

fn key(stream: &StreamAssignment) -> (String, String) {
    let account = ClientInfo::account_of(stream.client.as_ref());
    (account.to_owned(), stream.config.name.clone())
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use jetwake::wire::{AppendEntryBuilder, MetaStream, StreamConfig};

    use super::*;

    fn stream(name: &str, sync: &str) -> StreamAssignment {
        let config = StreamConfig::new(name.to_owned(), vec![format!("{name}.>")]);
        StreamAssignment { config, sync: sync.into(), ..StreamAssignment::default() }
    }

    fn part(index: u64, entries: &[(EntryKind, Bytes)]) -> AppendEntry {
        let mut builder = AppendEntryBuilder::new();
        for (kind, data) in entries {
            assert!(builder.push(*kind, data));
        }
        let (none, index) = (Term::ZERO, Index::new(index));
        let part = builder.finish(None, none, Index::ZERO, none, index, none);
        AppendEntry::decode(&part).expect("an append entry")
    }

    #[test]
    fn assignments_come_from_the_snapshot_and_the_committed_entries_after_it() {
        let held =
            |name| MetaStream { stream: stream(name, "$JSC.SYNC.before"), consumers: vec![] };
        let snapshot = MetaSnapshot { streams: vec![held("A"), held("B")] };
        let snapshot = snapshot.encode().expect("small");
        let commit = Index::new(8);
        let mut read = Assignments::default();
        read.take(&part(5, &[(EntryKind::Snapshot, snapshot)]), commit).expect("a snapshot");
        assert_eq!(read.through, Index::new(5));
        let more = [
            (EntryKind::Normal, stream("B", "").encode_remove()),
            (EntryKind::Normal, stream("C", "$JSC.SYNC.after").encode_assign()),
        ];
        read.take(&part(5, &more), commit).expect("entries");
        let update = [(EntryKind::Normal, stream("A", "$JSC.SYNC.after").encode_update())];
        read.take(&part(6, &update), commit).expect("an update");
        assert_eq!(read.through, Index::new(7));
        let uncommitted = [(EntryKind::Normal, stream("C", "").encode_remove())];
        read.take(&part(8, &uncommitted), commit).expect("an entry");
        let found: Vec<_> =
            read.streams.values().map(|one| (&one.config.name[..], &one.sync[..])).collect();
        assert_eq!(found, [("A", "$JSC.SYNC.after"), ("C", "$JSC.SYNC.after")]);
    }
}
