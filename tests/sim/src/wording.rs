//! Describes messages and disk writes in the terms of the Raft paper.
//!
//! `5@2` is the record with index 5 and term 2. Peer ids are printed as they are, and the cluster
//! replaces them by machine names.

use std::any::Any;
use std::fmt::Write;

use bytes::Bytes;
use jetwake::command::{LogChange, Report, Role, StoreChange};
use jetwake::event::{RecoveryStatus, Request, StoreMark};
use jetwake::ids::{Index, PeerId, Sequence, Term};
use jetwake::internals::wire::control::{Channel, Control, SleepChange};
use jetwake::internals::wire::resend::Resend;
use jetwake::limits::Limits;
use jetwake::subject::{Kind as SubjectKind, Subject};
use jetwake::wire::{
    AppendEntry, AppendResponse, CatchupState, Comparison, ComparisonMessage, Entry, EntryKind,
    PeerState, RangeDigest, SnapshotId, SnapshotTransfer, StreamOp, SyncRequest, TransferMessage,
    VoteRequest, VoteResponse,
};

use crate::client::Told;
use crate::deliveries::Delivery;
use crate::network::Machine;
use crate::records;

/// The maximum number of a record's entries to describe.
const ENTRIES: usize = 4;
/// The maximum number of bytes of a text to show.
const TEXT: usize = 24;
/// The start of the call with which a server asks for a group's log, without a vote.
const LEARN: &[u8] = b"jetwake call 1\x02";
/// The subjects of [`MessageKind::Background`] other than the pulses', and their descriptions.
const BACKGROUND: [(&str, &str); 3] = [
    ("$JSC.GENERATION.", "compares generations"),
    ("$JSC.RECOVERY.", "compares the replicas of a group without a leader"),
    ("$JSC.SETTINGS.", "compares settings"),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum MessageKind {
    VoteRequest,
    Vote,
    Append,
    Heartbeat,
    /// An append response.
    Answer,
    /// Records or a snapshot for a follower that lags.
    LogCatchup,
    /// A request, message or ack of a stream catchup.
    StreamCatchup,
    /// A pulse without news, or a comparison of generations, settings or leaderless replicas.
    Background,
    Other,
}

/// The description of a message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Said {
    pub kind: MessageKind,
    pub term: Option<Term>,
    pub words: String,
}

/// Describes a message. `asks` says whether it has a reply subject. `heard_in` is the receiver's
/// term, if known.
pub(crate) fn message(
    subject: &Subject,
    payload: &Bytes,
    asks: bool,
    heard_in: Option<Term>,
) -> Said {
    let said = match SubjectKind::borrowed(subject) {
        _ if Resend::is_one(payload) => Resend::decode(payload).ok().map(|it| Said {
            kind: MessageKind::Other,
            term: None,
            words: it.to_string(),
        }),
        Some(SubjectKind::AppendEntry(_)) => append_entry(payload),
        Some(SubjectKind::RaftCatchupInParts(_) | SubjectKind::CatchupProgress(_))
            if SnapshotTransfer::is_one(payload) =>
        {
            transfer(payload)
        }
        Some(SubjectKind::RaftCatchup(_) | SubjectKind::RaftCatchupInParts(_)) => {
            log_catchup(payload)
        }
        Some(SubjectKind::Vote(_)) => vote_request(payload),
        Some(SubjectKind::CatchupProgress(_)) => catchup_progress(payload),
        Some(SubjectKind::RaftReply(_)) => {
            append_response(payload, asks, heard_in).or_else(|| vote_response(payload))
        }
        Some(SubjectKind::Sync(_)) => sync_request(payload),
        Some(SubjectKind::Comparison(_)) => comparison(payload),
        Some(SubjectKind::SyncReply(_)) if Comparison::is_one(payload) => comparison(payload),
        Some(SubjectKind::SyncReply(_)) => sync_message(payload),
        Some(SubjectKind::SyncAck { bytes, .. }) => Some(sync_ack(bytes, payload)),
        Some(SubjectKind::RemovePeer(_)) if payload.starts_with(LEARN) => Some(Said {
            kind: MessageKind::Other,
            term: None,
            words: "asks any leader for the log".into(),
        }),
        _ if is_pulse(subject) => pulse(payload),
        _ => BACKGROUND
            .iter()
            .find(|(prefix, _)| subject.as_bytes().starts_with(prefix.as_bytes()))
            .map(|(_, words)| background(words)),
    };
    said.unwrap_or_else(|| Said {
        kind: MessageKind::Other,
        term: None,
        words: format!("{} bytes on {subject}", payload.len()),
    })
}

fn said(kind: MessageKind, term: Term, words: String) -> Option<Said> {
    Some(Said { kind, term: Some(term), words })
}

pub(crate) fn is_pulse(subject: &Subject) -> bool {
    Channel::of(subject.as_bytes()) == Some(Channel::Pulse)
}

fn background(words: &str) -> Said {
    Said { kind: MessageKind::Background, term: None, words: words.into() }
}

fn pulse(payload: &Bytes) -> Option<Said> {
    let control = Control::decode(Channel::Pulse, payload).ok()?;
    let (Control::Pulse(_, pulse) | Control::Vitals(_, pulse, _)) = control else { return None };
    if pulse.changes.is_empty() {
        return Some(background("pulse"));
    }
    let change = |SleepChange { group, asleep_at }: &SleepChange| match *asleep_at {
        Some((term, index)) => format!("{group} sleeps at {}", position(index, term)),
        None => format!("{group} is awake"),
    };
    let changes: Vec<_> = pulse.changes.iter().map(change).collect();
    Some(Said {
        kind: MessageKind::Other,
        term: None,
        words: format!("pulse: {}", changes.join(", ")),
    })
}

fn append_entry(payload: &Bytes) -> Option<Said> {
    let entry = AppendEntry::decode(payload).ok()?;
    let (term, commit) = (entry.term, entry.commit);
    let before = position(entry.previous_index, entry.previous_term);
    if entry.entries.is_empty() {
        let words = format!("heartbeat: the log ends at {before}, commit {commit}");
        return said(MessageKind::Heartbeat, term, words);
    }
    let words = format!("append {} after {before}, commit {commit}", record_of(&entry));
    said(MessageKind::Append, term, words)
}

fn log_catchup(payload: &Bytes) -> Option<Said> {
    let entry = AppendEntry::decode(payload).ok()?;
    let term = entry.leader_term.max(entry.term);
    let words = match entry.entries.iter().next().map(|first| first.kind) {
        Some(EntryKind::Snapshot | EntryKind::OldSnapshot) => {
            let covered = position(entry.previous_index, entry.previous_term);
            format!("catchup: a snapshot through {covered}")
        }
        _ => format!("catchup: {}", record_of(&entry)),
    };
    said(MessageKind::LogCatchup, term, words)
}

fn transfer(payload: &Bytes) -> Option<Said> {
    let SnapshotTransfer { term, snapshot, body, .. } = SnapshotTransfer::decode(payload).ok()?;
    let SnapshotId { index, term: of, length, .. } = snapshot;
    let file = format!("the snapshot through {}", position(index, of));
    let words = match body {
        TransferMessage::Offer { part } => {
            format!("catchup: offers {file}, {length} bytes in parts of {part}")
        }
        TransferMessage::Request { bytes: 0, .. } => format!("is still receiving {file}"),
        TransferMessage::Request { offset, bytes } => {
            format!("asks for bytes {offset} to {} of {file}", offset + bytes)
        }
        TransferMessage::Part { offset, bytes } => {
            let end = offset + bytes.len() as u64;
            format!("catchup: bytes {offset} to {end} of {length} of {file}")
        }
    };
    said(MessageKind::LogCatchup, term, words)
}

fn vote_request(payload: &Bytes) -> Option<Said> {
    let request = VoteRequest::decode(payload).ok()?;
    let last = position(request.last_index, request.last_term);
    let words = match request.term {
        Term::ZERO => "announces that it has started".into(),
        term => format!("asks for a vote in term {term}, with a log to {last}"),
    };
    said(MessageKind::VoteRequest, request.term, words)
}

fn vote_response(payload: &Bytes) -> Option<Said> {
    let response = VoteResponse::decode(payload).ok()?;
    let verdict = if response.granted { "gives its vote" } else { "refuses its vote" };
    let empty = if response.empty { ", with an empty log" } else { "" };
    let words = format!("{verdict} in term {}{empty}", response.term);
    said(MessageKind::Vote, response.term, words)
}

fn append_response(payload: &Bytes, asks: bool, heard_in: Option<Term>) -> Option<Said> {
    let response = AppendResponse::decode(payload).ok()?;
    let (index, term) = (response.index, response.term);
    let newer = heard_in.is_none_or(|heard_in| term > heard_in);
    let words = match (response.success, asks) {
        (true, _) => format!("ack {index}"),
        (false, true) => format!("asks for what follows {index}"),
        (false, false) if newer => format!("refuses: this is term {term}"),
        (false, false) => format!("has {index} of the catchup on disk"),
    };
    said(MessageKind::Answer, term, words)
}

fn catchup_progress(payload: &Bytes) -> Option<Said> {
    let AppendResponse { index, term, .. } = AppendResponse::decode(payload).ok()?;
    said(MessageKind::Answer, term, format!("has {index} of the catchup on disk"))
}

fn stream_catchup(words: String) -> Said {
    Said { kind: MessageKind::StreamCatchup, term: None, words }
}

fn sync_request(payload: &Bytes) -> Option<Said> {
    let request = SyncRequest::decode(payload, &Limits::default()).ok()?;
    let (first, last, applied) = (request.first, request.last, request.min_applied);
    let of = if applied == Index::ZERO { String::new() } else { format!(", as of {applied}") };
    Some(stream_catchup(format!("asks for messages {first}..{last}{of}")))
}

fn comparison(payload: &Bytes) -> Option<Said> {
    let Comparison { first, last, body, .. } = Comparison::decode(payload).ok()?;
    let words = match body {
        ComparisonMessage::Request { applied } => {
            format!("requests the digest of messages {first}..{last}, as of {applied}")
        }
        ComparisonMessage::Response { digest, applied } => {
            let RangeDigest { messages, sum } = digest;
            format!("{messages} in {first}..{last} have the digest {sum:016x}, as of {applied}")
        }
        ComparisonMessage::Differs { .. } => {
            format!("reports that {first}..{last} differ from the majority")
        }
    };
    Some(Said { kind: MessageKind::Other, term: None, words })
}

/// The first byte of the state with which a jetwake node ends a catchup.
const STATE: u8 = 0xff;

fn sync_message(payload: &Bytes) -> Option<Said> {
    if payload.is_empty() {
        return Some(stream_catchup("catchup: the end".into()));
    }
    if payload.first() == Some(&STATE) {
        return Some(stream_catchup("catchup: the end, with the stream's state".into()));
    }
    let words = match StreamOp::decode(payload, &Limits::default()).ok()? {
        StreamOp::Message(message) if message.is_skip() => {
            format!("catchup: message {} is deleted", message.sequence())
        }
        StreamOp::Message(message) => {
            let (body, subject) = (text(message.payload()), message.subject().escape_ascii());
            format!("catchup: message {} is {body} on {subject}", message.sequence())
        }
        StreamOp::DeleteRange(range) => {
            let last = range.last().unwrap_or(range.first);
            format!("catchup: messages {}..{last} are deleted", range.first)
        }
        _ => format!("catchup: {} bytes", payload.len()),
    };
    Some(stream_catchup(words))
}

fn sync_ack(bytes: Option<u64>, payload: &Bytes) -> Said {
    stream_catchup(if payload.is_empty() {
        format!("ack {} bytes of the catchup", bytes.unwrap_or(0))
    } else {
        format!("abandons the catchup: {}", String::from_utf8_lossy(payload))
    })
}

pub(crate) const fn role(role: Role) -> &'static str {
    match role {
        Role::Leader => "leader",
        Role::Candidate => "candidate",
        Role::Follower => "follower",
        Role::Observer => "observer",
    }
}

/// The names of machines, separated by spaces.
pub(crate) fn machines(machines: &[Machine]) -> String {
    machines.iter().map(Machine::to_string).collect::<Vec<_>>().join(" ")
}

/// The message of a caught panic.
pub(crate) fn panic(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    text.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("a panic").to_string()
}

/// Formats an index and its term.
pub(crate) fn position(index: Index, term: Term) -> String {
    if index == Index::ZERO { "0".into() } else { format!("{index}@{term}") }
}

/// Describes the position and the entries of an append entry's record.
fn record_of(entry: &AppendEntry) -> String {
    let place = position(entry.previous_index.next(), entry.term);
    format!("{place} {}", entries(entry))
}

fn entries(record: &AppendEntry) -> String {
    // The id of a term says nothing to a reader.
    let all = || record.entries.iter().filter(|entry| entry.kind != EntryKind::Unknown(0xC1));
    let count = all().count();
    let told: Vec<_> = all().take(ENTRIES).map(|entry| one_entry(&entry)).collect();
    let mut words = told.join(", ");
    if count > ENTRIES {
        // Writing to a string cannot fail.
        let _ = write!(words, " and {} more", count - ENTRIES);
    }
    words
}

fn one_entry(entry: &Entry) -> String {
    let peer = || match entry.data[..].try_into().ok().and_then(PeerId::from_wire) {
        Some(peer) => peer.to_string(),
        None => "an invalid peer".into(),
    };
    match entry.kind {
        EntryKind::Normal => normal_entry(&entry.data),
        EntryKind::PeerState => match PeerState::decode(&entry.data, &Limits::default()) {
            Ok(state) => format!("{} members", state.peers.len()),
            Err(_) => "members".into(),
        },
        EntryKind::AddPeer => format!("add {}", peer()),
        EntryKind::RemovePeer => format!("remove {}", peer()),
        EntryKind::LeaderTransfer => format!("hand over to {}", peer()),
        EntryKind::Snapshot | EntryKind::OldSnapshot => "snapshot".into(),
        EntryKind::Unknown(kind) => format!("an entry of kind {kind}"),
    }
}

fn normal_entry(data: &Bytes) -> String {
    match StreamOp::decode(data, &Limits::default()) {
        Ok(StreamOp::Message(message)) => {
            format!("{} on {}", text(message.payload()), message.subject().escape_ascii())
        }
        Ok(StreamOp::Batch(batch)) => {
            format!(
                "{} of batch {}",
                text(batch.message().payload()),
                batch.batch_id().escape_ascii()
            )
        }
        Ok(StreamOp::Delete(delete)) => format!("delete message {}", delete.sequence),
        Ok(StreamOp::Purge(_)) => "purge".into(),
        Ok(StreamOp::Configure(_)) => "a new configuration".into(),
        _ => text(data),
    }
}

/// Quotes the start of the first line of a payload.
pub(crate) fn text(bytes: &[u8]) -> String {
    let bytes = bytes.split(|byte| *byte == b'\n').next().unwrap_or_default();
    match bytes.get(..TEXT) {
        Some(start) if bytes.len() > TEXT => format!("\"{}...\"", start.escape_ascii()),
        _ => format!("\"{}\"", bytes.escape_ascii()),
    }
}

/// Describes a record in a log.
pub(crate) fn record(index: Index, record: &Bytes) -> String {
    match AppendEntry::decode(record) {
        Ok(entry) => format!("{} {}", position(index, entry.term), entries(&entry)),
        Err(_) => format!("{index}, which is no record"),
    }
}

/// Describes a log change, as the object of "writes".
pub(crate) fn log_change(change: &LogChange) -> String {
    match change {
        LogChange::Append { index, record: bytes } => record(*index, bytes),
        LogChange::Truncate { last } => format!("a truncation: the log ends at {last}"),
        LogChange::Compact { through } => format!("a compaction: the log starts after {through}"),
        LogChange::Reset { last } => format!("a reset: the log is empty, and starts after {last}"),
        LogChange::TermAndVote(written) => match written.vote {
            Some(vote) => format!("term {}, vote for {vote}", written.term),
            None => format!("term {}, no vote", written.term),
        },
        LogChange::Snapshot { index, term, .. } => {
            format!("a snapshot through {}", position(*index, *term))
        }
        LogChange::SnapshotPart { offset, part } => {
            format!("a part of a snapshot: {} bytes at offset {offset}", part.len())
        }
        LogChange::PlaceSnapshot { index, term, length } => {
            format!("a snapshot through {}, of {length} bytes", position(*index, *term))
        }
        LogChange::DropSnapshotParts => "a removal of the snapshot's parts".into(),
        LogChange::Standing(RecoveryStatus::Whole) => "that it is intact".into(),
        LogChange::Standing(RecoveryStatus::Impaired(impairment)) => {
            format!("that it {impairment}")
        }
        other => format!("{other:?}"),
    }
}

/// Describes a durable log change briefly.
pub(crate) fn durable(change: &LogChange) -> String {
    match change {
        LogChange::Append { index, .. } => format!("{index}"),
        LogChange::Truncate { last } => format!("the truncation to {last}"),
        LogChange::Compact { through } => format!("the compaction through {through}"),
        LogChange::Reset { last } => format!("the reset to {last}"),
        LogChange::TermAndVote(written) if written.vote.is_some() => {
            format!("its vote in term {}", written.term)
        }
        LogChange::TermAndVote(written) => format!("term {}", written.term),
        LogChange::Snapshot { index, .. } | LogChange::PlaceSnapshot { index, .. } => {
            format!("the snapshot through {index}")
        }
        LogChange::SnapshotPart { offset, .. } => format!("the part at offset {offset}"),
        LogChange::DropSnapshotParts => "the removal of the parts".into(),
        LogChange::Standing(_) => "its recovery state".into(),
        other => format!("{other:?}"),
    }
}

/// Describes a store change, or returns `None` if it only moves the mark.
pub(crate) fn store_change(change: &StoreChange, mark: &StoreMark) -> Option<String> {
    match change {
        StoreChange::Messages { block, places } => {
            let told = places.iter().map(|place| {
                let message =
                    records::at_place(block, place).and_then(|it| records::stream_message(&it));
                let body = message.map_or("?".into(), |message| text(&message.payload));
                format!("{} {body}", place.sequence)
            });
            Some(format!("stores {}", told.collect::<Vec<_>>().join(", ")))
        }
        StoreChange::Remove(ranges) => {
            let range = |(first, last): &(Sequence, Sequence)| {
                if first == last { first.to_string() } else { format!("{first}..{last}") }
            };
            let ranges: Vec<_> = ranges.iter().map(range).collect();
            Some(format!("removes {}, and begins at {}", ranges.join(", "), mark.first))
        }
        StoreChange::Erase(sequence) => Some(format!("erases {sequence}")),
        StoreChange::Clear => Some("removes every message".into()),
        StoreChange::OnlyAdds(state) if CatchupState::is_one(state) => {
            Some("stores the state with which its catchup ended".into())
        }
        StoreChange::OnlyAdds(_) => Some("stores the snapshot that it is catching up to".into()),
        StoreChange::Configure(_) => Some("stores the stream's configuration".into()),
        StoreChange::Schedules(_) => Some("stores the state of its schedules".into()),
        StoreChange::Mend(mend) => {
            let (first, last, came) = (mend.first, mend.last, mend.places.len());
            Some(format!("repairs {first}..{last} with {came} messages"))
        }
        _ => None,
    }
}

/// Describes a report that has no [`Kind`](crate::record::Kind) of its own.
pub(crate) fn report(report: &Report) -> String {
    match report {
        Report::Opened { covered: Index::ZERO, last: Index::ZERO } => "reads an empty disk".into(),
        Report::Opened { covered: Index::ZERO, last } => format!("reads its disk: a log to {last}"),
        Report::Opened { covered, last } => {
            format!("reads its disk: a snapshot through {covered}, and a log to {last}")
        }
        Report::Compacted { through, freed } => {
            format!("frees {} bytes of log, through {through}", freed.bytes)
        }
        Report::HandedOver { to } => format!("hands over to {to}"),
        Report::CheckpointBegun { index } => format!("begins a snapshot through {index}"),
        Report::Impaired(impairment) => format!("is impaired: {impairment}"),
        Report::Repaired { last } => format!("is repaired, up to record {last}"),
        Report::Fitness(Some(unfit)) => format!("is unfit: {unfit}"),
        Report::Fitness(None) => "is fit again".into(),
        Report::Stuck(_) => "reports that the group cannot elect a leader".into(),
        Report::Damaged(damaged) => format!("found damaged: {}", damaged.damage()),
        Report::Differs { first, last, wrong } if wrong.is_empty() => {
            format!("finds messages {first}..{last} to differ, without a majority")
        }
        Report::NeedsRestart => "needs a restart".into(),
        Report::Differs { first, last, wrong } => {
            let wrong: Vec<_> = wrong.iter().map(ToString::to_string).collect();
            format!("finds messages {first}..{last} wrong at {}", wrong.join(", "))
        }
        other => format!("{other:?}"),
    }
}

/// Describes a client's request.
pub(crate) fn request(request: &Request) -> String {
    let filter = |filter: &Bytes| {
        if filter.is_empty() { String::new() } else { format!(" {}", filter.escape_ascii()) }
    };
    match request {
        Request::Publish { payload, .. } => format!("publish {}", text(payload)),
        Request::Delete { sequence, .. } => format!("delete {sequence}"),
        Request::Purge { filter: of, .. } => format!("purge{}", filter(of)),
        Request::Snapshot => "snapshot".into(),
        Request::StepDown { to: Some(to) } => format!("hand over to {to}"),
        Request::StepDown { to: None } => "hand over".into(),
        Request::AddPeer { peer } => format!("add {peer}"),
        Request::RemovePeer { peer } => format!("remove {peer}"),
        Request::Read { first, .. } => format!("read from {first}"),
        Request::Info => "info".into(),
        other => format!("{other:?}"),
    }
}

/// Describes a response.
pub(crate) fn told(told: &Told) -> String {
    match told {
        Told::Acknowledged { sequence, duplicate: true } => {
            format!("a duplicate of message {sequence}")
        }
        Told::Acknowledged { sequence, .. } => format!("stored as message {sequence}"),
        Told::Committed(index) => format!("committed as {index}"),
        Told::Done => "done".into(),
        Told::Refused { code, text } => format!("refused, {text} ({code})"),
        Told::Kept => "kept".into(),
        Told::Delivered(delivery) => {
            let Delivery { number, message, count, .. } = delivery;
            format!("delivery {number}, of message {message}, attempt {count}")
        }
        Told::Messages { messages, .. } => format!("{} messages", messages.len()),
        Told::Gibberish(text) => text.replace('\\', ""),
    }
}
