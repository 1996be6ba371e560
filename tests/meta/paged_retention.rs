//! Work queues, interest streams and buckets remove the same messages whether or not they have pages.

use jetwake::time::Duration;
use serde_json::{Value, json};

use crate::rig::nats::json;
use crate::rig::{Servers, ok};
use crate::stalls::{config, fill};

/// Longer than a page stays in memory after its read.
const REST: Duration = Duration::from_secs(3);

/// Servers that keep these numbers of rows in memory, and a stream on all of them.
fn with_stream(residents: &[Option<u64>], more: &Value) -> Servers {
    let mut servers = Servers::serving(residents.len());
    for (at, resident) in residents.iter().enumerate() {
        servers.resident = *resident;
        servers.restart_each([at]);
    }
    servers.await_leader();
    servers.wait(REST);
    servers.listen("_IN.*", "");
    ok(servers.js("STREAM.CREATE.K", &config(residents.len(), more)));
    servers
}

/// Of 1,000 messages, one is on `K.a`, one on `K.b`, and the others are on `K.c`.
fn subject(number: u64) -> String {
    ["K.a", "K.b", "K.c"][(number % 1000).min(2) as usize].into()
}

/// Pulls so many messages, and acknowledges them once their pages have left the memory.
fn work(servers: &mut Servers, consumer: &str, count: usize) {
    let next = format!("$JS.API.CONSUMER.MSG.NEXT.K.{consumer}");
    servers.client_send(&next, "_IN.pull", "", &count.to_string());
    rest(servers);
    let messages = servers.received("_IN.pull");
    assert_eq!(messages.len(), count);
    for message in messages {
        servers.client_queue(&String::from_utf8_lossy(&message.reply), "", "", "+ACK");
    }
}

fn rest(servers: &mut Servers) {
    servers.wait(REST);
    // A stream writes pages only when it has an event.
    ok(servers.js("STREAM.PURGE.K", r#"{"filter":"K.none"}"#));
    servers.wait(REST);
    servers.pages_read = 0;
}

/// Checks that pages were read, and that these numbers of messages are left on each server.
#[track_caller]
fn expect(servers: &mut Servers, subjects: &Value) {
    servers.wait(REST * 2);
    let state = servers.js("STREAM.INFO.K", r#"{"subjects_filter":">"}"#)["state"].take();
    assert_eq!(state["subjects"], *subjects);
    for at in 0..servers.count() {
        assert_eq!(json!(servers.stored(at, "K")), state["messages"], "server {at}");
    }
    assert_eq!(servers.complaints, [""; 0]);
    assert!(servers.pages_read > 0, "no page was read");
}

#[test]
fn acks_remove_their_messages_from_pages() {
    for retention in ["workqueue", "interest"] {
        let residents = [Some(0), Some(100), Some(3000)];
        let mut servers = with_stream(&residents, &json!({"retention": retention}));
        servers.js_consumer("K", "A", json!({"filter_subject": "K.a"}));
        servers.js_consumer("K", "B", json!({"filter_subjects": ["K.b", "K.c"]}));
        fill(&mut servers, 12_000, "", subject);
        work(&mut servers, "A", 10);
        expect(&mut servers, &json!({"K.a": 2, "K.b": 12, "K.c": 11_976}));
        work(&mut servers, "B", 999);
        expect(&mut servers, &json!({"K.a": 2, "K.b": 11, "K.c": 10_978}));
    }
}

#[test]
fn an_interest_stream_checks_more_pages_than_it_keeps_at_a_time() {
    let mut servers = with_stream(&[Some(0)], &json!({"retention": "interest"}));
    for name in ["a", "b", "c"] {
        servers.js_consumer("K", name, json!({"filter_subject": format!("K.{name}")}));
    }
    fill(&mut servers, 200_000, "", subject);
    work(&mut servers, "a", 199);
    expect(&mut servers, &json!({"K.a": 1, "K.b": 200, "K.c": 199_600}));
    rest(&mut servers);
    ok(servers.js("CONSUMER.DELETE.K.b", ""));
    expect(&mut servers, &json!({"K.a": 1, "K.c": 199_600}));
}

#[test]
fn a_work_queue_keeps_what_a_source_has_yet_to_copy_and_reads_its_pages_once() {
    let mut servers = with_stream(&[Some(0)], &json!({"retention": "workqueue"}));
    let sources = json!([{"name": "K", "filter_subject": "K.a"}]);
    let mut copy = json!({"name": "C", "sources": sources, "max_msgs": 1, "discard": "new"});
    servers.js_create(copy.clone());
    servers.js_consumer("K", "A", json!({"filter_subjects": ["K.a", "K.b"]}));
    fill(&mut servers, 200_000, "", subject);
    work(&mut servers, "A", 400);
    expect(&mut servers, &json!({"K.a": 199, "K.c": 199_600}));
    rest(&mut servers);
    ok(servers.js("STREAM.INFO.K", ""));
    assert_eq!(servers.pages_read, 0);
    copy["max_msgs"] = json!(-1);
    servers.js_configure("UPDATE", &copy);
    expect(&mut servers, &json!({"K.c": 199_600}));
    assert_eq!(servers.stored(0, "C"), Some(200));
}

#[test]
fn replicas_of_a_bucket_evict_the_same_revisions_with_and_without_pages() {
    let residents = [None, Some(0), Some(3000)];
    let mut servers = with_stream(&residents, &json!({"max_msgs_per_subject": 2}));
    fill(&mut servers, 12_000, "", |number| format!("K.{}", number % 6000));
    rest(&mut servers);
    fill(&mut servers, 9000, "", |number| format!("K.{}", number * 1777 % 6000));
    expect(&mut servers, &(0..6000).map(|key| (format!("K.{key}"), 2)).collect());
    servers.common_state("K", REST);
}

#[test]
fn a_bucket_keeps_one_message_in_memory_for_each_key_up_to_a_limit() {
    for (resident, is_paged) in [(1000, false), (500, true)] {
        let mut servers = with_stream(&[Some(resident)], &json!({"max_msgs_per_subject": 1}));
        fill(&mut servers, 15_000, "", |number| format!("K.{number}"));
        rest(&mut servers);
        fill(&mut servers, 15, "", |number| format!("K.{}", number * 1000));
        assert_eq!(servers.pages_read > 0, is_paged);
    }
}

#[test]
fn a_record_reads_the_pages_of_its_evictions_together() {
    let mut servers = with_stream(&[Some(0)], &json!({"max_msgs_per_subject": 2048}));
    fill(&mut servers, 10 * 2048, "", |number| format!("K.{}", (number - 1) / 2048));
    rest(&mut servers);
    // No time passes, so the record takes no second step.
    fill(&mut servers, 10, "", |number| format!("K.{}", number - 1));
    assert!(servers.pages_read >= 10, "{}", servers.pages_read);
    expect(&mut servers, &(0..10).map(|key| (format!("K.{key}"), 2048)).collect());
}

#[test]
fn a_full_bucket_compares_a_value_with_the_exact_size_of_the_one_that_it_replaces() {
    for retention in ["limits", "workqueue"] {
        let more = json!({
            "retention": retention, "max_msgs_per_subject": 1, "discard": "new", "max_bytes": 112,
        });
        let mut servers = with_stream(&[Some(0)], &more);
        for (key, value) in [("K.a", "12"), ("K.b", "123456789"), ("K.c", "12")] {
            ok(servers.js_publish(key, value));
        }
        rest(&mut servers);
        for (key, value) in [("K.a", "123"), ("K.c", "21"), ("K.d", "")] {
            servers.client_queue(key, "_IN.ack", "", value);
        }
        expect(&mut servers, &json!({"K.a": 1, "K.b": 1, "K.c": 1}));
        let acks: Vec<_> = servers.received("_IN.ack").iter().map(json).collect();
        let errors: Vec<_> =
            acks.iter().filter_map(|it| it["error"]["description"].as_str()).collect();
        assert_eq!((acks.len(), errors), (3, vec!["maximum bytes exceeded"; 2]));
        assert_eq!(servers.js("STREAM.INFO.K", "")["state"]["bytes"], 112);
    }
}

#[test]
fn a_corrupt_page_makes_an_interest_stream_remove_nothing() {
    let mut servers = with_stream(&[Some(0)], &json!({"retention": "interest"}));
    servers.js_consumer("K", "A", json!({"filter_subject": "K.a"}));
    servers.js_consumer("K", "B", json!({"filter_subjects": ["K.b", "K.c"]}));
    fill(&mut servers, 6000, "", subject);
    servers.restart_without_generations();
    rest(&mut servers);
    servers.corrupts_page = true;
    ok(servers.js("CONSUMER.DELETE.K.A", ""));
    servers.wait(REST);
    assert_eq!(servers.stored(0, "K"), Some(6000));
    assert!(std::mem::take(&mut servers.complaints)[0].contains("a page of the index"));
    servers.restart_as_they_are();
    expect(&mut servers, &json!({"K.b": 6, "K.c": 5988}));
}

#[test]
fn a_put_that_waits_for_a_page_counts_once_towards_a_limit() {
    let more = json!({"max_msgs_per_subject": 1, "discard": "new", "max_msgs": 5});
    let mut servers = with_stream(&[Some(0)], &more);
    fill(&mut servers, 3, "", |number| format!("K.{number}"));
    rest(&mut servers);
    for key in ["K.1", "K.4"] {
        servers.client_send(key, "_IN.ack", "", "x");
    }
    expect(&mut servers, &json!({"K.1": 1, "K.2": 1, "K.3": 1, "K.4": 1}));
}
