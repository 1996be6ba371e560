//! Reads a restored stream back as a backup, and compares a digest of its messages with the store's.

use jetwake::ids::Sequence;
use jetwake::internals::file_store::{Checksum, Record};
use jetwake::wire::{BackupEntry, BackupReader, SequenceSet};
use serde_json::json;

use crate::requests::{CHUNK_TIMEOUT, Requests, Setback};
use crate::store::files::limits;
use crate::store::stream::Messages;
use crate::{ImportError, Result};

/// The causes of a failed backup that another attempt can overcome.
const INTERRUPTIONS: [&str; 4] = ["408", "unavailable", "connection", "could not be sent"];

/// Sums the checksums of messages, with their sequences, times, subjects and headers.
#[derive(Clone, Copy)]
pub(crate) struct Digest {
    pub(crate) messages: u64,
    pub(crate) sum: u64,
    checksum: Checksum,
}

impl Digest {
    pub(crate) fn new() -> Self {
        Self { messages: 0, sum: 0, checksum: Checksum::keyed("") }
    }

    pub(crate) fn add_record(&mut self, record: &Record<'_>) {
        self.add(record.sequence, record.time, [record.subject, record.header, record.payload]);
    }

    pub(crate) fn add(&mut self, sequence: u64, time: i64, [subject, header, payload]: [&[u8]; 3]) {
        let numbers = [sequence, time.cast_unsigned(), subject.len() as u64, header.len() as u64];
        let numbers = numbers.map(u64::to_le_bytes);
        let sum = self.checksum.of(&[numbers.as_flattened(), subject, header, payload]);
        (self.messages, self.sum) = (self.messages + 1, self.sum.wrapping_add(sum));
    }
}

/// The messages that a stream has, up to the last sequence of the store.
pub(crate) struct Contents {
    pub(crate) digest: Digest,
    pub(crate) sequences: SequenceSet,
    last: u64,
}

impl Contents {
    pub(crate) fn read(requests: &mut Requests, stream: &str, last: u64) -> Result<Self, Setback> {
        let inbox = requests.client.subscribe();
        let mut contents = Self { digest: Digest::new(), sequences: SequenceSet::new(), last };
        let result = contents.receive(requests, stream, &inbox);
        requests.client.unsubscribe();
        result.map(|()| contents)
    }

    fn receive(
        &mut self,
        requests: &mut Requests,
        stream: &str,
        inbox: &str,
    ) -> Result<(), Setback> {
        let request =
            json!({ "deliver_subject": inbox, "no_consumers": true, "chunk_size": 1 << 20 });
        requests.api(&format!("STREAM.SNAPSHOT.{stream}"), &request)?;
        let (mut reader, limits) = (BackupReader::default(), limits());
        let unreadable = |why: &dyn std::fmt::Display| {
            ImportError(format!("verification failed: cannot read the stream back: {why}"))
        };
        loop {
            let silence = || Setback::Wait("its verification has stalled".into());
            let chunk = requests.client.message(inbox, CHUNK_TIMEOUT)?.ok_or_else(silence)?;
            if chunk.payload.is_empty() {
                let status = chunk.header.replace(char::is_control, "");
                return match reader.finish() {
                    Ok(()) => Ok(()),
                    Err(_) if INTERRUPTIONS.iter().any(|it| status.contains(it)) => {
                        Err(Setback::Wait(format!("its verification was interrupted: {status}")))
                    }
                    Err(why) => Err(unreadable(&format_args!("{why}: {status}")).into()),
                };
            }
            requests.client.acknowledge(&chunk);
            reader.push(&chunk.payload);
            while let Some(entry) = reader.next_entry(&limits).map_err(|why| unreadable(&why))? {
                if let BackupEntry::Message { sequence, timestamp, parts } = entry
                    && sequence.get() <= self.last
                {
                    self.digest.add(sequence.get(), timestamp, parts.each_ref().map(|it| &it[..]));
                    self.sequences.insert(sequence);
                }
            }
        }
    }

    /// Checks that each message equals the store's. `sent` is the digest of all of those, if it is known.
    pub(crate) fn compare(&self, store: &Messages, sent: Option<Digest>) -> Result<()> {
        let expected = match sent.filter(|sent| sent.messages == self.digest.messages) {
            Some(sent) => sent,
            None => self.digest_in(store)?,
        };
        if (expected.messages, expected.sum) == (self.digest.messages, self.digest.sum) {
            return Ok(());
        }
        Err(ImportError(format!(
            "verification failed: found the digest {:016x} for its messages, expected {:016x}",
            self.digest.sum, expected.sum
        )))
    }

    /// The digest of the store's messages with the same sequences.
    fn digest_in(&self, store: &Messages) -> Result<Digest> {
        let mut digest = Digest::new();
        store.each::<ImportError>(|record| {
            let kept = record.filter(|it| self.sequences.contains(Sequence::new(it.sequence)));
            kept.iter().for_each(|record| digest.add_record(record));
            Ok(())
        })?;
        Ok(digest)
    }
}
