//! The reference model of a stream: a simple, slow computation of the messages that result from its
//! log.
//!
//! It applies each committed record once, and shares no code with the core's index, limits and
//! expiry. At the end every replica must have the model's messages. Any replica may be missing
//! those that the model has removed.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use jetwake::ids::{Index, Sequence};
use jetwake::limits::Limits;
use jetwake::wire::{ConfigureStream, DiscardPolicy, StreamConfig};
use serde_json::Value;

use crate::records::{self, AppendEntry, StreamMessage};
use crate::store::Store;

const SECOND: i64 = 1_000_000_000;
/// The storage overhead of a message with a header, in bytes.
const MESSAGE_OVERHEAD: usize = 34;

/// The reason why the model removed a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Gone {
    /// A delete or purge entry, from a client or from the leader's expiry timer.
    Removed,
    /// A limit.
    NoRoom,
    /// It had expired when a later message was stored.
    Ended,
    RolledUp,
}

impl Gone {
    /// The name of the state in the coverage.
    pub const fn state(self) -> &'static str {
        match self {
            Self::Removed => "messages removed from bounded streams",
            Self::NoRoom => "messages that gave way to bounds",
            Self::Ended => "messages that had ended when another came",
            Self::RolledUp => "messages rolled up",
        }
    }
}

/// A message that a record has removed.
#[derive(Clone, Debug)]
pub(crate) struct Removal {
    pub(crate) sequence: Sequence,
    pub(crate) message: StreamMessage,
    pub(crate) why: Gone,
    /// The timestamp at which `max_age` or its TTL would have removed it.
    pub(crate) expires: Option<i64>,
}

/// A stored message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Held {
    /// Its `Nats-Msg-Id`.
    pub id: Bytes,
    pub(crate) message: StreamMessage,
    size: u64,
    /// The expiry that its `Nats-TTL` sets.
    life: Option<Life>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Life {
    Forever,
    Until(i64),
}

/// A stream as it must be according to its log.
#[derive(Clone, Debug, Default)]
pub struct Reference {
    config: StreamConfig,
    applied: Index,
    messages: BTreeMap<Sequence, Held>,
    subjects: BTreeMap<Bytes, BTreeSet<Sequence>>,
    ends: BTreeSet<(i64, Sequence)>,
    bytes: u64,
    last: Sequence,
    /// The number of proposed messages that used up a position without being stored.
    failed: u64,
    /// The id and the messages of the uncommitted batch.
    staged: Option<(Bytes, Vec<StreamMessage>)>,
    gone: BTreeMap<Gone, u64>,
    /// The removals of the last record.
    removals: Vec<Removal>,
    markers: u64,
}

impl Reference {
    pub fn new(config: StreamConfig) -> Self {
        Self { config, ..Self::default() }
    }

    /// The model that continues from the readable messages of a store, whose log begins after `base`.
    /// Returns `None` if the store is not at the end of a record.
    pub(crate) fn continued_from(
        &self,
        created: &StreamConfig,
        store: &Store,
        base: Index,
    ) -> Option<Self> {
        let mark = store.mark().unwrap_or_default();
        if mark.entries > 0 || mark.only_added {
            return None;
        }
        let config = match store.configured().and_then(|it| ConfigureStream::split(&it).0) {
            Some(entry) => ConfigureStream::decode(&entry, &Limits::default()).ok()?.config,
            None => created.clone(),
        };
        let mut model = Self {
            applied: mark.applied.max(base),
            last: mark.last,
            failed: mark.failed,
            gone: self.gone.clone(),
            markers: self.markers,
            ..Self::new(config)
        };
        for (sequence, bytes) in store.messages().iter().filter(|(at, _)| !store.is_lost(**at)) {
            model.hold(*sequence, records::stream_message(bytes)?);
        }
        Some(model)
    }

    /// The last configuration in the log.
    pub const fn config(&self) -> &StreamConfig {
        &self.config
    }

    pub const fn applied(&self) -> Index {
        self.applied
    }

    pub const fn messages(&self) -> &BTreeMap<Sequence, Held> {
        &self.messages
    }

    /// The last sequence that the stream has assigned.
    pub const fn last(&self) -> Sequence {
        self.last
    }

    /// The bytes of all messages, as a file store counts them.
    pub const fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The number of messages on a subject.
    pub fn messages_of(&self, subject: &Bytes) -> u64 {
        self.subjects.get(subject).map_or(0, |held| held.len() as u64)
    }

    /// The number of removed messages for each reason.
    pub fn gone(&self) -> impl Iterator<Item = (Gone, u64)> {
        self.gone.iter().map(|(why, times)| (*why, *times))
    }

    /// The number of subject delete markers that were stored.
    pub const fn markers(&self) -> u64 {
        self.markers
    }

    /// Whether any message expires before this timestamp.
    pub fn ends_before(&self, moment: i64) -> bool {
        self.messages.values().filter_map(|held| self.expires(held)).any(|at| at < moment)
    }

    fn expires(&self, held: &Held) -> Option<i64> {
        let age = Some(self.config.max_age).filter(|age| *age > 0 && !self.is_spared(held));
        let own = match held.life {
            Some(Life::Until(end)) if self.config.allow_msg_ttl => Some(end),
            _ => None,
        };
        age.map(|age| held.message.timestamp.saturating_add(age)).into_iter().chain(own).min()
    }

    /// The messages that the last record removed.
    pub(crate) fn removals(&self) -> &[Removal] {
        &self.removals
    }

    /// Applies the next record of the log.
    pub fn apply(&mut self, record: &AppendEntry) {
        self.removals.clear();
        // A snapshot or a membership change abandons a batch, and so does a record without entries
        // for the stream.
        let mut handed_over = false;
        for (kind, data) in &record.entries {
            match kind {
                0 => self.apply_normal(data),
                1 | 3 | 4 | 6 => self.leave_batch(),
                _ => continue,
            }
            handed_over = true;
        }
        if !handed_over {
            self.leave_batch();
        }
        self.applied = self.applied.next();
    }

    fn apply_normal(&mut self, data: &Bytes) {
        if let Some(part) = records::batch_part(data) {
            return self.stage(part, data);
        }
        self.leave_batch();
        let json = || serde_json::from_slice::<Value>(&data[1..]).unwrap_or_default();
        match data.first() {
            Some(4 | 14) => self.take(records::stream_message(data)),
            Some(5) => self.purge(&json()),
            Some(6) => {
                let sequence = json()["seq"].as_u64().unwrap_or(0);
                self.remove(Sequence::new(sequence), Gone::Removed);
            }
            Some(15) => {
                // A mirror skips a range of sequences.
                let [first, count] = ["First", "Num"].map(|key| json()[key].as_u64().unwrap_or(0));
                self.last = self.last.max(Sequence::new(first).plus(count).previous());
            }
            Some(253) => {
                if let Ok(entry) = ConfigureStream::decode(data, &Limits::default()) {
                    self.config = entry.config;
                    self.enforce_all();
                }
            }
            _ => {}
        }
    }

    fn stage(&mut self, (id, place, commits): (Bytes, u64, bool), data: &Bytes) {
        if place == 1 || self.staged.as_ref().is_some_and(|(staged, _)| *staged != id) {
            self.leave_batch();
        }
        let (_, messages) = self.staged.get_or_insert_with(|| (id, Vec::new()));
        messages.extend(records::stream_message(data));
        if place != messages.len() as u64 {
            self.leave_batch();
        } else if commits && let Some((_, messages)) = self.staged.take() {
            messages.into_iter().for_each(|message| self.take(Some(message)));
        }
    }

    fn leave_batch(&mut self) {
        let left = self.staged.take().map_or(0, |(_, messages)| messages.len());
        self.failed += left as u64;
    }

    /// Stores a message, unless it was proposed for another position.
    fn take(&mut self, message: Option<StreamMessage>) {
        let Some(mut message) =
            message.filter(|message| message.sequence == self.last.plus(self.failed))
        else {
            return;
        };
        message.header = records::without_request_info(message.header);
        if self.config.subject_delete_marker_ttl == 0 {
            self.end(message.timestamp);
        }
        self.last = self.last.next();
        self.markers += u64::from(records::is_marker(&message.header));
        // Only its origin has checked the rollup of a copied message.
        let is_copy =
            self.config.mirror.is_some() || records::stream_source(&message.header).is_some();
        let rollup =
            records::rollup(&message.header).filter(|_| self.config.allow_rollup_hdrs || !is_copy);
        let subject = message.subject.clone();
        self.hold(self.last, message);
        self.enforce(&subject);
        let older = |held: &&Sequence| **held < self.last;
        let rolled_up: Vec<Sequence> = match rollup.as_deref() {
            Some(b"sub") => {
                self.subjects.get(&subject).into_iter().flatten().filter(older).copied().collect()
            }
            Some(b"all") => self.messages.keys().filter(older).copied().collect(),
            _ => Vec::new(),
        };
        rolled_up.into_iter().for_each(|sequence| self.remove(sequence, Gone::RolledUp));
    }

    fn hold(&mut self, sequence: Sequence, message: StreamMessage) {
        let StreamMessage { timestamp, subject, header, payload, .. } = &message;
        let life = records::time_to_live(header).and_then(|ttl| match &ttl[..] {
            b"never" => Some(Life::Forever),
            text => {
                let seconds = std::str::from_utf8(text).ok()?.strip_suffix('s')?.parse::<i64>();
                Some(Life::Until(timestamp + seconds.ok()? * SECOND))
            }
        });
        if let Some(Life::Until(end)) = life {
            self.ends.insert((end, sequence));
        }
        let size = (subject.len() + header.len() + payload.len() + MESSAGE_OVERHEAD) as u64;
        let id = records::message_id(header).unwrap_or_default();
        self.bytes += size;
        self.subjects.entry(subject.clone()).or_default().insert(sequence);
        self.messages.insert(sequence, Held { id, message, size, life });
    }

    fn remove(&mut self, sequence: Sequence, why: Gone) {
        let Some(held) = self.messages.remove(&sequence) else { return };
        *self.gone.entry(why).or_default() += 1;
        self.bytes -= held.size;
        if let Some(Life::Until(end)) = held.life {
            self.ends.remove(&(end, sequence));
        }
        if let Some(others) = self.subjects.get_mut(&held.message.subject) {
            others.remove(&sequence);
        }
        let expires = self.expires(&held);
        self.removals.push(Removal { sequence, message: held.message, why, expires });
    }

    fn is_spared(&self, held: &Held) -> bool {
        self.config.allow_msg_ttl && held.life == Some(Life::Forever)
    }

    /// Removes the messages that have expired by `now`. `max_age` removes them in order of
    /// sequence.
    fn end(&mut self, now: i64) {
        while let Some((end, sequence)) = self.ends.first().copied()
            && self.config.allow_msg_ttl
            && end <= now
        {
            self.remove(sequence, Gone::Ended);
        }
        let age = self.config.max_age;
        while let Some((sequence, held)) =
            self.messages.iter().find(|(_, held)| !self.is_spared(held))
            && age > 0
            && held.message.timestamp.saturating_add(age) <= now
        {
            self.remove(*sequence, Gone::Ended);
        }
    }

    /// Enforces the limits after a message on this subject.
    fn enforce(&mut self, subject: &Bytes) {
        let most = self.config.max_msgs_per_subject;
        while most > 0 && self.messages_of(subject) > most.unsigned_abs() {
            let oldest = self.subjects.get(subject).and_then(|held| held.first().copied());
            oldest.into_iter().for_each(|oldest| self.remove(oldest, Gone::NoRoom));
        }
        self.enforce_totals();
    }

    fn enforce_all(&mut self) {
        self.enforce_totals();
        let subjects: Vec<Bytes> = self.subjects.keys().cloned().collect();
        subjects.iter().for_each(|subject| self.enforce(subject));
    }

    fn enforce_totals(&mut self) {
        let StreamConfig { max_msgs, max_bytes, discard, .. } = self.config;
        let beyond = |there: u64, most: i64| most > 0 && there > most.unsigned_abs();
        while discard == DiscardPolicy::Old
            && (beyond(self.messages.len() as u64, max_msgs) || beyond(self.bytes, max_bytes))
            && let Some(oldest) = self.messages.keys().next().copied()
        {
            self.remove(oldest, Gone::NoRoom);
        }
    }

    fn purge(&mut self, purge: &Value) {
        let number = |value: &Value| value.as_u64().unwrap_or(0);
        let request = &purge["request"];
        let (before, keep) = (number(&request["seq"]), number(&request["keep"]) as usize);
        let before = match (before, keep) {
            (0, 0) => number(&purge["last_seq"]) + 1,
            (0, _) => u64::MAX,
            (before, _) => before,
        };
        let filter = request["filter"].as_str().unwrap_or("").as_bytes();
        let meant = |held: &Held| filter.is_empty() || held.message.subject == filter;
        let meant =
            self.messages.iter().filter(|(sequence, held)| sequence.get() < before && meant(held));
        let mut meant: Vec<Sequence> = meant.map(|(sequence, _)| *sequence).collect();
        meant.truncate(meant.len().saturating_sub(keep));
        meant.into_iter().for_each(|sequence| self.remove(sequence, Gone::Removed));
        if filter.is_empty() && before != u64::MAX {
            // A purge beyond the last sequence advances it.
            self.last = self.last.max(Sequence::new(before).previous());
        }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// A record with these normal entries.
    fn record(entries: &[Vec<u8>]) -> AppendEntry {
        AppendEntry::of(entries.iter().map(|data| (0, Bytes::from(data.clone()))).collect())
    }

    /// A message that is proposed after `last`, with a timestamp in seconds and these header lines.
    fn message(last: u64, second: i64, subject: &str, lines: &str) -> Vec<u8> {
        let header = format!("NATS/1.0\r\nNats-Msg-Id: m{}\r\n{lines}\r\n", last + 1);
        records::tests::encode_message(last, second * SECOND, subject, &header, b"x")
    }

    /// The model after these messages, each given by its second, subject and header lines.
    pub(crate) fn left(config: StreamConfig, messages: &[(i64, &str, &str)]) -> Reference {
        let mut reference = Reference::new(config);
        for (last, (second, subject, lines)) in (0..).zip(messages) {
            reference.apply(&record(&[message(last, *second, subject, lines)]));
        }
        reference
    }

    fn sequences(reference: &Reference) -> Vec<u64> {
        reference.messages().keys().map(|sequence| sequence.get()).collect()
    }

    #[test]
    fn limits_remove_the_oldest_messages_of_the_stream_and_of_a_subject() {
        let four = [(1, "s.1", ""), (1, "s.2", ""), (1, "s.1", ""), (1, "s.1", "")];
        let bound = |max_msgs, max_msgs_per_subject| StreamConfig {
            max_msgs,
            max_msgs_per_subject,
            ..StreamConfig::new("s", [])
        };
        assert_eq!(sequences(&left(bound(-1, -1), &four)), [1, 2, 3, 4]);
        assert_eq!(sequences(&left(bound(2, -1), &four)), [3, 4]);
        assert_eq!(sequences(&left(bound(-1, 2), &four)), [2, 3, 4]);
        let max_bytes = left(bound(-1, -1), &four).bytes() - 1;
        let config = StreamConfig { max_bytes: max_bytes as i64, ..bound(-1, -1) };
        assert_eq!(sequences(&left(config, &four)), [2, 3, 4]);
    }

    #[test]
    fn storing_a_message_removes_those_that_have_expired() {
        let all =
            [(1, "s.1", "Nats-TTL: never\r\n"), (1, "s.1", "Nats-TTL: 2s\r\n"), (1, "s.2", "")];
        let config =
            StreamConfig { max_age: 9 * SECOND, allow_msg_ttl: true, ..StreamConfig::new("s", []) };
        for (second, rest) in [(2, &[1, 2, 3, 4][..]), (3, &[1, 3, 4]), (10, &[1, 4])] {
            let later = [&all[..], &[(second, "s.3", "")]].concat();
            assert_eq!(sequences(&left(config.clone(), &later)), rest, "second {second}");
        }
        let reference = left(config, &all);
        assert!(reference.ends_before(3 * SECOND + 1) && !reference.ends_before(3 * SECOND));
    }

    #[test]
    fn rollups_purges_and_deletes_remove_the_selected_messages() {
        let lines = "Nats-Rollup: sub\r\n";
        let all =
            [(1, "s.1", ""), (1, "s.2", ""), (1, "s.1", lines), (1, "s.2", ""), (1, "s.2", "")];
        let apply = |op: u8, json: &str| {
            let mut reference = left(StreamConfig::new("s", []), &all);
            reference.apply(&record(&[[&[op], json.as_bytes()].concat()]));
            sequences(&reference)
        };
        assert_eq!(apply(6, r#"{"seq":4}"#), [2, 3, 5]);
        assert_eq!(apply(5, r#"{"last_seq":5}"#), [0; 0]);
        assert_eq!(apply(5, r#"{"last_seq":5,"request":{"seq":4}}"#), [4, 5]);
        assert_eq!(apply(5, r#"{"last_seq":5,"request":{"filter":"s.2","keep":1}}"#), [3, 5]);
    }

    #[test]
    fn reports_the_removals_of_each_record() {
        let config = StreamConfig { max_age: 9 * SECOND, ..StreamConfig::new("s", []) };
        let mut reference = left(config, &[(1, "s.1", ""), (2, "s.2", "Nats-Rollup: all\r\n")]);
        let [Removal { sequence, why, expires, .. }] = reference.removals() else { panic!() };
        assert_eq!((sequence.get(), *why, *expires), (1, Gone::RolledUp, Some(10 * SECOND)));
        let range = jetwake::wire::DeleteRange::new(Sequence::new(3), 2);
        reference.apply(&record(&[range.to_bytes().to_vec()]));
        assert_eq!((reference.removals().len(), reference.last().get()), (0, 4));
    }

    #[test]
    fn a_batch_is_stored_completely_or_not_at_all() {
        let part = |op: u8, place: u8, last| {
            [&[op, 1, 0, b'b', place][..], &message(last, 1, "s.1", "")].concat()
        };
        let mut reference = Reference::new(StreamConfig::new("s", []));
        reference.apply(&record(&[part(16, 1, 0), part(17, 2, 1)]));
        assert_eq!(sequences(&reference), [1, 2]);
        reference.apply(&record(&[part(16, 1, 2)]));
        // The abandoned message uses up a position.
        reference.apply(&record(&[message(2, 1, "s.1", ""), message(3, 1, "s.1", "")]));
        assert_eq!(sequences(&reference), [1, 2, 3]);
    }
}
