//! Properties of every format: no input panics, and decoded values are stable.

use crate::formats::{ANSWERS, FORMATS, Format, others};
use crate::golden::vectors;
use crate::{formats, golden};
use bytes::{Bytes, BytesMut};
use jetwake::ids::{ByteCount, GroupName};
use jetwake::limits::Limits;
use jetwake::subject::{Kind, Subject};
use jetwake::wire::{
    AccountUsage, AppendEntry, AppendResponse, CatchupState, ConsumerAssignment, EntryKind,
    MetaSnapshot, PeerState, RaftSnapshot, StreamOp, StreamState, SyncRequest, VoteRequest,
    VoteResponse,
};
use proptest::prelude::*;

/// Limits under which no vector takes long.
fn limits() -> Limits {
    Limits { decompressed: ByteCount::new(1 << 20), ..Limits::default() }
}

fn every() -> impl Iterator<Item = &'static Format> {
    FORMATS.iter().chain(&ANSWERS)
}

fn try_all(bytes: &Bytes, what: impl Fn() -> String) {
    for format in every() {
        try_as(format, bytes, &what);
    }
}

/// Whatever is taken comes out the same the second time.
fn try_as(format: &Format, bytes: &Bytes, what: impl Fn() -> String) {
    if let Ok(once) = (format.again)(bytes, &limits()) {
        let twice = (format.again)(&once, &limits());
        assert_eq!(twice, Ok(once), "{} as {}", what(), format.name);
    }
}

#[test]
fn every_prefix_of_every_vector_is_an_error_or_a_message() {
    for vector in golden::FILES.iter().chain(&["json", "mixed"]).flat_map(|file| vectors(file)) {
        let format = formats::of(&vector);
        for cut in 0..=vector.bytes.len() {
            try_as(format, &vector.bytes.slice(..cut), || format!("{} cut to {cut}", vector.name));
        }
    }
}

#[test]
fn prefixes_are_errors_or_messages_of_every_other_format_too() {
    for file in golden::FILES {
        for vector in vectors(file) {
            let length = vector.bytes.len();
            let near_an_end = |cut: &usize| *cut < 150 || length - cut < 20;
            for cut in (0..=length).filter(|cut| near_an_end(cut) || cut % 997 == 0) {
                try_all(&vector.bytes.slice(..cut), || {
                    format!("{file} {} {} cut to {cut}", vector.kind, vector.name)
                });
            }
        }
    }
}

#[test]
fn every_prefix_of_what_no_vector_has_is_an_error_or_a_message() {
    for (name, bytes) in others() {
        let format = formats::named(name);
        assert_eq!((format.again)(&bytes, &limits()).as_ref(), Ok(&bytes), "{name}");
        for cut in 0..bytes.len() {
            try_all(&bytes.slice(..cut), || format!("{name} cut to {cut}"));
        }
    }
}

/// A catchup's end is a record and a state: it is good as far as its state is, wherever it is cut.
#[test]
fn every_prefix_of_a_catchups_end_is_an_error_or_a_message() {
    let mut good = 0;
    for vector in vectors("stream_state").into_iter().chain(vectors("stream_state_bad")) {
        // Op 255, record 7, and what was served: nothing.
        let mut head = [0; 25];
        (head[0], head[1]) = (0xff, 7);
        let end = Bytes::from([&head, &vector.bytes[..]].concat());
        for cut in 0..=end.len() {
            let end = end.slice(..cut);
            try_all(&end, || format!("{} cut to {cut}", vector.name));
            let state =
                end.get(25..).and_then(|_| StreamState::decode(&end.slice(25..), &limits()).ok());
            let possible = state.as_ref().is_some_and(|state| state.first <= state.last.next());
            let read = CatchupState::decode(&end, &limits());
            assert_eq!(read.is_ok(), possible, "{} cut to {cut}: {read:?}", vector.name);
            assert_eq!(read.ok().map(|read| read.state), state.filter(|_| possible));
            good += usize::from(possible);
        }
    }
    assert!(good >= vectors("stream_state").len(), "{good} are good");
}

#[test]
fn every_vector_decodes_as_its_kind_alone_says() {
    let mut seen = std::collections::BTreeSet::new();
    for file in golden::FILES {
        for vector in vectors(file) {
            let format = formats::of(&vector);
            let kind = format.name;
            let result = (format.again)(&vector.bytes, &Limits::default());
            // A snapshot that is sealed for another group is refused.
            let refused = vector.error.is_some() || kind == "raft_snapshot" && file == "meta";
            assert_eq!(result.is_err(), refused, "{kind} {}: {result:?}", vector.name);
            seen.insert(kind.to_owned());
        }
    }
    assert!(seen.len() >= 20, "{seen:?}");
}

#[test]
fn blocks_of_every_strength_unpack() {
    for vector in vectors("s2") {
        let raw = golden::binary(&vector.fields["raw"]);
        let unpacked = jetwake::wire::s2::decode_block(&vector.bytes, raw.len() as u64);
        assert!(unpacked.as_deref() == Ok(&raw[..]), "{} {}", vector.kind, vector.name);
        let packed = jetwake::wire::s2::encode_block(&raw).expect("it fits");
        let again = jetwake::wire::s2::decode_block(&packed, raw.len() as u64);
        assert!(again.as_deref() == Ok(&raw[..]), "{} {}", vector.kind, vector.name);
        if !raw.is_empty() {
            let less = raw.len() as u64 - 1;
            assert!(jetwake::wire::s2::decode_block(&vector.bytes, less).is_err());
        }
    }
}

/// The message counts of the recorded exchange.
#[derive(Debug, Default, PartialEq)]
struct Counts {
    append_entries: usize,
    entries: usize,
    snapshots: usize,
    answers: usize,
    votes: usize,
    catchup: usize,
    ends: usize,
    acks: usize,
    usages: usize,
}

#[test]
fn the_recorded_exchange_decodes_and_encodes_again() {
    let mut counts = Counts::default();
    for line in golden::trace() {
        let bytes = &line.payload;
        match Kind::parse(&Subject::from(line.subject.clone())) {
            Some(Kind::AppendEntry(group)) => {
                append_entry(bytes, group.as_str() == "_meta_", &mut counts);
            }
            Some(Kind::RaftCatchup(_)) => append_entry(bytes, false, &mut counts),
            Some(Kind::Vote(_)) => {
                counts.votes += 1;
                let request = VoteRequest::decode(bytes).expect("a vote request");
                assert_eq!(request.to_bytes(), bytes);
            }
            Some(Kind::RaftReply(_)) => {
                counts.answers += 1;
                let again = match bytes.len() {
                    VoteResponse::LEN => VoteResponse::decode(bytes).expect("a vote").to_bytes(),
                    _ => AppendResponse::decode(bytes).expect("an answer").to_bytes(),
                };
                assert_eq!(again, bytes);
            }
            Some(Kind::Sync(_)) => {
                let request = SyncRequest::decode(bytes, &limits()).expect("a sync request");
                assert_eq!(request.to_bytes(), bytes);
            }
            Some(Kind::SyncReply(_)) if bytes.is_empty() => counts.ends += 1,
            Some(Kind::SyncReply(_)) => {
                counts.catchup += 1;
                let message = StreamOp::decode(bytes, &limits()).expect("a catchup's message");
                assert!(!matches!(message, StreamOp::Unknown { .. }));
                assert_eq!(message.to_bytes().as_ref(), Ok(bytes));
            }
            Some(Kind::SyncAck { bytes: Some(_), .. }) => {
                counts.acks += 1;
                assert!(bytes.is_empty());
            }
            Some(Kind::AccountUsage { .. }) => {
                counts.usages += 1;
                let usage = AccountUsage::decode(bytes, &limits()).expect("a usage");
                assert_eq!(usage.to_bytes(), bytes);
            }
            other => panic!("{other:?}: {}", line.subject),
        }
    }
    let expected = Counts {
        append_entries: 309 + 91 + 1,
        entries: 114,
        snapshots: 1,
        answers: 400,
        votes: 2,
        catchup: 135 + 91 + 5,
        ends: 3,
        acks: 135,
        usages: 24,
    };
    assert_eq!(counts, expected);
}

fn append_entry(bytes: &Bytes, meta: bool, counts: &mut Counts) {
    counts.append_entries += 1;
    let message = AppendEntry::decode(bytes).expect("an append entry");
    assert_eq!(message.to_bytes(), bytes);
    for entry in &message.entries {
        counts.entries += 1;
        match entry.kind {
            EntryKind::PeerState => {
                let state = PeerState::decode(&entry.data, &limits()).expect("a peer state");
                assert_eq!(state.to_bytes(), entry.data);
            }
            EntryKind::Snapshot if !meta => {
                counts.snapshots += 1;
                let state = StreamState::decode(&entry.data, &limits()).expect("a state");
                assert_eq!(state.to_bytes(), entry.data);
            }
            EntryKind::Normal if !meta => {
                let op = StreamOp::decode(&entry.data, &limits()).expect("an op");
                assert!(!matches!(op, StreamOp::Unknown { .. }));
                assert_eq!(op.to_bytes().expect("it fits"), entry.data);
            }
            _ => {}
        }
    }
}

/// Compressed forms know only an upper bound of their size in advance.
#[test]
fn compressed_forms_are_appended_and_within_their_stated_size() {
    let appended = |most: usize, whole: &Bytes, encode: &dyn Fn(&mut BytesMut)| {
        let mut buffer = BytesMut::from(&b"before"[..]);
        encode(&mut buffer);
        assert_eq!((&buffer[..6], &buffer[6..]), (&b"before"[..], &whole[..]));
        assert!(whole.len() <= most, "{} bytes of {most}", whole.len());
    };
    let limits = Limits::default();
    let mut counts = [0; 3];
    for vector in golden::FILES.iter().flat_map(|file| vectors(file)) {
        if let Ok(op) = StreamOp::decode(&vector.bytes, &limits) {
            let whole = op.to_bytes().expect("it was decoded");
            appended(op.encoded_len_max(), &whole, &|to| op.encode(to).expect("it was decoded"));
            counts[0] += 1;
        }
        if let Ok(consumer) = ConsumerAssignment::decode(&vector.bytes, &limits) {
            let (most, whole) =
                (consumer.assign_compressed_len_max(), consumer.encode_assign_compressed());
            appended(most, &whole, &|to| consumer.encode_assign_compressed_into(to));
            counts[1] += 1;
        }
        let group = GroupName::new("_meta_").expect("a name");
        let data = RaftSnapshot::decode(&vector.bytes, &group).map(|file| file.data);
        if let Some(meta) = data.ok().and_then(|data| MetaSnapshot::decode(&data, &limits).ok()) {
            let (most, whole) =
                (meta.encoded_len_max().expect("short"), meta.encode().expect("short"));
            appended(most, &whole, &|to| meta.encode_into(to).expect("short"));
            counts[2] += 1;
        }
    }
    assert!(counts[0] > 50 && counts[1] > 1 && counts[2] > 1, "{counts:?}");
}

#[test]
fn an_op_of_a_newer_server_is_kept_whole() {
    let bytes = Bytes::from_static(&[200, 1, 2, 3]);
    let op = StreamOp::decode(&bytes, &limits()).expect("an op");
    assert!(
        matches!(&op, StreamOp::Unknown { op, bytes } if op.as_u8() == 200 && bytes.len() == 4)
    );
    assert_eq!(op.to_bytes().expect("it is kept"), bytes);
    assert!(StreamOp::decode(&Bytes::new(), &limits()).is_err());
    for byte in 0..=255 {
        assert_eq!(jetwake::wire::Op::from_u8(byte).as_u8(), byte);
        assert_eq!(EntryKind::from_u8(byte).as_u8(), byte);
    }
}

proptest! {
    #[test]
    fn arbitrary_bytes_do_not_panic(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
        try_all(&Bytes::from(bytes), || "arbitrary bytes".to_owned());
    }

    #[test]
    fn damaged_vectors_do_not_panic(
        file in prop::sample::select(&golden::FILES[..]),
        which in any::<prop::sample::Index>(),
        damage in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..4),
    ) {
        let vectors = vectors(file);
        let mut bytes = vectors[which.index(vectors.len())].bytes.to_vec();
        if !bytes.is_empty() {
            for (place, byte) in damage {
                // Heads and lengths are where damage matters.
                let place = place.index(bytes.len().min(80));
                bytes[place] = byte;
            }
        }
        try_all(&Bytes::from(bytes), || format!("a damaged vector of {file}"));
    }
}
