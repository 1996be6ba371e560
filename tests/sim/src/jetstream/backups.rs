//! A client that backs a stream up again and again, while the others write to it.

use bytes::Bytes;
use jetwake::event::ClientMessage;
use jetwake::ids::Sequence;
use jetwake::limits::Limits;
use jetwake::time::{Duration, Time};
use jetwake::wire::{BackupEntry, BackupReader, StreamInfoState};
use serde_json::json;

use super::plan::{BUCKET, ORDERS};
use super::server::Server;
use crate::dice::Dice;

const SUBJECT: &str = "_BACKUP.chunks";
/// The silence after which the client asks again.
const PATIENCE: Duration = Duration::from_secs(1);

/// A backup that has succeeded.
#[derive(Debug, Default)]
pub(crate) struct Backup {
    pub(crate) state: StreamInfoState,
    /// The sequence and the payload of each message.
    pub(crate) messages: Vec<(Sequence, Bytes)>,
}

/// It shares the connection of client 0.
#[derive(Debug)]
pub(crate) struct Backups {
    dice: Dice,
    asks_at: Time,
    archive: Vec<u8>,
    /// The cluster takes and checks them.
    pub(crate) complete: Vec<Backup>,
}

pub(crate) fn is_chunk(message: &ClientMessage) -> bool {
    message.subject == SUBJECT
}

/// Returns `None` if a chunk was lost, which a real client's restore notices too.
fn read(archive: &[u8]) -> Option<Backup> {
    let (mut reader, mut backup) = (BackupReader::default(), Backup::default());
    reader.push(archive);
    while let Some(entry) = reader.next_entry(&Limits::default()).ok()? {
        match entry {
            BackupEntry::State(state) => backup.state = *state,
            BackupEntry::Message { sequence, parts: [_, _, payload], .. } => {
                backup.messages.push((sequence, payload));
            }
            _ => {}
        }
    }
    reader.finish().ok().map(|()| backup)
}

impl Backups {
    pub(crate) fn new(dice: Dice, server: &mut Server) -> Self {
        server.subscribe(Time::ZERO, 0, (SUBJECT.into(), Bytes::new()), true);
        Self { dice, asks_at: Time::ZERO, archive: Vec::new(), complete: Vec::new() }
    }

    /// Returns the next request, if one is due.
    pub(crate) fn act(&mut self, now: Time) -> Option<ClientMessage> {
        if now < self.asks_at {
            return None;
        }
        (self.asks_at, self.archive) = (now + PATIENCE, Vec::new());
        let stream = if self.dice.chance(500_000) { ORDERS } else { BUCKET };
        let request =
            json!({ "deliver_subject": SUBJECT, "no_consumers": true, "chunk_size": 1024 });
        Some(ClientMessage {
            subject: format!("$JS.API.STREAM.SNAPSHOT.{stream}").into(),
            reply: "_INBOX.app.backup".into(),
            payload: request.to_string().into(),
            header: Bytes::new(),
        })
    }

    /// Takes a chunk or the final status. Returns the ack, if the chunk needs one.
    pub(crate) fn receive(&mut self, now: Time, message: &ClientMessage) -> Option<ClientMessage> {
        self.archive.extend_from_slice(&message.payload);
        self.asks_at = if message.payload.is_empty() { now } else { now + PATIENCE };
        if message.header.starts_with(b"NATS/1.0 204") {
            self.complete.extend(read(&std::mem::take(&mut self.archive)));
        }
        let ack = ClientMessage { subject: message.reply.clone(), ..ClientMessage::default() };
        (!message.reply.is_empty()).then_some(ack)
    }
}
