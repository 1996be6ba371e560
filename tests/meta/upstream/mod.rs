//! Situations of nats-server's own tests, played by the meta group and the consumers of real nodes:
//! each test has the name of nats-server's in snake case, and says what is different here.
//! `docs/parity.md` lists them.

mod assignments;
mod consumer_states;
mod consumers;
mod recoveries;
mod refusals;
mod replicas;
mod streams;
mod updates;

use jetwake::event::Request;
use jetwake::ids::Sequence;
use jetwake::time::Duration;
use serde_json::Value;

use crate::rig::{Servers, ok};

/// Creates a stream of three replicas with its name as its subject, and more fields of its configuration.
fn create(servers: &mut Servers, name: &str, more: &str) -> Value {
    let config = format!(r#"{{"name":"{name}","num_replicas":3{more}}}"#);
    ok(servers.api(&format!("STREAM.CREATE.{name}"), &config))
}

/// Checks that a request is refused with this code and text.
#[track_caller]
fn refuse(servers: &mut Servers, subject: &str, payload: &str, (code, why): (u64, &str)) {
    let response = servers.api(subject, payload);
    let error = &response["error"];
    assert_eq!(
        (error["err_code"].as_u64(), error["description"].as_str()),
        (Some(code), Some(why))
    );
}

/// Publishes so many messages to the stream `TEST`.
fn send(servers: &mut Servers, count: u64) {
    (0..count).for_each(|_| _ = ok(servers.publish("TEST", "foo", "HELLO JSC")));
}

fn delete(servers: &mut Servers, sequence: u64) {
    let response = servers
        .ask_stream("TEST", Request::Delete { sequence: Sequence::new(sequence), no_erase: false });
    assert_eq!(response["success"], true, "{response}");
}

/// Lets time pass until every replica has the same messages, and says what they have.
fn same_everywhere(servers: &mut Servers, messages: usize) -> Value {
    servers.wait_for("the same everywhere", |servers| {
        (0..servers.count()).all(|at| servers.stored(at, "TEST") == Some(messages))
    });
    let state = servers.common_state("TEST", Duration::from_secs(5));
    assert!(servers.all_healthy());
    state
}
