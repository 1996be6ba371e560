//! Steps that many tests share. Each one fails the test if its request is refused.

use jetwake::event::{ConsumerAction, Request};
use jetwake::ids::Sequence;
use jetwake::time::Duration;
use serde_json::{Value, json};

use super::{META, Servers};

/// Returns a response, which must not be an error.
#[track_caller]
pub(crate) fn ok(response: Value) -> Value {
    assert!(response["error"].is_null(), "{response}");
    response
}

/// The error code of a response.
pub(crate) fn code(response: &Value) -> Option<u64> {
    response["error"]["err_code"].as_u64()
}

/// The configuration of a stream that captures the subjects below its name. `more` has further
/// fields, each after a comma.
pub(crate) fn stream_config(name: &str, replicas: usize, more: &str) -> String {
    format!(r#"{{"name":"{name}","subjects":["{name}.>"],"num_replicas":{replicas}{more}}}"#)
}

/// A request for a durable consumer with explicit acks. `more` is as for [`stream_config`].
pub(crate) fn consumer_request(stream: &str, name: &str, more: &str) -> String {
    let config = format!(r#"{{"durable_name":"{name}","ack_policy":"explicit"{more}}}"#);
    format!(r#"{{"stream_name":"{stream}","config":{config}}}"#)
}

impl Servers {
    /// Creates a stream that does not exist yet.
    #[track_caller]
    pub(crate) fn create_stream(&mut self, name: &str, config: &str) -> Value {
        let response = ok(self.api(&format!("STREAM.CREATE.{name}"), config));
        assert_eq!(response["did_create"], true, "{response}");
        response
    }

    /// Creates or updates the consumer of a [`consumer_request`].
    #[track_caller]
    pub(crate) fn create_consumer(&mut self, stream: &str, name: &str, more: &str) -> Value {
        let subject = format!("CONSUMER.CREATE.{stream}.{name}");
        ok(self.api(&subject, &consumer_request(stream, name, more)))
    }

    /// Creates the consumer `d`, or changes its number of replicas.
    #[track_caller]
    pub(crate) fn scale_consumer(&mut self, stream: &str, replicas: usize) {
        let response = self.create_consumer(stream, "d", &format!(r#","num_replicas":{replicas}"#));
        assert_eq!(response["config"]["num_replicas"], replicas, "{response}");
    }

    /// Creates or updates a stream as a NATS client.
    #[track_caller]
    pub(crate) fn js_configure(&mut self, action: &str, config: &Value) -> Value {
        let name = config["name"].as_str().expect("a name");
        ok(self.js(&format!("STREAM.{action}.{name}"), &config.to_string()))
    }

    #[track_caller]
    pub(crate) fn js_create(&mut self, config: Value) -> Value {
        self.js_configure("CREATE", &config)
    }

    /// Creates or updates a durable consumer as a NATS client. Its acks are explicit, unless
    /// `config` says otherwise.
    #[track_caller]
    pub(crate) fn js_consumer(&mut self, stream: &str, name: &str, mut config: Value) -> Value {
        config["durable_name"] = name.into();
        config.as_object_mut().expect("an object").entry("ack_policy").or_insert("explicit".into());
        let request = json!({"stream_name": stream, "config": config}).to_string();
        ok(self.js(&format!("CONSUMER.CREATE.{stream}.{name}"), &request))
    }

    /// Publishes messages to the subject `<stream>.a`.
    pub(crate) fn fill(&mut self, stream: &str, count: usize) {
        (0..count).for_each(|_| _ = ok(self.publish(stream, &format!("{stream}.a"), "x")));
    }

    /// Makes the consumer `d` deliver a message.
    #[track_caller]
    pub(crate) fn deliver(&mut self, stream: &str, sequence: u64) -> Value {
        let action = ConsumerAction::Deliver { sequence: Sequence::new(sequence) };
        let response = ok(self.step(stream, "d", action));
        assert_eq!(response["stream_seq"], sequence, "{response}");
        response
    }

    /// Compacts the log of a stream's leader, so that a replica that lags needs a catchup.
    #[track_caller]
    pub(crate) fn compact(&mut self, stream: &str) {
        let response = self.ask_stream(stream, Request::Snapshot);
        assert!(response["compacted"].as_u64().is_some_and(|index| index > 0), "{response}");
    }

    /// Makes these servers take a snapshot of the meta group.
    pub(crate) fn snapshot_meta(&mut self, servers: impl IntoIterator<Item = usize>) {
        servers.into_iter().for_each(|at| _ = self.ask(at, META, Request::Snapshot));
    }

    /// Transfers the leadership of the meta group, unless that server has it.
    pub(crate) fn transfer_meta(&mut self, to: usize) {
        if self.meta_leader() != to {
            self.ask(self.meta_leader(), META, Request::StepDown { to: Some(self.peer(to)) });
            self.wait_for("the transfer", |servers| servers.leader() == Some(to));
        }
    }

    /// All servers but one.
    pub(crate) fn others(&self, but: usize) -> Vec<usize> {
        (0..self.count()).filter(|at| *at != but).collect()
    }

    /// The first server that does not lead the meta group.
    pub(crate) fn meta_follower(&self) -> usize {
        self.others(self.meta_leader())[0]
    }

    /// The first server that leads neither the meta group nor a stream.
    pub(crate) fn follower(&self, stream: &str) -> usize {
        let leaders = [self.leader(), self.stream_leader(stream)];
        (0..self.count()).find(|at| !leaders.contains(&Some(*at))).expect("a third server")
    }

    /// The servers on which a stream runs.
    pub(crate) fn hosts(&self, stream: &str) -> Vec<usize> {
        (0..self.count()).filter(|at| self.group(*at, stream).is_some()).collect()
    }

    /// The servers on which a consumer runs.
    pub(crate) fn consumer_hosts(&self, stream: &str, name: &str) -> Vec<usize> {
        (0..self.count()).filter(|at| self.consumer_runs(*at, stream, name)).collect()
    }

    /// The servers whose disk has a group with this prefix: `S-` for streams, `C-` for consumers.
    pub(crate) fn copies(&self, prefix: &str) -> Vec<usize> {
        let has = |at: &usize| self.on_disk(*at).iter().any(|name| name.starts_with(prefix));
        (0..self.count()).filter(has).collect()
    }

    /// Whether a stream has so many replicas and members, each with so many messages.
    pub(crate) fn is_replicated(&self, stream: &str, replicas: usize, messages: usize) -> bool {
        let hosts = self.hosts(stream);
        hosts.len() == replicas
            && self.members_of_stream(stream) == Some(replicas)
            && hosts.iter().all(|at| self.stored(*at, stream) == Some(messages))
    }

    /// Lets time pass, checks that all replicas of a stream have one state, and returns it.
    #[track_caller]
    pub(crate) fn common_state(&mut self, stream: &str, after: Duration) -> Value {
        self.wait(after);
        let hosts = self.hosts(stream).into_iter();
        let mut states: Vec<_> =
            hosts.map(|at| self.stream_info(at, stream)["state"].take()).collect();
        assert!(states.iter().all(|state| *state == states[0]), "{states:?}");
        states.remove(0)
    }

    pub(crate) fn all_healthy(&self) -> bool {
        (0..self.count()).all(|at| self.healthy(at))
    }
}
