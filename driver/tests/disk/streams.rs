//! A node with one stream on a real disk: erasing messages, freeing space, and a full disk.

use std::fs;
use std::path::Path;
use std::sync::mpsc::Receiver;
use std::time::Duration;

use bytes::Bytes;
use jetwake::command::{Answer, Command};
use jetwake::config::{GroupConfig, GroupKind};
use jetwake::event::{Damaged, Event, Request};
use jetwake::ids::{RequestId, Sequence};
use jetwake::node::Node;
use jetwake::status::Role;
use jetwake::time::Time;
use jetwake::wire::StreamConfig;
use jetwake_disk::internals::usage;
use jetwake_tokio::disk::Disk;

use crate::rig::{A, names};
use crate::support::{
    assert_contains, core_config, noise, open_disk, remove_parity, segments, tempdir,
};

struct Member {
    node: Node,
    now: Time,
    disk: Disk,
    events: Receiver<Event>,
    requests: u64,
    answer: Option<String>,
    /// The messages that the disk has returned, and the corruption that it has reported by itself.
    read: usize,
    corrupt: Vec<Damaged>,
}

impl Member {
    /// Starts the only member of the stream, and waits until it has stored a message.
    fn start(dir: &Path) -> Self {
        let mut member = Self::open(dir, true);
        member.run_until(|member| !member.publish("first").contains("error"));
        member
    }

    /// Starts the member, and waits until it leads.
    fn open(dir: &Path, read_summaries: bool) -> Self {
        let name = names().remove(0);
        let (disk, events, mut opened) = open_disk(dir, std::slice::from_ref(&name));
        let config = StreamConfig::new("S", ["s".to_owned(), "s.*".to_owned()]);
        let kind = GroupKind::Stream(StreamConfig { allow_msg_ttl: true, ..config });
        let groups = vec![GroupConfig { name, members: vec!["n1".into()], kind }];
        let (now, corrupt) = (Time::ZERO + Duration::from_secs(1), Vec::new());
        let mut setup = jetwake::Setup::default();
        setup.disk = jetwake::DiskFeatures::NONE;
        (setup.disk.erases, setup.disk.summaries) = (true, read_summaries);
        let node = Node::start(now, core_config("n1", groups), &setup).unwrap();
        let mut member =
            Self { node, now, disk, events, requests: 0, answer: None, read: 0, corrupt };
        member.handle(Event::Opened { group: A, disk: opened.remove(0) });
        member.run_until(|member| {
            let status = member.node.status(A).unwrap();
            status.role == Some(Role::Leader) && status.applied == status.last.index
        });
        member
    }

    fn handle(&mut self, event: Event) {
        match &event {
            Event::Read { messages, .. } => self.read += messages.len(),
            Event::Corrupt { damaged, .. } => self.corrupt.push(damaged.clone()),
            _ => {}
        }
        self.node.handle(self.now, event);
        while let Some(command) = self.node.poll() {
            if let Some(Command::Answer { answer: Answer::Json(json), .. }) =
                self.disk.perform(command)
            {
                self.answer = Some(String::from_utf8_lossy(&json).into_owned());
            }
        }
    }

    fn run_until(&mut self, mut done: impl FnMut(&mut Self) -> bool) {
        for _ in 0..3000 {
            if done(self) {
                return;
            }
            let event = self.events.recv_timeout(Duration::from_millis(20)).unwrap_or_else(|_| {
                self.now = self.now + jetwake::time::Duration::from_millis(200);
                Event::DeadlineReached
            });
            self.handle(event);
        }
        panic!("the condition never holds");
    }

    fn ask(&mut self, request: Request) -> String {
        self.requests += 1;
        self.handle(Event::Request { id: RequestId::new(self.requests), group: A, request });
        self.run_until(|member| member.answer.is_some());
        self.answer.take().unwrap()
    }

    fn publish(&mut self, payload: impl Into<Bytes>) -> String {
        let (subject, header) = ("s".into(), Bytes::new());
        self.ask(Request::Publish { subject, header, payload: payload.into() })
    }

    fn purge(&mut self) -> String {
        self.ask(Request::Purge { filter: Bytes::new(), before: Sequence::ZERO, keep: 0 })
    }
}

#[test]
fn a_delete_without_no_erase_removes_the_message_from_every_file() {
    let dir = tempdir();
    let on_disk = |text: &str| {
        let mut files = segments(dir.path()).into_iter().filter_map(|file| fs::read(file).ok());
        files.any(|bytes| bytes.windows(text.len()).any(|window| window == text.as_bytes()))
    };
    let mut member = Member::start(dir.path());
    let (subject, header) = ("s.hidden".into(), Bytes::new());
    member.ask(Request::Publish { subject, header, payload: "the secret".into() });
    member.publish("the survivor");
    assert!(on_disk("the secret"));
    let answer = member.ask(Request::Delete { sequence: Sequence::new(2), no_erase: false });
    assert!(answer.contains("\"success\":true"), "{answer}");
    member.run_until(|_| !on_disk("the secret") && !on_disk("s.hidden"));
    drop(member);
    assert!(on_disk("the survivor") && !on_disk("the secret"));
    assert_contains(Member::start(dir.path()).ask(Request::Info), "\"messages\":3");
}

#[test]
fn a_purge_frees_the_space_of_the_log_too() {
    let dir = tempdir();
    let used = || usage(dir.path()).parts.iter().map(|(_, bytes)| bytes).sum::<u64>();
    let (mut member, mut random) = (Member::start(dir.path()), jetwake::internals::Random::new(1));
    let payload = Bytes::from(noise(&mut random, 1 << 19));
    let empty = used();
    for _ in 0..20 {
        member.publish(payload.clone());
    }
    let grown = used() - empty;
    assert!((10 << 20..11 << 20).contains(&(grown + (1 << 19))), "{grown} bytes");
    assert!(member.purge().contains("\"purged\":21"));
    member.run_until(|_| used() < empty + (1 << 20));
}

#[test]
fn a_full_disk_stops_publishes_but_not_purges() {
    let dir = tempdir();
    let mut member = Member::start(dir.path());
    member.handle(Event::DiskFull(true));
    assert!(member.publish("refused").contains("\"err_code\":10023"));
    assert!(member.purge().contains("\"purged\":1"));
    member.handle(Event::DiskFull(false));
    assert!(member.publish("stored").contains("\"seq\":2"));
}

#[test]
fn a_start_from_summaries_reads_no_message_and_has_the_same_state() {
    let dir = tempdir();
    let publish = |member: &mut Member, subject: &str, fields: &str, length: usize| {
        let header =
            if fields.is_empty() { String::new() } else { format!("NATS/1.0\r\n{fields}\r\n\r\n") };
        let (subject, payload) = (subject.to_owned().into(), vec![b'p'; length].into());
        member.ask(Request::Publish { subject, header: header.into(), payload })
    };
    let mut member = Member::start(dir.path());
    for (subject, fields, length) in [
        ("s.a", "Nats-Msg-Id: one", 10),
        ("s.b", "Other: field", 20_000),
        ("s.c", "", 0),
        ("s.a", "A: b\r\nNats-TTL: 1h", 5),
        ("s.b", "Nats-Msg-Id: last", 7),
    ] {
        assert!(!publish(&mut member, subject, fields, length).contains("error"));
    }
    member.ask(Request::Delete { sequence: Sequence::new(4), no_erase: true });
    drop(member);
    let state = |member: &mut Member| {
        let mut info: serde_json::Value = serde_json::from_str(&member.ask(Request::Info)).unwrap();
        info["state"].take()
    };
    let mut member = Member::open(dir.path(), false);
    let expected = state(&mut member);
    assert_eq!((member.read, expected["messages"].as_u64()), (5, Some(5)));
    drop(member);

    let mut member = Member::open(dir.path(), true);
    assert_eq!((state(&mut member), member.read), (expected, 0));
    assert!(publish(&mut member, "s.a", "Nats-Msg-Id: one", 1).contains("\"duplicate\""));
    member.now = member.now + Duration::from_hours(2);
    assert_contains(publish(&mut member, "s.a", "Nats-Expected-Last-Msg-Id: last", 1), "\"seq\":7");
    assert_eq!(state(&mut member)["messages"], 5, "one was added, and one has expired");
}

#[test]
fn the_disk_reports_corruption_that_is_never_read() {
    let dir = tempdir();
    let mut member = Member::start(dir.path());
    member.publish("the victim");
    member.ask(Request::Snapshot);
    drop(member);
    let file = segments(dir.path()).remove(0);
    let mut bytes = fs::read(&file).unwrap();
    let at = bytes.windows(10).position(|window| window == b"the victim").unwrap();
    bytes[at] ^= 1;
    fs::write(&file, bytes).unwrap();
    remove_parity(dir.path());
    let mut member = Member::open(dir.path(), true);
    member.run_until(|member| !member.corrupt.is_empty());
    let [Damaged::Store(damage)] = &member.corrupt[..] else { panic!("{:?}", member.corrupt) };
    assert!(Path::new(&damage.file) == file && damage.what.contains("sequence 2"), "{damage}");
    assert!(member.publish("it goes on").contains("\"seq\":3"));
}
