//! Acknowledgements, redeliveries and dead letters.

use jetwake::event::ConsumerAction;
use jetwake::ids::Sequence;

use super::{Client, run};
use crate::rig::Servers;

#[test]
fn each_kind_of_ack_has_its_effect() {
    run(&[
        (
            "explicit acks, confirmed when they have a reply subject",
            r#"consumer {"sample_freq":"100%"}
            publish a a a
            pull a 3 => a:1 #1 +2, a:2 #2 +1, a:3 #3 +0
            ack 2 +ACK
            info => {"num_ack_pending":2,"ack_floor":{"stream_seq":0}}
            ask 1 => a:confirmed
            ask 1 +OK => a:confirmed
            info => {"num_ack_pending":1,"ack_floor":{"consumer_seq":2,"stream_seq":2}}
            event METRIC.CONSUMER.ACK => {"count":2,"type":"io.nats.jetstream.metric.v1.consumer_ack","stream_seq":1}
            pull a 3
            wait 29900
            wait 200 => a:3 #4 +0 x2
            send $JS.ACK._.szMpdrwD.S.C.2.3.4.0.0 => a:confirmed
            wait 60000"#,
        ),
        (
            "cumulative acks, also after a redelivery",
            r#"consumer {"ack_policy":"all"}
            publish a a a a
            pull a 9 => a:1 #1 +3, a:2 #2 +2, a:3 #3 +1, a:4 #4 +0
            ack 2 -NAK => a:2 #5 +0 x2
            ask 2 => a:confirmed
            info => {"num_ack_pending":2,"num_redelivered":0}
            ask 3 => a:confirmed
            wait 31000 => a:4 #6 +0 x2"#,
        ),
        (
            "no acks",
            r#"consumer {"ack_policy":"none"}
            publish a a
            pull a 9 => a:1 #1 +1, a:2 #2 +0
            info => {"num_ack_pending":0,"ack_floor":{"consumer_seq":2,"stream_seq":2}}
            wait 60000"#,
        ),
        (
            "nak, progress, next and term",
            r#"consumer {"ack_wait":1000000000}
            publish a a
            pull a => a:1 #1 +1
            ack 1 -NAK
            event ADVISORY.CONSUMER.MSG_NAKED => {"count":1,"stream_seq":1,"deliveries":1}
            pull a => a:1 #2 +1 x2
            ack 1 -NAK {"delay":3000000000}
            pull a 2 => a:2 #3 +0
            wait 800
            ack 2 +WPI
            wait 800
            ask 2 +TERM too hard => a:confirmed
            event ADVISORY.CONSUMER.MSG_TERMINATED => {"count":1,"stream_seq":2,"reason":"too hard"}
            wait 1300
            wait 200 => a:1 #4 +0 x3
            pull a
            ack 1 -NAK 100ms
            wait 150 => a:1 #5 +0 x4
            publish a
            ask 1 +NXT {"batch":1} => a:3 #6 +0
            info => {"num_ack_pending":1,"num_redelivered":0}"#,
        ),
        (
            "redeliveries keep their order and precede new messages",
            r#"consumer {}
            publish a a a
            pull a 2 => a:1 #1 +2, a:2 #2 +1
            ack 2 -NAK
            ack 1 -NAK
            pull a 3 => a:2 #3 +1 x2, a:1 #4 +1 x2, a:3 #5 +0"#,
        ),
    ]);
}

#[test]
fn the_limits_on_unacknowledged_messages_hold() {
    run(&[
        (
            "backoff and max_deliver",
            r#"consumer {"max_deliver":3,"backoff":[1000000000,2000000000]}
            publish a
            pull a 9 => a:1 #1 +0
            wait 1100 => a:1 #2 +0 x2
            wait 1800
            wait 200 => a:1 #3 +0 x3
            event ADVISORY.CONSUMER.MAX_DELIVERIES => {"count":0}
            wait 9000
            event ADVISORY.CONSUMER.MAX_DELIVERIES => {"count":1,"stream":"S","consumer":"C","stream_seq":1,"deliveries":3}
            info => {"num_ack_pending":0}"#,
        ),
        (
            "an update lowers max_deliver for a message that is due",
            r#"consumer {"max_deliver":5}
            publish a a
            pull a => a:1 #1 +1
            ack 1 -NAK
            consumer {"max_deliver":1}
            pull a => a:2 #2 +0
            event ADVISORY.CONSUMER.MAX_DELIVERIES => {"count":1,"stream_seq":1}"#,
        ),
        (
            "max_ack_pending",
            r#"consumer {"max_ack_pending":2}
            publish a a a a
            pull a 9 => a:1 #1 +3, a:2 #2 +2
            ack 2 -NAK => a:2 #3 +2 x2
            ack 2 => a:3 #4 +1
            consumer {"max_ack_pending":3}
            nothing => a:4 #5 +0"#,
        ),
        (
            "a removed message no longer counts, and acknowledges no other",
            r#"consumer {"max_ack_pending":2,"ack_policy":"all"}
            publish a a a a
            pull a 9 => a:1 #1 +3, a:2 #2 +2
            api STREAM.MSG.DELETE.S {"seq":3}
            api STREAM.MSG.DELETE.S {"seq":2}
            wait 1000 => a:4 #3 +0
            event ADVISORY.CONSUMER.MSG_TERMINATED => {"count":1,"stream_seq":2}
            wait 29200 => a:1 #4 +0 x2
            api STREAM.PURGE.S
            info => {"num_ack_pending":0,"num_redelivered":0}"#,
        ),
    ]);
}

#[test]
fn a_malformed_ack_is_counted_and_changes_nothing() {
    let mut client = Client::new();
    client.script(
        r#"consumer {}
        publish a a
        pull a => a:1 #1 +1
        ask 1 +BAD => a:confirmed
        send $JS.ACK.S.C.1.x.1.0.0
        send $JS.ACK.S.C.1.0.1.0.0
        send $JS.ACK.S.C.1.2.2.0.0
        send $JS.ACK.S.C.1.99999999999999999999.1.0.0
        info => {"num_ack_pending":1,"num_pending":1}"#,
    );
    assert_eq!(client.servers.node(client.leader()).client_counters().ignored_acks, 5);
}

#[test]
fn an_ack_for_a_message_with_another_timestamp_is_ignored() {
    let mut client = Client::new();
    client.script(
        r#"consumer {}
        publish a
        pull a => a:1 #1 +0
        send $JS.ACK.S.C.1.1.1.1700000000000000000.0
        send $JS.ACK.S.C.1.1.1.1700000000000000000.0 +TERM
        info => {"num_ack_pending":1}
        ask 1 => a:confirmed"#,
    );
}

#[test]
fn a_consumer_in_a_domain_shares_no_ack_subject_with_another_system() {
    let mut servers = Servers::serving_with(1, |config, _| config.domain = "edge".into());
    servers.js_publish("$JS.edge.API.STREAM.CREATE.S", r#"{"name":"S"}"#);
    servers.js_publish("S", "");
    let mut deliver = |name: &str, more: &str| {
        let inbox = format!("in.{name}");
        servers.listen(&inbox, "");
        let request =
            format!(r#"{{"stream_name":"S","config":{{"deliver_subject":"{inbox}",{more}}}}}"#);
        servers.js_publish(&format!("$JS.edge.API.CONSUMER.CREATE.S.{name}"), &request);
        super::text(&servers.received(&inbox)[0].reply).to_owned()
    };
    let ack = deliver("C", r#""ack_policy":"explicit""#);
    // The mirrors of nats-server 2.10 parse only the short form.
    assert!(deliver("M", r#""direct":true"#).starts_with("$JS.ACK.S.M.1.1.1."));
    let rest = ack.strip_prefix("$JS.ACK.edge.").expect("the subject names the domain");
    let (_, short) = rest.split_once('.').expect("an account hash follows");
    for foreign in
        [format!("$JS.ACK.hub.{rest}"), format!("$JS.ACK._.{rest}"), format!("$JS.ACK.{short}")]
    {
        assert_eq!(servers.client_send(&foreign, "", "", ""), 0, "{foreign}");
    }
    assert_eq!(servers.request(&ack, "", "").expect("it has a subscriber").size(), 0);
    assert_eq!(servers.js_publish("$JS.edge.API.CONSUMER.INFO.S.C", "")["num_ack_pending"], 0);
}

#[test]
fn a_purge_moves_the_position_of_a_consumer() {
    run(&[
        (
            "with and without pending messages",
            r#"consumer {}
        publish a a a a a a
        pull a => a:1 #1 +5
        ask 1 => a:confirmed
        api STREAM.PURGE.S {"seq":3}
        info => {"delivered":{"consumer_seq":1,"stream_seq":2},"ack_floor":{"consumer_seq":1,"stream_seq":2}}
        pull a 2 => a:3 #2 +3, a:4 #3 +2
        api STREAM.PURGE.S {"keep":3}
        info => {"delivered":{"stream_seq":4},"ack_floor":{"stream_seq":3},"num_ack_pending":1}
        api STREAM.PURGE.S
        api CONSUMER.LEADER.STEPDOWN.S.C
        wait 1000
        info => {"delivered":{"consumer_seq":3,"stream_seq":6},"ack_floor":{"consumer_seq":3,"stream_seq":6}}"#,
        ),
        (
            "only if the consumer existed",
            r#"publish a a
        api STREAM.PURGE.S
        consumer {} => {"delivered":{"stream_seq":2},"ack_floor":{"stream_seq":0}}
        publish a
        api STREAM.PURGE.S
        info => {"delivered":{"stream_seq":3},"ack_floor":{"stream_seq":3}}"#,
        ),
    ]);
}

#[test]
fn limits_above_those_of_the_node_read_back_lowered() {
    let config = r#"{"durable_name":"D","ack_policy":"explicit","max_waiting":70000}"#;
    run(&[(
        "also when the request is repeated",
        &format!(
            r#"consumer {{"max_waiting":70000,"max_ack_pending":2000000}} => {{"config":{{"max_waiting":65536,"max_ack_pending":1000000}}}}
            consumer {{"max_ack_pending":-1}} => {{"config":{{"max_waiting":65536,"max_ack_pending":-1}}}}
            api CONSUMER.CREATE.S.D {{"stream_name":"S","config":{config},"pedantic":true}} => {{"error":{{"err_code":10157}}}}"#
        ),
    )]);
}

#[test]
fn a_message_that_the_application_acknowledges_is_not_redelivered() {
    let mut client = Client::new();
    client.script("consumer {} \n publish a a \n pull a => a:1 #1 +1 \n ack 1 -NAK");
    let first = Sequence::new(1);
    client.servers.step("S", "C", ConsumerAction::Acknowledge { sequence: first, delivery: first });
    client.script("pull a => a:2 #2 +0");
}

#[test]
fn the_acks_of_a_large_batch_wait_briefly_to_share_a_record() {
    let mut client = Client::new();
    client.script(r#"consumer {"ack_wait":1000000000}"#);
    (0..310).for_each(|_| _ = client.servers.client_queue("s.a", "", "", ""));
    client.script("wait 1");
    client.step("pull", "a 300");
    assert_eq!(client.take().len(), 300);
    let leader = client.leader();
    let group = client.servers.consumer_group(leader, "S", "C").expect("it runs there");
    let applied = |client: &Client| client.servers.node(leader).applied(group).expect("it is open");
    let before = applied(&client);
    client.script("ack 1 \n ack 2 \n ack 3");
    assert_eq!(applied(&client), before);
    client.script("pull a => a:301 #301 +9");
    assert_eq!(applied(&client), before.plus(1));
    client.script("ack 4 \n wait 30");
    assert_eq!(applied(&client), before.plus(2));
    client.script(
        r#"ack 5
        ack 5 -NAK
        pull a => a:302 #302 +8
        ack 6
        ask 7 => a:confirmed
        info => {"ack_floor":{"stream_seq":7}}
        wait 960
        ack 8
        wait 15
        pull a => a:9 #303 +8 x2"#,
    );
    // The last ack does not wait.
    (9..=302).for_each(|sequence| client.script(&format!("ack {sequence}")));
    let consumer = client.servers.node(leader).consumer(group).expect("it is open");
    assert!(consumer.state().pending.is_empty());
}

#[test]
fn nobody_listens_for_acks_without_an_ack_policy() {
    let mut client = super::Client::new();
    client.script("consumer {\"ack_policy\":\"none\"} \n publish a \n pull a => a:1 #1 +0");
    let subject = client.ack_subject(1);
    assert_eq!(client.servers.client_send(&subject, "in.a", "", ""), 0);
}

/// A user could otherwise get past a permission that denies the acks of its own account.
#[test]
fn an_ack_subject_with_another_accounts_hash_has_no_subscriber() {
    let mut client = super::Client::new();
    client.script("consumer {}");
    assert_eq!(client.servers.client_send("$JS.ACK._.other.S.C.1.1.1.0.0", "", "", ""), 0);
}
