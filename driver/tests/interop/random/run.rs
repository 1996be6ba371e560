//! Runs one script on both systems in lockstep. A step starts only when both are at rest and agree,
//! so no step races with the copies, expiries and removals that an earlier one caused.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use async_nats::{Client, HeaderMap, Request};
use futures_util::StreamExt;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, timeout};

use super::ids::Ids;
use super::leaders::{elect, move_stream};
use super::script::{Script, Step};
use super::view::{View, api, number, request};
use crate::bed::PATIENCE;

const RELEASING: &str = "a removed message is pending";

/// The first step of a script with different outcomes.
pub(super) struct Difference {
    pub(super) step: usize,
    verb: String,
    /// JSON pointers, each with its value on JetStream and on jetwake.
    fields: Vec<(String, [Value; 2])>,
}

impl Difference {
    /// The verb and the first field, without names and sequences.
    pub(super) fn kind(&self) -> String {
        let words = self.fields[0].0.split('/');
        let words = words.filter(|word| !word.contains(|letter: char| letter.is_ascii_digit()));
        self.verb.clone() + &words.collect::<Vec<_>>().join(" ")
    }

    /// The script up to this step, with the difference as comments.
    pub(super) fn describe(&self, script: &Script) -> String {
        let steps = script.0.iter().take(self.step + 1).map(|step| format!("{step}\n"));
        let fields = self.fields.iter();
        let fields = fields
            .map(|(path, [real, ours])| format!("# {path}: JetStream {real}, jetwake {ours}\n"));
        steps.chain(fields).collect()
    }
}

/// Collects the places at which two values differ.
fn compare(path: &str, [real, ours]: [&Value; 2], found: &mut Vec<(String, [Value; 2])>) {
    match (real, ours) {
        _ if real == ours => {}
        (Value::Object(left), Value::Object(right)) => {
            for key in left.keys().chain(right.keys().filter(|key| !left.contains_key(*key))) {
                compare(&format!("{path}/{key}"), [&real[key], &ours[key]], found);
            }
        }
        _ => found.push((path.into(), [real.clone(), ours.clone()])),
    }
}

/// Sends a fast batch, and returns its gaps, its errors and its end. The times of the flow control
/// responses, and the refusals of messages after the end, depend on when the stream has stored.
async fn fast_batch(
    client: &Client,
    stream: &str,
    options: &Value,
    index: usize,
) -> Result<Value, Value> {
    let (inbox, gap) = (client.new_inbox(), options["gap"].as_str().unwrap_or("fail"));
    let mut responses = client.subscribe(format!("{inbox}.>")).await.expect("a subscription");
    for message in options["messages"].as_str().unwrap_or("x/1.2").split(' ') {
        let mut parts = message.split('/');
        let [token, position] = [(); 2].map(|()| parts.next().expect("a subject and a position"));
        let (subject, payload) = (format!("{stream}.{token}"), index.to_string().into());
        let reply = format!("{inbox}.b{index}.2.{gap}.{position}.$FI");
        let mut headers = HeaderMap::new();
        for (name, value) in parts.filter_map(|field| field.split_once(':')) {
            headers.insert(name, value);
        }
        let sent = client.publish_with_reply_and_headers(subject, reply, headers, payload);
        sent.await.expect("a connection");
    }
    let mut seen = Vec::new();
    loop {
        let response = timeout(PATIENCE, responses.next()).await.ok().flatten();
        let response = response.ok_or(json!({"err_code": "the batch does not end"}))?;
        if let Some(status) = response.status {
            return Err(json!({"err_code": status.as_u16()}));
        }
        let mut response: Value = serde_json::from_slice(&response.payload).expect("JSON");
        response["error"] = response["error"]["err_code"].clone();
        let kind = response["type"].clone();
        seen.extend((kind != "ack").then_some(response));
        if kind.is_null() {
            return Ok(seen.into());
        }
    }
}

/// One system, as the script's client knows it.
#[derive(Default)]
struct Side {
    is_real: bool,
    /// Whether its streams have three replicas.
    is_replicated: bool,
    /// The configurations as the client sent them.
    configs: BTreeMap<String, Value>,
    /// A stream's name sorts after those of its origins.
    views: BTreeMap<String, View>,
    /// The ack subjects of each consumer's unacknowledged messages, by stream sequence.
    unacked: BTreeMap<String, BTreeMap<u64, String>>,
    /// The messages that have had their last delivery without an ack, by the consumer's name.
    dead_letters: BTreeMap<String, BTreeSet<u64>>,
    /// The streams that have a consumer for a mirror or source. Its deliveries are not compared.
    fed: BTreeSet<String>,
    /// The last sequence of each stream when it was last at rest.
    rested: BTreeMap<String, u64>,
    /// The same of the origin, for each pair of a stream and an origin.
    copied: BTreeMap<(String, String), u64>,
}

impl Side {
    /// Performs a step, and returns what must be the same in the response.
    async fn perform(
        &mut self,
        client: &Client,
        step: &Step,
        index: usize,
    ) -> Result<Value, Value> {
        let Step { verb, target, options } = step;
        let (stream, consumer) = target.split_once('.').unwrap_or((target, ""));
        if verb == "restart" {
            self.views.values_mut().for_each(|view| view.messages.clear());
            return Ok(Value::Null);
        }
        // Shrinking may have removed the step that creates the target.
        let exists = |view: &View| consumer.is_empty() || view.consumers.contains_key(consumer);
        let view = self.views.get(stream).filter(|view| verb == "consumer" || exists(view));
        if view.is_none() && verb != "stream" {
            return Ok(Value::Null);
        }
        match verb.as_str() {
            "stream" | "update" => {
                let mut config =
                    self.configs.get(stream).cloned().unwrap_or(json!({"name": stream}));
                for (name, value) in options.as_object().into_iter().flatten() {
                    config[name] = value.clone();
                }
                if self.is_replicated {
                    config["num_replicas"] = 3.into();
                }
                let action = if verb == "stream" { "CREATE" } else { "UPDATE" };
                let mut info = api(client, &format!("STREAM.{action}.{stream}"), &config).await?;
                self.configs.insert(stream.into(), config);
                self.views.entry(stream.into()).or_default();
                if self.is_replicated && info["config"]["num_replicas"] == 3 {
                    info["config"]["num_replicas"] = 1.into();
                }
                info["config"]["metadata"].take();
                Ok(info["config"].take())
            }
            "publish" => {
                let mut headers = HeaderMap::new();
                for (name, value) in options.as_object().into_iter().flatten() {
                    if let Some(value) = value.as_str().filter(|_| name.starts_with("Nats-")) {
                        headers.insert(name.as_str(), value);
                    }
                }
                let payload = format!("{index:.<0$}", number(&options["size"]) as usize);
                let mut message = Request::new().payload(payload.into());
                if !headers.is_empty() {
                    message = message.headers(headers);
                }
                let subject = format!("{stream}.{}", options["to"].as_str().unwrap_or("x"));
                let ack = request(client, subject, message).await;
                ack.get("error").cloned().map_or(Ok(ack), Err)
            }
            "move" | "elect" if self.is_real => Ok(true.into()),
            "elect" => {
                self.views
                    .entry(stream.into())
                    .or_default()
                    .messages
                    .retain(|_, _| !consumer.is_empty());
                elect(client, target).await.map(|()| true.into())
            }
            "move" => {
                move_stream(client, stream, &self.views[stream], options["cancel"] == true).await?;
                self.views.entry(stream.into()).or_default().messages.clear();
                Ok(true.into())
            }
            "feed" => {
                let config = json!({"durable_name": "feed", "ack_policy": "flow_control", "deliver_subject": format!("to.{stream}")});
                let body = json!({"stream_name": stream, "config": config});
                let mut info =
                    api(client, &format!("CONSUMER.CREATE.{stream}.feed"), &body).await?;
                info["config"]["metadata"].take();
                self.fed.insert(stream.into());
                Ok(info["config"].take())
            }
            "batch" => fast_batch(client, stream, options, index).await,
            "delete" => api(client, &format!("STREAM.MSG.DELETE.{stream}"), options).await,
            "purge" => api(client, &format!("STREAM.PURGE.{stream}"), options).await,
            "consumer" => {
                let mut body = json!({"stream_name": stream, "config": options});
                body["config"]["durable_name"] = consumer.into();
                // After a restart, nats-server responds to an update with the previous configuration.
                api(client, &format!("CONSUMER.CREATE.{target}"), &body).await?;
                let view = self.views.entry(stream.into()).or_default();
                view.consumers.entry(consumer.into()).or_default();
                Ok(true.into())
            }
            "remove" => {
                self.views.entry(stream.into()).or_default().consumers.remove(consumer);
                api(client, &format!("CONSUMER.DELETE.{target}"), &json!({})).await
            }
            "fetch" => {
                // A pull beyond `max_ack_pending` would wait.
                let info = &self.views[stream].consumers[consumer];
                let limit = info["config"]["max_ack_pending"].as_u64().unwrap_or(u64::MAX);
                let room = limit.saturating_sub(number(&info["num_ack_pending"]));
                self.fetch(client, target, number(&options["batch"]).max(1).min(room)).await
            }
            "ack" | "term" | "nak" => {
                let config = &self.views[stream].consumers[consumer]["config"];
                let unacked = self.unacked.entry(target.clone()).or_default();
                let index = number(&options["index"]) as usize % unacked.len().max(1);
                let Some((&sequence, subject)) = unacked.iter().nth(index) else {
                    return Ok(Value::Null);
                };
                let body =
                    if verb == "nak" { "-NAK".into() } else { format!("+{}", verb.to_uppercase()) };
                let confirmation =
                    request(client, subject.clone(), Request::new().payload(body.into()));
                if let Some(error) = confirmation.await.get("error") {
                    return Err(error.clone());
                }
                unacked.remove(&sequence);
                if verb != "nak" && config["ack_policy"] == "all" {
                    unacked.retain(|other, _| *other > sequence);
                    self.dead_letters
                        .entry(consumer.into())
                        .or_default()
                        .retain(|it| *it > sequence);
                }
                if verb != "nak" {
                    return Ok(sequence.into());
                }
                // nats-server handles a nak at the next pull, and forgets it at a restart.
                let delivered = self.fetch(client, target, 1).await;
                if !self.unacked[target].contains_key(&sequence) {
                    self.dead_letters.entry(consumer.into()).or_default().insert(sequence);
                }
                delivered
            }
            _ => panic!("{step}: unknown verb"),
        }
    }

    /// Pulls the messages that are available, and returns their subjects, payloads and sequences.
    async fn fetch(&mut self, client: &Client, target: &str, batch: u64) -> Result<Value, Value> {
        if batch == 0 {
            return Ok(Value::Null);
        }
        let (stream, consumer) = target.split_once('.').expect("a consumer");
        let needs_acks = self.views[stream].consumers[consumer]["config"]["ack_policy"] != "none";
        let inbox = client.new_inbox();
        let mut messages = client.subscribe(inbox.clone()).await.expect("a subscription");
        let subject = format!("$JS.API.CONSUMER.MSG.NEXT.{target}");
        let pull = json!({"batch": batch, "no_wait": true}).to_string();
        client.publish_with_reply(subject, inbox, pull.into()).await.expect("a connection");
        let mut delivered = Vec::new();
        for _ in 0..batch {
            let message = timeout(PATIENCE, messages.next()).await.ok().flatten();
            let message = message.ok_or(json!({"err_code": "the pull does not end"}))?;
            let Some(ack) = message.reply else { break };
            let tokens: Vec<_> = ack.split('.').collect();
            let [.., count, sequence, delivery, _, _] = tokens[..] else {
                panic!("{ack} is not an ack subject");
            };
            let payload = String::from_utf8_lossy(&message.payload);
            delivered.push(format!(
                "{} {} at {sequence}: delivery {delivery}, count {count}",
                message.subject,
                payload.trim_end_matches('.'),
            ));
            if needs_acks {
                let unacked = self.unacked.entry(target.into()).or_default();
                unacked.insert(sequence.parse().expect("a sequence"), ack.to_string());
            }
        }
        Ok(delivered.into())
    }

    /// Reads what a step on a target can change, or all streams if the target is empty. A stream
    /// that is not at rest has the reason under `busy`.
    async fn observe(&mut self, client: &Client, target: &str) -> Value {
        let (changed, consumer) = target.split_once('.').unzip();
        let changed = changed.unwrap_or(target);
        let mut seen = json!({});
        for name in self.views.keys().cloned().collect::<Vec<_>>() {
            let view = self.views.get_mut(&name).expect("a key of the map");
            let follows =
                |link: &Value| link["name"].as_str().is_some_and(|it| seen.get(it).is_some());
            if changed.is_empty()
                || name == changed
                || self.fed.contains(&name)
                    && view.state["messages"] != 0
                    && view.config["retention"] != "limits"
                || (consumer.is_none() && view.links().any(follows))
            {
                seen[&name] = match view.refresh(client, &name, consumer).await {
                    Ok(()) => view.compared(self.is_real, &self.dead_letters),
                    Err(error) => json!({"busy": error}),
                };
                if let Some(reason) = self.unfinished(&name) {
                    seen[&name]["busy"] = reason.into();
                    if self.is_real && reason == RELEASING {
                        self.terminate_removed(client, &name).await;
                    }
                }
            }
        }
        seen
    }

    /// Does for nats-server what it leaves to `ack_wait` after some purges and rollups.
    async fn terminate_removed(&self, client: &Client, name: &str) {
        let view = &self.views[name];
        let consumers = view.consumers.keys().map(|consumer| format!("{name}.{consumer}"));
        for (sequence, subject) in consumers.filter_map(|it| self.unacked.get(&it)).flatten() {
            if !view.messages.contains_key(sequence) {
                client.publish(subject.clone(), "+TERM".into()).await.expect("a connection");
            }
        }
    }

    /// Whether a consumer of an interest stream has yet to acknowledge a message.
    fn is_needed(&self, name: &str, sequence: u64) -> bool {
        let view = &self.views[name];
        view.consumers.iter().any(|(consumer, info)| {
            let target = format!("{name}.{consumer}");
            view.after(info, "delivered").contains(&sequence)
                || self.unacked.get(&target).is_some_and(|all| all.contains_key(&sequence))
                || self.dead_letters.get(consumer).is_some_and(|all| all.contains(&sequence))
        })
    }

    /// What a stream has yet to do without a request.
    fn unfinished(&self, name: &str) -> Option<&'static str> {
        let view = &self.views[name];
        let mut last = self.rested.get(name).copied().unwrap_or_default();
        for link in view.links() {
            let origin = link["name"].as_str().unwrap_or_default();
            let after = self.copied.get(&(name.into(), origin.into())).copied().unwrap_or_default();
            let due = self.views.get(origin).map_or(Vec::new(), |it| it.copied_by(link, after));
            last = match view.config["mirror"].is_null() {
                true => last + due.len() as u64,
                false => due.last().copied().unwrap_or_default(),
            };
        }
        let releasing = view.consumers.iter().any(|(consumer, info)| {
            let unacked = self.unacked.get(&format!("{name}.{consumer}")).into_iter().flatten();
            let stored = unacked.filter(|(sequence, _)| view.messages.contains_key(sequence));
            number(&info["num_ack_pending"]) > stored.count() as u64
        });
        let is_read = self.views.values().flat_map(View::links).any(|link| link["name"] == name);
        let is_fed = self.fed.contains(name);
        let unacknowledged =
            is_fed && is_read && view.config["retention"] != "limits" && !view.messages.is_empty();
        let unwanted = view.config["retention"] == "interest"
            && !is_fed
            && view.messages.keys().any(|sequence| !self.is_needed(name, *sequence));
        let reasons = [
            (view.last() < last, "a message is not copied"),
            (view.is_expiring(), "a message has not expired"),
            (releasing, RELEASING),
            (unacknowledged, "a copied message is not acknowledged"),
            (unwanted, "a message without interest is stored"),
        ];
        reasons.into_iter().find_map(|(holds, reason)| holds.then_some(reason))
    }

    fn note_rest(&mut self) {
        for (name, view) in &self.views {
            self.rested.insert(name.clone(), view.last());
            for origin in view.links().filter_map(|link| link["name"].as_str()) {
                let last = self.views.get(origin).map_or(0, View::last);
                self.copied.insert((name.clone(), origin.into()), last);
            }
        }
    }
}

pub(super) struct Run {
    /// The steps, with a prefix in the place of each `@`.
    steps: Vec<Step>,
    next: usize,
    /// How long a step may take to come to rest.
    patience: Duration,
    /// JetStream, and then jetwake.
    sides: [Side; 2],
    ids: Ids,
    pub(super) difference: Option<Difference>,
}

impl Run {
    pub(super) fn new(id: usize, script: &Script, patience: Duration) -> Self {
        // Names count towards byte limits, so all have the same length.
        let named = |step: &Step| Step::parse(&step.to_string().replace('@', &format!("S{id:02}")));
        let steps = script.0.iter().map(named).collect();
        let sides = [true, false].map(|is_real| Side {
            is_real,
            is_replicated: !is_real && script.nodes() == 3,
            ..Side::default()
        });
        Self { steps, next: 0, patience, sides, ids: Ids::default(), difference: None }
    }

    /// Makes the second system a nats-server too.
    pub(super) const fn before_swap(mut self) -> Self {
        self.sides[1].is_real = true;
        self
    }

    /// Makes it a jetwake with the first one's messages, whose times are part of the ack subjects.
    pub(super) fn swap(&mut self) {
        let [real, ours] = &mut self.sides;
        (ours.is_real, ours.unacked) = (false, real.unacked.clone());
    }

    pub(super) fn has_ended(&self) -> bool {
        self.difference.is_some() || self.next == self.steps.len()
    }

    /// Runs steps until the next one is a `restart`. The caller restarts both systems between calls.
    pub(super) async fn until_restart(&mut self, clients: &[Client; 2]) {
        let mut restarted = self.next > 0;
        while !self.has_ended() {
            let mut step = self.steps[self.next].clone();
            if step.verb == "restart" && !std::mem::take(&mut restarted) && self.next > 0 {
                return;
            }
            match step.verb.as_str() {
                "restart" => self.ids.restart(&self.sides[0].views),
                _ => self.ids.rename(&mut step),
            }
            let fields = self.step(clients, &step).await;
            if !fields.is_empty() {
                self.difference = Some(Difference { step: self.next, verb: step.verb, fields });
            }
            self.next += 1;
        }
    }

    /// Performs a step on both systems, and returns the differences.
    async fn step(&mut self, clients: &[Client; 2], step: &Step) -> Vec<(String, [Value; 2])> {
        let ([real, ours], mut found) = (&mut self.sides, Vec::new());
        let responses = tokio::join!(
            real.perform(&clients[0], step, self.next),
            ours.perform(&clients[1], step, self.next),
        );
        let responses = <[_; 2]>::from(responses)
            .map(|response| response.unwrap_or_else(|error| json!({"error": error["err_code"]})));
        compare("/response", responses.each_ref(), &mut found);
        let is_last = self.next + 1 == self.steps.len();
        let did_nothing = responses[0].is_null() && step.verb != "restart";
        if !found.is_empty() || (did_nothing && !is_last) {
            return found;
        }
        // The last step is followed by a look at all streams.
        let changed = if is_last { "" } else { step.target.as_str() };
        let (start, mut pause) = (Instant::now(), Duration::from_millis(30));
        loop {
            let is_late = start.elapsed() > self.patience;
            let seen = tokio::join!(
                real.observe(&clients[0], changed),
                ours.observe(&clients[1], changed)
            );
            let seen = <[_; 2]>::from(seen);
            compare("", seen.each_ref(), &mut found);
            let busy = seen[0].as_object().into_iter().flatten().find_map(|(_, it)| it.get("busy"));
            if let Some(reason) = busy.filter(|_| found.is_empty()) {
                found.push(("/busy".into(), [reason.clone(), reason.clone()]));
            }
            if found.is_empty() || is_late {
                self.sides.iter_mut().for_each(Side::note_rest);
                return found;
            }
            found.clear();
            sleep(pause).await;
            pause = (pause * 3).min(Duration::from_secs(1));
        }
    }
}
