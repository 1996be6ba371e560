//! The positions in consumer info, which are those that nats-server reports.

use super::Client;

#[test]
fn a_single_replica_stays_at_its_last_delivery_but_does_not_go_back_for_a_new_filter() {
    Client::new().script(
        r#"consumer {"num_replicas":1,"filter_subject":"s.a"}
        publish a b b
        pull a 2 => a:1 #1 +0
        ack 1
        info => {"delivered":{"stream_seq":1},"ack_floor":{"stream_seq":1}}
        consumer {"filter_subject":"s.b"} => {"num_pending":0}
        publish b => a:4 #2 +0"#,
    );
}

#[test]
fn a_start_time_leads_to_the_first_match() {
    Client::new().script(
        r#"publish a b c
        consumer {"filter_subjects":["s.b","s.c"],"deliver_policy":"by_start_time","opt_start_time":"2000-01-01T00:00:00Z"} => {"delivered":{"stream_seq":1},"num_pending":2}"#,
    );
}

#[test]
fn a_purge_of_all_its_subjects_moves_a_consumer_to_the_end() {
    Client::new().script(
        r#"publish c a b c
        consumer {"filter_subject":"s.a"}
        api STREAM.PURGE.S {"filter":"s.b"}
        info => {"ack_floor":{"stream_seq":0}}
        api STREAM.PURGE.S {"filter":"s.a"}
        publish a
        info => {"delivered":{"stream_seq":4},"ack_floor":{"stream_seq":4},"num_pending":1}"#,
    );
}

#[test]
fn the_last_cumulative_ack_also_covers_redeliveries() {
    Client::new().script(
        r#"consumer {"ack_policy":"all"}
        publish a a
        pull a 3 => a:1 #1 +1, a:2 #2 +0
        ack 1 -NAK => a:1 #3 +0 x2
        ack 2
        info => {"ack_floor":{"consumer_seq":3,"stream_seq":2}}"#,
    );
}
