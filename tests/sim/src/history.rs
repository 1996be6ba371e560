//! The requests of one group's clients and the responses, against which the replicas are checked.

mod stretch;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use hashbrown::HashMap;
use jetwake::ids::Sequence;
use rustc_hash::FxBuildHasher;

use self::stretch::Stretch;
use crate::administration::Administration;
use crate::batches::{Batch, Place};
use crate::coverage::{CHECKED, CHECKED_UNTIL_DESTROYED, Coverage, UNCHECKED_IN_GROUP};
use crate::deliveries::Deliveries;
use crate::reference::Reference;

/// A message that a client publishes, and retries until it is acknowledged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Publication {
    /// Its `Nats-Msg-Id`.
    pub id: Bytes,
    pub subject: Bytes,
    /// Its header block, including the id.
    pub header: Bytes,
    pub payload: Bytes,
}

impl Publication {
    /// Whether it belongs to an atomic batch.
    pub fn is_of_batch(&self) -> bool {
        Place::of(&self.id).is_some()
    }

    /// A header block with only its id.
    pub fn plain_header(&self) -> Bytes {
        let id = self.id.escape_ascii();
        Bytes::from(format!("NATS/1.0\r\nNats-Msg-Id: {id}\r\n\r\n"))
    }
}

/// A requested purge.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Purge {
    /// The subject, or empty for all.
    pub filter: Bytes,
    /// The first sequence that is kept.
    pub before: Sequence,
    /// The number of newest messages to keep. If it is not zero, `before` is ignored.
    pub keep: u64,
    /// Whether it was acknowledged.
    pub done: bool,
}

/// The history of all clients of a group.
#[derive(Clone, Debug, Default)]
pub struct History {
    publications: Vec<Publication>,
    by_id: HashMap<Bytes, usize, FxBuildHasher>,
    /// The acknowledged sequences of each message. It has several if it was published again after
    /// its removal.
    acknowledged: BTreeMap<usize, BTreeSet<Sequence>>,
    by_sequence: BTreeMap<Sequence, usize>,
    /// The requested deletes, and whether each was acknowledged.
    deletes: BTreeMap<Sequence, bool>,
    purges: Vec<Purge>,
    batches: Vec<Batch>,
    /// The numbers of the messages that a plain group has acknowledged.
    committed: BTreeSet<usize>,
    /// The number of acknowledgements, including repeated ones.
    acknowledgements: u64,
    pub deliveries: Deliveries,
    /// The model of a stream with limits, which can remove messages without a request.
    pub reference: Option<Reference>,
    pub administration: Administration,
    /// Whether the group may have lost acknowledged changes. Other rules then decide which.
    is_lossy: bool,
    /// Whether it may also have used sequences again.
    has_forgotten: bool,
    /// After a loss, what the group owes since it has recovered; `None` until then.
    stretch: Option<Stretch>,
    /// After a loss, the messages that were acknowledged under all rules, with their sequences in a stream.
    checked: BTreeMap<usize, Option<Sequence>>,
    /// The messages that were removed under all rules before a loss.
    removed: BTreeSet<usize>,
    /// The sequences at which a rescue has kept another message than the one that was committed.
    disputed: BTreeSet<Sequence>,
    /// The messages of a survivor's records that the lost majority had replaced.
    revived: BTreeSet<usize>,
}

impl History {
    /// Notes that the group may have lost acknowledged changes.
    pub(crate) fn note_loss(&mut self, has_forgotten: bool) {
        self.suspend();
        self.is_lossy = true;
        self.has_forgotten |= has_forgotten;
        self.deliveries.forget_responses();
    }

    /// Ends the part of the history that the rules cover.
    pub(crate) fn suspend(&mut self) {
        if !self.is_lossy {
            let messages = self.by_sequence.iter().map(|(at, number)| (*number, Some(*at)));
            self.checked
                .extend(messages.chain(self.committed.iter().map(|number| (*number, None))));
        }
        let gone = self.followed().filter(|(number, sequence)| self.is_gone(*number, *sequence));
        let gone: Vec<_> = gone.map(|(number, _)| number).collect();
        self.removed.extend(gone);
        self.stretch = None;
    }

    /// Applies the rules again, from a recovered leader that has these messages or entries, by id.
    pub(crate) fn resume(&mut self, held: impl Iterator<Item = (Bytes, Option<Sequence>)>) {
        let mut stretch = Stretch::beginning_at(self.publications.len());
        if self.has_forgotten {
            self.by_sequence.clear();
            self.acknowledged.values_mut().for_each(BTreeSet::clear);
            self.disputed.clear();
        }
        for (id, sequence) in held {
            let Some(number) = self.by_id.get(&id).copied().filter(|at| self.is_stored(*at)) else {
                continue;
            };
            let Some(sequence) = sequence else {
                stretch.entries.insert(number);
                continue;
            };
            if self.has_forgotten {
                self.by_sequence.insert(sequence, number);
                self.acknowledged.entry(number).or_default().insert(sequence);
            }
            if self.by_sequence.get(&sequence) == Some(&number) {
                stretch.messages.insert(sequence, number);
            }
        }
        self.stretch = Some(stretch);
    }

    /// The stretch in which a message was first published, if that still lasts.
    fn stretch_of(&mut self, number: usize) -> Option<&mut Stretch> {
        self.stretch.as_mut().filter(|stretch| number >= stretch.first_publication)
    }

    /// The number and sequence of each acknowledged message that the rules cover.
    fn followed(&self) -> impl Iterator<Item = (usize, Sequence)> {
        let stretch = self.stretch.as_ref().map(|stretch| &stretch.messages);
        let messages = if self.is_lossy { stretch } else { Some(&self.by_sequence) };
        messages.into_iter().flatten().map(|(sequence, number)| (*number, *sequence))
    }

    /// Counts the acknowledged messages by whether every rule applied to them. A fault has destroyed
    /// the last copies at the `destroyed` sequences.
    pub(crate) fn count_checked(&self, destroyed: &[Sequence], coverage: &mut Coverage) {
        if !self.is_lossy {
            return coverage.add(CHECKED, self.acknowledged_count() as u64);
        }
        let entries = self.stretch.iter().flat_map(|stretch| stretch.entries.iter().copied());
        let followed: BTreeSet<_> =
            self.followed().map(|(number, _)| number).chain(entries).collect();
        let destroyed: BTreeSet<_> = destroyed.iter().copied().collect();
        for number in self.acknowledged.keys().chain(&self.committed) {
            coverage.count(match self.checked.get(number) {
                Some(_) if followed.contains(number) || self.removed.contains(number) => CHECKED,
                Some(Some(sequence)) if destroyed.contains(sequence) => CHECKED_UNTIL_DESTROYED,
                _ => UNCHECKED_IN_GROUP,
            });
        }
    }

    /// Allows either of two messages at a sequence.
    pub(crate) fn dispute(&mut self, sequence: Sequence) {
        self.disputed.insert(sequence);
        self.by_sequence.remove(&sequence);
    }

    /// Allows a message to share its sequence, because a rescue has kept its replaced record.
    pub(crate) fn revive(&mut self, id: &Bytes) {
        self.revived.extend(self.by_id.get(id));
    }

    /// Records that a plain group has acknowledged a message. Returns true the first time.
    pub fn commit(&mut self, number: usize) -> bool {
        self.acknowledgements += 1;
        if let Some(stretch) = self.stretch_of(number) {
            stretch.entries.insert(number);
            self.checked.insert(number, None);
        }
        self.committed.insert(number)
    }

    /// Whether a message was acknowledged.
    pub fn is_stored(&self, number: usize) -> bool {
        self.committed.contains(&number) || self.acknowledged.contains_key(&number)
    }

    /// Whether any acknowledgement came from a plain group.
    pub fn of_plain_group(&self) -> bool {
        !self.committed.is_empty()
    }

    /// Every message that a plain group has acknowledged, and cannot have lost.
    pub fn committed(&self) -> impl Iterator<Item = &Publication> {
        let stretch = self.stretch.as_ref().map(|stretch| &stretch.entries);
        let entries = if self.is_lossy { stretch } else { Some(&self.committed) };
        entries.into_iter().flatten().filter_map(|number| self.publications.get(*number))
    }

    /// Adds a message before it is published, and returns its number.
    pub fn publish(&mut self, publication: Publication) -> usize {
        let number = self.publications.len();
        self.by_id.insert(publication.id.clone(), number);
        self.publications.push(publication);
        number
    }

    /// Every message, by number.
    pub fn publications(&self) -> &[Publication] {
        &self.publications
    }

    pub fn by_id(&self, id: &Bytes) -> Option<(usize, &Publication)> {
        let number = *self.by_id.get(id)?;
        self.publications.get(number).map(|publication| (number, publication))
    }

    /// Records the acknowledgement of a message. Returns true the first time.
    ///
    /// # Errors
    /// It contradicts an earlier acknowledgement.
    pub fn acknowledge(&mut self, number: usize, sequence: Sequence) -> Result<bool, String> {
        self.acknowledgements += 1;
        if self.has_forgotten && self.stretch_of(number).is_none() {
            // The sequence may be of any of the group's histories.
            let is_first = !self.acknowledged.contains_key(&number);
            self.acknowledged.entry(number).or_default();
            return Ok(is_first);
        }
        if self.revived.contains(&number)
            && self.by_sequence.get(&sequence).is_some_and(|it| *it != number)
        {
            self.revived.remove(&number);
            self.dispute(sequence);
        }
        let name = |number: usize| {
            let id = self.publications.get(number).map_or(&b"?"[..], |message| &message.id[..]);
            id.escape_ascii().to_string()
        };
        if let Some(other) = self.by_sequence.get(&sequence).filter(|other| **other != number) {
            let (id, other) = (name(number), name(*other));
            return Err(format!("{id} is acknowledged as {sequence}, which is {other}"));
        }
        let before = self.acknowledged.entry(number).or_default();
        if before.contains(&sequence) {
            return Ok(false);
        }
        let first = before.is_empty();
        let all: Vec<_> = before.iter().copied().chain([sequence]).collect();
        let mut kept = all.into_iter().filter(|sequence| !self.is_gone(number, *sequence));
        if let (Some(one), Some(two)) = (kept.next(), kept.next()) {
            let id = name(number);
            return Err(format!("{id} is acknowledged as {one} and as {two}"));
        }
        self.acknowledged.entry(number).or_default().insert(sequence);
        if !self.disputed.contains(&sequence) {
            self.by_sequence.insert(sequence, number);
        }
        if let Some(stretch) = self.stretch_of(number) {
            stretch.messages.insert(sequence, number);
            self.checked.insert(number, Some(sequence));
        }
        Ok(first)
    }

    /// Adds a batch before it is published, and returns its number. Earlier batches with the same
    /// id must from now on [wait](Batch::waits) too, in case they are sent again.
    pub fn add_batch(&mut self, batch: Batch) -> usize {
        let alike = |earlier: &&mut Batch| batch.waits && earlier.id == batch.id;
        self.batches.iter_mut().filter(alike).for_each(|earlier| earlier.waits = true);
        self.batches.push(batch);
        self.batches.len() - 1
    }

    /// Every batch, by number.
    pub fn batches(&self) -> &[Batch] {
        &self.batches
    }

    /// Records the acknowledgement of a batch that ends at `last`. Returns true the first time.
    ///
    /// # Errors
    /// It contradicts an earlier acknowledgement.
    pub fn acknowledge_batch(&mut self, number: usize, last: Sequence) -> Result<bool, String> {
        let members = self.batches.get(number).map_or(Vec::new(), |batch| batch.members.clone());
        let base = last.get().checked_sub(members.len() as u64);
        let base = base.ok_or_else(|| {
            format!("a batch of {} messages is acknowledged as {last}", members.len())
        })?;
        let mut first = false;
        for (member, sequence) in members.into_iter().zip(base + 1..) {
            first = self.acknowledge(member, Sequence::new(sequence))?;
        }
        Ok(first)
    }

    /// Like [`may_be_gone`](Self::may_be_gone), for a message id.
    pub fn may_lack(&self, sequence: Sequence, id: &Bytes) -> bool {
        self.by_id(id).is_some_and(|(_, message)| self.may_be_gone(sequence, &message.subject))
    }

    /// Like [`may_be_gone`](Self::may_be_gone), for a message number.
    fn is_gone(&self, number: usize, sequence: Sequence) -> bool {
        let publication = self.publications.get(number);
        publication.is_some_and(|message| self.may_be_gone(sequence, &message.subject))
    }

    /// The number and sequence of every acknowledged message.
    pub fn acknowledged(&self) -> impl Iterator<Item = (usize, Sequence)> {
        self.by_sequence.iter().map(|(sequence, number)| (*number, *sequence))
    }

    /// Whether the acknowledgements allow a message to be at this sequence. A lagging replica may
    /// still have it at a sequence where it was removed before it was published again.
    pub fn may_be_at(&self, number: usize, sequence: Sequence) -> bool {
        let anothers = self.by_sequence.get(&sequence).is_some_and(|other| *other != number);
        !anothers
            && self.acknowledged.get(&number).is_none_or(|known| {
                known.contains(&sequence)
                    || self.is_gone(number, sequence)
                    || known.iter().all(|known| self.is_gone(number, *known))
            })
    }

    /// The number of acknowledgements and confirmed deliveries.
    pub const fn acknowledgements(&self) -> u64 {
        self.acknowledgements + self.deliveries.granted()
    }

    /// Every acknowledged message that cannot have been removed.
    pub fn kept(&self) -> impl Iterator<Item = (usize, Sequence)> {
        self.followed().filter(|(number, sequence)| !self.is_gone(*number, *sequence))
    }

    /// The number of distinct acknowledged messages.
    pub fn acknowledged_count(&self) -> usize {
        self.acknowledged.len() + self.committed.len()
    }

    /// Maps any number to an acknowledged sequence.
    pub fn some_sequence(&self, place: u64) -> Option<Sequence> {
        let highest = self.by_sequence.last_key_value()?.0.get();
        let wanted = Sequence::new(1 + place % highest);
        self.by_sequence.range(wanted..).next().map(|(sequence, _)| *sequence)
    }

    /// The acknowledged sequence that is followed by this many others.
    pub fn newest_sequence(&self, others: usize) -> Option<Sequence> {
        self.by_sequence.keys().nth_back(others).copied()
    }

    /// Records a delete request, which may take effect from now on.
    pub fn ask_delete(&mut self, sequence: Sequence) {
        self.deletes.entry(sequence).or_insert(false);
        if let Some(stretch) = &mut self.stretch {
            stretch.ask_delete(sequence);
        }
    }

    /// Records the acknowledgement of a delete.
    pub fn deleted(&mut self, sequence: Sequence) {
        self.deletes.insert(sequence, true);
        if let Some(stretch) = &mut self.stretch {
            stretch.deleted(sequence);
        }
    }

    /// Records a purge request, and returns its number.
    pub fn ask_purge(&mut self, filter: Bytes, before: Sequence, keep: u64) -> usize {
        let purge = Purge { filter, before, keep, done: false };
        if let Some(stretch) = &mut self.stretch {
            let covers = |at, number: usize| purge.covers(at, &self.publications[number].subject);
            stretch.ask_purge(self.purges.len(), covers);
        }
        self.purges.push(purge);
        self.purges.len() - 1
    }

    pub fn purge(&self, number: usize) -> Option<&Purge> {
        self.purges.get(number)
    }

    /// Records the acknowledgement of a purge.
    pub fn purged(&mut self, number: usize) {
        if let Some(purge) = self.purges.get_mut(number) {
            purge.done = true;
        }
        if let Some(stretch) = &mut self.stretch {
            stretch.purged(number);
        }
    }

    /// Whether the stream writes subject delete markers.
    pub fn leaves_markers(&self) -> bool {
        let config = self.reference.as_ref().map(Reference::config);
        config.is_some_and(|config| config.subject_delete_marker_ttl > 0)
    }

    /// Whether a message may be missing, because its stream has removed it or a client asked to
    /// remove it.
    pub fn may_be_gone(&self, sequence: Sequence, subject: &Bytes) -> bool {
        let is_owed = |stretch: &Stretch| stretch.messages.contains_key(&sequence);
        if self.is_lossy && !self.stretch.as_ref().is_some_and(is_owed) {
            return true;
        }
        if let Some(reference) = &self.reference {
            return !reference.messages().contains_key(&sequence);
        }
        self.deletes.contains_key(&sequence)
            || self.purges.iter().any(|purge| purge.covers(sequence, subject))
    }

    /// Whether a client has asked for a removal that may take this message.
    pub(crate) fn was_removal_asked(&self, sequence: Sequence, subject: &Bytes) -> bool {
        let may_cover = |purge: &Purge| purge.keep > 0 || purge.covers(sequence, subject);
        self.deletes.contains_key(&sequence) || self.purges.iter().any(may_cover)
    }

    pub(crate) fn has_removal_requests(&self) -> bool {
        !self.deletes.is_empty() || !self.purges.is_empty()
    }

    /// The number of every message that was acknowledged at any sequence.
    pub(crate) fn acknowledged_numbers(&self) -> impl Iterator<Item = usize> {
        self.acknowledged.keys().copied()
    }

    /// Whether a message must be missing, because its removal was acknowledged.
    pub fn must_be_gone(&self, sequence: Sequence, subject: &Bytes) -> bool {
        if self.is_lossy {
            return self.stretch.as_ref().is_some_and(|stretch| stretch.has_removed(sequence));
        }
        self.deletes.get(&sequence) == Some(&true)
            || self.purges.iter().any(|purge| purge.done && purge.covers(sequence, subject))
    }
}

impl Purge {
    fn covers(&self, sequence: Sequence, subject: &Bytes) -> bool {
        self.keep == 0
            && sequence < self.before
            && (self.filter.is_empty() || self.filter == *subject)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn history() -> History {
        let mut history = History::default();
        for name in ["a", "b", "c"] {
            history.publish(Publication {
                id: Bytes::from(name),
                subject: Bytes::from_static(b"s"),
                header: Bytes::new(),
                payload: Bytes::new(),
            });
        }
        history
    }

    #[test]
    fn an_acknowledgement_must_not_contradict_another() {
        let mut history = history();
        assert_eq!(history.acknowledge(0, Sequence::new(1)), Ok(true));
        assert_eq!(history.acknowledge(0, Sequence::new(1)), Ok(false));
        assert!(history.acknowledge(0, Sequence::new(2)).unwrap_err().contains("as 1 and as 2"));
        assert!(history.acknowledge(1, Sequence::new(1)).unwrap_err().contains("which is a"));
        assert!(!history.may_be_at(0, Sequence::new(2)) && history.may_be_at(1, Sequence::new(2)));
        // A removed message may be published again, because the stream forgets its id.
        history.ask_delete(Sequence::new(1));
        assert!(history.may_be_at(0, Sequence::new(2)));
        assert_eq!(history.acknowledge(0, Sequence::new(2)), Ok(false));
    }

    #[test]
    fn only_a_revived_message_may_share_a_sequence_and_only_one() {
        let mut history = history();
        history.note_loss(false);
        history.revive(&"b".into());
        for (number, sequence, is_allowed) in
            [(0, 1, true), (2, 1, false), (2, 2, true), (1, 1, true), (1, 2, false)]
        {
            let result = history.acknowledge(number, Sequence::new(sequence));
            assert_eq!(result.is_ok(), is_allowed, "{number} as {sequence}");
        }
    }

    #[test]
    fn a_recovered_stream_owes_what_its_leader_had_and_what_it_acknowledges_since() {
        let (mut history, subject, at) = (history(), Bytes::from_static(b"s"), Sequence::new);
        history.acknowledge(0, at(1)).unwrap();
        history.acknowledge(1, at(2)).unwrap();
        history.note_loss(true);
        assert!(history.may_be_gone(at(1), &subject));
        history.resume([("a".into(), Some(at(1)))].into_iter());
        let new =
            history.publish(Publication { id: "d".into(), ..history.publications[0].clone() });
        assert_eq!(history.acknowledge(2, at(1)), Ok(true), "it may be of the lost history");
        assert!(history.acknowledge(new, at(1)).is_err());
        assert_eq!(history.acknowledge(new, at(2)), Ok(true));
        assert_eq!(Vec::from_iter(history.kept()), [(0, at(1)), (new, at(2))]);
        history.ask_delete(at(2));
        history.deleted(at(2));
        assert!(history.must_be_gone(at(2), &subject));
        let mut coverage = Coverage::default();
        history.count_checked(&[], &mut coverage);
        assert_eq!((coverage.get(CHECKED), coverage.get(UNCHECKED_IN_GROUP)), (2, 2));
    }

    #[test]
    fn a_removal_is_allowed_once_requested_and_required_once_acknowledged() {
        let (mut history, subject) = (history(), Bytes::from_static(b"s"));
        let sequence = Sequence::new(3);
        assert!(!history.may_be_gone(sequence, &subject));
        let purge = history.ask_purge(subject.clone(), Sequence::new(4), 0);
        assert!(history.may_be_gone(sequence, &subject));
        assert!(!history.may_be_gone(sequence, &Bytes::from_static(b"t")));
        assert!(!history.may_be_gone(Sequence::new(4), &subject));
        assert!(!history.must_be_gone(sequence, &subject));
        history.purged(purge);
        assert!(history.must_be_gone(sequence, &subject));
        history.ask_delete(Sequence::new(9));
        assert!(history.may_be_gone(Sequence::new(9), &subject));
        assert!(!history.must_be_gone(Sequence::new(9), &subject));
        history.deleted(Sequence::new(9));
        assert!(history.must_be_gone(Sequence::new(9), &subject));
    }

    #[test]
    fn a_message_may_be_at_a_removed_sequence_but_not_at_another_messages() {
        let mut history = history();
        let at = Sequence::new;
        history.acknowledge(0, at(9)).expect("the first");
        history.acknowledge(1, at(4)).expect("another");
        assert!(!history.may_be_at(0, at(3)), "its removal there was not requested");
        history.ask_delete(at(3));
        history.ask_delete(at(4));
        assert!(history.may_be_at(0, at(3)));
        assert!(!history.may_be_at(0, at(4)), "that place is another's");
    }
}
