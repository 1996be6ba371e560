//! Delivery to NATS clients, in simulated time. Each case is a script of what a client does and
//! what it then receives.

mod acks;
mod deferred;
mod failures;
mod keys;
mod letters;
mod positions;
mod pulls;
mod pushes;
mod reservations;
mod starts;
mod watches;

use jetwake::event::ClientMessage;
use jetwake::time::Duration;
use jetwake::wire::AckSubject;
use serde_json::{Value, json};

use crate::rig::Servers;
use crate::rig::nats::json;

const NEXT: &str = "$JS.API.CONSUMER.MSG.NEXT.S.C";

/// A client of the consumer `C` of the stream `S`, which stores `s.>` on three servers.
struct Client {
    servers: Servers,
    /// The deliveries so far.
    deliveries: Vec<ClientMessage>,
    /// The last `Nats-Pin-Id` and flow control subject received.
    pin: String,
    flow: String,
    config: Value,
}

fn text(bytes: &[u8]) -> &str {
    std::str::from_utf8(bytes).expect("it is text")
}

fn parse(text: &str) -> Value {
    serde_json::from_str(text).unwrap_or_else(|error| panic!("{text}: {error}"))
}

/// Whether `found` has everything that `expected` has. A null stands for an absent field.
fn contains(found: &Value, expected: &Value) -> bool {
    match expected {
        Value::Object(fields) => fields.iter().all(|(name, one)| contains(&found[name], one)),
        _ => found == expected,
    }
}

/// Runs scripts, each on new servers. See [`Client::step`] for their lines.
fn run(cases: &[(&str, &str)]) {
    for (name, script) in cases {
        println!("case: {name}");
        Client::new().script(script);
    }
}

impl Client {
    fn new() -> Self {
        Self::of(Servers::serving(3))
    }

    fn of(mut servers: Servers) -> Self {
        servers.js_create(json!({ "name": "S", "subjects": ["s.>"], "num_replicas": 3 }));
        servers.listen("in.*", "");
        servers.listen("$JS.EVENT.>", "");
        let config = json!({ "durable_name": "C", "ack_policy": "explicit" });
        Self { servers, deliveries: Vec::new(), pin: String::new(), flow: String::new(), config }
    }

    /// Runs lines of the form `action arguments => expected`. Without the arrow, the client must
    /// receive nothing.
    fn script(&mut self, script: &str) {
        for line in script.lines().map(str::trim).filter(|line| !line.is_empty()) {
            let (action, expected) = line.split_once(" => ").unwrap_or((line, ""));
            let (verb, rest) = action.split_once(' ').unwrap_or((action, ""));
            let rest = rest.replace("$PIN", &self.pin);
            match self.step(verb, &rest) {
                Some(response) => {
                    let expected = if expected.is_empty() { r#"{"error":null}"# } else { expected };
                    assert!(contains(&response, &parse(expected)), "{line}\n{response}");
                }
                None => assert_eq!(self.take().join(", "), expected, "{line}"),
            }
        }
    }

    /// Performs an action. Returns the JSON that it results in, if it is a request.
    fn step(&mut self, verb: &str, rest: &str) -> Option<Value> {
        let (first, second) = rest.split_once(' ').unwrap_or((rest, ""));
        let servers = &mut self.servers;
        match verb {
            // Creates or updates the consumer, with changes to the configuration so far.
            "consumer" => {
                for (name, value) in parse(rest).as_object().expect("it is an object") {
                    self.config[name] = value.clone();
                }
                let request = json!({ "stream_name": "S", "config": self.config });
                return Some(servers.js("CONSUMER.CREATE.S.C", &request.to_string()));
            }
            "info" => return Some(servers.js("CONSUMER.INFO.S.C", "")),
            "api" => return Some(servers.js(first, second)),
            "event" => {
                let events = servers.received(&format!("$JS.EVENT.{rest}.S.C"));
                return Some(events.last().map_or(json!({ "count": 0 }), |last| {
                    let mut last = json(last);
                    last["count"] = events.len().into();
                    last
                }));
            }
            "publish" => {
                for token in rest.split(' ') {
                    assert_eq!(servers.js_publish(&format!("s.{token}"), "data")["stream"], "S");
                }
            }
            // Sends a request with the inbox `in.<first>`.
            "pull" => assert_eq!(servers.client_send(NEXT, &format!("in.{first}"), "", second), 1),
            // Responds to the last delivery of a message; `ask` does so with the inbox `in.a`.
            "ack" | "ask" => {
                let subject = self.ack_subject(first.parse().expect("it is a sequence"));
                let reply = if verb == "ask" { "in.a" } else { "" };
                assert_eq!(self.servers.client_send(&subject, reply, "", second), 1);
            }
            "send" => assert_eq!(servers.client_send(first, "in.a", "", second), 1),
            "flow" => assert_eq!(servers.client_send(&self.flow, "", "", ""), 1),
            "listen" => servers.listen(first, second),
            "unlisten" => servers.unlisten(first, second),
            "wait" => servers.wait(Duration::from_millis(first.parse().expect("milliseconds"))),
            "nothing" => {}
            other => panic!("unknown action {other}"),
        }
        None
    }

    fn ack_subject(&self, sequence: u64) -> String {
        let is_it = |message: &&ClientMessage| {
            AckSubject::parse(&message.reply).is_some_and(|ack| ack.stream.get() == sequence)
        };
        text(&self.deliveries.iter().rfind(is_it).expect("it was delivered").reply).into()
    }

    /// Describes what has arrived, inbox by inbox. A delivery is `<inbox>:<stream sequence>
    /// #<consumer sequence> +<pending>`, with `x<count>` for a redelivery. A status is its header.
    fn take(&mut self) -> Vec<String> {
        let mut all = Vec::new();
        for inbox in ["a", "b", "c"] {
            for message in self.servers.received(&format!("in.{inbox}")) {
                let mut header = text(&message.header).trim_start_matches("NATS/1.0").to_string();
                if let Some((_, pin)) = header.split_once("Nats-Pin-Id: ") {
                    self.pin = pin.trim().into();
                    header = header.replace(&self.pin, "$PIN");
                }
                if message.reply.starts_with(b"$JS.FC.S.C.") {
                    self.flow = text(&message.reply).into();
                }
                if !self.flow.is_empty() {
                    header = header.replace(&self.flow, "$FLOW");
                }
                let mut words = header.replace("Nats-", "").replace("\r\n", " ");
                if let Some(ack) = AckSubject::parse(&message.reply) {
                    let AckSubject { stream, consumer, pending, deliveries, .. } = ack;
                    let again = if deliveries > 1 { format!(" x{deliveries}") } else { "".into() };
                    words = format!("{stream} #{consumer} +{pending}{again}{words}");
                    self.deliveries.push(message);
                } else if words.is_empty() {
                    words = "confirmed".into();
                }
                all.push(format!("{inbox}:{}", words.trim()));
            }
        }
        all
    }

    /// The server that leads the consumer.
    fn leader(&self) -> usize {
        self.servers.consumer_leader("S", "C").expect("the consumer has a leader")
    }
}
