//! A node whose wall clock jumps forward and is then corrected, while the time of its timers never runs back.

use bytes::Bytes;
use jetwake::command::{Answer, Message};
use jetwake::config::GroupKind;
use jetwake::event::{Event, Request};
use jetwake::ids::{ByteCount, Sequence};
use jetwake::time::{Duration, Time};
use jetwake::wire::{GoTime, StreamConfig};
use jetwake_sim::internals::lone::{Lone, LoneDisk, config};
use serde_json::Value;

use crate::rig::{self, ack};
use crate::schedule::scheduling;

const AHEAD: Duration = Duration::from_hours(5);
const SECOND: Duration = Duration::from_secs(1);

/// The leader of a stream with one replica, whose time has jumped forward by [`AHEAD`].
fn ahead(stream: StreamConfig) -> Lone {
    let mut node = Lone::start(config(&["n1"], GroupKind::Stream(stream)), LoneDisk::default());
    node.elect(&[]);
    node.oversleep(AHEAD);
    node.elect(&[]);
    node
}

fn correct(node: &mut Lone) {
    node.handle(Event::WallClockBehind { by: AHEAD });
}

fn true_time(node: &Lone) -> Time {
    Time::ZERO + node.now().since(Time::ZERO + AHEAD)
}

fn json(node: &mut Lone, request: Request) -> String {
    let id = node.request(request);
    let Some(Answer::Json(json)) = node.answer_to(id) else { panic!("no JSON answer") };
    String::from_utf8(json.to_vec()).expect("JSON is text")
}

fn publish(node: &mut Lone, fields: &str) -> String {
    let header = format!("NATS/1.0\r\n{fields}\r\n\r\n").into();
    json(node, Request::Publish { subject: "s.a".into(), header, payload: Bytes::new() })
}

fn messages(node: &mut Lone) -> Vec<Message> {
    let read =
        Request::Read { first: Sequence::new(1), max_messages: 10, bytes: ByteCount::new(10_000) };
    let id = node.request(read);
    let Some(Answer::Messages { messages, .. }) = node.answer_to(id) else { panic!("no messages") };
    messages.clone()
}

fn sequences(node: &mut Lone) -> Vec<u64> {
    messages(node).iter().map(|message| message.sequence.get()).collect()
}

#[test]
fn timestamps_follow_a_corrected_wall_clock() {
    let mut node = ahead(StreamConfig { allow_atomic: true, ..rig::config() });
    let term = node.status().term;
    publish(&mut node, "Own: 1");
    correct(&mut node);
    publish(&mut node, "Own: 2");
    publish(&mut node, "Nats-Batch-Id: b\r\nNats-Batch-Sequence: 1\r\nNats-Batch-Commit: 1");
    let times: Vec<_> = messages(&mut node).iter().map(|message| message.time).collect();
    assert_eq!(times, [node.now(), true_time(&node), true_time(&node)]);
    let info: Value = serde_json::from_str(&json(&mut node, Request::Info)).expect("JSON");
    assert_eq!(info["ts"], GoTime::from_time(true_time(&node)).to_string());
    let leader_since = info["cluster"]["leader_since"].as_str().expect("a time");
    let leader_since = GoTime::parse(leader_since).expect("a time").unix_nanos();
    assert!(leader_since <= Some(true_time(&node).as_timestamp()), "{info}");
    assert_eq!(node.status().term, term, "no election");

    // The message from the future does not pull later timestamps forward after a restart.
    node.restart();
    correct(&mut node);
    node.elect(&[]);
    assert_eq!(publish(&mut node, "Own: 4"), ack(4));
    assert_eq!(messages(&mut node)[3].time, true_time(&node));
}

#[test]
fn messages_expire_by_the_corrected_wall_clock() {
    let max_age = StreamConfig { max_age: 10_000_000_000, ..rig::config() };
    let ttl = StreamConfig { allow_msg_ttl: true, ..rig::config() };
    for (stream, fields) in [(max_age, "Own: 1"), (ttl, "Nats-TTL: 10s")] {
        let mut node = ahead(stream);
        correct(&mut node);
        publish(&mut node, fields);
        assert_eq!(messages(&mut node)[0].time, true_time(&node));
        node.wait(9 * SECOND);
        assert_eq!(sequences(&mut node), [1], "{fields}");
        node.wait(SECOND);
        assert_eq!(sequences(&mut node), [0; 0], "{fields}");
    }
}

/// As in nats-server, `max_age` removes messages in sequence order, and a TTL removes each on its own.
#[test]
fn a_future_timestamp_delays_expiry_and_never_hastens_it() {
    let stream = StreamConfig { max_age: 10_000_000_000, allow_msg_ttl: true, ..rig::config() };
    let mut node = ahead(stream);
    publish(&mut node, "Own: 1");
    correct(&mut node);
    publish(&mut node, "Own: 2");
    publish(&mut node, "Nats-TTL: 5s");
    node.wait(20 * SECOND);
    assert_eq!(sequences(&mut node), [1, 2]);
    // The wall clock reaches the future timestamp.
    node.handle(Event::WallClockBehind { by: Duration::ZERO });
    node.wait(SECOND);
    assert_eq!(sequences(&mut node), [0; 0]);
}

#[test]
fn an_id_with_a_future_timestamp_does_not_extend_the_duplicate_window_of_later_ids() {
    let mut node = ahead(rig::config());
    publish(&mut node, "Nats-Msg-Id: future");
    correct(&mut node);
    assert_eq!(publish(&mut node, "Nats-Msg-Id: later"), ack(2));
    node.wait(119 * SECOND);
    assert!(publish(&mut node, "Nats-Msg-Id: later").contains("duplicate"));
    node.wait(SECOND);
    assert_eq!(publish(&mut node, "Nats-Msg-Id: later"), ack(3));
    assert!(publish(&mut node, "Nats-Msg-Id: later").contains(r#""seq":3,"duplicate""#));
    assert!(publish(&mut node, "Nats-Msg-Id: future").contains(r#""seq":1,"duplicate""#));
}

#[test]
fn a_schedule_fires_by_the_corrected_wall_clock() {
    let mut node = ahead(scheduling());
    correct(&mut node);
    let at = true_time(&node) + 10 * SECOND;
    let schedule = format!("Nats-Schedule: @at {}", GoTime::from_time(at));
    publish(&mut node, &format!("{schedule}\r\nNats-Schedule-Target: s.out"));
    node.wait(9 * SECOND);
    assert_eq!(sequences(&mut node), [1]);
    node.wait(2 * SECOND);
    let [sent] = &messages(&mut node)[..] else { panic!("one message replaces the schedule") };
    assert_eq!((&sent.subject[..], sent.time), (&b"s.out"[..], at));
}
