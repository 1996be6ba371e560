//! The messages that a consumer selects: deliver policies, filters, resets and pacing.

use jetwake::wire::GoTime;

use super::{Client, run};

#[test]
fn a_consumer_starts_where_its_policy_says() {
    let cases = [
        (r#""deliver_policy":"all""#, "1 2 3 4 5"),
        (r#""deliver_policy":"last""#, "5"),
        (r#""deliver_policy":"last","filter_subject":"s.b""#, "4"),
        (r#""deliver_policy":"last","filter_subject":"s.z""#, ""),
        (r#""deliver_policy":"new""#, ""),
        (r#""deliver_policy":"by_start_sequence","opt_start_seq":4"#, "4 5"),
        (r#""deliver_policy":"by_start_time","opt_start_time":"$TIME""#, "3 4 5"),
        (r#""deliver_policy":"last_per_subject","filter_subject":"s.*""#, "3 4 5"),
        (r#""deliver_policy":"last_per_subject","filter_subjects":["s.a","s.c"]"#, "3 5"),
        (r#""filter_subjects":["s.b","s.c"]"#, "2 4 5"),
    ];
    let mut client = Client::new();
    client.script("publish a b \n wait 1000");
    let time = GoTime::from_time(client.servers.now).to_string();
    client.script("publish a b c");
    let config = client.config.clone();
    for (fields, sequences) in cases {
        let sequences: Vec<_> = sequences.split_terminator(' ').collect();
        let count = sequences.len();
        let describe = |(at, sequence)| format!("a:{sequence} #{} +{}, ", at + 1, count - at - 1);
        let expected: String = sequences.iter().enumerate().map(describe).collect();
        client.config = config.clone();
        client.script(&format!(
            r#"consumer {{{}}} => {{"num_pending":{count}}}
            pull a {{"batch":9,"no_wait":true}} => {expected}a:404 No Messages
            api CONSUMER.DELETE.S.C"#,
            fields.replace("$TIME", &time)
        ));
    }
}

#[test]
fn the_selection_follows_changes_of_the_stream_and_the_consumer() {
    run(&[
        (
            "num_pending follows removals, also of messages that were read ahead",
            r#"consumer {"filter_subject":"s.a"}
            publish a b a a b a
            pull a => a:1 #1 +3
            api STREAM.MSG.DELETE.S {"seq":3}
            info => {"num_pending":2}
            pull a => a:4 #2 +1
            api STREAM.PURGE.S {"filter":"s.a"}
            pull a
            publish b
            publish a => a:8 #3 +0"#,
        ),
        (
            "a new filter applies from the current position",
            r#"consumer {"filter_subject":"s.a"}
            publish b a a b
            pull a => a:2 #1 +1
            consumer {"filter_subject":"s.b"} => {"num_pending":1}
            pull a 9 => a:4 #2 +0
            publish a b => a:6 #3 +0"#,
        ),
        (
            "reset",
            r#"consumer {}
            publish a a a
            pull a 3 => a:1 #1 +2, a:2 #2 +1, a:3 #3 +0
            ack 1
            pull a 2
            api CONSUMER.RESET.S.C => {"reset_seq":2,"num_pending":2,"num_ack_pending":0,"name":"C"}
            nothing => a:2 #1 +1, a:3 #2 +0
            api CONSUMER.RESET.S.C {"seq":1} => {"reset_seq":1,"num_pending":3}
            api CONSUMER.RESET.S.C {"seq":"x"} => {"error":{"err_code":10025}}
            pull a => a:1 #1 +2"#,
        ),
        (
            "a reset that the policy forbids",
            r#"consumer {"deliver_policy":"new"}
            api CONSUMER.RESET.S.C {"seq":1} => {"error":{"err_code":10204}}"#,
        ),
        (
            "a forced reset goes before the start of the policy new",
            r#"publish a a a
            consumer {"deliver_policy":"new"}
            api CONSUMER.RESET.S.C {"seq":2,"force":true} => {"reset_seq":2,"num_pending":2}
            pull a 2 => a:2 #1 +1, a:3 #2 +0"#,
        ),
        (
            "a forced reset passes over no message of a subject",
            r#"publish a a a
            consumer {"deliver_policy":"last_per_subject","filter_subject":"s.*"}
            api CONSUMER.RESET.S.C {"seq":2,"force":true} => {"reset_seq":2,"num_pending":2}
            pull a 2 => a:2 #1 +1, a:3 #2 +0"#,
        ),
        (
            "headers only, at the original pace",
            r#"publish a
            wait 2000
            publish a
            consumer {"headers_only":true,"replay_policy":"original"}
            pull a 9 => a:1 #1 +1 Msg-Size: 4
            wait 1900
            wait 200 => a:2 #2 +0 Msg-Size: 4
            publish a => a:3 #3 +0 Msg-Size: 4"#,
        ),
    ]);
}

#[test]
fn a_configuration_is_normalized_as_in_nats_server() {
    let create = |more: &str| {
        format!(
            r#"api CONSUMER.CREATE.S.E {{"stream_name":"S","action":"create","config":{{"name":"E"{more}}}}}"#
        )
    };
    let mut client = Client::new();
    for more in ["", "", r#","inactive_threshold":5000000000"#] {
        client.script(&create(more));
    }
    client.script(
        r#"consumer {"pause_until":"2040-01-01T05:00:00+02:00"} => {"config":{"pause_until":"2040-01-01T03:00:00Z"}}
        api STREAM.CREATE.R {"name":"R","num_replicas":3,"max_bytes":2000}
        api INFO => {"reserved_storage":6000}
        api STREAM.CREATE.F {"name":"F","sources":[{"name":"S","filter_subject":"s..a"}]} => {"error":{"err_code":10145}}"#,
    );
}
