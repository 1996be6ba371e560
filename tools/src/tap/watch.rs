//! How a cluster stands, from what its members say: groups, leaders, who is behind, catchups.
//!
//! Everything is bounded: of groups and catchups that came first the tap forgets once others come.

use std::collections::BTreeMap;

use async_nats::Message;
use jetwake::ids::PeerId;
use serde::{Deserialize, Serialize};

use crate::decode::{Bounded, Exchange, Heard, Said, UNKNOWN};

/// Microseconds that a catchup which has ended is still shown.
const SHOWN: u64 = 10_000_000;
/// Microseconds of silence after which a catchup counts as given up.
const GIVEN_UP: u64 = 30_000_000;
/// Members of one group that are remembered.
const MEMBERS: usize = 64;
/// Servers whose names are remembered.
const SERVERS: usize = 1024;

/// What was heard so far.
pub(super) struct Watch {
    exchange: Exchange,
    pub(super) groups: Bounded<String, Group>,
    /// By the inbox that they come to.
    pub(super) catchups: Bounded<String, Catchup>,
    servers: BTreeMap<String, Server>,
    pub(super) counts: Counts,
}

impl Default for Watch {
    fn default() -> Self {
        Self {
            exchange: Exchange::terse(),
            groups: Bounded::default(),
            catchups: Bounded::default(),
            servers: BTreeMap::new(),
            counts: Counts::default(),
        }
    }
}

/// How much was heard.
#[derive(Clone, Debug, Default, Serialize)]
pub(super) struct Counts {
    pub(super) messages: u64,
    pub(super) bytes: u64,
    /// Messages that are not of the format of their subject.
    pub(super) malformed: u64,
    /// Messages on subjects that peers do not use.
    pub(super) unknown: u64,
    /// Times that messages were dropped here, since they came faster than they were read.
    pub(super) missed: u64,
    /// Half seconds in which leaders appended so much that only a part of it was heard.
    pub(super) sampled: u64,
}

/// A group, as its members tell.
#[derive(Clone, Debug, Default, Serialize)]
pub(super) struct Group {
    pub(super) leader: Option<String>,
    pub(super) term: u64,
    pub(super) last: u64,
    pub(super) commit: u64,
    pub(super) elections: u64,
    /// Why there was the last one.
    pub(super) why: Option<String>,
    /// The last record that each other member is known to have.
    pub(super) members: BTreeMap<String, u64>,
    /// Entries a second.
    pub(super) rate: f64,
    /// The last record when the time was looked at before.
    #[serde(skip)]
    last_before: Option<u64>,
    /// When the leader was heard.
    #[serde(skip)]
    heard: u64,
    /// Whether the leader said that it hands over.
    #[serde(skip)]
    hands_over: bool,
}

/// A catchup of a log or of a stream.
#[derive(Clone, Debug, Default, Serialize)]
pub(super) struct Catchup {
    pub(super) of: &'static str,
    pub(super) group: Option<String>,
    pub(super) from: Option<String>,
    pub(super) to: Option<String>,
    /// Where it began and is: indexes of the log, or sequences.
    pub(super) first: u64,
    pub(super) at: u64,
    /// Where it will end. Only the request tells it, which may never be heard.
    pub(super) last: Option<u64>,
    pub(super) messages: u64,
    pub(super) bytes: u64,
    pub(super) began_us: u64,
    pub(super) heard_us: u64,
    pub(super) done: bool,
}

impl Catchup {
    /// One whose first message is heard and whose request is not: the tap came later than that, or the
    /// request takes a longer way here.
    fn unasked(of: &'static str, us: u64, said: &Said) -> Self {
        let at = said.index.unwrap_or_default();
        Self { of, first: at, at, began_us: us, heard_us: us, ..Self::default() }
    }

    /// Bytes a second, from its first message to its last.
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

/// What of a server's status message is looked at.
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
    /// A server told how it stands.
    pub(super) fn hear_status(&mut self, payload: &[u8]) {
        let Ok(status) = serde_json::from_slice::<Status<'_>>(payload) else { return };
        let name = status.server.name.into_owned();
        let peer = PeerId::from_name(&name).to_string();
        if self.servers.len() < SERVERS || self.servers.contains_key(&peer) {
            let jetstream = status.statsz.jetstream.is_some();
            self.servers.insert(peer, Server { name, jetstream });
        }
    }

    /// How many servers told how they stand.
    pub(super) fn servers(&self) -> usize {
        self.servers.len()
    }

    /// Whether one of them has JetStream.
    pub(super) fn has_jetstream(&self) -> bool {
        self.servers.values().any(|server| server.jetstream)
    }

    /// A peer's name, if its server told it.
    pub(super) fn name<'a>(&'a self, peer: &'a str) -> &'a str {
        self.servers.get(peer).map_or(peer, |server| &server.name)
    }

    /// A message was heard; given back if it is one for the story.
    pub(super) fn hear(&mut self, us: u64, message: &Message) -> Option<Said> {
        let reply = message.reply.as_deref().unwrap_or_default();
        let heard = Heard { subject: &message.subject, reply };
        let mut said = self.exchange.hear(heard, &message.payload);
        self.counts.messages += 1;
        self.counts.bytes += message.payload.len() as u64;
        if said.kind == UNKNOWN {
            self.counts.unknown += 1;
            return None;
        }
        self.counts.malformed += u64::from(said.malformed);
        if said.malformed {
            return None;
        }
        let bytes = message.payload.len() as u64;
        let tell = match said.kind {
            "append_entry" if said.to.as_deref() == Some("all") => self.append_entry(us, &mut said),
            // A snapshot that somebody wanted who follows all the same.
            "append_entry" if heard.subject.starts_with("$NRG.R.") => true,
            "append_entry" => self.catchup_of_log(us, heard, bytes, &said),
            "snapshot_transfer" if heard.subject.starts_with("$NRG.CR.") => {
                self.catchup_of_log(us, heard, bytes, &said)
            }
            "append_entry_response" => self.append_response(us, heard, &said),
            "vote_request" => self.vote_request(us, &mut said),
            "vote_response" => true,
            "sync_request" => self.sync_request(us, heard, &said),
            "catchup_message" => self.catchup_message(us, heard, bytes, &said),
            _ => said.alarming,
        };
        for peer in [&mut said.from, &mut said.to].into_iter().flatten() {
            if let Some(server) = self.servers.get(peer) {
                peer.clone_from(&server.name);
            }
        }
        tell.then_some(said)
    }

    fn append_entry(&mut self, us: u64, said: &mut Said) -> bool {
        let Some(name) = &said.group else { return false };
        let group = self.groups.get_or_insert_with(name, Group::default);
        let term = said.term.unwrap_or_default();
        if term < group.term && group.leader.is_some() {
            // Of what a known leader appends nothing is put into words.
            let what = if said.what.is_empty() { "appends" } else { &said.what };
            said.what = format!("{what}; the term is over");
            return true;
        }
        let new = group.leader != said.from || group.term != term;
        if new {
            group.leader.clone_from(&said.from);
            group.members.clear();
            said.what = format!("leads; {}", said.what);
        }
        group.term = term;
        group.last = group.last.max(said.index.unwrap_or_default());
        group.commit = group.commit.max(said.commit.unwrap_or_default());
        group.heard = us;
        group.hands_over = said.weighty && said.what.contains("leadership to");
        new || said.weighty
    }

    fn append_response(&mut self, us: u64, heard: Heard<'_>, said: &Said) -> bool {
        let (Some(name), Some(peer)) = (&said.group, &said.from) else { return said.alarming };
        let index = said.index.unwrap_or_default();
        if let Some(group) = self.groups.get_mut(name)
            && (group.members.len() < MEMBERS || group.members.contains_key(peer))
        {
            group.members.insert(peer.clone(), index);
            if said.routine {
                // What its leader appends may not have been heard.
                group.last = group.last.max(index);
                group.heard = us;
            }
        }
        if said.alarming && !heard.reply.is_empty() {
            let last = self.groups.get(name).map_or(0, |group| group.last);
            let catchup = Catchup {
                of: "log",
                group: said.group.clone(),
                from: said.to.clone(),
                to: said.from.clone(),
                first: index,
                at: index,
                last: Some(last),
                began_us: us,
                heard_us: us,
                ..Catchup::default()
            };
            self.asked(heard.reply, catchup);
        }
        said.alarming
    }

    fn vote_request(&mut self, us: u64, said: &mut Said) -> bool {
        let Some(name) = &said.group else { return false };
        let group = self.groups.get_or_insert_with(name, Group::default);
        group.elections += 1;
        let leader = group.leader.clone();
        let silent = us.saturating_sub(group.heard) as f64 / 1e6;
        let why = match leader.as_deref() {
            Some(leader) if group.hands_over => {
                format!("{} hands over", name_in(&self.servers, leader))
            }
            Some(leader) => {
                format!("{} is silent since {silent:.3} s", name_in(&self.servers, leader))
            }
            None => "nobody is known to lead".to_owned(),
        };
        said.what = format!("{}; {why}", said.what);
        group.why = Some(why);
        true
    }

    fn catchup_of_log(&mut self, us: u64, heard: Heard<'_>, bytes: u64, said: &Said) -> bool {
        let unasked = || Catchup::unasked("log", us, said);
        let catchup = self.catchups.get_or_insert_with(heard.subject, unasked);
        catchup.messages += 1;
        catchup.bytes += bytes;
        catchup.heard_us = us;
        catchup.from.clone_from(&said.from);
        catchup.at = catchup.at.max(said.index.unwrap_or_default());
        let first = catchup.messages == 1;
        let over = catchup.last.is_some_and(|last| catchup.at >= last) && !catchup.done;
        catchup.done |= over;
        first || over || said.weighty
    }

    fn sync_request(&mut self, us: u64, heard: Heard<'_>, said: &Said) -> bool {
        let first = said.index.unwrap_or_default();
        let last = first.saturating_add(said.gap.unwrap_or_default()).saturating_sub(1);
        let catchup = Catchup {
            of: "stream",
            group: said.group.clone(),
            from: said.to.clone(),
            to: said.from.clone(),
            first,
            at: first.saturating_sub(1),
            last: Some(last),
            began_us: us,
            heard_us: us,
            ..Catchup::default()
        };
        self.asked(heard.reply, catchup);
        true
    }

    /// A catchup was asked for. What was heard of it before counts.
    fn asked(&mut self, inbox: &str, mut catchup: Catchup) {
        if let Some(heard) = self.catchups.get(inbox).filter(|heard| heard.last.is_none()) {
            catchup.at = catchup.at.max(heard.at);
            (catchup.messages, catchup.bytes) = (heard.messages, heard.bytes);
            (catchup.began_us, catchup.done) = (heard.began_us, heard.done);
            catchup.from = heard.from.clone().or(catchup.from);
        }
        self.catchups.insert(inbox.to_owned(), catchup);
    }

    fn catchup_message(&mut self, us: u64, heard: Heard<'_>, bytes: u64, said: &Said) -> bool {
        // Answers to other questions come to such inboxes as well.
        if !said.ends && said.index.is_none() && self.catchups.get(heard.subject).is_none() {
            return false;
        }
        let unasked = || Catchup::unasked("stream", us, said);
        let catchup = self.catchups.get_or_insert_with(heard.subject, unasked);
        catchup.heard_us = us;
        if said.ends {
            catchup.done = true;
            return true;
        }
        catchup.messages += 1;
        catchup.bytes += bytes;
        catchup.at = catchup.at.max(said.index.unwrap_or_default());
        said.alarming
    }

    /// Time passes.
    pub(super) fn beat(&mut self, us: u64) {
        let beat = super::BEAT.as_secs_f64();
        self.groups.retain(|_, group| {
            let before = group.last_before.replace(group.last).unwrap_or(group.last);
            group.rate = group.last.saturating_sub(before) as f64 / beat;
            true
        });
        self.catchups.retain(|_, catchup| {
            let kept = if catchup.done { SHOWN } else { GIVEN_UP };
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
        SnapshotId, SnapshotTransfer, StreamMessageView, SyncRequest, TransferSays,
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

    /// A follower's request and its leader's messages come by way of different servers.
    #[test]
    fn a_catchup_is_told_whose_messages_come_before_the_request() {
        let (request, answers) = exchange();
        let mut watch = Watch::default();
        assert!(watch.hear(1, &answers[0]).is_none());
        assert_eq!(look(&watch), (None, 1, 1, false));
        assert!(watch.hear(2, &request).is_some());
        assert_eq!(look(&watch), (Some(3), 1, 1, false));
        let told: Vec<_> = answers[1..].iter().map(|one| watch.hear(3, one).is_some()).collect();
        assert_eq!(told, [false, false, true], "its end is told");
        assert_eq!(look(&watch), (Some(3), 3, 3, true));

        let mut watch = Watch::default();
        let told = answers.iter().filter(|one| watch.hear(1, one).is_some()).count();
        assert_eq!((told, look(&watch)), (1, (None, 3, 3, true)));
        assert!(watch.hear(2, &request).is_some());
        assert_eq!(look(&watch), (Some(3), 3, 3, true), "it is over all the same");
    }

    /// Servers of this kind send a large one so.
    #[test]
    fn a_snapshot_in_parts_is_a_catchup() {
        const INBOX: &str = "$NRG.CR.abcdefgh.P";
        let (index, term) = (Index::new(70), Term::new(3));
        let snapshot = SnapshotId { index, term, length: 10, seal: [0; 8] };
        let sender = PeerId::from_name("S1");
        let mut watch = Watch::default();
        let mut hear = |says| {
            let transfer = SnapshotTransfer { sender, term, snapshot, says }.to_bytes();
            watch.hear(1, &message(INBOX, Some("$NRG.CP.abcdefgh"), transfer)).map(|said| said.what)
        };
        let offered = hear(TransferSays::Offer { part: 5 });
        assert_eq!(offered.as_deref(), Some("offers its snapshot at 70, 10 bytes"));
        for offset in [0, 5] {
            let bytes = Bytes::from_static(b"bytes");
            assert_eq!(hear(TransferSays::Part { offset, bytes }), None, "one of many");
        }
        let catchup = watch.catchups.get(INBOX).expect("a catchup");
        assert_eq!((catchup.messages, catchup.done), (3, false));
        assert_eq!(watch.counts.malformed, 0);
    }

    #[test]
    fn answers_to_other_questions_are_no_catchups() {
        let mut watch = Watch::default();
        assert!(watch.hear(1, &message(INBOX, None, "{}")).is_none());
        assert!(watch.catchups.get(INBOX).is_none());
    }
}
