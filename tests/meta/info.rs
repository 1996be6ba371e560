//! Which member of a stream answers an info request that is sent to all.

use bytes::Bytes;
use jetwake::command::{Answer, Command, Destination};
use jetwake::config::GroupKind;
use jetwake::event::Event;
use jetwake::ids::GroupId;
use jetwake::internals::cluster::info_subject;
use jetwake::limits::Limits;
use jetwake::subject::{self, Subject};
use jetwake::time::{Duration, Time};
use jetwake::wire::{StreamConfig, StreamInfo};
use jetwake_sim::internals::lone::Append;

use crate::cluster::{Cluster, Hooks};
use crate::rig::published;

const INBOX: Subject = Subject::from_static("_INBOX.info");
const START: Time = Time::from_nanos(1_767_225_600_000_000_000);

/// The first member of an empty stream. The others do not run.
type Member = Cluster<Inbox>;

/// The responses to the inbox, each with the milliseconds since the start.
#[derive(Default)]
struct Inbox {
    responses: Vec<(u128, StreamInfo)>,
}

impl Hooks for Inbox {
    fn intercept(member: &mut Member, _: usize, command: Command) -> Option<Command> {
        if let Command::Send { to: Destination::Subscribers, subject, payload, .. } = &command
            && *subject == INBOX
        {
            let info = StreamInfo::decode(payload, &Limits::default()).expect("a response");
            let time = member.now.since(START).as_millis();
            member.responses.push((time, info));
        }
        Some(command)
    }
}

impl Member {
    fn of(members: usize) -> Self {
        let stream = GroupKind::Stream(StreamConfig::new("S", ["s.>".into()]));
        let mut member = Self::stopped(members, [("S-R3F-info".into(), stream)]);
        let config = &mut member.servers[0].config;
        (config.domain, config.limits.info_requests, member.now) = ("hub".into(), 2, START);
        member.start_empty(0);
        member
    }

    fn receive(&mut self, subject: Subject, reply: Option<Subject>, payload: Bytes) {
        self.handle(0, Event::Received { from: None, subject, reply, payload });
    }

    fn request_info(&mut self) {
        self.receive(info_subject("$G", "S"), Some(INBOX), Bytes::new());
    }

    fn receive_heartbeat(&mut self) {
        let subject = subject::append_entry(&self.servers[0].config.groups[0].name);
        self.receive(subject, Some(Subject::from_static("r")), Append::by("n2", 1000).to_bytes());
    }

    fn answered_at(&self) -> Vec<u128> {
        self.responses.iter().map(|(time, _)| *time).collect()
    }
}

#[test]
fn who_leads_answers_at_once() {
    let mut alone = Member::of(1);
    alone.wait(Duration::from_secs(1));
    alone.request_info();
    assert_eq!(alone.answered_at(), [1000]);
    let info = &alone.responses[0].1;
    assert_eq!(info.config.name, "S");
    assert_eq!(info.cluster.as_ref().map(|cluster| cluster.leader.as_str()), Some("n1"));
    // A question without an inbox has no answer.
    alone.receive(info_subject("$G", "S"), None, Bytes::new());
    assert_eq!(alone.responses.len(), 1);
}

#[test]
fn the_domain_of_the_server_is_named() {
    let mut alone = Member::of(1);
    alone.wait(Duration::from_secs(1));
    let id = alone.ask(0, GroupId(0), published("s.a", "x"));
    let response = Bytes::from_static(br#"{"stream":"S","domain":"hub","seq":1}"#);
    assert_eq!(alone.answers, [(id, Answer::Json(response))].into());
    alone.request_info();
    assert_eq!(alone.responses[0].1.domain, "hub");
}

/// Fails if `InfoRequests::asked` ignores the leader, or how long there has been none.
#[test]
fn others_answer_half_a_second_later_and_only_when_nobody_leads_for_long() {
    let mut member = Member::of(3);
    member.wait(Duration::from_secs(9));
    member.request_info();
    member.wait(Duration::from_secs(2));
    assert_eq!(member.answered_at(), [0; 0], "it may be but an election");
    member.request_info();
    member.request_info();
    // Two may wait.
    member.request_info();
    member.wait(Duration::from_millis(499));
    assert_eq!(member.answered_at(), [0; 0]);
    member.wait(Duration::from_millis(1));
    assert_eq!(member.answered_at(), [11_500, 11_500]);
    assert_eq!(member.responses[0].1.cluster.as_ref().map(|one| one.leader.as_str()), Some(""));

    member.receive_heartbeat();
    member.wait(Duration::from_secs(1));
    member.request_info();
    member.wait(Duration::from_secs(1));
    assert_eq!(member.responses.len(), 2, "who follows leaves it to the leader");
}

/// Fails if a lost leader is awaited like the first one, or no server is listed.
#[test]
fn who_lost_its_leader_tells_of_all_servers_half_a_second_later() {
    let mut member = Member::of(3);
    member.wait(Duration::from_secs(5));
    member.receive_heartbeat();
    member.wait(Duration::from_secs(9));
    member.request_info();
    member.wait(Duration::from_secs(1));
    assert_eq!(member.answered_at(), [14_500]);
    let cluster = member.responses[0].1.cluster.as_ref().expect("it is in a group");
    let response: Vec<_> =
        cluster.replicas.iter().map(|one| (one.name.as_str(), one.current, one.offline)).collect();
    assert_eq!(response, [("n1", false, false), ("n2", false, true), ("n3", false, true)]);
    // A leader elected in the meantime has received the request too.
    member.request_info();
    member.receive_heartbeat();
    member.wait(Duration::from_secs(1));
    assert_eq!(member.responses.len(), 1);
}
