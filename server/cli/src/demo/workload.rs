//! The demo's messages: generated from their number, or read from the lines of a file.
//!
//! A message's number determines its subject and message id, and also its payload unless that comes
//! from a file.

use std::fs::File;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};

use bytes::{BufMut, Bytes, BytesMut};
use highway::{HighwayHash, HighwayHasher, Key};
use jetwake::event::Request;
use serde_json::{Value, json};

use super::DemoError;

/// The stream that the demo publishes to.
pub(super) const STREAM: &str = "DEMO";
/// Number of subjects that the messages are spread over.
pub(super) const SUBJECTS: u64 = 100;
/// Minimum number of messages. With fewer, the steps of the demo would coincide.
pub(crate) const FEWEST_MESSAGES: u64 = 100;
/// Maximum number of messages, at which the client's ledger takes 16 GB of memory.
pub(crate) const MOST_MESSAGES: u64 = 1_000_000_000;
/// Maximum payload size in bytes. It leaves 1 KiB of a 1 MiB message for the subject and header.
pub(crate) const LARGEST_PAYLOAD: usize = 1024 * 1024 - 1024;

/// The bytes before and after the message number in a header.
const HEADER: (&[u8], &[u8]) = (b"NATS/1.0\r\nNats-Msg-Id: demo-", b"\r\n\r\n");
/// Size of the buffers that messages are allocated from.
const CHUNK: usize = 256 * 1024;
/// An arbitrary key: hashes never leave the process.
const HASH_KEY: [u64; 4] = [1, 2, 3, 4];

/// The source of the messages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Source {
    /// Generated messages with pseudorandom payloads.
    Made {
        /// The number of messages.
        messages: u64,
        /// The size of each payload in bytes.
        size: usize,
    },
    /// One message per line of a file, without the trailing LF.
    Lines {
        /// The file.
        file: PathBuf,
        /// The maximum number of lines, or `None` for all.
        most: Option<u64>,
    },
}

/// The validated messages of one run.
#[derive(Debug)]
pub(super) struct Workload {
    source: Source,
    messages: u64,
    bytes: u64,
}

impl Workload {
    /// Validates the source. A file is read once, to count its lines.
    pub(super) fn new(source: Source) -> Result<Self, DemoError> {
        let (messages, bytes) = match &source {
            Source::Made { messages, size } => (*messages, messages.saturating_mul(*size as u64)),
            Source::Lines { file, most } => count_lines(file, most.unwrap_or(MOST_MESSAGES))?,
        };
        if messages < FEWEST_MESSAGES {
            let what = match &source {
                Source::Made { .. } => "messages".to_owned(),
                Source::Lines { file, .. } => format!("lines in {}", file.display()),
            };
            return Err(DemoError::Input(format!(
                "found {messages} {what}, expected at least {FEWEST_MESSAGES}"
            )));
        }
        Ok(Self { source, messages, bytes })
    }

    /// Returns the number of messages.
    pub(super) const fn messages(&self) -> u64 {
        self.messages
    }

    /// Describes the workload for the progress output.
    pub(super) fn describe(&self) -> String {
        let count = indicatif::HumanCount(self.messages);
        match &self.source {
            Source::Made { size, .. } => format!("{count} messages of {size} bytes"),
            Source::Lines { file, .. } => {
                let bytes = indicatif::HumanBytes(self.bytes);
                format!("{count} lines of {}, {bytes}", file.display())
            }
        }
    }

    /// Returns a generator that starts at the first message.
    pub(super) fn begin(&self) -> Result<Messages, DemoError> {
        let payloads = match &self.source {
            Source::Made { size, .. } => Payloads::Generated(*size),
            Source::Lines { file, .. } => {
                Payloads::Lines { reader: open(file)?, line: Vec::new(), file: file.clone() }
            }
        };
        let subjects = (0..SUBJECTS).map(subject).collect();
        Ok(Messages { payloads, subjects, next: 0, left: self.messages, chunk: BytesMut::new() })
    }
}

/// Generates the messages in order.
#[derive(Debug)]
pub(super) struct Messages {
    payloads: Payloads,
    subjects: Vec<Bytes>,
    next: u64,
    left: u64,
    chunk: BytesMut,
}

#[derive(Debug)]
enum Payloads {
    Generated(usize),
    Lines { reader: BufReader<File>, line: Vec<u8>, file: PathBuf },
}

/// A message to be published.
#[derive(Debug)]
pub(super) struct Outgoing {
    /// The request that publishes it.
    pub(super) request: Request,
    /// The hash of the subject, header and payload.
    pub(super) hash: u64,
    /// The total size of the subject, header and payload.
    pub(super) bytes: u32,
}

impl Messages {
    /// Returns the next message, or `None` after the last.
    pub(super) fn next(&mut self) -> Result<Option<Outgoing>, DemoError> {
        if self.left == 0 {
            return Ok(None);
        }
        let number = self.next;
        let length = self.payloads.prepare()?;
        let capacity = HEADER.0.len() + 20 + HEADER.1.len() + length;
        if self.chunk.capacity() < capacity {
            self.chunk = BytesMut::with_capacity(capacity.max(CHUNK));
        }
        put_header(number, &mut self.chunk);
        let header = self.chunk.split().freeze();
        self.payloads.put(number, &mut self.chunk);
        let payload = self.chunk.split().freeze();
        let subject = self.subjects[(number % SUBJECTS) as usize].clone();
        self.next += 1;
        self.left -= 1;
        // All three sizes are limited to far less than 4 GiB.
        let bytes = (subject.len() + header.len() + payload.len()) as u32;
        let hash = hash(&subject, &header, &payload);
        Ok(Some(Outgoing { request: Request::Publish { subject, header, payload }, hash, bytes }))
    }
}

impl Payloads {
    /// Prepares the next payload, and returns its length.
    fn prepare(&mut self) -> Result<usize, DemoError> {
        match self {
            Self::Generated(size) => Ok(*size),
            Self::Lines { reader, line, file } => {
                line.clear();
                let read = reader.read_until(b'\n', line).map_err(|why| unreadable(file, &why))?;
                if read == 0 || read > LARGEST_PAYLOAD + 1 {
                    let file = file.display();
                    return Err(DemoError::Input(format!(
                        "{file} changed while the demo was running"
                    )));
                }
                line.pop_if(|byte| *byte == b'\n');
                Ok(line.len())
            }
        }
    }

    /// Appends the prepared payload.
    fn put(&self, number: u64, out: &mut BytesMut) {
        match self {
            Self::Generated(size) => put_generated(number, *size, out),
            Self::Lines { line, .. } => out.put_slice(line),
        }
    }
}

/// Appends incompressible pseudorandom bytes, seeded by the message number.
fn put_generated(number: u64, size: usize, out: &mut BytesMut) {
    let mut state = number.wrapping_mul(0xd134_2543_de82_ef95);
    let mut left = size;
    while left > 0 {
        // Steele, Lea, Flood: Fast splittable pseudorandom number generators (2014).
        state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (state ^ state >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        let word = (mixed ^ mixed >> 31).to_le_bytes();
        let taken = left.min(word.len());
        out.put_slice(&word[..taken]);
        left -= taken;
    }
}

fn put_header(number: u64, out: &mut BytesMut) {
    use std::fmt::Write;
    out.put_slice(HEADER.0);
    // Writing to memory cannot fail, and the caller has reserved the capacity.
    let _ = write!(out, "{number}");
    out.put_slice(HEADER.1);
}

/// Returns the message number in a header, or `None` if the demo did not create the header.
pub(super) fn number_of(header: &[u8]) -> Option<u64> {
    let digits = header.strip_prefix(HEADER.0)?.strip_suffix(HEADER.1)?;
    std::str::from_utf8(digits).ok()?.parse().ok()
}

/// Returns the stream's configuration.
pub(super) fn stream_config() -> Value {
    json!({ "subjects": ["demo.>"] })
}

/// Returns the subject with this index, modulo `SUBJECTS`.
pub(super) fn subject(index: u64) -> Bytes {
    Bytes::from(format!("demo.{:02}", index % SUBJECTS))
}

/// Hashes a message. Length prefixes ensure that moving a byte between parts changes the hash.
pub(super) fn hash(subject: &[u8], header: &[u8], payload: &[u8]) -> u64 {
    let mut hasher = HighwayHasher::new(Key(HASH_KEY));
    for part in [subject, header] {
        hasher.append(&(part.len() as u64).to_le_bytes());
        hasher.append(part);
    }
    hasher.append(payload);
    hasher.finalize64()
}

fn open(file: &Path) -> Result<BufReader<File>, DemoError> {
    let opened = File::open(file).map_err(|why| unreadable(file, &why))?;
    Ok(BufReader::with_capacity(CHUNK, opened))
}

/// Returns the number of lines, up to `max_lines`, and their total size in bytes.
fn count_lines(file: &Path, max_lines: u64) -> Result<(u64, u64), DemoError> {
    let mut reader = open(file)?;
    let (mut lines, mut bytes, mut line) = (0, 0, 0);
    while lines < max_lines {
        let found = reader.fill_buf().map_err(|why| unreadable(file, &why))?;
        if found.is_empty() {
            lines += u64::from(line > 0);
            bytes += line as u64;
            break;
        }
        let end = found.iter().position(|byte| *byte == b'\n');
        let (taken, ends) = end.map_or((found.len(), false), |index| (index + 1, true));
        reader.consume(taken);
        line += taken - usize::from(ends);
        if line > LARGEST_PAYLOAD {
            return Err(DemoError::Input(format!(
                "{} line {}: longer than the maximum payload of {LARGEST_PAYLOAD} bytes",
                file.display(),
                lines + 1
            )));
        }
        if ends {
            lines += 1;
            bytes += line as u64;
            line = 0;
        }
    }
    Ok((lines, bytes))
}

fn unreadable(file: &Path, why: &std::io::Error) -> DemoError {
    DemoError::Input(format!("{}: {why}", file.display()))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn all(source: Source) -> Vec<Outgoing> {
        let mut messages =
            Workload::new(source).expect("enough messages").begin().expect("a readable source");
        std::iter::from_fn(|| messages.next().expect("a readable source")).collect()
    }

    fn parts(outgoing: &Outgoing) -> (&[u8], &[u8], &[u8]) {
        let Request::Publish { subject, header, payload } = &outgoing.request else {
            panic!("expected a publish")
        };
        (subject, header, payload)
    }

    #[test]
    fn messages_follow_from_their_number() {
        let messages = all(Source::Made { messages: 300, size: 21 });
        assert_eq!(messages.len(), 300);
        let hashes: BTreeSet<_> = messages.iter().map(|message| message.hash).collect();
        assert_eq!(hashes.len(), 300);
        for (number, message) in (0..).zip(&messages) {
            let (subject, header, payload) = parts(message);
            assert_eq!(number_of(header), Some(number));
            assert_eq!(subject, format!("demo.{:02}", number % 100).as_bytes());
            assert_eq!(payload.len(), 21);
            assert_eq!(message.hash, hash(subject, header, payload));
            assert_eq!(message.bytes as usize, subject.len() + header.len() + payload.len());
        }
        let again = all(Source::Made { messages: 300, size: 21 });
        assert!(again.iter().map(|message| message.hash).eq(messages.iter().map(|m| m.hash)));
    }

    #[test]
    fn lines_of_a_file_are_payloads_as_they_are() {
        let dir = tempfile::tempdir().expect("a temporary folder");
        let file = dir.path().join("lines");
        let mut lines: Vec<Vec<u8>> = (0..200).map(|n| format!("line {n}").into()).collect();
        lines[3].clear();
        lines[4] = b"\xff\r".to_vec();
        lines[150] = vec![b'x'; CHUNK * 2];
        for end in [&b""[..], b"\n"] {
            std::fs::write(&file, [lines.join(&b'\n'), end.to_vec()].concat()).expect("a file");
            let source = |most| Source::Lines { file: file.clone(), most };
            let messages = all(source(None));
            let payloads: Vec<_> = messages.iter().map(|message| parts(message).2).collect();
            assert_eq!(payloads, lines);
            assert_eq!(all(source(Some(120))).len(), 120);
        }
    }

    #[test]
    fn sources_that_cannot_work_are_named() {
        let dir = tempfile::tempdir().expect("a temporary folder");
        let file = dir.path().join("lines");
        let error_for = |text: &[u8]| {
            std::fs::write(&file, text).expect("a file");
            let source = Source::Lines { file: file.clone(), most: None };
            Workload::new(source).expect_err("a bad file").to_string()
        };
        assert!(error_for(b"").contains("found 0 lines in"), "{}", error_for(b""));
        assert!(error_for(b"a\nb").contains("found 2 lines in"));
        let long = [b"short\n", &vec![b'x'; LARGEST_PAYLOAD + 1][..]].concat();
        assert!(error_for(&long).contains("line 2: longer than"));
        let missing = Source::Lines { file: dir.path().join("none"), most: None };
        let error = Workload::new(missing).expect_err("no file").to_string();
        assert!(error.contains("none"), "{error}");
    }

    #[test]
    fn a_hash_sees_where_bytes_belong() {
        assert_ne!(hash(b"ab", b"c", b"d"), hash(b"a", b"bc", b"d"));
        assert_ne!(hash(b"ab", b"c", b"d"), hash(b"ab", b"cd", b""));
    }

    #[test]
    fn headers_of_others_have_no_number() {
        for header in [&b""[..], b"NATS/1.0\r\nNats-Msg-Id: demo-\r\n\r\n", b"NATS/1.0\r\n\r\n"] {
            assert_eq!(number_of(header), None);
        }
    }
}
