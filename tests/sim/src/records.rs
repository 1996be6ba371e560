//! Independent decoders for the few wire formats that the checkers read, so that the checkers do
//! not depend on the decoders under test.

use std::fmt;

use bytes::Bytes;
use jetwake::command::{Place, StoreChange};
use jetwake::ids::{Index, PeerId, Sequence, Term};
use smallvec::SmallVec;

/// The bits of a term or an index below its incarnation.
pub(crate) const INCARNATION_SHIFT: u32 = 40;

/// A copy of a message id. A slice would keep the whole message in memory.
pub(crate) type MessageId = SmallVec<u8, 24>;

/// An append entry, as it is sent and as it is stored in a log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AppendEntry {
    pub leader: Option<PeerId>,
    pub term: Term,
    pub commit: Index,
    pub previous_term: Term,
    pub previous_index: Index,
    /// The kind and data of each entry.
    pub entries: Vec<(u8, Bytes)>,
}

impl AppendEntry {
    /// The first record of term 1, with these entries.
    #[cfg(test)]
    pub(crate) fn of(entries: Vec<(u8, Bytes)>) -> Self {
        let (term, previous_term) = (Term::new(1), Term::ZERO);
        let (commit, previous_index) = (Index::ZERO, Index::ZERO);
        Self { leader: None, term, commit, previous_term, previous_index, entries }
    }

    /// Whether it adds or removes a member.
    pub fn changes_members(&self) -> bool {
        self.entries.iter().any(|(kind, _)| matches!(kind, 3 | 4))
    }
}

/// The response to an append entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AppendResponse {
    /// The sender's term.
    pub term: Term,
    /// The record that it concerns.
    pub index: Index,
    /// The sender.
    pub peer: Option<PeerId>,
    /// Whether the sender has that record.
    pub success: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VoteRequest {
    pub term: Term,
    pub last_term: Term,
    pub last_index: Index,
    pub candidate: Option<PeerId>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct VoteResponse {
    pub term: Term,
    pub peer: Option<PeerId>,
    pub granted: bool,
    pub empty: bool,
}

/// A stream's message, as it appears in an append entry, a catchup or a store.
#[derive(Clone, PartialEq, Eq)]
pub struct StreamMessage {
    /// The encoded sequence. A proposal has the previous message's.
    pub sequence: Sequence,
    /// Nanoseconds since the epoch.
    pub timestamp: i64,
    /// The subject.
    pub subject: Bytes,
    /// The header block, or empty.
    pub header: Bytes,
    /// The body.
    pub payload: Bytes,
}

impl fmt::Debug for StreamMessage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} on {} at {} ({} and {} bytes)",
            self.message_id()
                .map_or("message without id".into(), |id| id.escape_ascii().to_string()),
            self.subject.escape_ascii(),
            self.timestamp,
            self.header.len(),
            self.payload.len()
        )
    }
}

impl StreamMessage {
    /// Its `Nats-Msg-Id`.
    pub fn message_id(&self) -> Option<Bytes> {
        message_id(&self.header)
    }

    /// Whether two messages are equal apart from their encoded sequence.
    pub fn same_as(&self, other: &Self) -> bool {
        self.timestamp == other.timestamp
            && self.subject == other.subject
            && self.header == other.header
            && self.payload == other.payload
    }
}

/// The `Nats-Msg-Id` of a header block.
pub(crate) fn message_id(header: &Bytes) -> Option<Bytes> {
    header_value(header, b"\r\nNats-Msg-Id:")
}

/// The `Nats-TTL` of a header block.
pub(crate) fn time_to_live(header: &Bytes) -> Option<Bytes> {
    header_value(header, b"\r\nNats-TTL:")
}

/// The `Nats-Rollup` of a header block.
pub(crate) fn rollup(header: &Bytes) -> Option<Bytes> {
    header_value(header, b"\r\nNats-Rollup:")
}

/// The `Nats-Schedule-Next` of a header block.
pub(crate) fn schedule_next(header: &Bytes) -> Option<Bytes> {
    header_value(header, b"\r\nNats-Schedule-Next:")
}

/// The `Nats-Stream-Source` of a header block.
pub(crate) fn stream_source(header: &Bytes) -> Option<Bytes> {
    header_value(header, b"\r\nNats-Stream-Source:")
}

/// A header as a stream stores it, which is without the sender that a service import has named.
pub(crate) fn without_request_info(header: Bytes) -> Bytes {
    let lines = header.split_inclusive(|byte| *byte == b'\n');
    let kept: Vec<&[u8]> = lines.filter(|line| !line.starts_with(b"Nats-Request-Info:")).collect();
    match kept.concat() {
        kept if kept.len() == header.len() => header,
        kept if kept == b"NATS/1.0\r\n\r\n" => Bytes::new(),
        kept => kept.into(),
    }
}

/// Whether this is the header of a subject delete marker.
pub(crate) fn is_marker(header: &Bytes) -> bool {
    header_value(header, b"\r\nNats-Marker-Reason:").is_some()
}

fn header_value(header: &Bytes, key: &[u8]) -> Option<Bytes> {
    let at = header.windows(key.len()).position(|window| window == key)? + key.len();
    let length = header[at..].iter().position(|byte| *byte == b'\r')?;
    let value = header[at..at + length].trim_ascii();
    Some(header.slice_ref(value))
}

/// The block and the places of the messages that a change appends to a store.
pub(crate) fn appended(change: &StoreChange) -> Option<(&Bytes, &[Place])> {
    match change {
        StoreChange::Messages { block, places } => Some((block, places)),
        StoreChange::Exchange(exchange) => Some((&exchange.block, &exchange.places)),
        _ => None,
    }
}

/// The bytes of a message in its block, or `None` if the place is outside the block.
pub(crate) fn at_place(block: &Bytes, place: &Place) -> Option<Bytes> {
    let start = place.offset as usize;
    block.get(start..start + place.length as usize).map(|bytes| block.slice_ref(bytes))
}

/// The message id in an entry: that of a stream's message, or else the entry's first line.
pub(crate) fn entry_id(data: &Bytes) -> Option<MessageId> {
    match stream_message(data) {
        Some(message) => message.message_id().map(|id| MessageId::from(&id[..])),
        None => {
            let end = data.iter().position(|byte| *byte == b'\n')?;
            Some(MessageId::from(&data[..end]))
        }
    }
}

struct Cursor<'a> {
    bytes: &'a Bytes,
    at: usize,
}

impl<'a> Cursor<'a> {
    const fn new(bytes: &'a Bytes) -> Self {
        Self { bytes, at: 0 }
    }

    fn take(&mut self, length: usize) -> Option<Bytes> {
        let end = self.at.checked_add(length).filter(|end| *end <= self.bytes.len())?;
        let taken = self.bytes.slice(self.at..end);
        self.at = end;
        Some(taken)
    }

    fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        let array = *self.bytes.get(self.at..)?.first_chunk::<N>()?;
        self.at += N;
        Some(array)
    }

    fn byte(&mut self) -> Option<u8> {
        self.array::<1>().map(|[byte]| byte)
    }

    fn number(&mut self) -> Option<u64> {
        self.array().map(u64::from_le_bytes)
    }

    fn short(&mut self) -> Option<usize> {
        self.array().map(|bytes| usize::from(u16::from_le_bytes(bytes)))
    }

    fn long(&mut self) -> Option<usize> {
        self.array().map(|bytes| u32::from_le_bytes(bytes) as usize)
    }

    fn peer(&mut self) -> Option<Option<PeerId>> {
        self.array().map(PeerId::from_wire)
    }

    fn varint(&mut self) -> Option<u64> {
        let mut value = 0_u64;
        for shift in (0..64).step_by(7) {
            let byte = self.byte()?;
            value |= u64::from(byte & 0x7f) << shift;
            if byte & 0x80 == 0 {
                return Some(value);
            }
        }
        None
    }
}

/// Decodes an append entry.
pub fn append_entry(bytes: &Bytes) -> Option<AppendEntry> {
    let mut cursor = Cursor::new(bytes);
    let leader = cursor.peer()?;
    let term = Term::new(cursor.number()?);
    let commit = Index::new(cursor.number()?);
    let previous_term = Term::new(cursor.number()?);
    let previous_index = Index::new(cursor.number()?);
    let count = cursor.short()?;
    let mut entries = Vec::with_capacity(count);
    for _ in 0..count {
        let length = cursor.long()?;
        let kind = cursor.byte()?;
        entries.push((kind, cursor.take(length.checked_sub(1)?)?));
    }
    Some(AppendEntry { leader, term, commit, previous_term, previous_index, entries })
}

/// Decodes the response to an append entry.
pub fn append_response(bytes: &Bytes) -> Option<AppendResponse> {
    let mut cursor = Cursor::new(bytes);
    let response = AppendResponse {
        term: Term::new(cursor.number()?),
        index: Index::new(cursor.number()?),
        peer: cursor.peer()?,
        success: cursor.byte()? == 1,
    };
    (cursor.at == bytes.len()).then_some(response)
}

/// Decodes a vote request.
pub fn vote_request(bytes: &Bytes) -> Option<VoteRequest> {
    let mut cursor = Cursor::new(bytes);
    let request = VoteRequest {
        term: Term::new(cursor.number()?),
        last_term: Term::new(cursor.number()?),
        last_index: Index::new(cursor.number()?),
        candidate: cursor.peer()?,
    };
    (cursor.at == bytes.len()).then_some(request)
}

pub(crate) fn vote_response(bytes: &Bytes) -> Option<VoteResponse> {
    let mut cursor = Cursor::new(bytes);
    let term = Term::new(cursor.number()?);
    let peer = cursor.peer()?;
    let flags = cursor.byte()?;
    let response = VoteResponse { term, peer, granted: flags & 1 != 0, empty: flags & 2 != 0 };
    (cursor.at == bytes.len()).then_some(response)
}

/// The peer state in a snapshot file, which follows the term and the index.
pub(crate) fn peer_state_of_snapshot(file: &Bytes) -> Option<Bytes> {
    let mut cursor = Cursor::new(file);
    let (_term, _index) = (cursor.number()?, cursor.number()?);
    let length = cursor.long()?;
    cursor.take(length)
}

/// Decodes a stream's message, which may be compressed or part of a batch.
pub fn stream_message(record: &Bytes) -> Option<StreamMessage> {
    let mut cursor = Cursor::new(record);
    match cursor.byte()? {
        4 => message_body(&record.slice(1..)),
        14 => message_body(&Bytes::from(minlz::decode(&record[1..]).ok()?)),
        16 | 17 => {
            let id = cursor.short()?;
            cursor.take(id)?;
            cursor.varint()?;
            stream_message(&record.slice(cursor.at..))
        }
        _ => None,
    }
}

/// Decodes an entry of a batch: the batch's id, the message's position, and whether it commits the
/// batch.
pub(crate) fn batch_part(entry: &Bytes) -> Option<(Bytes, u64, bool)> {
    let mut cursor = Cursor::new(entry);
    let commits = match cursor.byte()? {
        16 => false,
        17 => true,
        _ => return None,
    };
    let length = cursor.short()?;
    Some((cursor.take(length)?, cursor.varint()?, commits))
}

fn message_body(body: &Bytes) -> Option<StreamMessage> {
    let mut cursor = Cursor::new(body);
    let sequence = Sequence::new(cursor.number()?);
    let timestamp = i64::from_le_bytes(cursor.array()?);
    let length = cursor.short()?;
    let subject = cursor.take(length)?;
    let length = cursor.short()?;
    let _reply = cursor.take(length)?;
    let length = cursor.short()?;
    let header = cursor.take(length)?;
    let length = cursor.long()?;
    let payload = cursor.take(length)?;
    Some(StreamMessage { sequence, timestamp, subject, header, payload })
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// Encodes a stream's message as an uncompressed entry.
    pub(crate) fn encode_message(
        sequence: u64,
        timestamp: i64,
        subject: &str,
        header: &str,
        payload: &[u8],
    ) -> Vec<u8> {
        let mut entry = [&[4][..], &sequence.to_le_bytes(), &timestamp.to_le_bytes()].concat();
        for field in [subject, "", header] {
            entry.extend((field.len() as u16).to_le_bytes());
            entry.extend(field.as_bytes());
        }
        [&entry[..], &(payload.len() as u32).to_le_bytes(), payload, &[0]].concat()
    }

    fn hex(text: &str) -> Bytes {
        let digit = |at: usize| u8::from_str_radix(&text[at..at + 2], 16).unwrap();
        (0..text.len()).step_by(2).map(digit).collect::<Vec<_>>().into()
    }

    /// The bytes were captured from a running nats-server.
    #[test]
    fn decodes_messages_of_nats_server() {
        let entry = append_entry(&hex(
            "7a3357497a50746a0100000000000000000000000000000000000000000000000000000000000000010023\
             0000000203000000030000007a3357497a50746a5a327359454a48336573466844797333000000",
        ))
        .unwrap();
        assert_eq!(entry.leader.unwrap().to_string(), "z3WIzPtj");
        assert_eq!((entry.term, entry.entries.len(), entry.entries[0].0), (Term::new(1), 1, 2));
        let response =
            append_response(&hex("01000000000000000400000000000000657346684479733301")).unwrap();
        assert_eq!((response.index, response.success), (Index::new(4), true));
        let request =
            vote_request(&hex("0100000000000000000000000000000000000000000000007a3357497a50746a"))
                .unwrap();
        assert_eq!(request.candidate.unwrap().to_string(), "z3WIzPtj");
        let vote = vote_response(&hex("0100000000000000657346684479733301")).unwrap();
        assert!(vote.granted && !vote.empty);
        assert_eq!(append_response(&hex("0100")), None);
    }

    #[test]
    fn finds_the_message_id_among_headers() {
        let header = Bytes::from_static(b"NATS/1.0\r\nA: b\r\nNats-Msg-Id: c0-17\r\nB: c\r\n\r\n");
        assert_eq!(message_id(&header).unwrap(), "c0-17");
        assert_eq!(message_id(&Bytes::from_static(b"NATS/1.0\r\n\r\n")), None);
    }

    #[test]
    fn decodes_plain_compressed_and_batched_messages() {
        let plain = encode_message(9, 5, "a.b", "NATS/1.0\r\n\r\n", b"hi");
        let packed = [&[14][..], &minlz::encode(&plain[1..])].concat();
        let batch = [&[17, 2, 0, b'i', b'd', 1][..], &plain].concat();
        for record in [&plain, &packed, &batch] {
            let message = stream_message(&Bytes::from(record.clone())).unwrap();
            assert_eq!(message.sequence, Sequence::new(9));
            assert_eq!((&message.subject[..], &message.payload[..]), (&b"a.b"[..], &b"hi"[..]));
        }
        assert_eq!(stream_message(&Bytes::from(plain[..20].to_vec())), None);
    }
}
