//! Feeds the messages of NATS clients to a node with a meta group and a disk in memory.
//!
//! Each line of the input is a message, `SUBJECT[ PAYLOAD][<tab>HEADER FIELD]...`, or an event:
//!
//! * `!wait N` lets N tenths of a second pass, up to a minute in all;
//! * `!connect N` connects anew with a `max_payload` of N, and `!disconnect` disconnects;
//! * `!listen SUBJECT` and `!leave SUBJECT` change the interest of clients;
//! * `!reply SUBJECT` sets the reply subject of the next publish, as a fast batch needs;
//! * `!restart` restarts the node.
//!
//! A subject that begins with a capital letter is below `$JS.API.`.

use std::collections::BTreeSet;

use bytes::Bytes;
use jetwake::command::{ClientCommand, Report};
use jetwake::config::MetaConfig;
use jetwake::event::{ClientEvent, ClientMessage};
use jetwake::memory::MemoryDisk;
use jetwake::options::ClientOptions;
use jetwake::time::Duration;
use jetwake::{Command, Config, Event, GroupConfig, GroupKind, GroupName, Node, Time};

/// The simulated time that the `!wait` lines of one input may take.
const MAX_WAIT: Duration = Duration::from_secs(60);

struct Server {
    node: Node,
    disk: MemoryDisk,
    now: Time,
    /// The limit of the connection, if there is one.
    max_payload: Option<u64>,
    subscriptions: BTreeSet<(Bytes, Bytes)>,
    /// The reply subjects of the API requests that have no response yet.
    unanswered: BTreeSet<Bytes>,
}

/// Checks that the node neither panics nor halts, that a NATS server would accept all that it
/// sends, that it responds to every API request about streams, and that its backlog drains.
pub fn client_messages(input: &[u8]) {
    let mut server = Server::start(MemoryDisk::new(), Time::from_nanos(1 << 60));
    let (mut time_left, mut next_reply) = (MAX_WAIT, None);
    for (number, line) in input.split(|byte| *byte == b'\n').enumerate() {
        let mut parts = line.split(|byte| *byte == b'\t');
        let mut words = parts.next().unwrap_or_default().splitn(2, |byte| *byte == b' ');
        let (first, rest) = (words.next().unwrap_or_default(), words.next().unwrap_or_default());
        let argument = str::from_utf8(rest).ok().and_then(|text| text.parse().ok()).unwrap_or(0);
        match first {
            b"!wait" => {
                let wait = (Duration::from_millis(100) * argument).min(time_left);
                time_left -= wait;
                server.wait(wait);
            }
            b"!connect" => server.connect(Some(u64::from(argument).max(256))),
            b"!disconnect" => server.connect(None),
            b"!reply" if is_token(rest) => next_reply = Some(Bytes::copy_from_slice(rest)),
            b"!restart" => {
                server.disk.restart();
                server = Server::start(server.disk, server.now);
            }
            b"!listen" | b"!leave" if is_token(rest) => {
                let (subject, present) = (Bytes::copy_from_slice(rest), first == b"!listen");
                server.client(ClientEvent::Interest { subject, queue: Bytes::new(), present });
            }
            _ if is_token(first) && server.max_payload.is_some() => {
                let prefix = if first[0].is_ascii_uppercase() { &b"$JS.API."[..] } else { b"" };
                let subject = Bytes::from([prefix, first].concat());
                let reply = next_reply.take_if(|_| !subject.starts_with(b"$JS.API."));
                let reply = reply.unwrap_or_else(|| format!("_INBOX.{number}").into());
                if subject.starts_with(b"$JS.API.STREAM.") {
                    server.unanswered.insert(reply.clone());
                }
                let fields = parts.flat_map(|field| [field, b"\r\n"]).collect::<Vec<_>>().concat();
                let block = [b"NATS/1.0\r\n", &fields[..], b"\r\n"].concat();
                let header = if fields.is_empty() { Bytes::new() } else { block.into() };
                let payload = Bytes::copy_from_slice(rest);
                server.client(ClientEvent::Message(ClientMessage {
                    subject,
                    reply,
                    header,
                    payload,
                }));
            }
            _ => {}
        }
    }
    server.wait(Duration::from_secs(5));
    assert_eq!(server.unanswered, BTreeSet::new(), "requests without a response");
    assert_eq!(server.node.client_backlog(), 0);
    server.node.check_invariants().expect("the node's invariants hold");
}

/// Whether bytes can be one field of a line of the NATS protocol.
fn is_token(bytes: &[u8]) -> bool {
    !bytes.is_empty() && !bytes.iter().any(|byte| matches!(byte, b' ' | b'\t' | b'\r' | b'\n'))
}

/// A single server with a meta group, which serves clients.
pub(super) fn single_node(disk: &mut MemoryDisk, now: Time, seed: u64) -> Node {
    let meta = GroupConfig {
        name: GroupName::new("_meta_").expect("a valid name"),
        members: vec!["n1".into()],
        kind: GroupKind::Meta(MetaConfig { cluster: "C".into(), ..MetaConfig::default() }),
    };
    let (domain, limits, timers) = Default::default();
    let config = Config { name: "n1".into(), domain, seed, limits, timers, groups: vec![meta] };
    disk.start(&config);
    let mut setup = jetwake::Setup::default();
    setup.options.clients = Some(ClientOptions::default());
    Node::start(now, config, &setup).expect("a valid configuration")
}

impl Server {
    fn start(mut disk: MemoryDisk, now: Time) -> Self {
        let node = single_node(&mut disk, now, now.as_nanos());
        let (subscriptions, unanswered) = Default::default();
        let mut server = Self { node, disk, now, max_payload: None, subscriptions, unanswered };
        server.connect(Some(1 << 20));
        server.wait(Duration::from_secs(1));
        server
    }

    fn connect(&mut self, max_payload: Option<u64>) {
        self.subscriptions.clear();
        self.unanswered.clear();
        self.max_payload = None;
        self.client(ClientEvent::Disconnected);
        self.max_payload = max_payload;
        if let Some(max_payload) = max_payload {
            self.client(ClientEvent::Connected { max_payload });
        }
    }

    fn client(&mut self, event: ClientEvent) {
        self.run(Event::Client(event));
        // A new group elects its leader by a timer that is due at once.
        for _ in 0..16 {
            if self.node.deadline().is_some_and(|(time, _)| time <= self.now) {
                self.run(Event::DeadlineReached);
            }
        }
    }

    fn wait(&mut self, duration: Duration) {
        let end = self.now + duration;
        // A consumer may ask for a redelivery every nanosecond.
        while let Some((time, _)) = self.node.deadline().filter(|(time, _)| *time <= end) {
            self.now = time.max(self.now + Duration::from_millis(20));
            self.run(Event::DeadlineReached);
            if self.now >= end {
                return;
            }
        }
        self.now = end;
    }

    fn run(&mut self, event: Event) {
        let mut next = Some(event);
        while let Some(event) = next {
            self.node.handle(self.now, event);
            while let Some(command) = self.node.poll() {
                match self.disk.perform(command) {
                    Some(Command::Client(command)) => self.perform(command),
                    Some(Command::Report { report, .. }) => {
                        assert!(
                            !matches!(report, Report::StoodAside(_) | Report::Misuse(_)),
                            "{report:?}"
                        );
                    }
                    _ => {}
                }
            }
            next = self.disk.poll();
        }
    }

    fn perform(&mut self, command: ClientCommand) {
        let max_payload = self.max_payload.expect("commands need a connection");
        let fields = match command.clone() {
            ClientCommand::Subscribe { subject, queue } => {
                assert!(self.subscriptions.insert((subject.clone(), queue.clone())), "{command:?}");
                vec![subject, queue]
            }
            ClientCommand::Unsubscribe { subject, queue } => {
                return assert!(self.subscriptions.remove(&(subject, queue)), "{command:?}");
            }
            ClientCommand::Publish(message) => {
                assert!(message.size() <= max_payload, "{command:?}");
                self.unanswered.remove(&message.subject);
                vec![message.subject, message.reply]
            }
            ClientCommand::Deliver { to, queue, message } => {
                assert!(message.size() <= max_payload, "{command:?}");
                // A subject transform can put white space into a stored subject. The driver checks that.
                vec![to, queue, message.reply]
            }
            _ => return,
        };
        let valid = fields.iter().all(|field| field.is_empty() || is_token(field));
        assert!(valid && !fields[0].is_empty(), "{command:?}");
    }
}
