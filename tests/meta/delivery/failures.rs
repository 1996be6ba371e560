//! Delivery across crashes, partitions and lost connections.

use jetwake::event::ClientEvent;
use jetwake::time::Duration;
use jetwake::wire::GoTime;

use super::{Client, NEXT};
use crate::rig::{Servers, consumer_request};

impl Client {
    /// Crashes the consumer's leader, and waits for the next one.
    pub(super) fn crash_leader(&mut self) {
        let leader = self.leader();
        self.servers.stop(leader);
        self.servers.wait_for("the next leaders", |servers| {
            servers.consumer_leader("S", "C").is_some()
                && servers.stream_leader("S").is_some()
                && servers.leader().is_some()
        });
        self.servers.start(leader);
    }
}

#[test]
fn the_next_leader_continues_and_answers_waiting_clients() {
    let mut client = Client::new();
    client.script(
        r#"consumer {"ack_wait":60000000000}
        publish a a
        pull a 9 => a:1 #1 +1, a:2 #2 +0
        ask 1 => a:confirmed
        wait 5000"#,
    );
    client.crash_leader();
    client.script(
        "nothing => a:409 Leadership Change
        publish a
        pull b 9 => b:3 #3 +0
        ack 3
        wait 60000 => b:2 #4 +0 x2",
    );
    client.crash_leader();
    client.script("nothing => b:409 Leadership Change");
}

#[test]
fn a_start_at_new_messages_of_an_empty_stream_survives_the_leader() {
    let mut client = Client::new();
    client.script("consumer {\"deliver_policy\":\"new\"} \n publish a");
    client.crash_leader();
    client.script("pull a => a:1 #1 +0");
}

#[test]
fn without_a_quorum_nothing_is_delivered_or_confirmed() {
    let mut client = Client::new();
    client.script("consumer {} \n publish a a \n pull a => a:1 #1 +1");
    let leader = client.leader();
    client.servers.cut_off(leader, true);
    client.script("ask 1 \n ask 1 \n pull b \n wait 500");
    client.servers.wait(Duration::from_secs(40));
    let received = client.take();
    assert!(received.iter().all(|one| one.ends_with(":409 Leadership Change")), "{received:?}");
    assert!(received.contains(&"b:409 Leadership Change".into()));
    client.script("pull c 9 => c:1 #2 +1 x2, c:2 #3 +0");
}

#[test]
fn a_leader_without_a_connection_steps_down_and_keeps_the_consumer() {
    let mut client = Client::new();
    client.script("consumer {\"inactive_threshold\":10000000000} \n publish a");
    let leader = client.leader();
    client.servers.disconnect(leader);
    client.script("wait 4000 \n pull a => a:1 #1 +0 \n ack 1 \n pull a");
    (0..3).for_each(|at| _ = client.servers.disconnect(at));
    client.servers.wait(Duration::from_secs(60));
    assert_eq!(client.servers.client_send(NEXT, "in.a", "", ""), 0);
    (0..3).for_each(|at| client.servers.connect(at));
    client.script("nothing => a:409 Leadership Change \n info");
}

#[test]
fn a_batch_of_deliveries_takes_one_record() {
    let mut client = Client::new();
    client.script(&format!("consumer {{}} \n publish {}", ["a"; 50].join(" ")));
    let (leader, servers) = (client.leader(), &mut client.servers);
    let group = servers.consumer_group(leader, "S", "C").expect("it runs there");
    let before = servers.node(leader).applied(group).expect("it is open");
    servers.client_send(NEXT, "in.a", "", "50");
    assert_eq!(servers.received("in.a").len(), 50);
    // The other record holds the inbox.
    assert_eq!(servers.node(leader).applied(group), Some(before.plus(2)));
}

#[test]
fn a_single_replica_ends_its_pulls_when_the_node_stops() {
    let mut client = Client::new();
    client.script("consumer {\"num_replicas\":1} \n pull a 3");
    client.servers.client_send(NEXT, "in.b", "NATS/1.0\r\nNats-Required-Api-Level: 99\r\n\r\n", "");
    client.script("nothing => b:412 Required Api Level");
    client.servers.client_event(client.leader(), ClientEvent::Stopping);
    client.script("nothing => a:409 Server Shutdown Pending-Messages: 3 Pending-Bytes: 0");
}

#[test]
fn a_single_replica_is_not_inactive_while_its_connection_is_lost() {
    let mut client = Client::new();
    client.script("consumer {\"inactive_threshold\":1000000000,\"num_replicas\":1}");
    let leader = client.leader();
    client.servers.disconnect(leader);
    client.servers.wait(Duration::from_secs(10));
    client.servers.connect(leader);
    client.script("wait 900 \n info \n wait 300 \n info => {\"error\":{\"err_code\":10014}}");
}

#[test]
fn a_consumer_is_not_inactive_while_an_import_keeps_its_clients_out() {
    let mut client = Client::new();
    client.script("consumer {\"inactive_threshold\":1000000000}");
    let leader = client.leader();
    client.servers.client_event(leader, jetwake::event::ClientEvent::Importing(true));
    client.servers.wait(Duration::from_secs(10));
    client.servers.client_event(leader, jetwake::event::ClientEvent::Importing(false));
    client.script("wait 900 \n info \n wait 300 \n info => {\"error\":{\"err_code\":10014}}");
}

#[test]
fn a_client_that_never_acks_is_limited_by_the_node_and_delays_no_other_consumer() {
    let servers = Servers::serving_with(3, |config, _| config.limits.consumer_pending = 3);
    let mut client = Client::of(servers);
    let request = consumer_request("S", "D", "");
    client.script(&format!(
        r#"consumer {{"max_ack_pending":-1,"max_waiting":1}}
        api CONSUMER.CREATE.S.D {request}
        publish a a a a a
        pull b 1000000000 => b:1 #1 +4, b:2 #2 +3, b:3 #3 +2
        pull c 1000000000 => c:409 Exceeded MaxWaiting
        send $JS.API.CONSUMER.MSG.NEXT.S.D 2 => a:1 #1 +4, a:2 #2 +3
        wait 10000
        info => {{"num_ack_pending":3,"num_pending":2,"num_waiting":1}}"#
    ));
}

#[test]
fn the_next_leader_knows_the_times_of_activity() {
    let mut client = Client::new();
    client.script("consumer {} \n publish a \n pull a => a:1 #1 +0 \n ack 1 \n wait 2000");
    let before = client.step("info", "").expect("a response");
    client.crash_leader();
    let after = client.step("info", "").expect("a response");
    assert_eq!(after["delivered"], before["delivered"]);
    assert!(after["ack_floor"]["last_active"].is_string(), "{after}");
}

#[test]
fn the_end_of_a_pause_is_announced_once_also_by_the_next_leader() {
    let mut client = Client::new();
    let info = client.step("consumer", "{}").expect("a response");
    let now = GoTime::parse(info["ts"].as_str().unwrap()).unwrap().unix_nanos().unwrap();
    let until = GoTime::from_unix_nanos(now + 60_000_000_000);
    client.script(&format!(r#"api CONSUMER.PAUSE.S.C {{"pause_until":"{until}"}}"#));
    client.crash_leader();
    client.script(
        r#"event ADVISORY.CONSUMER.PAUSE => {"count":1,"paused":true}
        wait 90000
        event ADVISORY.CONSUMER.PAUSE => {"count":1,"paused":false}"#,
    );
}

#[test]
fn a_completed_pull_gets_no_status_when_the_leader_steps_down() {
    Client::new().script(
        "consumer {}
        publish a
        pull a 1 => a:1 #1 +0
        pull b 1
        api CONSUMER.LEADER.STEPDOWN.S.C
        wait 1000 => b:409 Leadership Change",
    );
}
