//! Consumers on servers that start, stop and lead: `jetstream_consumer_test.go` and
//! `jetstream_cluster_*_test.go` of nats-server.

use jetwake::event::ConsumerAction;
use jetwake::ids::Sequence;
use jetwake::time::Duration;
use serde_json::Value;

use super::{create, refuse};
use crate::rig::{Servers, ok};

fn acknowledge(servers: &mut Servers, sequence: u64, delivery: u64) -> Value {
    let [sequence, delivery] = [sequence, delivery].map(Sequence::new);
    servers.step("TEST", "d", ConsumerAction::Acknowledge { sequence, delivery })
}

/// The delivered and the floor sequences, each of consumer and stream, and the number pending.
fn standing(servers: &mut Servers) -> ([u64; 4], u64) {
    let info = servers.consumer_info("TEST", "d");
    let number = |value: &Value| value.as_u64().expect("a number");
    let of = |field: &str, which: &str| number(&info[field][which]);
    let pairs = [
        of("delivered", "consumer_seq"),
        of("delivered", "stream_seq"),
        of("ack_floor", "consumer_seq"),
        of("ack_floor", "stream_seq"),
    ];
    (pairs, number(&info["num_ack_pending"]))
}

/// A stream with messages, and its consumer.
fn started(messages: u64, more: &str) -> Servers {
    let mut servers = Servers::led(3);
    create(&mut servers, "TEST", r#","subjects":["foo"]"#);
    for number in 1..=messages {
        servers.publish("TEST", "foo", &format!("msg{number}"));
    }
    servers.create_consumer("TEST", "d", more);
    servers
}

/// Fails if a floor does not fill up to the next message that waits.
#[test]
fn jetstream_consumer_ack_floor_fill() {
    let mut servers = started(4, "");
    for sequence in 1..=4 {
        servers.deliver("TEST", sequence);
    }
    // Neither the first nor the fourth.
    for sequence in [2, 3] {
        assert_eq!(acknowledge(&mut servers, sequence, sequence)["success"], true);
    }
    assert_eq!(standing(&mut servers), ([4, 4, 0, 0], 2));
    assert_eq!(acknowledge(&mut servers, 1, 1)["success"], true);
    assert_eq!(standing(&mut servers), ([4, 4, 3, 3], 1));
}

/// There is no delivery here and no interest: the driver delivers, and streams keep by limits.
/// Fails if a reset leaves something to wait for, or counts on.
#[test]
fn jetstream_consumer_reset_to_sequence() {
    let mut servers = started(4, r#","max_ack_pending":1"#);
    let reset = |servers: &mut Servers, sequence: u64| {
        ok(servers.step("TEST", "d", ConsumerAction::Reset { sequence: Sequence::new(sequence) }));
    };
    servers.deliver("TEST", 1);
    acknowledge(&mut servers, 1, 1);
    assert_eq!(standing(&mut servers), ([1, 1, 1, 1], 0));
    servers.deliver("TEST", 2);
    assert_eq!(standing(&mut servers), ([2, 2, 1, 1], 1));
    // Back to the floor, once with nothing to go back from.
    for _ in 0..2 {
        reset(&mut servers, 0);
        assert_eq!(standing(&mut servers), ([0, 1, 0, 1], 0));
    }
    reset(&mut servers, 4);
    assert_eq!(standing(&mut servers), ([0, 3, 0, 3], 0));
    servers.deliver("TEST", 4);
    assert_eq!(standing(&mut servers), ([1, 4, 0, 3], 1));
    acknowledge(&mut servers, 4, 1);
    assert_eq!(standing(&mut servers), ([1, 4, 1, 4], 0));
}

/// Fails if a reset may go before where the consumer begins.
#[test]
fn jetstream_consumer_reset_to_sequence_constraint_on_start_seq() {
    let mut servers = started(4, r#","deliver_policy":"by_start_sequence","opt_start_seq":3"#);
    servers.deliver("TEST", 3);
    acknowledge(&mut servers, 3, 1);
    let response = servers.step("TEST", "d", ConsumerAction::Reset { sequence: Sequence::new(2) });
    let error = &response["error"];
    assert_eq!(
        (&error["err_code"], &error["description"]),
        (&Value::from(10204), &Value::from("invalid reset: below start seq"),)
    );
    ok(servers.step("TEST", "d", ConsumerAction::Reset { sequence: Sequence::new(3) }));
    assert_eq!(standing(&mut servers), ([0, 2, 0, 2], 0));
    assert_eq!(servers.deliver("TEST", 3)["consumer_seq"], 1, "the same message again");
    assert_eq!(acknowledge(&mut servers, 3, 1)["success"], true);
}

/// Fails if an ack of an undelivered message moves the floor, here or on the next leader.
#[test]
fn jetstream_cluster_consumer_ack_out_of_bounds() {
    let mut servers = started(10, "");
    servers.deliver("TEST", 1);
    acknowledge(&mut servers, 1, 1);
    assert_eq!(standing(&mut servers), ([1, 1, 1, 1], 0));
    acknowledge(&mut servers, 10_000_000_000, 0);
    assert_eq!(standing(&mut servers), ([1, 1, 1, 1], 0));
    let leads = servers.consumer_leader("TEST", "d").expect("it is led");
    servers.stop(leads);
    servers.wait(Duration::from_secs(15));
    servers.start(leads);
    servers.wait(Duration::from_secs(5));
    assert_eq!(standing(&mut servers), ([1, 1, 1, 1], 0));
}

/// Fails if a consumer may have two names.
#[test]
fn jetstream_consumer_with_name_and_durable() {
    let mut servers = Servers::led(3);
    create(&mut servers, "TEST", r#","description":"foo asset""#);
    let info = servers.api("STREAM.INFO.TEST", "");
    assert_eq!(info["config"]["description"], "foo asset");
    let both = |name: &str, durable: &str| {
        format!(
            r#"{{"stream_name":"TEST","config":{{"name":"{name}","durable_name":"{durable}"}}}}"#
        )
    };
    ok(servers.api("CONSUMER.CREATE.TEST.consumer", &both("consumer", "consumer")));
    let why = "consumer name in subject does not match durable name in request";
    refuse(&mut servers, "CONSUMER.CREATE.TEST.name", &both("name", "durable"), (10017, why));
}
