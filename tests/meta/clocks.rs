//! One server's clock removes nothing.

use jetwake::Event;
use jetwake::internals::health::Checkup;
use jetwake::time::Duration;
use serde_json::{Value, json};

use crate::rig::{Servers, nats, ok};

const SECOND: Duration = Duration::from_secs(1);
const ERROR: Duration = Duration::from_hours(2);

/// Sets a server's clock. The right time is [`ERROR`] behind the timers.
fn set_clock(servers: &mut Servers, at: usize, behind: Duration) {
    servers.handle(at, Event::WallClockBehind { by: behind });
}

/// A stream of this many replicas on three servers. It keeps its message for an hour, and the id too.
fn with_message(replicas: usize) -> (Servers, usize) {
    let mut servers = Servers::serving(3);
    (0..3).for_each(|at| set_clock(&mut servers, at, ERROR));
    servers.wait(SECOND * 10);
    let hour = Duration::from_hours(1).as_nanos() as u64;
    servers.js_create(
        json!({ "name": "S", "num_replicas": replicas, "max_age": hour, "duplicate_window": hour }),
    );
    ok(publish(&mut servers, "first"));
    let leader = servers.stream_leader("S").unwrap();
    (servers, leader)
}

fn publish(servers: &mut Servers, id: &str) -> Value {
    let header = format!("NATS/1.0\r\nNats-Msg-Id: {id}\r\n\r\n");
    nats::json(&servers.request("S", &header, "x").unwrap())
}

fn messages(servers: &mut Servers) -> Value {
    servers.js("STREAM.INFO.S", "")["state"]["messages"].take()
}

fn complaints(servers: &Servers, at: usize) -> String {
    let checkup = Checkup::without_groups(servers.node(at));
    [checkup.findings(), checkup.warnings].concat().join("\n")
}

#[test]
fn a_leader_whose_clock_steps_keeps_the_time_of_the_others() {
    for (replicas, behind) in
        [(3, Duration::ZERO), (1, Duration::ZERO), (3, ERROR * 2), (1, ERROR * 2)]
    {
        let case = format!("{replicas} replicas, {behind:?}");
        let (mut servers, leader) = with_message(replicas);
        set_clock(&mut servers, leader, behind);
        // Nothing has confirmed the clock yet.
        assert_eq!(publish(&mut servers, "second")["error"]["code"], 503, "{case}");
        servers.wait(SECOND * 2);
        ok(publish(&mut servers, "second"));
        assert!(complaints(&servers, leader).contains("clock disagrees"), "{case}");
        assert_eq!(complaints(&servers, (leader + 1) % 3), "", "{case}");
        assert_eq!(servers.stream_leader("S") == Some(leader), replicas == 1, "{case}");

        set_clock(&mut servers, leader, ERROR);
        servers.wait(SECOND * 10);
        assert_eq!(complaints(&servers, leader), "", "{case}");
        assert_eq!(messages(&mut servers), 2, "{case}");
        assert_eq!(publish(&mut servers, "first")["duplicate"], true, "{case}");
    }
}

#[test]
fn a_server_that_starts_with_a_wrong_clock_expires_messages_on_time() {
    let (mut servers, host) = with_message(1);
    servers.restart_each([host]);
    servers.wait(SECOND * 20);
    assert!(complaints(&servers, host).contains("s ahead of those of most servers"));
    assert_eq!(messages(&mut servers), 1);
    assert_eq!(publish(&mut servers, "first")["duplicate"], true);
    servers.wait(Duration::from_hours(1));
    assert_eq!(messages(&mut servers), 0);
}

#[test]
fn a_step_is_noticed_although_one_server_is_down_and_counts_once_most_have_taken_it() {
    let (mut servers, host) = with_message(1);
    let [down, other] = servers.others(host)[..] else { panic!("three servers") };
    servers.stop(down);
    servers.wait(SECOND * 20);
    set_clock(&mut servers, host, Duration::ZERO);
    servers.wait(SECOND * 20);
    assert_eq!(messages(&mut servers), 1);
    set_clock(&mut servers, other, Duration::ZERO);
    servers.wait(SECOND * 20);
    assert_eq!(messages(&mut servers), 0);
}
