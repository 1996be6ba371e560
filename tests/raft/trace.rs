//! The traffic of a live nats-server cluster, fed to a jetwake node in the place of one of them: at
//! every step it agrees on leader, term, commit and log, and it answers what that server answered.
//!
//! The recording (`tests/golden/trace.jsonl`) is of three servers: `S-1` leads the meta group,
//! `S-2` the group of a stream; `S-3` is stopped in the middle and comes back to a leader whose log
//! no longer has its missing records, and asks for the stream's messages as well. The expectations
//! are read from the bytes by the simulator's readers, which know nothing of the core's.

use crate::golden;
use std::collections::BTreeMap;

use bytes::Bytes;
use jetwake::command::{Answer, LogChange};
use jetwake::config::GroupKind;
use jetwake::event::{Request, TermAndVote};
use jetwake::ids::{GroupName, Index, PeerId, Sequence, Term};
use jetwake::limits::Limits;
use jetwake::subject::Subject;
use jetwake::time::{Duration, Time};
use jetwake::wire::{AppendEntry, StreamConfig, StreamState};
use jetwake_sim::internals::lone::{self, Append, Applied, Lone, LoneDisk, Message, Sent};
use jetwake_sim::internals::records::{self, StreamMessage};

const STREAM: &str = "S-R3F-BxW1M5cy";
const META: &str = "_meta_";

/// A server's part in the recorded exchange, played by a jetwake node.
struct Part {
    node: Lone,
    me: PeerId,
    began: Time,
    /// The subject of the group's append entries, and that of its leader's inbox.
    entries: String,
    replies: String,
    /// Its responses to append entries.
    said: Vec<records::AppendResponse>,
}

impl Part {
    fn new(name: &str, group: &str, replies: &str, disk: LoneDisk) -> Self {
        Self::of(GroupKind::Plain, name, group, replies, disk)
    }

    fn of(kind: GroupKind, name: &str, group: &str, replies: &str, disk: LoneDisk) -> Self {
        let others = ["S-1", "S-2", "S-3"].into_iter().filter(|other| *other != name);
        let members: Vec<_> = std::iter::once(name).chain(others).collect();
        let mut config = lone::config(&members, kind);
        config.groups[0].name = GroupName::new(group).unwrap();
        // The recorded servers ran with shorter intervals than the usual ones.
        config.timers.heartbeat = Duration::from_millis(50);
        config.timers.election_min = Duration::from_millis(1500);
        config.timers.election_max = Duration::from_millis(3500);
        let node = crate::common::start_shared(config, disk);
        let (me, began) = (node.me(), node.now());
        let entries = format!("$NRG.AE.{group}");
        Self { node, me, began, entries, replies: replies.into(), said: Vec::new() }
    }

    /// Lets the time of the recording come.
    fn at(&mut self, us: u64) {
        let elapsed = self.node.now().since(self.began);
        self.node.wait(Duration::from_micros(us).saturating_sub(elapsed));
    }

    /// An append entry of the recording; the node must agree with it afterwards.
    fn hears(&mut self, recorded: &golden::Recorded) {
        let said = records::append_entry(&recorded.payload).expect("an append entry");
        let (subject, reply) = (&recorded.subject, &recorded.reply);
        let subject = Subject::from(subject.clone());
        let reply = Some(Subject::from(reply.clone()));
        self.node.receive(said.leader, subject, reply, recorded.payload.clone());
        for response in self.node.responses() {
            let bytes = response.to_bytes();
            self.said.push(records::append_response(&bytes).expect("an answer"));
        }
        if self.node.inbox().is_some() {
            return;
        }
        let status = self.node.status();
        assert_eq!((status.leader, status.term), (said.leader, said.term));
        let last = said.previous_index.plus(u64::from(!said.entries.is_empty()));
        assert_eq!((status.last.index, status.commit), (last, said.commit), "{said:?}");
        if !said.entries.is_empty() {
            let record = self.node.disk.durable_log().record(last);
            assert_eq!(record, Some(&recorded.payload), "record {last} is as it came");
        }
    }

    /// Whether it is the server whose part this is that said this to the leader of its stream.
    fn says(&self, recorded: &golden::Recorded) -> bool {
        let answer = records::append_response(&recorded.payload);
        let answers = recorded.subject == self.replies
            && answer.is_some_and(|answer| answer.peer == Some(self.me));
        answers || ["$JSC.SYNC.", "$JSC.ACK."].iter().any(|of| recorded.subject.starts_with(of))
    }

    /// The recorded server's responses to append entries.
    fn recorded_answers(&self, trace: &[golden::Recorded]) -> Vec<records::AppendResponse> {
        let answers = trace.iter().filter(|recorded| recorded.subject == self.replies);
        answers
            .filter_map(|recorded| records::append_response(&recorded.payload))
            .filter(|response| response.peer == Some(self.me))
            .collect()
    }
}

fn vote_requests(trace: &[golden::Recorded]) -> Vec<usize> {
    let subject = format!("$NRG.V.{STREAM}");
    (0..trace.len()).filter(|place| trace[*place].subject == subject).collect()
}

#[test]
fn a_follower_agrees_with_nats_server_at_every_step() {
    let trace = golden::trace();
    let replies = "$NRG.R.e2MNBgkc";
    let mut part = Part::new("S-1", STREAM, replies, LoneDisk::default());
    let votes = vote_requests(&trace);
    // The last of them asks for votes in the next term, after a silence of the leader.
    let end = votes.last().expect("votes were asked for") + 1;
    for (place, recorded) in trace[..end].iter().enumerate() {
        part.at(recorded.us);
        if recorded.subject == part.entries {
            part.hears(recorded);
        } else if votes.contains(&place) {
            let request = records::vote_request(&recorded.payload).unwrap();
            let subject = Subject::from(recorded.subject.clone());
            let reply = Subject::from(recorded.reply.clone());
            part.node.receive(request.candidate, subject, Some(reply), recorded.payload.clone());
            let answers = part.node.votes();
            assert_eq!(answers.len(), 1);
            assert!(answers[0].granted && answers[0].term == request.term, "{answers:?}");
            assert_eq!(part.node.status().term, request.term);
        }
    }
    assert_eq!(part.node.status().term, Term::new(2));
    assert_eq!(part.node.status().last.index, Index::new(111));
    // The recording has answers until a moment before its last heartbeats.
    let recorded = part.recorded_answers(&trace);
    assert_eq!(part.said[..recorded.len()], recorded);
    assert!(recorded.len() > 200);
}

#[test]
fn a_follower_of_the_meta_group_agrees_although_it_begins_in_the_middle() {
    let trace = golden::trace();
    // Three records came before the recording: what they said is not known, and not needed.
    let mut disk = LoneDisk::default();
    for index in 0..3 {
        let stand_in = Append::by("S-1", 1).after(u64::from(index > 0), index).entry("before");
        disk.add_record(stand_in.to_bytes());
    }
    let heard = TermAndVote { term: Term::new(1), vote: None };
    disk.change(&LogChange::TermAndVote(heard));
    let mut part = Part::new("S-2", META, "$NRG.R.eqklRjew", disk);
    for recorded in &trace {
        part.at(recorded.us);
        if recorded.subject == part.entries {
            part.hears(recorded);
        }
    }
    assert_eq!(part.node.status().last.index, Index::new(4));
    // The node says at once that it has what came before, and acknowledges the first record when it
    // is written.
    assert_eq!(part.said.remove(0).index, Index::new(3));
    // `S-2` answers nothing more from the middle on.
    let recorded = part.recorded_answers(&trace);
    assert_eq!(part.said[..recorded.len()], recorded);
    assert!(recorded.len() > 20);
}

#[test]
fn a_follower_that_was_down_catches_up_like_nats_server() {
    let trace = golden::trace();
    let mut part = Part::new("S-3", STREAM, "$NRG.R.e2MNBgkc", LoneDisk::default());
    let asks = |recorded: &golden::Recorded| recorded.reply.starts_with("$NRG.CR.");
    let asked = trace.iter().position(asks).expect("S-3 asked for what it lacked");
    let recorded_request = records::append_response(&trace[asked].payload).unwrap();
    let known = recorded_request.index;

    // Up to the record that it had when it was stopped; then down until the last before it asked.
    let entries: Vec<_> =
        trace[..asked].iter().filter(|recorded| recorded.subject == part.entries).collect();
    let has = |recorded: &&&golden::Recorded| {
        let said = records::append_entry(&recorded.payload).unwrap();
        said.previous_index < known && !said.entries.is_empty()
    };
    for recorded in entries.iter().filter(has) {
        part.at(recorded.us);
        part.hears(recorded);
    }
    assert_eq!(part.node.status().last.index, known);
    part.node.restart();
    assert_eq!(part.node.status().last.index, known);
    let heartbeat = entries.last().unwrap();
    part.at(heartbeat.us);
    part.said.clear();
    part.hears(heartbeat);
    assert_eq!(part.said, [recorded_request], "it asks for the same");

    let inbox = part.node.inbox().expect("it asked");
    let answer = &trace[asked + 1];
    assert_eq!(answer.subject, trace[asked].reply, "the leader answered at once");
    let snapshot = AppendEntry::decode(&answer.payload).unwrap();
    let reply = Some(Subject::from(answer.reply.clone()));
    part.node.receive(snapshot.leader, inbox, reply, answer.payload.clone());
    let status = part.node.status();
    assert_eq!(status.last.index, snapshot.previous_index);
    assert_eq!(status.last.term, snapshot.previous_term);
    assert_eq!((status.commit, status.leader), (snapshot.commit, snapshot.leader));
    let data = snapshot.entries.iter().next().unwrap().data;
    let index = snapshot.previous_index;
    assert_eq!(part.node.applied().last(), Some(&Applied::Snapshot { index, data }));

    // The next heartbeat would be the same again: it joins now, and is acknowledged.
    part.said.clear();
    part.hears(heartbeat);
    assert_eq!(part.node.inbox(), None);
    assert!(part.said.last().is_some_and(|last| last.success && last.index == index));
}

/// A message of `S-3` to the stream's leader: where it goes, where an answer is awaited, and what it says;
/// without the names that each server chooses for itself.
type Told = (String, String, Bytes);

fn told(subject: &str, reply: &str, payload: &Bytes) -> Told {
    let kind = |subject: &str| subject.split('.').take(2).collect::<Vec<_>>().join(".");
    let asks = subject.starts_with("$JSC.SYNC.");
    (if asks { kind(subject) } else { subject.into() }, kind(reply), payload.clone())
}

/// A message of the jetwake node, without jetwake's extension fields.
fn told_by_ours(sent: &Sent) -> Told {
    let payload = match &sent.message {
        Message::AppendResponse(response) => response.to_bytes(),
        Message::Other(payload) => {
            let own = payload.windows(10).position(|text| text == b",\"jetwake_");
            own.map_or(payload.clone(), |own| [&payload[..own], b"}"].concat().into())
        }
        other => panic!("a follower does not say {other:?}"),
    };
    let reply = sent.reply.as_ref().map(ToString::to_string).unwrap_or_default();
    told(&sent.subject.to_string(), &reply, &payload)
}

/// All that the cluster had in the end, by sequence: a plain client asked for it. Messages that are no more
/// come without a subject, or as a range.
fn messages_of_the_cluster(trace: &[golden::Recorded]) -> BTreeMap<Sequence, StreamMessage> {
    let served = trace.iter().filter(|recorded| recorded.subject == "$JSC.R.zzzzzzzz");
    let messages = served.filter_map(|recorded| records::stream_message(&recorded.payload));
    let there = messages.filter(|message| !message.subject.is_empty());
    there.map(|message| (message.sequence, message)).collect()
}

/// All that a node has, by sequence, which its records of the log do not say.
fn messages_of(disk: &LoneDisk) -> BTreeMap<Sequence, StreamMessage> {
    let held = disk.store().messages().iter();
    held.map(|(sequence, record)| {
        let message = records::stream_message(record).expect("a message");
        (*sequence, StreamMessage { sequence: *sequence, ..message })
    })
    .collect()
}

/// Plays the other servers' part in an exchange with `S-3`, and returns the node's messages and
/// those of `S-3`. Messages to `inboxes` go to the node's latest inbox.
fn converse<'a>(
    part: &mut Part,
    exchange: impl Iterator<Item = &'a golden::Recorded>,
    inboxes: [&String; 2],
) -> (Vec<Told>, Vec<Told>) {
    let (mut ours, mut theirs) = (Vec::new(), Vec::new());
    for recorded in exchange {
        let golden::Recorded { us, subject, reply, payload } = recorded;
        part.at(*us);
        ours.extend(part.node.sent());
        let at = if *subject == part.entries {
            subject.clone().into()
        } else if inboxes.contains(&subject) {
            ours.iter().rev().find_map(|sent: &Sent| sent.reply.clone()).expect("it asked")
        } else {
            theirs.extend(part.says(recorded).then(|| told(subject, reply, payload)));
            continue;
        };
        let reply = (!reply.is_empty()).then(|| reply.clone().into());
        part.node.receive(Some(PeerId::from_name("S-2")), at, reply, payload.clone());
        ours.extend(part.node.sent());
    }
    // Progress reports of a log catchup, which nats-server ignores.
    let progress = |sent: &&Sent| {
        let refuses = matches!(&sent.message, Message::AppendResponse(said) if !said.success);
        refuses && sent.reply.is_none()
    };
    (ours.iter().filter(|sent| !progress(sent)).map(told_by_ours).collect(), theirs)
}

#[test]
fn a_stream_that_was_down_answers_like_nats_server_and_ends_with_the_clusters_messages() {
    let trace = golden::trace();
    let stream = GroupKind::Stream(StreamConfig::new("T", ["t.>".to_string()]));
    let mut part = Part::of(stream, "S-3", STREAM, "$NRG.R.e2MNBgkc", LoneDisk::default());
    let asked = |inbox: &str| trace.iter().position(|recorded| recorded.reply.starts_with(inbox));
    let for_records = asked("$NRG.CR.").expect("S-3 asked for what its log lacked");
    let for_messages = asked("$JSC.R.").expect("S-3 asked for what its stream lacked");
    let known = records::append_response(&trace[for_records].payload).unwrap().index;

    // The records that it had when it was stopped, and the heartbeat that commits them.
    let entries: Vec<_> =
        (0..trace.len()).filter(|at| trace[*at].subject == part.entries).collect();
    for recorded in entries.iter().map(|at| &trace[*at]) {
        let said = records::append_entry(&recorded.payload).unwrap();
        if said.previous_index == known && !said.entries.is_empty() {
            break;
        }
        part.at(recorded.us);
        part.hears(recorded);
    }
    part.node.restart();
    part.node.sent();

    // From the heartbeat that it asked upon until it has answered two more. The node asks twice:
    // before a snapshot takes the place of its log, the messages that it has from there are synced.
    let heartbeat = *entries.iter().rfind(|at| **at < for_records).expect("a leader was heard");
    let twice = trace[heartbeat..for_records + 2].iter().chain(&trace[for_records..]);
    let until_known = twice.take_while(|recorded| recorded.us < 1_320_000);
    let inboxes = [for_records, for_messages].map(|asked| &trace[asked].reply);
    let (ours, theirs) = converse(&mut part, until_known, inboxes);
    assert_eq!(ours, theirs);
    assert_eq!(theirs.len(), 2 + 1 + 44 + 2, "requests, one for messages, their acks, and two");

    assert_eq!(messages_of(&part.node.disk), messages_of_the_cluster(&trace));
    let snapshot = records::append_entry(&trace[for_records + 1].payload).unwrap();
    let leaders = StreamState::decode(&snapshot.entries[0].1, &Limits::default()).unwrap();
    let info = part.node.request(Request::Info);
    let Some(Answer::Json(info)) = part.node.answer_to(info) else { panic!("it was asked") };
    let info: serde_json::Value = serde_json::from_slice(info).unwrap();
    let StreamState { messages, bytes, first, last, deleted_count, .. } = leaders;
    for (field, expected) in [
        ("messages", messages),
        ("bytes", bytes.get()),
        ("first_seq", first.get()),
        ("last_seq", last.get()),
        ("num_deleted", deleted_count),
    ] {
        assert_eq!(info["state"][field], expected, "{field}");
    }
}
