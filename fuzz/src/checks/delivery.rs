//! A node that serves one consumer to a client that sends anything. The node does not panic, its
//! status lines are well formed, consumer sequences have no gaps, and a message whose ack was
//! confirmed is not delivered again.
//!
//! Each line of the input is a letter, a space and an argument:
//!
//! | letter | action | argument |
//! |---|---|---|
//! | `c` | create or update the consumer | its configuration |
//! | `m` | publish | the subject after `s.` |
//! | `p`, `r`, `u` | pull, reset, unpin | the body |
//! | `a` | acknowledge | the subject after `$JS.ACK.`, a space and the body |
//! | `w` | wait | a tenth of a second for each byte |

use std::collections::BTreeSet;

use bytes::Bytes;
use jetwake::command::{ClientCommand, Command};
use jetwake::event::{ClientEvent, ClientMessage, Event};
use jetwake::ids::Sequence;
use jetwake::memory::MemoryDisk;
use jetwake::node::Node;
use jetwake::time::{Duration, Time};
use jetwake::wire::{Ack, AckSubject};

/// Maximum lines of an input. More take time and reach nothing new.
const LINES: usize = 64;

struct Server {
    node: Node,
    disk: MemoryDisk,
    now: Time,
    /// The last consumer sequence received.
    last: Sequence,
    confirmed: BTreeSet<Sequence>,
    /// Whether the last message got an empty response.
    got_confirmation: bool,
}

impl Server {
    fn new() -> Self {
        let mut disk = MemoryDisk::new();
        let now = Time::from_nanos(1_767_225_600_000_000_000);
        let node = super::clients::single_node(&mut disk, now, 1);
        let (last, confirmed) = Default::default();
        let mut server = Self { node, disk, now, last, confirmed, got_confirmation: false };
        server.handle(Event::Client(ClientEvent::Connected { max_payload: 1 << 20 }));
        let (subject, queue) = ("inbox".into(), Bytes::new());
        server.handle(Event::Client(ClientEvent::Interest { subject, queue, present: true }));
        server.wait(Duration::from_secs(3));
        server.send(&[b"$JS.API.STREAM.CREATE.S"], br#"{"name":"S","subjects":["s.>"]}"#);
        server.wait(Duration::from_secs(1));
        server
    }

    fn handle(&mut self, event: Event) {
        let mut next = Some(event);
        while let Some(event) = next {
            self.node.handle(self.now, event);
            while let Some(command) = self.node.poll() {
                if let Some(Command::Client(command)) = self.disk.perform(command) {
                    self.receive(command);
                }
            }
            next = self.disk.poll();
        }
        self.node.check_invariants().expect("the node's invariants hold");
    }

    fn wait(&mut self, duration: Duration) {
        let end = self.now + duration;
        // A configuration may ask for a heartbeat or a redelivery every nanosecond.
        for _ in 0..200 {
            let Some((time, _)) = self.node.deadline().filter(|(time, _)| *time <= end) else {
                break;
            };
            self.now = self.now.max(time);
            self.handle(Event::DeadlineReached);
        }
        self.now = end;
    }

    fn send(&mut self, subject: &[&[u8]], body: &[u8]) {
        let (subject, payload) = (subject.concat().into(), Bytes::copy_from_slice(body));
        let message = ClientMessage { subject, reply: "inbox".into(), header: "".into(), payload };
        self.got_confirmation = false;
        self.handle(Event::Client(ClientEvent::Message(message)));
    }

    fn receive(&mut self, command: ClientCommand) {
        match command {
            ClientCommand::Deliver { message, .. } => {
                let ack = AckSubject::parse(&message.reply).expect("a delivery has an ack subject");
                assert_eq!(ack.consumer, self.last.next(), "a gap");
                assert!(!self.confirmed.contains(&ack.stream), "{ack:?} was confirmed");
                self.last = ack.consumer;
            }
            ClientCommand::Publish(ClientMessage { header, payload, .. }) => {
                self.got_confirmation |= header.is_empty() && payload.is_empty();
                if header.starts_with(b"NATS/1.0 400") {
                    assert_eq!(header.iter().filter(|byte| **byte == b'\n').count(), 2);
                }
                // A reset, or a new consumer in place of an inactive one, starts over.
                let payload = String::from_utf8_lossy(&payload);
                if payload.contains(r#""delivered":{"consumer_seq":0,"#) {
                    (self.last, self.confirmed) = Default::default();
                }
            }
            _ => {}
        }
    }
}

/// Pulls, acks and ack subjects.
pub fn delivery(input: &[u8]) {
    let mut server = Server::new();
    for line in input.split(|byte| *byte == b'\n').take(LINES) {
        let [letter, b' ', argument @ ..] = line else { continue };
        match letter {
            b'c' => {
                let request = [br#"{"stream_name":"S","config":"#, argument, b"}"].concat();
                server.send(&[b"$JS.API.CONSUMER.CREATE.S.C"], &request);
                server.wait(Duration::from_millis(10));
            }
            b'm' => server.send(&[b"s.", argument], b"data"),
            b'p' => server.send(&[b"$JS.API.CONSUMER.MSG.NEXT.S.C"], argument),
            b'r' => server.send(&[b"$JS.API.CONSUMER.RESET.S.C"], argument),
            b'u' => server.send(&[b"$JS.API.CONSUMER.UNPIN.S.C"], argument),
            b'a' => {
                let mut parts = argument.splitn(2, |byte| *byte == b' ');
                let subject = [b"$JS.ACK.", parts.next().unwrap_or_default()].concat();
                let body = parts.next().unwrap_or_default();
                server.send(&[&subject], body);
                let ends = matches!(Ack::parse(body), Some(Ack::Done | Ack::Terminate(_)));
                if server.got_confirmation && ends {
                    let ack = AckSubject::parse(&subject).expect("a confirmed ack is well formed");
                    server.confirmed.insert(ack.stream);
                }
            }
            b'w' => server.wait(Duration::from_millis(100) * argument.len().min(600) as u32),
            _ => {}
        }
    }
}
