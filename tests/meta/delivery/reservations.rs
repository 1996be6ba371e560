//! Deliveries that share the commit of their publish.

use jetwake::Request;
use jetwake::time::Duration;

use super::Client;

pub(super) const FSYNC: Duration = Duration::from_millis(10);

/// A client whose consumer has the stream's leader, and a pull with the inbox `in.a`.
pub(super) fn waiting(config: &str, pull: &str) -> Client {
    let mut client = Client::new();
    client.script(&format!("wait 3000 \n consumer {config}"));
    let (leader, servers) = (client.leader(), &mut client.servers);
    let stream_leader = servers.stream_leader("S").unwrap();
    if leader != stream_leader {
        let group = servers.consumer_group(leader, "S", "C").unwrap();
        servers.ask(leader, group, Request::StepDown { to: Some(servers.peer(stream_leader)) });
    }
    client.script(&format!("wait 3000 \n pull a {pull} \n wait 100"));
    assert_eq!(client.leader(), stream_leader);
    (0..3).for_each(|at| _ = client.servers.write_times.insert(at, FSYNC));
    client
}

impl Client {
    /// Publishes without waiting for the response.
    pub(super) fn post(&mut self, subject: &str, header: &str, payload: &str) {
        self.servers.client_send(subject, "", header, payload);
    }

    /// The fsyncs in a row until something arrives, and what that is.
    pub(super) fn await_delivery(&mut self) -> (u32, String) {
        let arrives = |fsyncs| {
            self.servers.wait(FSYNC);
            Some((fsyncs, self.take().join(", "))).filter(|(_, arrived)| !arrived.is_empty())
        };
        (1..10).find_map(arrives).expect("a delivery")
    }
}

#[test]
fn a_waiting_pull_gets_a_message_after_one_fsync() {
    let (id, large) = ("NATS/1.0\r\nNats-Msg-Id: 1\r\n\r\n", "x".repeat(10_000));
    for (config, header, payload, fsyncs) in [
        ("{}", "", "data", 1),
        ("{}", id, "data", 1),
        ("{}", "", &large, 1),
        (r#"{"filter_subject":"s.*","max_ack_pending":1}"#, "", "data", 1),
        (r#"{"ack_policy":"all"}"#, "", "data", 2),
        (r#"{"max_deliver":1}"#, "", "data", 2),
    ] {
        let mut client = waiting(config, "9");
        client.post("s.a", header, payload);
        let (took, arrived) = client.await_delivery();
        assert!(took == fsyncs && arrived.starts_with("a:1 #1 +0"), "{config}: {took}, {arrived}");
        client.script("ack 1 \n wait 100");
        client.post("s.a", "", payload);
        assert_eq!(client.await_delivery(), (fsyncs, "a:2 #2 +0".into()), "{config}");
    }
}

#[test]
fn the_next_leader_counts_a_message_that_was_sent_early() {
    for acks in [true, false] {
        let mut client = waiting(r#"{"ack_wait":60000000000}"#, "1");
        let leader = client.leader();
        client.post("s.a", "", "data");
        // The followers' acks commit both records. They receive nothing later.
        client.servers.deaf = client.servers.others(leader).into_iter().collect();
        assert_eq!(client.await_delivery(), (1, "a:1 #1 +0".into()));
        client.servers.stop(leader);
        client.servers.deaf.clear();
        client.servers.write_times.clear();
        client.servers.wait(Duration::from_secs(20));
        client.script(r#"info => {"num_ack_pending":1,"num_pending":0,"num_redelivered":0}"#);
        client.take();
        client.script(match acks {
            true => "ask 1 => a:confirmed \n pull b \n wait 60000",
            false => "pull b \n wait 30000 \n wait 30000 => b:1 #2 +0 x2",
        });
    }
}

#[test]
fn a_reservation_does_not_count_for_the_message_that_replaces_a_lost_one() {
    let mut client = waiting("{}", "1");
    let leader = client.leader();
    client.servers.loses_text = Some("lost payload");
    client.post("s.a", "", "lost payload");
    client.servers.wait(FSYNC * 3);
    client.servers.stop(leader);
    client.servers.write_times.clear();
    client.servers.wait(Duration::from_secs(20));
    client.take();
    client.script("publish a \n pull b => b:1 #1 +0");
}

#[test]
fn a_reservation_that_no_client_has_used_does_not_count() {
    let mut client = waiting("{}", r#"{"batch":1,"expires":105000000}"#);
    client.post("s.a", "", "data");
    client.script("wait 100 => a:408 Request Timeout Pending-Messages: 1 Pending-Bytes: 0");
    client.servers.write_times.clear();
    client.crash_leader();
    client.take();
    client.script("pull b => b:1 #1 +0");
}
