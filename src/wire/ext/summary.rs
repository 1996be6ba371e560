//! The summary of a block of messages: everything that a stream's index needs, without payloads.
//!
//! A store keeps one beside each block, and returns it for
//! [`Command::ReadSummaries`](crate::command::Command::ReadSummaries). `docs/storage-format.md`
//! specifies the encoding.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::ops::Range;

use twox_hash::XxHash3_64;

use crate::ids::Sequence;
use crate::limits::Limits;
use crate::wire::StreamMessageView;
use crate::wire::codec::varint;

/// The flag of a message whose sequence does not follow the previous one's.
const GAP: u64 = 1;
/// The flag of a message with a header.
const HEADER: u64 = 2;
/// The bits that the flags take, below the subject's number.
const FLAG_BITS: u32 = 2;
/// The subjects that the encoder remembers. A forgotten one is written again.
const SLOTS: usize = 256;

/// Appends the summary of stored messages, whose sequences must ascend. Returns false, with an
/// unusable part appended, if a message cannot be decoded.
#[must_use]
pub fn summarize<'a>(
    messages: impl Iterator<Item = (Sequence, &'a [u8])>,
    out: &mut Vec<u8>,
) -> bool {
    let (limits, mut unpacked, mut fields) = (Limits::default(), Vec::new(), Vec::new());
    // The place of each subject in `out`, and the numbers of some of them by hash.
    let (mut subjects, mut slots) = (Vec::<Range<usize>>::new(), [0_u32; SLOTS]);
    let (mut last, mut time) = (Sequence::ZERO, 0_i64);
    for (sequence, record) in messages {
        let Ok(message) = StreamMessageView::decode(record, &mut unpacked, &limits) else {
            return false;
        };
        let StreamMessageView { subject, header, payload, timestamp, .. } = message;
        let slot = &mut slots[XxHash3_64::oneshot(subject) as usize % SLOTS];
        let place = (*slot as usize).checked_sub(1).and_then(|at| subjects.get(at));
        let known = place.is_some_and(|place| out.get(place.clone()) == Some(subject));
        let gap = sequence.since(last.next());
        let flags = if gap > 0 { GAP } else { 0 } | if header.is_empty() { 0 } else { HEADER };
        varint::put(out, u64::from(if known { *slot } else { 0 }) << FLAG_BITS | flags);
        if !known {
            put_bytes(out, subject);
            subjects.push(out.len() - subject.len()..out.len());
            *slot = subjects.len() as u32;
        }
        if gap > 0 {
            varint::put(out, gap);
        }
        varint::put(out, varint::zigzag(timestamp.wrapping_sub(time)));
        varint::put(out, header.len() as u64 + payload.len() as u64);
        if !header.is_empty() {
            keep_fields(header, &mut fields);
            put_bytes(out, &fields);
        }
        (last, time) = (sequence, timestamp);
    }
    true
}

/// Describes each message of a summary, so that a test can compare two. Returns `None` for an invalid one.
pub fn describe_summary(summary: &[u8]) -> Option<Vec<(Sequence, String)>> {
    let (mut reader, mut messages) = (SummaryReader::new(summary), Vec::new());
    while !reader.is_done() {
        let Summarized { sequence, timestamp, subject, length, header, .. } = reader.read()?;
        let (subject, header) = (subject.escape_ascii(), header.unwrap_or_default().escape_ascii());
        messages.push((sequence, format!("{length} bytes on {subject} at {timestamp}{header}")));
    }
    Some(messages)
}

fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    varint::put(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

/// Copies the lines of a header that JetStream interprets, each with the CR LF before it.
fn keep_fields(header: &[u8], kept: &mut Vec<u8>) {
    kept.clear();
    let line_end = |from: usize| {
        let mut pairs = header.get(from..).unwrap_or_default().windows(2);
        pairs.position(|pair| pair == b"\r\n").map_or(header.len(), |at| from + at)
    };
    let mut start = line_end(0);
    while start < header.len() {
        let end = line_end(start + 2);
        let line = header.get(start..end).unwrap_or_default();
        if line.starts_with(b"\r\nNats-") || line.starts_with(b"\r\nKV-Operation") {
            kept.extend_from_slice(line);
        }
        start = end;
    }
}

/// One message of a summary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Summarized<'a> {
    pub(crate) sequence: Sequence,
    pub(crate) timestamp: i64,
    pub(crate) subject: &'a [u8],
    /// Counts the summary's subjects from zero. Messages with one number have the same subject.
    pub(crate) subject_number: usize,
    /// The length of the header and the payload.
    pub(crate) length: u64,
    /// The lines of its header that JetStream interprets, as a header; `None` without a header.
    pub(crate) header: Option<&'a [u8]>,
}

/// Decodes a summary.
#[derive(Debug)]
pub(crate) struct SummaryReader<'a> {
    rest: &'a [u8],
    subjects: Vec<&'a [u8]>,
    sequence: u64,
    timestamp: i64,
}

impl<'a> SummaryReader<'a> {
    pub(crate) const fn new(summary: &'a [u8]) -> Self {
        Self { rest: summary, subjects: Vec::new(), sequence: 0, timestamp: 0 }
    }

    pub(crate) const fn is_done(&self) -> bool {
        self.rest.is_empty()
    }

    /// The next message, or `None` if the bytes are not one.
    #[inline]
    pub(crate) fn read(&mut self) -> Option<Summarized<'a>> {
        let head = self.number()?;
        let subject_number = match (head >> FLAG_BITS).checked_sub(1) {
            Some(number) => usize::try_from(number).ok()?,
            None => {
                let subject = self.bytes()?;
                self.subjects.push(subject);
                self.subjects.len() - 1
            }
        };
        let gap = if head & GAP == 0 { 0 } else { self.number()? };
        self.sequence = self.sequence.checked_add(gap)?.checked_add(1)?;
        self.timestamp = self.timestamp.wrapping_add(varint::unzigzag(self.number()?));
        Some(Summarized {
            sequence: Sequence::new(self.sequence),
            timestamp: self.timestamp,
            subject: self.subjects.get(subject_number)?,
            subject_number,
            length: self.number()?,
            header: if head & HEADER == 0 { None } else { Some(self.bytes()?) },
        })
    }

    /// Builds no error, unlike `codec::reader`: this runs three times for each message at a start.
    #[inline]
    fn number(&mut self) -> Option<u64> {
        let (mut value, mut shift) = (0, 0);
        loop {
            let byte = *self.rest.split_off_first()?;
            value |= u64::from(byte & 0x7f).checked_shl(shift)?;
            if byte < 0x80 {
                return Some(value);
            }
            shift += 7;
        }
    }

    fn bytes(&mut self) -> Option<&'a [u8]> {
        let length = usize::try_from(self.number()?).ok()?;
        self.rest.split_off(..length)
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    const HEADERS: [(&[u8], Option<&[u8]>); 4] = [
        (b"", None),
        (b"NATS/1.0 Nats-TTL: 1\r\nA: b\r\n\r\n", Some(b"")),
        (
            b"NATS/1.0\r\nNats-Msg-Id: a\rb\r\nX-Nats-TTL: 1\r\nKV-Operation: PURGE\r\n\r\n",
            Some(b"\r\nNats-Msg-Id: a\rb\r\nKV-Operation: PURGE"),
        ),
        (b"\r\n\r\nNats-TTL: cut", Some(b"\r\nNats-TTL: cut")),
    ];

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        #[test]
        fn a_summary_describes_its_messages(
            messages in vec((1..3_u64, any::<i64>(), 0..600_u32, 0..4_usize, 0..9000_usize), 0..300),
        ) {
            let (mut sequence, mut stored, mut expected) = (Sequence::ZERO, Vec::new(), Vec::new());
            for (step, timestamp, subject, header, length) in messages {
                sequence = sequence.plus(step);
                let (subject, (header, kept)) = (alloc::format!("s.{subject}"), HEADERS[header]);
                let (payload, mut record) = (&[7; 9000][..length], Vec::new());
                let subject = subject.into_bytes();
                StreamMessageView { subject: &subject, header, payload, timestamp, ..Default::default() }
                    .encode_allow_compress(&mut record)
                    .unwrap();
                stored.push((sequence, record));
                expected.push((sequence, timestamp, subject, (header.len() + length) as u64, kept));
            }
            let mut summary = Vec::new();
            assert!(summarize(stored.iter().map(|(at, record)| (*at, &record[..])), &mut summary));
            let mut reader = SummaryReader::new(&summary);
            for expected in expected {
                let one = reader.read().unwrap();
                let subject = one.subject.to_vec();
                assert_eq!((one.sequence, one.timestamp, subject, one.length, one.header), expected);
            }
            assert!(reader.is_done());
        }

        #[test]
        fn other_bytes_end_the_reader(bytes in vec(any::<u8>(), 0..60)) {
            let mut reader = SummaryReader::new(&bytes);
            assert!(core::iter::from_fn(|| reader.read()).count() <= bytes.len() / 3);
        }
    }
}
