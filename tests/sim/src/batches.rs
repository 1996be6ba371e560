//! Atomic batches as a client publishes them: one message at a time, and sometimes incompletely.
//!
//! Each message id contains the batch, the message's position and the size of the batch, so that a
//! checker can derive the other ids from any one.

use std::io::Write;

use bytes::Bytes;
use jetwake::event::Request;

use crate::dice::{Dice, PerMillion};
use crate::history::{History, Publication};

/// A client's use of atomic batches.
#[derive(Clone, Copy, Debug, Default)]
pub struct BatchPlan {
    /// The chance that a request starts a batch.
    pub begins: PerMillion,
    /// The maximum number of messages in a batch.
    pub most: u64,
    /// The chance that a batch is abandoned.
    pub leaves: PerMillion,
    /// The chance that a message in the middle is skipped.
    pub skips: PerMillion,
    /// The chance that a batch reuses the id of the previous one.
    pub same_id: PerMillion,
    /// Whether the client sends nothing but batches.
    pub only: bool,
}

/// How a client ends a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Course {
    /// The last message commits it.
    Commits,
    /// An extra message, which is not stored, commits it.
    EndsApart,
    /// The client abandons it after this many messages.
    Leaves(usize),
    /// The client skips the message at this position.
    Skips(usize),
}

/// A batch that a client publishes, perhaps more than once.
#[derive(Clone, Debug)]
pub struct Batch {
    /// The `Nats-Batch-Id`, which other batches may share.
    pub id: Bytes,
    /// The numbers of its messages.
    pub members: Vec<usize>,
    pub course: Course,
    /// Whether the client waits for the response to the first message. If that message were lost,
    /// the others could extend an earlier batch with the same id that the leader still has.
    pub waits: bool,
}

/// A batch that a client is sending, with the position of the next message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Gathering {
    pub batch: usize,
    place: usize,
    /// Whether the response to the first message is still awaited. It is fixed when sending starts,
    /// because that response may be past if [`Batch::waits`] is set later.
    waits: bool,
}

impl Gathering {
    pub(crate) const fn from_the_first(batch: usize, waits: bool) -> Self {
        Self { batch, place: 1, waits }
    }

    /// Notes the response to the first message.
    pub(crate) const fn goes_on(&mut self) {
        self.waits = false;
    }

    /// Whether the next message must wait for that response.
    pub(crate) const fn waits(&self) -> bool {
        self.waits && self.place > 1
    }

    /// The position of the next message and whether it commits the batch, or `None` at the end.
    pub(crate) fn next(&mut self, batch: &Batch) -> Option<(usize, bool)> {
        let count = batch.members.len();
        let last = match batch.course {
            Course::Commits => count,
            Course::EndsApart => count + 1,
            Course::Leaves(after) => after,
            Course::Skips(place) => {
                self.place += usize::from(self.place == place);
                count
            }
        };
        let place = self.place;
        self.place += 1;
        let commits = place == last && !matches!(batch.course, Course::Leaves(_));
        (place <= last).then_some((place, commits))
    }
}

/// The position of a message in its batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Place {
    /// The common prefix of the batch's message ids.
    pub batch: Bytes,
    /// The position, starting at 1.
    pub place: u64,
    /// The number of messages in the batch.
    pub count: u64,
}

impl Place {
    /// Parses a message id. Returns `None` for a message outside a batch.
    pub(crate) fn of(message_id: &Bytes) -> Option<Self> {
        let at = message_id.iter().rposition(|byte| *byte == b'/')?;
        let number = |text: &[u8]| std::str::from_utf8(text).ok()?.parse::<u64>().ok();
        let count = number(&message_id[at + 1..])?;
        let dash = message_id[..at].iter().rposition(|byte| *byte == b'-')?;
        let place = number(&message_id[dash + 1..at])?;
        Some(Self { batch: message_id.slice(..dash), place, count })
    }

    /// The message id at another position of the same batch.
    pub(crate) fn id_at(&self, place: u64) -> Bytes {
        message_id(&self.batch, place, self.count)
    }
}

/// The capacities to reserve for a position, and for a header without its ids.
const PLACE: usize = 12;
const HEADER: usize = 110;

fn put(bytes: &mut Vec<u8>, text: std::fmt::Arguments<'_>) {
    bytes.write_fmt(text).expect("a vector takes all");
}

fn message_id(batch: &[u8], place: u64, count: u64) -> Bytes {
    let mut id = Vec::with_capacity(batch.len() + PLACE);
    id.extend_from_slice(batch);
    put(&mut id, format_args!("-{place}/{count}"));
    id.into()
}

fn header(message_id: &[u8], batch: &[u8], place: usize, commit: &str) -> Bytes {
    let mut header = Vec::with_capacity(HEADER + message_id.len() + batch.len());
    header.extend_from_slice(b"NATS/1.0\r\n");
    if !message_id.is_empty() {
        header.extend_from_slice(b"Nats-Msg-Id: ");
        header.extend_from_slice(message_id);
        header.extend_from_slice(b"\r\n");
    }
    header.extend_from_slice(b"Nats-Batch-Id: ");
    header.extend_from_slice(batch);
    put(&mut header, format_args!("\r\nNats-Batch-Sequence: {place}\r\n"));
    if !commit.is_empty() {
        put(&mut header, format_args!("Nats-Batch-Commit: {commit}\r\n"));
    }
    header.extend_from_slice(b"\r\n");
    header.into()
}

/// Draws a batch, and returns its number. `name` is the prefix of its message ids, and `make` draws
/// each subject and payload.
pub(crate) fn draw(
    plan: &BatchPlan,
    history: &mut History,
    dice: &mut Dice,
    (name, id, waits): (&str, Bytes, bool),
    mut make: impl FnMut(&mut Dice) -> (Bytes, Bytes),
) -> usize {
    let count = 1 + dice.place(usize::try_from(plan.most).unwrap_or(1));
    let course = match () {
        () if count > 1 && dice.chance(plan.leaves) => Course::Leaves(1 + dice.place(count - 1)),
        // The first message is never skipped, because the others could then extend an earlier batch
        // with this id.
        () if count > 2 && dice.chance(plan.skips) => Course::Skips(2 + dice.place(count - 2)),
        () if dice.chance(250_000) => Course::EndsApart,
        () => Course::Commits,
    };
    let members = (1..=count).map(|place| {
        let message_id = message_id(name.as_bytes(), place as u64, count as u64);
        // The stored last message has the commit header even if an extra message commits the batch.
        let commit = if place == count { "1" } else { "" };
        let header = header(&message_id, &id, place, commit);
        let (subject, payload) = make(dice);
        Publication { id: message_id, subject, header, payload }
    });
    let members = members.map(|publication| history.publish(publication)).collect();
    history.add_batch(Batch { id, members, course, waits })
}

impl Batch {
    /// The request for the message at a position.
    pub fn request(&self, place: usize, history: &History) -> Option<Request> {
        let at = place.min(self.members.len()).checked_sub(1)?;
        let message = history.publications().get(*self.members.get(at)?)?;
        let (subject, payload) = (message.subject.clone(), message.payload.clone());
        let apart = self.course == Course::EndsApart;
        let header = match () {
            () if place > self.members.len() => header(b"", &self.id, place, "eob"),
            () if apart => header(&message.id, &self.id, place, ""),
            () => message.header.clone(),
        };
        Some(Request::Publish { subject, header, payload })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn drawn(course: Course, count: usize) -> Batch {
        Batch { id: Bytes::from_static(b"b"), members: (0..count).collect(), course, waits: true }
    }

    fn sent(batch: &Batch) -> Vec<(usize, bool)> {
        let mut gathering = Gathering::from_the_first(0, true);
        let first = gathering.next(batch);
        assert!(gathering.waits());
        gathering.goes_on();
        assert!(!gathering.waits());
        first.into_iter().chain(std::iter::from_fn(|| gathering.next(batch))).collect()
    }

    #[test]
    fn each_course_sends_the_expected_positions() {
        assert_eq!(sent(&drawn(Course::Commits, 2)), [(1, false), (2, true)]);
        assert_eq!(sent(&drawn(Course::EndsApart, 2)), [(1, false), (2, false), (3, true)]);
        assert_eq!(sent(&drawn(Course::Leaves(2), 3)), [(1, false), (2, false)]);
        assert_eq!(sent(&drawn(Course::Skips(2), 3)), [(1, false), (3, true)]);
    }

    #[test]
    fn a_batch_waits_once_a_later_one_reuses_its_id() {
        let (mut history, batch) = (History::default(), drawn(Course::Commits, 2));
        let first = history.add_batch(Batch { waits: false, ..batch.clone() });
        let other = Batch { waits: false, id: Bytes::from_static(b"other"), ..batch.clone() };
        let other = history.add_batch(other);
        history.add_batch(batch);
        assert!(history.batches()[first].waits);
        assert!(!history.batches()[other].waits);
    }

    #[test]
    fn a_message_id_contains_its_position() {
        let id = message_id(b"c0-b17", 3, 5);
        let place = Place::of(&id).expect("of a batch");
        assert_eq!((&place.batch[..], place.place, place.count), (&b"c0-b17"[..], 3, 5));
        assert_eq!((place.id_at(3), place.id_at(4)), (id, Bytes::from_static(b"c0-b17-4/5")));
        assert_eq!(Place::of(&Bytes::from_static(b"c0-17")), None);
    }

    #[test]
    fn with_a_separate_commit_only_the_stored_header_has_the_commit_field() {
        let (mut history, mut dice) = (History::default(), Dice::new(1));
        let plan = BatchPlan { most: 1, ..BatchPlan::default() };
        let make = |_: &mut Dice| (Bytes::from_static(b"s.1"), Bytes::from_static(b"body"));
        let id = Bytes::from_static(b"b");
        let number = draw(&plan, &mut history, &mut dice, ("c0-b1", id, false), make);
        let batch = Batch { course: Course::EndsApart, ..history.batches()[number].clone() };
        let header = |place| match batch.request(place, &history) {
            Some(Request::Publish { header, .. }) => String::from_utf8(header.to_vec()).unwrap(),
            other => panic!("{other:?}"),
        };
        let stored = &history.publications()[batch.members[0]].header;
        let fields =
            "NATS/1.0\r\nNats-Msg-Id: c0-b1-1/1\r\nNats-Batch-Id: b\r\nNats-Batch-Sequence: 1\r\n";
        assert_eq!(stored, &format!("{fields}Nats-Batch-Commit: 1\r\n\r\n"));
        assert_eq!(header(1), format!("{fields}\r\n"));
        let end = "NATS/1.0\r\nNats-Batch-Id: b\r\nNats-Batch-Sequence: 2\r\nNats-Batch-Commit: eob\r\n\r\n";
        assert_eq!(header(2), end);
    }
}
