//! Derives a cluster's state from its traffic: groups, leaders, follower lag and catchups.
//!
//! Memory is limited: at the limit, the oldest groups and catchups are evicted.

use std::collections::BTreeMap;

use async_nats::Message;
use jetwake::ids::PeerId;
use serde::{Deserialize, Serialize};

use crate::decode::{BoundedMap, Envelope, Exchange, Observation, UNKNOWN};

/// Microseconds for which a finished catchup is still shown.
const FINISHED_SHOWN_US: u64 = 10_000_000;
/// Microseconds without a message after which a catchup counts as abandoned.
const ABANDONED_AFTER_US: u64 = 30_000_000;
/// Maximum members tracked per group.
const MAX_MEMBERS: usize = 64;
/// Maximum server names tracked.
const MAX_SERVERS: usize = 1024;

/// The cluster state observed so far.
pub(super) struct Watch {
    exchange: Exchange,
    pub(super) groups: BoundedMap<String, Group>,
    /// Keyed by the inbox that receives the catchup.
    pub(super) catchups: BoundedMap<String, Catchup>,
    servers: BTreeMap<String, Server>,
    pub(super) counts: Counts,
}

impl Default for Watch {
    fn default() -> Self {
        Self {
            exchange: Exchange::terse(),
            groups: BoundedMap::default(),
            catchups: BoundedMap::default(),
            servers: BTreeMap::new(),
            counts: Counts::default(),
        }
    }
}

/// Traffic counters.
#[derive(Clone, Debug, Default, Serialize)]
pub(super) struct Counts {
    pub(super) messages: u64,
    pub(super) bytes: u64,
    /// Messages that failed to decode.
    pub(super) malformed: u64,
    /// Messages on subjects that peers do not use.
    pub(super) unknown: u64,
    /// Times that the client dropped messages because the tap read too slowly.
    pub(super) missed: u64,
    /// Ticks (half seconds) in which append entries were sampled.
    pub(super) sampled: u64,
}

/// The observed state of a group.
#[derive(Clone, Debug, Default, Serialize)]
pub(super) struct Group {
    pub(super) leader: Option<String>,
    pub(super) term: u64,
    pub(super) last: u64,
    pub(super) commit: u64,
    pub(super) elections: u64,
    /// The inferred cause of the last election.
    pub(super) why: Option<String>,
    /// The last record that each other member is known to have.
    pub(super) members: BTreeMap<String, u64>,
    /// Entries per second.
    pub(super) rate: f64,
    /// The value of `last` at the previous tick.
    #[serde(skip)]
    last_before: Option<u64>,
    /// The time of the last append entry or acknowledgement, in microseconds.
    #[serde(skip)]
    last_contact_us: u64,
    /// Whether the leader announced a leadership transfer.
    #[serde(skip)]
    transferring: bool,
}

/// A log catchup or a stream catchup.
#[derive(Clone, Debug, Default, Serialize)]
pub(super) struct Catchup {
    pub(super) of: &'static str,
    pub(super) group: Option<String>,
    pub(super) from: Option<String>,
    pub(super) to: Option<String>,
    /// The start and the current position, as log indexes or stream sequences.
    pub(super) first: u64,
    pub(super) at: u64,
    /// The end position. It is known only from the request, which the tap may miss.
    pub(super) last: Option<u64>,
    pub(super) messages: u64,
    pub(super) bytes: u64,
    pub(super) began_us: u64,
    pub(super) heard_us: u64,
    pub(super) done: bool,
}

impl Catchup {
    /// A catchup that a follower requests, of the records or messages after `at`, through `last`.
    fn requested(of: &'static str, us: u64, request: &Observation, at: u64, last: u64) -> Self {
        let (group, from, to) = (request.group.clone(), request.to.clone(), request.from.clone());
        Self { group, from, to, at, last: Some(last), ..Self::without_request(of, us, request) }
    }

    /// A catchup whose first message arrives without a request: the tap started after the request,
    /// or the request takes a slower route.
    fn without_request(of: &'static str, us: u64, observed: &Observation) -> Self {
        let at = observed.index.unwrap_or_default();
        Self { of, first: at, at, began_us: us, heard_us: us, ..Self::default() }
    }

    /// Bytes per second between the start and the latest message.
    pub(super) fn rate(&self) -> f64 {
        let time = self.heard_us.saturating_sub(self.began_us).max(1) as f64 / 1e6;
        self.bytes as f64 / time
    }
}

#[derive(Debug)]
struct Server {
    name: String,
    jetstream: bool,
}

/// The fields of a server's status message that the tap uses.
#[derive(Deserialize)]
struct Status<'a> {
    #[serde(borrow)]
    server: StatusServer<'a>,
    statsz: Statsz,
}

#[derive(Deserialize)]
struct StatusServer<'a> {
    name: std::borrow::Cow<'a, str>,
}

#[derive(Deserialize)]
struct Statsz {
    jetstream: Option<serde::de::IgnoredAny>,
}

impl Watch {
    /// Handles a server's status message.
    pub(super) fn observe_status(&mut self, payload: &[u8]) {
        let Ok(status) = serde_json::from_slice::<Status<'_>>(payload) else { return };
        let name = status.server.name.into_owned();
        let peer = PeerId::from_name(&name).to_string();
        if self.servers.len() < MAX_SERVERS || self.servers.contains_key(&peer) {
            let jetstream = status.statsz.jetstream.is_some();
            self.servers.insert(peer, Server { name, jetstream });
        }
    }

    /// The number of servers that have reported their status.
    pub(super) fn servers(&self) -> usize {
        self.servers.len()
    }

    /// Whether any of those servers has JetStream enabled.
    pub(super) fn has_jetstream(&self) -> bool {
        self.servers.values().any(|server| server.jetstream)
    }

    /// The server name of a peer, or its id if the name is not known yet.
    pub(super) fn name<'a>(&'a self, peer: &'a str) -> &'a str {
        name_in(&self.servers, peer)
    }

    /// Handles a message, and returns its interpretation if it belongs in the timeline.
    pub(super) fn observe(&mut self, us: u64, message: &Message) -> Option<Observation> {
        let reply = message.reply.as_deref().unwrap_or_default();
        let envelope = Envelope { subject: &message.subject, reply };
        let mut observed = self.exchange.observe(envelope, &message.payload);
        self.counts.messages += 1;
        self.counts.bytes += message.payload.len() as u64;
        if observed.kind == UNKNOWN {
            self.counts.unknown += 1;
            return None;
        }
        self.counts.malformed += u64::from(observed.malformed);
        if observed.malformed {
            return None;
        }
        let bytes = message.payload.len() as u64;
        let show = match observed.kind {
            "append_entry" if observed.to.as_deref() == Some("all") => {
                self.append_entry(us, &mut observed)
            }
            // A snapshot requested by a follower that is not in a catchup.
            "append_entry" if envelope.subject.starts_with("$NRG.R.") => true,
            "append_entry" => self.catchup_of_log(us, envelope.subject, bytes, &observed),
            "snapshot_transfer" if envelope.subject.starts_with("$NRG.CR.") => {
                self.catchup_of_log(us, envelope.subject, bytes, &observed)
            }
            "append_entry_response" => self.append_response(us, envelope, &observed),
            "vote_request" => self.vote_request(us, &mut observed),
            "vote_response" => true,
            "sync_request" => self.sync_request(us, envelope, &observed),
            "catchup_message" => self.catchup_message(us, envelope.subject, bytes, &observed),
            _ => observed.alarming,
        };
        for peer in [&mut observed.from, &mut observed.to].into_iter().flatten() {
            if let Some(server) = self.servers.get(peer) {
                peer.clone_from(&server.name);
            }
        }
        show.then_some(observed)
    }

    fn append_entry(&mut self, us: u64, observed: &mut Observation) -> bool {
        let Some(name) = &observed.group else { return false };
        let group = self.groups.get_or_insert_with(name, Group::default);
        let term = observed.term.unwrap_or_default();
        if term < group.term && group.leader.is_some() {
            // Routine appends from a known leader have no description.
            let what = if observed.what.is_empty() { "appends" } else { &observed.what };
            observed.what = format!("{what}; stale term");
            return true;
        }
        let new = group.leader != observed.from || group.term != term;
        if new {
            group.leader.clone_from(&observed.from);
            group.members.clear();
            observed.what = format!("new leader; {}", observed.what);
        }
        group.term = term;
        group.last = group.last.max(observed.index.unwrap_or_default());
        group.commit = group.commit.max(observed.commit.unwrap_or_default());
        group.last_contact_us = us;
        group.transferring =
            observed.significant && observed.what.contains("leadership transfer to");
        new || observed.significant
    }

    fn append_response(&mut self, us: u64, envelope: Envelope<'_>, observed: &Observation) -> bool {
        let (Some(name), Some(peer)) = (&observed.group, &observed.from) else {
            return observed.alarming;
        };
        let index = observed.index.unwrap_or_default();
        if let Some(group) = self.groups.get_mut(name)
            && (group.members.len() < MAX_MEMBERS || group.members.contains_key(peer))
        {
            group.members.insert(peer.clone(), index);
            if observed.routine {
                // The tap may have missed the leader's append entry.
                group.last = group.last.max(index);
                group.last_contact_us = us;
            }
        }
        if observed.alarming && !envelope.reply.is_empty() {
            let last = self.groups.get(name).map_or(0, |group| group.last);
            let catchup = Catchup::requested("log", us, observed, index, last);
            self.catchup_requested(envelope.reply, catchup);
        }
        observed.alarming
    }

    fn vote_request(&mut self, us: u64, observed: &mut Observation) -> bool {
        let Some(name) = &observed.group else { return false };
        let group = self.groups.get_or_insert_with(name, Group::default);
        group.elections += 1;
        let leader = group.leader.clone();
        let silent = us.saturating_sub(group.last_contact_us) as f64 / 1e6;
        let why = match leader.as_deref() {
            Some(leader) if group.transferring => {
                format!("{} is transferring leadership", name_in(&self.servers, leader))
            }
            Some(leader) => {
                format!("no contact with {} for {silent:.3} s", name_in(&self.servers, leader))
            }
            None => "no known leader".to_owned(),
        };
        observed.what = format!("{}; {why}", observed.what);
        group.why = Some(why);
        true
    }

    fn catchup_of_log(&mut self, us: u64, to: &str, bytes: u64, observed: &Observation) -> bool {
        let without_request = || Catchup::without_request("log", us, observed);
        let catchup = self.catchups.get_or_insert_with(to, without_request);
        catchup.messages += 1;
        catchup.bytes += bytes;
        catchup.heard_us = us;
        catchup.from.clone_from(&observed.from);
        catchup.at = catchup.at.max(observed.index.unwrap_or_default());
        let first = catchup.messages == 1;
        let over = catchup.last.is_some_and(|last| catchup.at >= last) && !catchup.done;
        catchup.done |= over;
        first || over || observed.significant
    }

    fn sync_request(&mut self, us: u64, envelope: Envelope<'_>, observed: &Observation) -> bool {
        let first = observed.index.unwrap_or_default();
        let last = first.saturating_add(observed.gap.unwrap_or_default()).saturating_sub(1);
        let catchup = Catchup::requested("stream", us, observed, first.saturating_sub(1), last);
        self.catchup_requested(envelope.reply, catchup);
        true
    }

    /// Registers a catchup request, and keeps the progress observed before it.
    fn catchup_requested(&mut self, inbox: &str, mut catchup: Catchup) {
        if let Some(earlier) = self.catchups.get(inbox).filter(|earlier| earlier.last.is_none()) {
            catchup.at = catchup.at.max(earlier.at);
            (catchup.messages, catchup.bytes) = (earlier.messages, earlier.bytes);
            (catchup.began_us, catchup.done) = (earlier.began_us, earlier.done);
            catchup.from = earlier.from.clone().or(catchup.from);
        }
        self.catchups.insert(inbox.to_owned(), catchup);
    }

    fn catchup_message(&mut self, us: u64, to: &str, bytes: u64, observed: &Observation) -> bool {
        // Responses to other requests arrive on inboxes of the same form.
        if !observed.ends && observed.index.is_none() && self.catchups.get(to).is_none() {
            return false;
        }
        let without_request = || Catchup::without_request("stream", us, observed);
        let catchup = self.catchups.get_or_insert_with(to, without_request);
        catchup.heard_us = us;
        if observed.ends {
            catchup.done = true;
            return true;
        }
        catchup.messages += 1;
        catchup.bytes += bytes;
        catchup.at = catchup.at.max(observed.index.unwrap_or_default());
        observed.alarming
    }

    /// Updates the rates and removes expired catchups.
    pub(super) fn tick(&mut self, us: u64) {
        let tick = super::TICK.as_secs_f64();
        self.groups.retain(|_, group| {
            let before = group.last_before.replace(group.last).unwrap_or(group.last);
            group.rate = group.last.saturating_sub(before) as f64 / tick;
            true
        });
        self.catchups.retain(|_, catchup| {
            let kept = if catchup.done { FINISHED_SHOWN_US } else { ABANDONED_AFTER_US };
            us.saturating_sub(catchup.heard_us) < kept
        });
    }
}

fn name_in<'a>(servers: &'a BTreeMap<String, Server>, peer: &'a str) -> &'a str {
    servers.get(peer).map_or(peer, |server| &server.name)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use jetwake::ids::{Index, Sequence, Term};
    use jetwake::wire::{
        SnapshotId, SnapshotTransfer, StreamMessageView, SyncRequest, TransferMessage,
    };

    use super::*;

    const INBOX: &str = "$JSC.R.abcdefgh";

    fn message(subject: &str, reply: Option<&str>, payload: impl Into<Bytes>) -> Message {
        Message {
            subject: subject.into(),
            reply: reply.map(Into::into),
            payload: payload.into(),
            headers: None,
            status: None,
            description: None,
            length: 0,
        }
    }

    /// The request for messages 1 to 3, these messages, and the end.
    fn exchange() -> (Message, Vec<Message>) {
        let peer = Some(PeerId::from_name("S2"));
        let (first, last) = (Sequence::new(1), Sequence::new(3));
        let request = SyncRequest { peer, first, last, ..SyncRequest::default() };
        let request = serde_json::to_vec(&request).expect("JSON");
        let bytes = |at| StreamMessageView::skip(Sequence::new(at)).to_bytes().expect("small");
        let mut answers: Vec<_> = (1..=3).map(|at| message(INBOX, None, bytes(at))).collect();
        answers.push(message(INBOX, None, Bytes::new()));
        (message("$JSC.SYNC.abcdefgh", Some(INBOX), request), answers)
    }

    fn look(watch: &Watch) -> (Option<u64>, u64, u64, bool) {
        let catchup = watch.catchups.get(INBOX).expect("a catchup");
        (catchup.last, catchup.at, catchup.messages, catchup.done)
    }

    /// A follower's request and its leader's messages may arrive through different servers.
    #[test]
    fn a_catchup_whose_messages_arrive_before_its_request_is_tracked() {
        let (request, answers) = exchange();
        let mut watch = Watch::default();
        assert!(watch.observe(1, &answers[0]).is_none());
        assert_eq!(look(&watch), (None, 1, 1, false));
        assert!(watch.observe(2, &request).is_some());
        assert_eq!(look(&watch), (Some(3), 1, 1, false));
        let shown: Vec<_> = answers[1..].iter().map(|it| watch.observe(3, it).is_some()).collect();
        assert_eq!(shown, [false, false, true], "only its end is shown");
        assert_eq!(look(&watch), (Some(3), 3, 3, true));

        let mut watch = Watch::default();
        let shown = answers.iter().filter(|one| watch.observe(1, one).is_some()).count();
        assert_eq!((shown, look(&watch)), (1, (None, 3, 3, true)));
        assert!(watch.observe(2, &request).is_some());
        assert_eq!(look(&watch), (Some(3), 3, 3, true), "it is over all the same");
    }

    /// jetwake sends a large snapshot in parts.
    #[test]
    fn a_snapshot_in_parts_is_a_catchup() {
        const INBOX: &str = "$NRG.CR.abcdefgh.P";
        let (index, term) = (Index::new(70), Term::new(3));
        let snapshot = SnapshotId { index, term, length: 10, seal: [0; 8] };
        let sender = PeerId::from_name("S1");
        let mut watch = Watch::default();
        let mut observe = |body| {
            let transfer = SnapshotTransfer { sender, term, snapshot, body }.to_bytes();
            watch
                .observe(1, &message(INBOX, Some("$NRG.CP.abcdefgh"), transfer))
                .map(|observed| observed.what)
        };
        let offered = observe(TransferMessage::Offer { part: 5 });
        assert_eq!(offered.as_deref(), Some("offers snapshot at index 70, 10 bytes"));
        for offset in [0, 5] {
            let bytes = Bytes::from_static(b"bytes");
            assert_eq!(observe(TransferMessage::Part { offset, bytes }), None, "one of many");
        }
        let catchup = watch.catchups.get(INBOX).expect("a catchup");
        assert_eq!((catchup.messages, catchup.done), (3, false));
        assert_eq!(watch.counts.malformed, 0);
    }

    #[test]
    fn answers_to_other_questions_are_no_catchups() {
        let mut watch = Watch::default();
        assert!(watch.observe(1, &message(INBOX, None, "{}")).is_none());
        assert!(watch.catchups.get(INBOX).is_none());
    }
}
