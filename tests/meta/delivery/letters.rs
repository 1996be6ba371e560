//! Dead letters that carry the message.

use jetwake::ids::GroupName;
use jetwake::time::Duration;
use jetwake::{Command, Event};
use serde_json::json;

use super::{Client, text};
use crate::rig::Servers;

const CONSUMER: &str = r#"consumer {"max_deliver":2,"metadata":{"jetwake.dead_letter":"dead.s"}}"#;

impl Client {
    /// A client of servers that have reported themselves to each other.
    fn settled() -> Self {
        let mut client = Self::of(Servers::serving(3));
        client.script("wait 5000");
        client
    }

    fn limit_target(&mut self, action: &str, limits: &str) {
        self.script(&format!(
            r#"api STREAM.{action}.DEAD {{"name":"DEAD","subjects":["dead.>"],"num_replicas":3,"allow_direct":true{limits}}}"#
        ));
    }

    /// Publishes a small message for each `s` and a large one for each `L`, and terminates them.
    fn terminate(&mut self, sizes: &str) {
        let first = self.count("S") + 1;
        for size in sizes.chars() {
            self.servers.client_queue(
                "s.a",
                "",
                "",
                &"x".repeat(if size == 'L' { 9000 } else { 1 }),
            );
        }
        self.step("pull", &format!("a {}", sizes.len()));
        self.take();
        for sequence in (first..).take(sizes.len()) {
            self.servers.client_queue(&self.ack_subject(sequence), "", "", "+TERM why");
        }
        self.script("wait 200");
    }

    /// The waiting, refused and dropped letters in the consumer's info.
    fn backlog(&mut self) -> [u64; 3] {
        let info = self.servers.js("CONSUMER.INFO.S.C", "");
        ["waiting", "refused", "dropped"].map(|name| {
            let count = &info["config"]["metadata"][format!("_nats.jetwake.letters_{name}")];
            count.as_str().map_or(0, |count| count.parse().expect("a number"))
        })
    }

    fn create_target(&mut self) {
        self.servers.js_create(json!({
            "name": "DEAD", "subjects": ["dead.>"], "num_replicas": 3, "allow_direct": true,
            "duplicate_window": 100_000_000,
        }));
    }

    fn count(&mut self, stream: &str) -> u64 {
        let info = self.servers.js(&format!("STREAM.INFO.{stream}"), "");
        info["state"]["messages"].as_u64().expect("the stream responds")
    }

    /// The header and the payload of a letter.
    fn letter(&mut self, sequence: u64) -> String {
        self.servers.listen("_GET", "");
        let request = json!({ "seq": sequence }).to_string();
        self.servers.client_send("$JS.API.DIRECT.GET.DEAD", "_GET", "", &request);
        let letter = self.servers.received("_GET").remove(0);
        format!("{}{}", text(&letter.header), text(&letter.payload))
    }
}

#[test]
fn a_letter_has_the_message_its_origin_and_the_reason() {
    let mut client = Client::new();
    client.create_target();
    let header = "NATS/1.0\r\nNats-Msg-Id: 7\r\nTrace: x\r\nJetwake-Dead-Reason: old\r\n\r\n";
    client.servers.request("s.a", header, "first").expect("a stream");
    client.script(CONSUMER);
    client.script("publish b");
    client.step("pull", "a 2");
    client.take();
    client.step("ack", "2 +TERM no\r\nFake: field");
    client.script("ack 1 -NAK \n ack 2 +TERM \n wait 100");
    client.step("pull", "a");
    client.take();
    client.script("ack 1 -NAK \n wait 100");
    assert_eq!(client.count("DEAD"), 2);
    let (terminated, exhausted) = (client.letter(1), client.letter(2));
    for (letter, parts) in [
        (
            &terminated,
            "Sequence: 2|Deliveries: 1|Reason: terminated|Detail: no  Fake: field\r\n|\r\ndata",
        ),
        (
            &exhausted,
            "Dead-Stream: S\r\n|Consumer: C\r\n|Subject: s.a|Deliveries: 2|Reason: max_deliver",
        ),
        (
            &exhausted,
            "\nJetwake-Original-Nats-Msg-Id: 7\r\nTrace: x\r\n|Dead-Time-Stamp: |\r\nfirst",
        ),
    ] {
        parts.split('|').for_each(|part| assert!(letter.contains(part), "{part}: {letter}"));
    }
    assert!(!exhausted.contains("old"));
    client.script(r#"info => {"ack_floor":{"stream_seq":2},"num_redelivered":0}"#);
}

#[test]
fn a_message_stays_until_its_letter_is_stored() {
    let mut client = Client::new();
    client.script(
        r#"consumer {"max_deliver":1}
        api STREAM.UPDATE.S {"name":"S","subjects":["s.>"],"num_replicas":3,"retention":"interest"}
        publish a a
        pull a 2 => a:1 #1 +1, a:2 #2 +0
        ack 1 -NAK
        consumer {"metadata":{"jetwake.dead_letter":"dead.s"}}
        ack 2 +TERM
        ack 2
        wait 5000"#,
    );
    (0..3).for_each(|at| client.servers.snapshot_consumer(at, "S", "C"));
    client.crash_leader();
    client.servers.wait(Duration::from_secs(5));
    assert_eq!(client.count("S"), 2);
    client.create_target();
    client.servers.wait(Duration::from_secs(5));
    assert_eq!((client.count("S"), client.count("DEAD")), (0, 2));
    assert!(client.letter(2).contains("Reason: terminated"));
}

#[test]
fn a_letter_is_not_stored_again_after_its_confirmation_was_lost() {
    let mut client = Client::new();
    client.script(CONSUMER);
    client.script("publish a \n pull a => a:1 #1 +0 \n ask 1 +TERM => a:confirmed");
    // Without its quorum, the consumer's leader sends the letter but cannot record the confirmation.
    let leader = client.leader();
    let others = || (0..3).filter(|at| *at != leader);
    client.servers.tag(leader, &["target"]);
    let target =
        json!({ "name": "DEAD", "subjects": ["dead.>"], "placement": { "tags": ["target"] } });
    client.servers.js_create(target);
    assert_eq!(client.servers.stored(leader, "DEAD"), Some(0));
    client.servers.stop_each(others());
    client.servers.wait(Duration::from_secs(3));
    assert_eq!(client.servers.stored(leader, "DEAD"), Some(1));
    client.servers.stop(leader);
    client.servers.start_each(others());
    client.servers.wait(Duration::from_secs(30));
    client.take();
    client.script(r#"info => {"num_redelivered":1}"#);
    client.servers.start(leader);
    client.servers.wait(Duration::from_secs(30));
    client.script(r#"info => {"num_redelivered":0}"#);
    assert_eq!(client.count("DEAD"), 1);
}

#[test]
fn a_consumer_that_starts_over_stores_its_letters_although_the_clock_went_back() {
    // In the second case, the clock passes the earlier letter between the two new ones.
    for (behind, pause) in [(3600, 0), (100, 90)] {
        let mut client = Client::settled();
        client.create_target();
        client.config["mem_storage"] = true.into();
        client.script(CONSUMER);
        client.script(
            r#"consumer {"ack_wait":3600000000000}
            publish a a
            pull a => a:1 #1 +1
            ack 1 +TERM
            wait 1000"#,
        );
        assert_eq!(client.count("DEAD"), 1);
        let info = client.servers.js("CONSUMER.INFO.S.C", "");
        let group = GroupName::new(info["cluster"]["raft_group"].as_str().unwrap()).unwrap();
        client.servers.stop_each(0..3);
        for server in &mut client.servers.servers {
            server.disk.perform(Command::EraseGroup(group.clone()));
        }
        client.servers.start_each(0..3);
        client.servers.wait(Duration::from_secs(30));
        client.take();
        for at in 0..3 {
            client.servers.queue(at, Event::WallClockBehind { by: Duration::from_secs(behind) });
        }
        // Both letters wait until a stream captures their subject again.
        let subject = |it| {
            format!(
                r#"api STREAM.UPDATE.DEAD {{"name":"DEAD","subjects":["{it}"],"num_replicas":3}}"#
            )
        };
        client.script(&subject("other"));
        client.step("pull", "a 2");
        assert_eq!(client.take().len(), 2);
        client.step("ack", "1 +TERM");
        client.servers.wait(Duration::from_secs(pause));
        client.step("ack", "2 +TERM");
        client.take();
        client.script(&subject("dead.>"));
        client.servers.wait(Duration::from_secs(10));
        assert_eq!((client.count("DEAD"), client.backlog()), (3, [0; 3]), "{behind} s");
    }
}

#[test]
fn the_letters_that_go_with_an_inactive_consumer_are_announced() {
    Client::new().script(
        r#"consumer {"inactive_threshold":2000000000,"metadata":{"jetwake.dead_letter":"dead.s"}}
        publish a
        pull a => a:1 #1 +0
        ack 1 +TERM
        wait 10000
        event ADVISORY.CONSUMER.LETTER_DROPPED => {"stream_seq":1}"#,
    );
}

#[test]
fn a_refused_letter_and_a_dropped_one_are_announced() {
    Client::new().script(&format!(
        r#"api STREAM.CREATE.DEAD {{"name":"DEAD","subjects":["dead.>"],"max_msg_size":50}}
        {CONSUMER}
        publish a
        pull a => a:1 #1 +0
        ack 1 +TERM
        wait 100
        event ADVISORY.CONSUMER.LETTER_REFUSED => {{"count":1,"target":"DEAD","error":{{"err_code":10054}}}}
        api STREAM.PURGE.S
        wait 5000
        event ADVISORY.CONSUMER.LETTER_DROPPED => {{"count":1,"stream_seq":1}}"#
    ));
}

#[test]
fn letters_travel_in_batches_whatever_the_order_of_their_messages() {
    let mut client = Client::new();
    client.script(CONSUMER);
    (0..100).for_each(|_| _ = client.servers.js_publish("s.a", &"x".repeat(10_000)));
    client.step("pull", "a 100");
    client.take();
    (1..=100).rev().for_each(|sequence| _ = client.step("ack", &format!("{sequence} +TERM")));
    client.create_target();
    client.script("wait 5000");
    let (leader, group) = client.servers.await_stream_leader("DEAD");
    let records = client.servers.node(leader).status(group).expect("a replica").last.index.get();
    assert!(client.count("DEAD") == 100 && records < 20, "{records}");
}

#[test]
fn a_refused_letter_blocks_no_other_and_is_stored_once_when_it_fits() {
    // More gaps than a position has, and more refused letters in a row than a batch.
    for sizes in ["Ls".into(), "sLsL".into(), "Ls".repeat(40), "L".repeat(70) + "s"] {
        let [small, large] = ['s', 'L'].map(|size| sizes.matches(size).count() as u64);
        let mut client = Client::settled();
        client.limit_target("CREATE", r#","max_msg_size":400"#);
        client.script(CONSUMER);
        client.terminate(&sizes);
        assert_eq!((client.count("DEAD"), client.backlog()), (small, [large, large, 0]), "{sizes}");
        (0..3).for_each(|at| client.servers.snapshot_consumer(at, "S", "C"));
        client.servers.restart();
        client.servers.wait(Duration::from_secs(30));
        client.take();
        client.terminate("s");
        assert_eq!(client.count("DEAD"), small + 1, "{sizes}");
        client.limit_target("UPDATE", "");
        client.script("wait 3000");
        assert_eq!(
            (client.count("DEAD"), client.backlog()),
            (small + large + 1, [0; 3]),
            "{sizes}"
        );
        assert!(client.letter(small + 2).contains("Detail: why"));
    }
}

#[test]
fn letters_keep_their_order_while_the_target_is_full() {
    let (mut client, limits) = (Client::settled(), r#","max_msgs":1,"discard":"new""#);
    client.limit_target("CREATE", limits);
    client.script(CONSUMER);
    client.terminate("sLs");
    assert_eq!((client.count("DEAD"), client.backlog()[0]), (1, 2));
    client.limit_target("UPDATE", "");
    client.script("wait 3000");
    assert!(client.letter(2).contains("Dead-Sequence: 2"));
}

#[test]
fn info_and_an_advisory_show_the_backlog_and_an_update_does_not_store_it() {
    let mut client = Client::settled();
    client.limit_target("CREATE", r#","max_msg_size":400"#);
    client.script(CONSUMER);
    client.terminate("LLs");
    client.script(
        r#"api STREAM.MSG.DELETE.S {"seq":1}
        consumer {"metadata":{"jetwake.dead_letter":"dead.s","jetwake.order_by":"subject","_nats.jetwake.deferred":"9"}} => {"config":{"metadata":{"_nats.jetwake.deferred":null}}}
        publish a a b
        pull a 2 => a:4 #4 +2, a:6 #5 +1
        wait 12000
        info => {"config":{"metadata":{"_nats.jetwake.deferred":"1","_nats.jetwake.letter_error":"message size exceeds maximum allowed"}}}
        event ADVISORY.CONSUMER.BACKLOG => {"count":1,"deferred":1,"letters_waiting":1,"letters_refused":1,"letters_dropped":1}
        api CONSUMER.RESET.S.C"#,
    );
    (0..3).for_each(|at| client.servers.snapshot_consumer(at, "S", "C"));
    client.servers.restart();
    client.servers.wait(Duration::from_secs(30));
    assert_eq!(client.backlog(), [0, 0, 2]);
}

#[test]
fn a_waiting_letter_outlasts_a_new_filter_and_goes_to_no_other_consumer_of_a_work_queue() {
    for retention in ["interest", "workqueue"] {
        let mut client = Client::settled();
        client.script(&format!(
            r#"api STREAM.DELETE.S
            api STREAM.CREATE.S {{"name":"S","subjects":["s.>"],"num_replicas":3,"retention":"{retention}"}}
            {CONSUMER}"#
        ));
        client.terminate("s");
        client.script(r#"consumer {"filter_subject":"s.b"}"#);
        client.servers.restart();
        client.servers.wait(Duration::from_secs(30));
        client.take();
        if retention == "workqueue" {
            client.servers.js_consumer("S", "D", json!({ "filter_subject": "s.a" }));
            client
                .script("publish a \n send $JS.API.CONSUMER.MSG.NEXT.S.D 2 => a:2 #1 +0 \n ack 2");
        }
        client.create_target();
        client.script("wait 5000");
        assert_eq!((client.count("S"), client.count("DEAD")), (0, 1), "{retention}");
    }
}

#[test]
fn a_second_consumer_of_a_work_queue_waits_until_the_first_gives_a_message_up() {
    for restarts in [false, true] {
        let mut client = Client::settled();
        client.script(
            r#"api STREAM.DELETE.S
            api STREAM.CREATE.S {"name":"S","subjects":["s.>"],"num_replicas":3,"retention":"workqueue"}
            consumer {"ack_wait":600000000000,"metadata":{"jetwake.dead_letter":"dead.s"}}
            publish a a a
            pull a 3 => a:1 #1 +2, a:2 #2 +1, a:3 #3 +0
            consumer {"filter_subject":"s.b"}
            wait 3000"#,
        );
        client.servers.js_consumer("S", "D", json!({ "filter_subject": "s.a" }));
        client.script("ack 1 +TERM \n ack 2 \n wait 100");
        if restarts {
            client.servers.restart();
        }
        client.script(
            "wait 20000
            send $JS.API.CONSUMER.MSG.NEXT.S.D 3
            api CONSUMER.DELETE.S.C
            wait 100 => a:1 #1 +1, a:3 #2 +0",
        );
    }
}

#[test]
fn a_letter_stays_while_its_consumer_has_no_target() {
    let mut client = Client::settled();
    client.script(CONSUMER);
    client.script(r#"api STREAM.UPDATE.S {"name":"S","subjects":["s.>"],"num_replicas":3,"retention":"interest"}"#);
    client.terminate("ss");
    client.script("consumer {\"filter_subject\":\"s.b\",\"metadata\":{}} \n ack 1 \n wait 3000");
    client.servers.restart();
    client.script("wait 20000");
    client.create_target();
    client.script(&format!("{CONSUMER} \n wait 3000"));
    assert_eq!((client.count("S"), client.count("DEAD")), (0, 2));
}

#[test]
fn a_letter_that_would_empty_its_target_is_refused() {
    let mut client = Client::settled();
    client.limit_target("CREATE", r#","max_bytes":2000"#);
    client.script(CONSUMER);
    client.terminate("sLs");
    assert_eq!((client.count("DEAD"), client.backlog()), (2, [1, 1, 0]));
}

#[test]
fn a_consumer_may_not_read_its_own_letters_through_a_transform() {
    Client::new().script(
        r#"api STREAM.UPDATE.S {"name":"S","subjects":["s.>"],"num_replicas":3,"subject_transform":{"src":"s.dead","dest":"s.a"}}
        consumer {"filter_subject":"s.a","metadata":{"jetwake.dead_letter":"s.dead"}} => {"error":{"err_code":10012}}"#,
    );
}
