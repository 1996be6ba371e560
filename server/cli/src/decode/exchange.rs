//! Infers the sender, recipient and group of each message in cluster traffic, and describes it.
//!
//! Most messages name their sender. The recipient of a message to an inbox is the peer that earlier
//! used that inbox as a reply subject.

use bytes::Bytes;
use jetwake::internals::wire::RecordRequest;
use jetwake::internals::wire::resend::Resend;
use jetwake::subject::{Kind, Report, Subject, Token};
use jetwake::wire::{
    AccountUsage, AppendEntry, AppendResponse, AssignmentReport, CatchupState, Comparison,
    ComparisonMessage, Entry, EntryKind, Op, SnapshotRequest, SnapshotTransfer, StreamOp,
    SyncRequest, TierUsage, TransferMessage, VoteRequest, VoteResponse, WireError,
};

use super::bounded::BoundedMap;
use super::entries::EntryDescriber;
use super::limits::limits;
use super::subjects::kind_on;
use super::summary::{operation, printable};

/// The kind of a message on a subject that peers do not use.
pub(crate) const UNKNOWN: &str = "unknown";

/// The subject and reply subject of a message. `reply` is empty if there is none.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Envelope<'a> {
    pub(crate) subject: &'a str,
    pub(crate) reply: &'a str,
}

/// The interpretation of one message.
#[derive(Debug, Default)]
pub(crate) struct Observation {
    pub(crate) kind: &'static str,
    /// The message's group, if known.
    pub(crate) group: Option<String>,
    pub(crate) from: Option<String>,
    pub(crate) to: Option<String>,
    pub(crate) term: Option<u64>,
    /// A log index, or a stream sequence in a stream catchup.
    pub(crate) index: Option<u64>,
    /// The distance from `index` to the leader's last index, or the sequences left in a catchup.
    pub(crate) gap: Option<u64>,
    pub(crate) what: String,
    /// Whether it ends a stream's catchup.
    pub(crate) ends: bool,
    /// The sender's commit index.
    pub(crate) commit: Option<u64>,
    /// Whether it carries membership, a leadership transfer or a snapshot.
    pub(crate) significant: bool,
    /// Whether the payload failed to decode.
    pub(crate) malformed: bool,
    /// Whether it is steady-state traffic, such as a heartbeat or an acknowledgement.
    pub(crate) routine: bool,
    /// Whether it reports a problem, such as a rejection or missing data.
    pub(crate) alarming: bool,
}

/// The owner and purpose of an inbox.
#[derive(Clone, Debug, Default)]
struct Inbox {
    owner: Option<String>,
    group: Option<String>,
    /// The last requested sequence, if the inbox receives a stream catchup.
    last: Option<u64>,
}

/// The state learned from the messages observed so far.
#[derive(Debug, Default)]
pub(crate) struct Exchange {
    inboxes: BoundedMap<String, Inbox>,
    /// Stream catchups, keyed by the token in their ack subject.
    catchups: BoundedMap<Token, Catchup>,
    groups: BoundedMap<String, Group>,
    entries: EntryDescriber,
    /// Whether to skip the description of routine appends from a known leader.
    terse: bool,
}

#[derive(Debug)]
struct Catchup {
    server: Option<String>,
    inbox: Inbox,
}

#[derive(Debug, Default)]
struct Group {
    leader: Option<String>,
    term: u64,
    /// The highest index that a leader broadcast.
    newest: u64,
}

impl Exchange {
    /// An exchange for busy clusters: it does not describe routine appends, which are never shown.
    #[cfg_attr(not(feature = "nats"), allow(dead_code, reason = "used only by the tap"))]
    pub(crate) fn terse() -> Self {
        Self { terse: true, ..Self::default() }
    }

    /// Interprets a message and updates the state.
    pub(crate) fn observe(&mut self, envelope: Envelope<'_>, bytes: &Bytes) -> Observation {
        let subject = Subject::from(envelope.subject.to_owned());
        let Some(kind) = Kind::parse(&subject) else {
            return Observation {
                kind: UNKNOWN,
                what: format!("{} bytes on {}", bytes.len(), envelope.subject),
                routine: true,
                ..Observation::default()
            };
        };
        let mut observed = Observation { kind: kind_on(&kind, bytes), ..Observation::default() };
        if let Err(error) = self.interpret(&mut observed, kind, envelope, bytes) {
            observed.what = error.to_string();
            (observed.alarming, observed.malformed) = (true, true);
        }
        observed
    }

    fn interpret(
        &mut self,
        observed: &mut Observation,
        kind: Kind,
        envelope: Envelope<'_>,
        bytes: &Bytes,
    ) -> Result<(), WireError> {
        match kind {
            _ if observed.kind == "resend" => {
                let resend = Resend::decode(bytes)?;
                self.to_inbox(observed, envelope.subject);
                observed.alarming = matches!(resend, Resend::Refusal { .. });
                observed.routine = !observed.alarming;
                observed.what = resend.to_string();
            }
            Kind::AppendEntry(group) => {
                observed.group = Some(group.as_str().to_owned());
                observed.to = Some("all".into());
                self.append_entry(observed, &AppendEntry::decode(bytes)?, true);
                self.note_reply(envelope, observed, None);
            }
            Kind::Vote(group) => {
                observed.group = Some(group.as_str().to_owned());
                self.raft_message(observed, envelope, bytes)?;
            }
            Kind::RaftCatchup(_)
            | Kind::RaftCatchupInParts(_)
            | Kind::RaftReply(_)
            | Kind::CatchupProgress(_) => {
                self.to_inbox(observed, envelope.subject);
                self.raft_message(observed, envelope, bytes)?;
            }
            Kind::Proposal(group) => {
                self.to_leader(observed, group.as_str());
                observed.what = format!("forwards proposal: {}", self.entries.data(bytes));
            }
            Kind::RemovePeer(group) => {
                self.to_leader(observed, group.as_str());
                observed.what = format!("requests removal of peer {}", bytes.escape_ascii());
            }
            Kind::Sync(_) => self.sync_request(observed, envelope, bytes)?,
            Kind::SyncReply(_) | Kind::ApiReply { .. } => {
                self.catchup_message(observed, envelope, bytes)?
            }
            Kind::SyncAck { token, .. } => self.catchup_ack(observed, token, bytes),
            Kind::Comparison(_) => comparison(observed, bytes)?,
            Kind::StreamInfo { stream, .. } => {
                broadcast(observed, format!("requests info for stream {}", printable(&stream)))
            }
            Kind::ConsumerInfo { stream, consumer, .. } => {
                let (stream, consumer) = (printable(&stream), printable(&consumer));
                broadcast(observed, format!("requests info for consumer {consumer} of {stream}"));
            }
            Kind::AccountUsage { account, server } => {
                observed.from = Some(server.to_string());
                account_usage(observed, &account, &AccountUsage::decode(bytes, &limits())?);
            }
            Kind::Report(report) => {
                assignment_report(observed, report, &AssignmentReport::decode(bytes, &limits())?)
            }
        }
        Ok(())
    }

    /// Interprets a message to a group's voters or to a member's inbox.
    fn raft_message(
        &mut self,
        observed: &mut Observation,
        envelope: Envelope<'_>,
        bytes: &Bytes,
    ) -> Result<(), WireError> {
        match observed.kind {
            // Part of a catchup, or the response to a snapshot request.
            "append_entry" => self.append_entry(observed, &AppendEntry::decode(bytes)?, false),
            "append_entry_response" => {
                self.append_response(observed, AppendResponse::decode(bytes)?, envelope.reply)
            }
            "snapshot_request" => snapshot_request(observed, SnapshotRequest::decode(bytes)?),
            "snapshot_transfer" => snapshot_transfer(observed, SnapshotTransfer::decode(bytes)?),
            "vote_request" => vote_request(observed, VoteRequest::decode(bytes)?),
            "record_request" => {
                let request = RecordRequest::decode(bytes)?;
                observed.what = format!("requests log record {}", request.index);
                return Ok(());
            }
            _ => return vote_response(observed, bytes),
        }
        self.note_reply(envelope, observed, None);
        Ok(())
    }

    fn to_inbox(&self, observed: &mut Observation, subject: &str) {
        if let Some(inbox) = self.inboxes.get(subject) {
            observed.to.clone_from(&inbox.owner);
            observed.group.clone_from(&inbox.group);
        }
    }

    fn to_leader(&self, observed: &mut Observation, group: &str) {
        observed.to = self.groups.get(group).and_then(|group| group.leader.clone());
        observed.group = Some(group.to_owned());
    }

    /// Records the owner of the reply subject.
    fn note_reply(&mut self, envelope: Envelope<'_>, observed: &Observation, last: Option<u64>) {
        // Track only the inbox forms that peers use, so that arbitrary subjects cannot fill memory.
        let reply = Subject::from(envelope.reply.to_owned());
        let known = |inbox: &Inbox| {
            (&inbox.owner, &inbox.group, inbox.last) == (&observed.from, &observed.group, last)
        };
        if !self.inboxes.get(envelope.reply).is_some_and(known) && Kind::borrowed(&reply).is_some()
        {
            let (owner, group) = (observed.from.clone(), observed.group.clone());
            self.inboxes.insert(envelope.reply.to_owned(), Inbox { owner, group, last });
        }
    }

    fn append_entry(&mut self, observed: &mut Observation, entry: &AppendEntry, to_all: bool) {
        let heartbeat = entry.entries.is_empty();
        let previous = entry.previous_index.get();
        let index = if heartbeat { previous } else { previous.saturating_add(1) };
        observed.from = entry.leader.map(|leader| leader.to_string());
        observed.term = Some(entry.term.get());
        observed.index = Some(index);
        observed.commit = Some(entry.commit.get());
        observed.routine = heartbeat;
        observed.significant = entry.entries.iter().any(|entry| entry.kind != EntryKind::Normal);
        observed.what = if self.terse
            && to_all
            && !observed.significant
            && self.is_routine(observed, entry)
        {
            String::new()
        } else if heartbeat {
            format!("heartbeat, commit index {}", entry.commit)
        } else {
            let entries: Vec<Entry> = entry.entries.iter().collect();
            let verb = if to_all { "appends" } else { "sends catchup with" };
            format!("{verb} {}; commit index {}", self.entries.describe_all(&entries), entry.commit)
        };
        if to_all && let Some(group) = &observed.group {
            let group = self.groups.get_or_insert_with(group, Group::default);
            group.leader.clone_from(&observed.from);
            group.term = entry.term.get();
            group.newest = group.newest.max(index);
        }
    }

    /// Whether the leader and term are known, and there is no stream assignment to remember.
    fn is_routine(&self, observed: &Observation, entry: &AppendEntry) -> bool {
        let group = observed.group.as_ref().and_then(|group| self.groups.get(group));
        let assigns = |entry: Entry| {
            use Op::{AssignStream, RemoveStream, UpdateStream};
            matches!(Op::of(&entry.data), Ok(AssignStream | UpdateStream | RemoveStream))
        };
        group
            .is_some_and(|group| group.leader == observed.from && Some(group.term) == observed.term)
            && !entry.entries.iter().any(assigns)
    }

    fn append_response(&self, observed: &mut Observation, response: AppendResponse, reply: &str) {
        observed.from = Some(response.peer.to_string());
        observed.term = Some(response.term.get());
        observed.index = Some(response.index.get());
        let newest = observed.group.as_ref().and_then(|group| self.groups.get(group));
        observed.gap = newest.map(|group| group.newest.saturating_sub(response.index.get()));
        observed.routine = response.success;
        observed.alarming = !response.success;
        observed.what = match (response.success, reply.is_empty()) {
            (true, _) => "acknowledges".into(),
            (false, true) => "rejects".into(),
            (false, false) => "rejects and requests catchup".into(),
        };
    }

    fn sync_request(
        &mut self,
        observed: &mut Observation,
        envelope: Envelope<'_>,
        bytes: &Bytes,
    ) -> Result<(), WireError> {
        if let Some(group) = self.entries.group_for_sync_subject(envelope.subject).cloned() {
            self.to_leader(observed, &group);
        }
        let request = SyncRequest::decode(bytes, &limits())?;
        let (first, last) = (request.first.get(), request.last.get());
        observed.from = request.peer.map(|peer| peer.to_string());
        observed.index = Some(first);
        observed.gap = Some(last.saturating_sub(first).saturating_add(1));
        observed.what =
            format!("requests messages {first} to {last} once {} is applied", request.min_applied);
        self.note_reply(envelope, observed, Some(last));
        Ok(())
    }

    fn catchup_message(
        &mut self,
        observed: &mut Observation,
        envelope: Envelope<'_>,
        bytes: &Bytes,
    ) -> Result<(), WireError> {
        let inbox = self.inboxes.get(envelope.subject).cloned().unwrap_or_default();
        observed.to.clone_from(&inbox.owner);
        observed.group.clone_from(&inbox.group);
        let group = inbox.group.as_ref().and_then(|group| self.groups.get(group));
        observed.from = group.and_then(|group| group.leader.clone());
        let reply = Subject::from(envelope.reply.to_owned());
        if let Some(Kind::SyncAck { token, .. }) = Kind::borrowed(&reply) {
            let catchup = Catchup { server: observed.from.clone(), inbox: inbox.clone() };
            if self.catchups.get(&token).is_none() {
                self.catchups.insert(token, catchup);
            }
        }
        if bytes.is_empty() {
            observed.ends = true;
            observed.what = "catchup ends".into();
            return Ok(());
        }
        if CatchupState::is_one(bytes) {
            let state = CatchupState::decode(bytes, &limits())?;
            observed.ends = true;
            observed.what =
                format!("catchup ends with the sender's state at index {}", state.applied);
            return Ok(());
        }
        if Comparison::is_one(bytes) {
            return comparison(observed, bytes);
        }
        if bytes.starts_with(b"{") {
            observed.what = format!("responds with {} bytes", bytes.len());
            return Ok(());
        }
        let op = StreamOp::decode(bytes, &limits())?;
        observed.index = match &op {
            StreamOp::Message(message) => Some(message.sequence().get()),
            StreamOp::DeleteRange(range) => range.last().map(jetwake::ids::Sequence::get),
            _ => None,
        };
        observed.gap =
            inbox.last.zip(observed.index).map(|(last, index)| last.saturating_sub(index));
        observed.what = operation(&op);
        Ok(())
    }

    fn catchup_ack(&self, observed: &mut Observation, token: Token, bytes: &Bytes) {
        if let Some(Catchup { server, inbox }) = self.catchups.get(&token) {
            observed.from.clone_from(&inbox.owner);
            observed.to.clone_from(server);
            observed.group.clone_from(&inbox.group);
        }
        observed.routine = bytes.is_empty();
        observed.alarming = !bytes.is_empty();
        observed.what = match bytes.len() {
            0 => "acknowledges".into(),
            _ => format!("cancels catchup: {}", bytes.escape_ascii()),
        };
    }
}

fn snapshot_request(observed: &mut Observation, request: SnapshotRequest) {
    observed.from = Some(request.peer.to_string());
    observed.term = Some(request.term.get());
    observed.index = Some(request.index.get());
    observed.alarming = true;
    observed.what = "requests a newer snapshot to compact its log".into();
}

/// A jetwake leader sends a large snapshot in chunks, which the follower requests.
fn snapshot_transfer(observed: &mut Observation, transfer: SnapshotTransfer) {
    let SnapshotTransfer { sender, term, snapshot, body } = transfer;
    observed.from = Some(sender.to_string());
    observed.term = Some(term.get());
    observed.significant = matches!(body, TransferMessage::Offer { .. });
    observed.routine = !observed.significant;
    observed.what = match body {
        TransferMessage::Offer { .. } => {
            format!("offers snapshot at index {}, {} bytes", snapshot.index, snapshot.length)
        }
        TransferMessage::Request { bytes: 0, .. } => "continues the snapshot transfer".into(),
        TransferMessage::Request { offset, bytes } => {
            format!("requests {bytes} snapshot bytes at offset {offset}")
        }
        TransferMessage::Part { offset, bytes } => {
            let (sent, length) = (bytes.len(), snapshot.length);
            format!("sends {sent} of {length} snapshot bytes at offset {offset}")
        }
    };
}

fn vote_request(observed: &mut Observation, request: VoteRequest) {
    observed.from = Some(request.candidate.to_string());
    observed.to = Some("all".into());
    observed.term = Some(request.term.get());
    observed.index = Some(request.last_index.get());
    observed.what = format!("requests votes; last log term {}", request.last_term);
}

fn vote_response(observed: &mut Observation, bytes: &Bytes) -> Result<(), WireError> {
    let response = VoteResponse::decode(bytes)?;
    observed.from = Some(response.peer.to_string());
    observed.term = Some(response.term.get());
    observed.alarming = !response.granted;
    let vote = if response.granted { "grants vote" } else { "denies vote" };
    let log = if response.empty { "; its log is empty" } else { "" };
    observed.what = format!("{vote}{log}");
    Ok(())
}

/// Scrubbing: jetwake replicas check that they hold the same messages.
fn comparison(observed: &mut Observation, bytes: &Bytes) -> Result<(), WireError> {
    let Comparison { sender, first, last, body } = Comparison::decode(bytes)?;
    observed.from = Some(sender.to_string());
    observed.routine = !matches!(body, ComparisonMessage::Differs { .. });
    observed.alarming = !observed.routine;
    observed.what = match body {
        ComparisonMessage::Request { applied } => {
            format!("requests a digest of messages {first} to {last} once {applied} is applied")
        }
        ComparisonMessage::Response { digest, .. } => {
            format!("has {} messages from {first} to {last}", digest.messages)
        }
        ComparisonMessage::Differs { of, .. } => {
            format!("reports that messages {first} to {last} on {of} differ from the majority")
        }
    };
    Ok(())
}

/// A routine message to all servers. Its payload does not name its sender.
fn broadcast(observed: &mut Observation, what: String) {
    (observed.to, observed.what, observed.routine) = (Some("all".into()), what, true);
}

fn account_usage(observed: &mut Observation, account: &str, usage: &AccountUsage) {
    let tiers = || std::iter::once(&usage.first).chain(&usage.others);
    let sum = |of: fn(&TierUsage) -> i64| tiers().map(of).fold(0, i64::saturating_add);
    let (memory, storage) = (sum(|tier| tier.memory), sum(|tier| tier.storage));
    let account = printable(account);
    broadcast(observed, format!("{account} uses {memory} bytes of memory, {storage} of storage"));
}

/// A server's report to the meta leader on one of its assignments.
fn assignment_report(observed: &mut Observation, report: Report, decoded: &AssignmentReport) {
    let of = match &decoded.consumer {
        Some(name) => format!("consumer {} of {}", printable(name), printable(&decoded.stream)),
        None => format!("stream {}", printable(&decoded.stream)),
    };
    observed.to = Some("the meta leader".into());
    observed.what = match (report, decoded.error()) {
        (_, Some(error)) => {
            format!("cannot create or update {of}: {}", printable(&error.to_string()))
        }
        (Report::StreamResult | Report::ConsumerResult, None) => format!("created or updated {of}"),
        (Report::StreamReconcile | Report::ConsumerReconcile, None) => {
            format!("reports the members of {of}")
        }
        (Report::ConsumerCreate, None) => format!("requests assignment of existing {of}"),
        (Report::ConsumerDelete, None) => format!("requests removal of {of}"),
    };
    observed.alarming = decoded.error().is_some();
}

#[cfg(test)]
mod tests {
    use jetwake::ids::{Index, PeerId, Term};
    use jetwake::wire::{AppendEntryBuilder, ConsumerAssignment, StreamAssignment, StreamConfig};

    use super::*;

    /// What is made of an append entry of this term with one entry.
    fn observe(exchange: &mut Exchange, term: u64, entry: (EntryKind, &[u8])) -> Observation {
        let mut builder = AppendEntryBuilder::new();
        assert!(builder.push(entry.0, entry.1));
        let (term, index) = (Term::new(term), Index::new(7));
        let leader = Some(PeerId::from_name("n1"));
        let bytes = builder.finish(leader, term, index, term, index, term);
        let envelope = Envelope { subject: "$NRG.AE.S-R3F-abcdefgh", reply: "$NRG.R.abcdefgh" };
        exchange.observe(envelope, &bytes)
    }

    #[test]
    fn who_is_terse_has_words_for_what_is_told() {
        const MESSAGE: (EntryKind, &[u8]) = (EntryKind::Normal, b"\x04and a message");
        let mut exchange = Exchange::terse();
        assert!(observe(&mut exchange, 1, MESSAGE).what.starts_with("appends "), "a new leader");
        let known = observe(&mut exchange, 1, MESSAGE);
        assert_eq!((&known.what[..], known.index, known.commit), ("", Some(8), Some(7)));
        assert!(observe(&mut exchange, 2, MESSAGE).what.starts_with("appends "), "a new term");
        let transfer = observe(&mut exchange, 2, (EntryKind::LeaderTransfer, b"abcdefgh"));
        assert!(transfer.what.contains("leadership transfer to abcdefgh"), "{}", transfer.what);
        let config = StreamConfig::new("S".to_owned(), vec!["s".to_owned()]);
        let mut assigned = StreamAssignment { config, ..StreamAssignment::default() };
        (assigned.sync, assigned.group.name) = ("$JSC.SYNC.abcdefgh".into(), "S-R3F-x".into());
        let assigned = (EntryKind::Normal, &assigned.encode_assign()[..]);
        let assigned = observe(&mut exchange, 2, assigned);
        assert!(assigned.what.contains("assignment of stream S"), "{}", assigned.what);
        assert!(exchange.entries.group_for_sync_subject("$JSC.SYNC.abcdefgh").is_some());

        let mut wordy = Exchange::default();
        for _ in 0..2 {
            assert!(observe(&mut wordy, 1, MESSAGE).what.starts_with("appends "));
        }
    }

    /// Their ops mean nothing in a stream.
    #[test]
    fn steps_and_assignments_of_consumers_are_told() {
        let mut exchange = Exchange::default();
        let assigned =
            ConsumerAssignment { name: "C".into(), stream: "S".into(), ..<_>::default() };
        for (data, decoded) in [
            (Bytes::from_static(b"\x08\x02\x03"), "acknowledgement of message 3"),
            (Bytes::from_static(b"\x07\x02\x03\x02\x00"), "delivery of message 3, attempt 2"),
            (Bytes::from_static(b"\x0a\x05\0\0\0\0\0\0\0"), "skip to message 5"),
            (Bytes::from_static(b"\x0c_INBOX.a"), "pull request _INBOX.a"),
            (Bytes::from_static(b"\x0d_INBOX.a"), "end of pull request _INBOX.a"),
            (Bytes::from_static(b"\x12\x05\0\0\0\0\0\0\0"), "reset to message 5"),
            (assigned.encode_assign(), "assignment of consumer C of S"),
            (assigned.encode_assign_compressed(), "assignment of consumer C of S"),
            (assigned.encode_remove(), "removal of consumer C of S"),
        ] {
            let observed = observe(&mut exchange, 1, (EntryKind::Normal, &data));
            assert_eq!(observed.what, format!("appends {decoded}; commit index 7"));
        }
    }

    /// Both come to inboxes where answers and votes are awaited as well.
    #[test]
    fn a_wish_for_a_snapshot_and_the_snapshot_are_told() {
        let mut exchange = Exchange::default();
        observe(&mut exchange, 3, (EntryKind::Normal, b"\x04and a message"));
        let (term, index, peer) = (Term::new(3), Index::new(2), PeerId::from_name("n2"));
        let wish = SnapshotRequest { term, index, peer }.to_bytes();
        let envelope = Envelope { subject: "$NRG.R.abcdefgh", reply: "$NRG.R.snapshot" };
        let observed = exchange.observe(envelope, &wish);
        let n1 = Some(PeerId::from_name("n1").to_string());
        assert_eq!(
            (observed.kind, &observed.to, observed.index),
            ("snapshot_request", &n1, Some(2))
        );
        let mut builder = AppendEntryBuilder::new();
        assert!(builder.push(EntryKind::Snapshot, b"state"));
        let bytes = builder.finish(PeerId::from_name("n1"), term, index, term, index, term);
        let observed = exchange.observe(Envelope { subject: "$NRG.R.snapshot", reply: "" }, &bytes);
        assert_eq!((observed.kind, observed.malformed), ("append_entry", false));
        assert_eq!((observed.from, observed.to), (n1, Some(peer.to_string())));
    }

    /// Real servers end a catchup with nothing, ours with their state.
    #[test]
    fn a_catchup_ends_with_nothing_or_with_a_state() {
        let mut exchange = Exchange::default();
        let mut ends = |bytes: &'static [u8]| {
            let envelope = Envelope { subject: "$JSC.R.abcdefgh", reply: "" };
            let observed = exchange.observe(envelope, &Bytes::from_static(bytes));
            (observed.ends, observed.what)
        };
        assert_eq!(ends(b""), (true, "catchup ends".into()));
        let state = b"\xff\x07\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\x09\0\0\0\0\0\0\0\
            \x2a\x01\x02\x64\x03\x05\x01\x01\x21\x04\x01";
        assert_eq!(ends(state), (true, "catchup ends with the sender's state at index 7".into()));
        // Who gets this asks again.
        assert!(!ends(b"\xff\x07\0\0\0\0\0\0\0and no state").0);
        assert!(!ends(b"\x0f{\"First\":1,\"Num\":2}").0);
    }
}
