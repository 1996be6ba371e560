//! Order by key.

use super::{Client, run};

#[test]
fn a_key_has_one_message_at_a_time_and_delays_no_other() {
    run(&[
        (
            "by subject",
            r#"consumer {"metadata":{"jetwake.order_by":"subject"}}
            publish a a b a b c
            pull a 9 => a:1 #1 +5, a:3 #2 +4, a:6 #3 +3
            info => {"num_pending":3,"num_ack_pending":3,"num_redelivered":0}
            ack 3 => a:5 #4 +2
            ack 1 -NAK => a:1 #5 +2 x2
            ack 1 => a:2 #6 +1
            ack 5
            ack 6
            info => {"ack_floor":{"consumer_seq":5,"stream_seq":1}}
            ack 2 => a:4 #7 +0
            ack 4
            info => {"ack_floor":{"consumer_seq":7,"stream_seq":6},"num_pending":0}"#,
        ),
        (
            "by tokens, with a limit",
            r#"consumer {"metadata":{"jetwake.order_by":"3","jetwake.max_ack_pending_per_key":"2"}}
            publish a.x b.x c.x a.y
            pull a 9 => a:1 #1 +3, a:2 #2 +2, a:4 #3 +1
            ack 2 => a:3 #4 +0"#,
        ),
        (
            "a new message that has a turn stays behind a deferred one of its key",
            r#"consumer {"metadata":{"jetwake.max_ack_pending_per_key":"2"}}
            publish a a a b
            pull a 6 => a:1 #1 +3, a:2 #2 +2, a:4 #3 +1
            ack 4 -NAK => a:4 #4 +1 x2
            ack 4 -NAK => a:4 #5 +1 x3
            ack 4 -NAK => a:4 #6 +1 x4
            ack 1
            ack 2
            publish a
            pull a 2 => a:3 #7 +1, a:5 #8 +0"#,
        ),
        (
            "the last delivery and a terminate free the key; after a removal, its worker keeps it",
            r#"consumer {"max_deliver":1,"metadata":{"jetwake.order_by":"subject"}}
            publish a a a a a
            pull a 9 => a:1 #1 +4
            ack 1 -NAK => a:2 #2 +3
            api STREAM.MSG.DELETE.S {"seq":3}
            ack 2 +TERM => a:4 #3 +1
            api STREAM.MSG.DELETE.S {"seq":4}
            wait 29000
            wait 1100 => a:5 #4 +0
            publish a
            api STREAM.MSG.DELETE.S {"seq":5}
            wait 600
            ack 5 => a:6 #5 +0"#,
        ),
        (
            "an ack of a deferred message is not confirmed, and a reset to the floor keeps it",
            r#"consumer {"metadata":{"jetwake.order_by":"subject"}}
            publish a a b
            pull a 2 => a:1 #1 +2, a:3 #2 +1
            send $JS.ACK.S.C.1.2.2.0.0
            ack 1
            ack 3
            api CONSUMER.RESET.S.C => {"reset_seq":2}"#,
        ),
        (
            "deferred messages obey max_ack_pending, also after the order is turned off",
            r#"consumer {"max_ack_pending":2,"metadata":{"jetwake.order_by":"subject"}}
            publish a a a a
            pull a 9 => a:1 #1 +3
            consumer {"metadata":{}}
            nothing => a:2 #2 +2
            ack 2 => a:3 #3 +1"#,
        ),
    ]);
}

#[test]
fn a_key_that_always_has_a_message_due_leaves_turns_to_the_others() {
    for (published, response) in [("a b", "-NAK"), ("a a a a a a a a c b", "+ACK")] {
        let mut client = Client::new();
        client.script(r#"consumer {"metadata":{"jetwake.order_by":"subject"}}"#);
        client.step("publish", published);
        client.step("pull", if response == "-NAK" { "a 1" } else { "a 2" });
        for turn in 1..=4 {
            client.take();
            client
                .step("ack", &format!("{} {response}", if response == "-NAK" { 1 } else { turn }));
            client.step("pull", "a 1");
        }
        client.take();
        assert!(client.deliveries.iter().any(|it| it.subject == "s.b"), "{response}");
    }
}

#[test]
fn a_deferred_message_obeys_a_new_filter_and_a_work_queue_keeps_it() {
    for (retention, floor, returned) in [("limits", 4, ""), ("workqueue", 1, " => a:2 #3 +1")] {
        let mut client = Client::new();
        client.script(&format!(
            r#"api STREAM.DELETE.S
            api STREAM.CREATE.S {{"name":"S","subjects":["s.>"],"retention":"{retention}"}}
            consumer {{"filter_subject":"s.*","metadata":{{"jetwake.order_by":"subject"}}}}
            publish a a a b
            pull a 2 => a:1 #1 +3, a:4 #2 +2
            ack 1
            ack 4
            consumer {{"filter_subject":"s.b"}} => {{"num_pending":0}}
            pull a 1
            info => {{"num_pending":0,"ack_floor":{{"stream_seq":{floor}}}}}
            consumer {{"filter_subject":"s.*"}}
            nothing{returned}"#
        ));
    }
}

#[test]
fn the_order_survives_a_leader_change_and_a_snapshot() {
    let mut client = Client::new();
    client.script(
        r#"consumer {"ack_wait":600000000000,"metadata":{"jetwake.order_by":"subject"}}
        publish a a b b a
        pull a 9 => a:1 #1 +4, a:3 #2 +3
        ask 3 => a:confirmed, a:4 #3 +2"#,
    );
    (0..3).for_each(|at| client.servers.snapshot_consumer(at, "S", "C"));
    for _ in 0..2 {
        client.crash_leader();
        client.take();
    }
    client.script(
        r#"publish b c
        pull b 9 => b:7 #4 +3
        ack 1 => b:2 #5 +2
        ack 4 => b:6 #6 +1
        info => {"ack_floor":{"consumer_seq":3,"stream_seq":1}}"#,
    );
}

#[test]
fn invalid_settings_are_refused() {
    let mut client = Client::new();
    for (policy, key, value, why) in [
        ("explicit", "order_by", "0", "jetwake.order_by must be"),
        ("explicit", "order_by", "", "jetwake.order_by must be"),
        ("explicit", "max_ack_pending_per_key", "-1", "must be a positive number"),
        ("explicit", "orderby", "2", "unknown setting"),
        ("all", "order_by", "subject", "ack policy explicit"),
        ("explicit", "dead_letter", "dead.*", "without wildcards"),
        ("explicit", "dead_letter", "s.dead", "that the consumer reads"),
        ("explicit", "dead_letter", "$JS.API.STREAM.PURGE.S", "reserved"),
    ] {
        let config =
            format!(r#"{{"ack_policy":"{policy}","metadata":{{"jetwake.{key}":"{value}"}}}}"#);
        let error = client.step("consumer", &config).expect("a response")["error"].to_string();
        assert!(error.contains(why), "{config}: {error}");
    }
    client.script(
        r#"api STREAM.CREATE.T {"name":"T","metadata":{"jetwake.linearisable":""}} => {"error":{"err_code":10052}}
        api STREAM.UPDATE.S {"name":"S","metadata":{"jetwake.order_by":"2"}} => {"error":{"err_code":10052}}"#,
    );
    let mut stored = client.servers.assigned(0, "S").expect("it is assigned");
    stored.config.metadata.insert("jetwake.own".into(), "x".into());
    client.servers.propose(stored.encode_update());
    let config = client.servers.js("STREAM.INFO.S", "")["config"].take();
    assert_eq!(
        client.servers.js_configure("UPDATE", &config)["config"]["metadata"]["jetwake.own"],
        "x"
    );
}

#[test]
fn a_new_leader_knows_the_key_of_a_removed_message_and_serves_the_others() {
    for restarts in [false, true] {
        let mut client = Client::new();
        client.script(
            r#"consumer {"ack_wait":600000000000,"metadata":{"jetwake.order_by":"subject"}}
            publish a a b
            pull a => a:1 #1 +2
            api STREAM.MSG.DELETE.S {"seq":1}
            wait 1000"#,
        );
        if restarts {
            (0..3).for_each(|at| client.servers.snapshot_consumer(at, "S", "C"));
            client.servers.restart();
        }
        client.script(
            "wait 10000
            api CONSUMER.LEADER.STEPDOWN.S.C
            wait 3000
            pull a 2 => a:3 #2 +1
            ack 1 => a:2 #3 +0",
        );
    }
}
