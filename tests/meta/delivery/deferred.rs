//! News and steps that no client waits for, and that therefore go with the next record.

use jetwake::Request;
use jetwake::event::{ClientEvent, ClientMessage};
use jetwake::time::Duration;
use serde_json::json;

use super::Client;
use super::reservations::{FSYNC, waiting};
use crate::rig::nats::json;

const MILLISECOND: Duration = Duration::from_millis(1);

impl Client {
    /// A client of servers of which these defer commits, and of a stream with this configuration.
    fn deferring(servers: impl IntoIterator<Item = usize>, mut config: serde_json::Value) -> Self {
        let mut client = Self::new();
        client.servers.js("STREAM.DELETE.S", "");
        for (key, value) in
            [("name", json!("S")), ("subjects", json!(["s.>"])), ("num_replicas", json!(3))]
        {
            config[key] = value;
        }
        client.servers.js_create(config);
        client.defer(servers);
        client
    }

    fn defer(&mut self, servers: impl IntoIterator<Item = usize>) {
        servers.into_iter().for_each(|at| self.servers.client_event(at, ClientEvent::DeferCommits));
        self.script("wait 3000");
    }

    /// The messages in the replicas of the stream's followers.
    fn applied_by_followers(&self) -> Vec<usize> {
        let followers = self.servers.others(self.servers.stream_leader("S").unwrap());
        followers.into_iter().map(|at| self.servers.stored(at, "S").unwrap()).collect()
    }

    /// Sends a direct get for the last message to one server.
    fn get_from(&mut self, at: usize) {
        let (subject, reply) = ("$JS.API.DIRECT.GET.S.s.a".into(), "in.a".into());
        let get = ClientMessage { subject, reply, ..Default::default() };
        self.servers.client_event(at, ClientEvent::Message(get));
        self.servers.run();
    }

    /// Creates the consumer, and has a follower of the stream lead it.
    fn consume_on_follower(&mut self) {
        self.script("consumer {} \n wait 3000");
        let (leader, follower) = (self.leader(), self.servers.follower("S"));
        if leader != follower {
            let group = self.servers.consumer_group(leader, "S", "C").unwrap();
            let to = Some(self.servers.peer(follower));
            self.servers.ask(leader, group, Request::StepDown { to });
        }
        self.script("wait 100");
        assert_eq!(self.leader(), follower);
    }
}

#[test]
fn a_follower_learns_of_a_commit_with_the_next_record_or_after_a_short_delay() {
    let mut client = Client::deferring(0..3, json!({}));
    for count in 1..=3 {
        client.script("publish a");
        assert_eq!(client.applied_by_followers(), [count - 1; 2]);
    }
    client.script("wait 5");
    assert_eq!(client.applied_by_followers(), [3, 3]);
}

#[test]
fn a_follower_of_an_earlier_release_learns_of_each_commit_at_once() {
    let mut client = Client::deferring([], json!({}));
    let earlier = client.servers.follower("S");
    client.defer(client.servers.others(earlier));
    client.script("publish a a");
    assert_eq!(client.servers.stored(earlier, "S"), Some(2));
}

/// No time passes in this test, so no delay can expire.
#[test]
fn a_get_on_a_follower_does_not_wait_for_the_delay() {
    for metadata in [json!({}), json!({ "jetwake.linearizable": "true" })] {
        let mut client =
            Client::deferring(0..3, json!({ "allow_direct": true, "metadata": metadata }));
        let follower = client.servers.follower("S");
        for count in 1..=2 {
            client.script("publish a");
            // After the first get, the follower asks for each commit.
            assert_eq!(client.servers.stored(follower, "S"), Some(2 * (count - 1)));
            client.get_from(follower);
            let response = client.take().concat();
            assert!(response.contains(&format!("Sequence: {count}")), "{metadata}: {response}");
        }
        client.script("wait 2100 \n publish a");
        assert_eq!(client.servers.stored(follower, "S"), Some(2), "the readers have left");
    }
}

#[test]
fn steady_gets_keep_a_follower_asking_for_each_commit() {
    let mut client = Client::deferring(0..3, json!({ "allow_direct": true }));
    let follower = client.servers.follower("S");
    for count in 1..=10 {
        client.get_from(follower);
        client.take();
        client.script("wait 450 \n publish a");
        assert_eq!(client.servers.stored(follower, "S"), Some(count));
    }
}

#[test]
fn a_get_waits_for_the_successor_of_a_leader_that_has_kept_a_commit_back() {
    // Without a quorum, the follower goes on to answer from what it has.
    for (has_quorum, sequence) in [(true, 2), (false, 1)] {
        let mut client = Client::deferring(0..3, json!({ "allow_direct": true }));
        let leader = client.servers.stream_leader("S").unwrap();
        let followers = client.servers.others(leader);
        client.script("publish a \n wait 3000 \n publish a");
        client.servers.stop_each([leader].into_iter().chain((!has_quorum).then_some(followers[1])));
        client.get_from(followers[0]);
        client.servers.wait(Duration::from_secs(30));
        let response = client.take().concat();
        assert!(response.contains(&format!("Sequence: {sequence}")), "{has_quorum}: {response}");
    }
}

#[test]
fn a_consumer_on_a_follower_does_not_wait_for_the_delay() {
    let mut client = Client::deferring(0..3, json!({}));
    client.consume_on_follower();
    client.script("pull a 2 \n wait 1500 \n publish a => a:1 #1 +0 \n publish a => a:2 #2 +0");
}

#[test]
fn a_work_queue_removes_what_a_consumer_on_another_server_has_acknowledged_without_the_delay() {
    let config = json!({ "retention": "workqueue", "max_msgs": 1, "discard": "new" });
    let mut client = Client::deferring(0..3, config);
    client.consume_on_follower();
    client.script("publish a \n pull a 1 => a:1 #1 +0 \n wait 1500 \n ask 1 => a:confirmed");
    assert_eq!(client.servers.stored(client.servers.stream_leader("S").unwrap(), "S"), Some(0));
}

/// The rig's disks write in parallel, so the test counts the records.
#[test]
fn a_delivery_and_its_plain_ack_share_the_record_of_the_next_reservation() {
    let mut client = waiting("{}", "100");
    client.defer(0..3);
    let leader = client.leader();
    let group = client.servers.consumer_group(leader, "S", "C").unwrap();
    let records = |client: &Client| client.servers.node(leader).status(group).unwrap().last.index;
    let before = records(&client);
    for number in 1..=5 {
        client.post("s.a", "", "data");
        assert_eq!(client.await_delivery(), (1, format!("a:{number} #{number} +0")));
        client.script(&format!("wait 1 \n ack {number} \n wait 1"));
    }
    assert_eq!(records(&client).since(before), 5);
    client.servers.wait(MILLISECOND * 3);
    assert_eq!(records(&client).since(before), 6, "the last steps wait for 5 ms");
}

/// Publishes that come faster than fsyncs fill the consumer's pipeline, so its reservations queue.
#[test]
fn keeping_steps_back_delays_no_delivery() {
    for period in 1..=3 {
        let [deferring, prompt] = [0..3, 0..0].map(|servers| {
            let mut client = waiting("{}", "100");
            client.defer(servers);
            let mut arrivals = Vec::new();
            for time in 0..100 {
                if time % period == 0 && time / period < 12 {
                    client.post("s.a", "", "data");
                }
                client.servers.wait(MILLISECOND);
                arrivals.extend(client.take().iter().map(|_| time));
            }
            assert_eq!(arrivals.len(), 12);
            arrivals
        });
        let is_no_later = deferring.iter().zip(&prompt).all(|(late, early)| late <= early);
        assert!(is_no_later, "every {period} ms: {deferring:?}, and otherwise {prompt:?}");
    }
}

#[test]
fn a_confirmation_and_the_consumers_info_include_the_steps_that_were_kept_back() {
    let mut client = waiting("{}", "100");
    client.defer(0..3);
    client.post("s.a", "", "data");
    client.await_delivery();
    client.servers.client_send("$JS.API.CONSUMER.INFO.S.C", "in.b", "", "");
    client.servers.wait(FSYNC + MILLISECOND);
    let info = json(&client.servers.received("in.b").pop().expect("the request ends the delay"));
    assert_eq!(
        (&info["num_ack_pending"], &info["delivered"]["stream_seq"]),
        (&json!(1), &json!(1))
    );
    client.script("ack 1 \n info => {\"num_ack_pending\":0}");
    client.post("s.a", "", "data");
    client.await_delivery();
    client.script("ask 2");
    client.servers.wait(FSYNC);
    assert_eq!(client.take(), ["a:confirmed"]);
}
