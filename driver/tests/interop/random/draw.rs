//! Draws a script from a seed. Nothing is drawn whose outcome depends on a race in nats-server, or
//! is an intended difference; the comments name each such case.

use jetwake::internals::Random;
use serde_json::{Value, json};

use super::script::{Script, Step};

const HOUR: u64 = 3_600_000_000_000;
/// The `max_age` at which a stream's messages expire while the script waits.
pub(super) const SHORT_AGE: u64 = 100_000_000;
/// The TTL of a message that expires while the script waits.
pub(super) const SHORT_TTL: &str = "1s";
const TOKENS: [&str; 3] = ["x", "y", "z"];

struct Stream {
    name: &'static str,
    config: Value,
    /// Whether only acknowledgements remove its messages.
    append_only: bool,
    /// Each consumer as a step's target, with its configuration.
    consumers: Vec<(String, Value)>,
}

struct Draw {
    random: Random,
    script: Script,
    streams: Vec<Stream>,
    restarts: bool,
    /// Whether the script has mirrors or sources.
    copies: bool,
    /// Changes when the duplicate window was short, after which earlier ids may or may not be known.
    id_generation: usize,
}

pub(super) fn script(seed: u64) -> Script {
    let mut random = Random::new(seed);
    let (restarts, copies) = (random.below(3) > 0, random.below(5) < 2);
    let (script, streams) = Default::default();
    let mut draw = Draw { random, script, streams, restarts, copies, id_generation: 0 };
    draw.origin("@A");
    if copies {
        draw.origin("@B");
    }
    for phase in 0..3 {
        if phase > 0 && restarts {
            draw.push("restart", "", json!({}));
        }
        for _ in 0..6 + draw.random.below(12) {
            draw.step();
        }
    }
    if draw.one_in(3) {
        draw.durable_sourcing();
    }
    if draw.one_in(3) {
        draw.administration();
    } else if draw.one_in(2) {
        draw.elections();
    }
    draw.script
}

fn is_filtered(consumer: &Value) -> bool {
    !consumer["filter_subject"].is_null() || !consumer["filter_subjects"].is_null()
}

impl Draw {
    fn one_in(&mut self, count: usize) -> bool {
        self.random.below(count) == 0
    }

    fn pick<T: Clone>(&mut self, items: &[T]) -> T {
        items[self.random.below(items.len())].clone()
    }

    fn up_to(&mut self, most: usize) -> usize {
        1 + self.random.below(most)
    }

    fn filter(&mut self) -> String {
        format!("*.{}", self.pick(&TOKENS))
    }

    /// Sets an option to one of the values, in one of so many cases.
    fn maybe<T: Clone + Into<Value>>(&mut self, count: usize, option: &mut Value, values: &[T]) {
        if self.one_in(count) {
            *option = self.pick(values).into();
        }
    }

    fn push(&mut self, verb: &str, target: &str, mut options: Value) {
        options.as_object_mut().expect("an object").retain(|_, value| !value.is_null());
        self.script.0.push(Step { verb: verb.into(), target: target.into(), options });
    }

    /// Creates a stream, with further options that any stream can have.
    fn create(&mut self, name: &'static str, mut config: Value) {
        let append_only = self.one_in(4);
        if !append_only {
            self.maybe(4, &mut config["max_msgs"], &[1, 3, 6]);
            self.maybe(6, &mut config["max_bytes"], &[300, 600]);
            self.maybe(3, &mut config["max_msgs_per_subject"], &[1, 2]);
            self.maybe(2, &mut config["allow_rollup_hdrs"], &[true]);
            self.maybe(2, &mut config["allow_msg_ttl"], &[true]);
            self.maybe(10, &mut config["deny_delete"], &[true]);
        }
        // A standalone server forgets a stream in memory when it restarts. In jetwake, a copy from
        // such a stream has a longer `Nats-Stream-Source`.
        if !self.restarts && (!self.copies || name == "@D") {
            self.maybe(2, &mut config["storage"], &["memory"]);
        }
        // A link repeats a refused message at times of its own.
        if config["mirror"].is_null() && config["sources"].is_null() {
            self.maybe(3, &mut config["discard"], &["new"]);
            self.maybe(8, &mut config["max_msg_size"], &[100]);
            if config["discard"] == "new" && !config["max_msgs_per_subject"].is_null() {
                self.maybe(2, &mut config["discard_new_per_subject"], &[true]);
            }
            self.maybe(2, &mut config["allow_batched"], &[true]);
            if config["discard"].is_null() && !append_only {
                self.maybe(3, &mut config["allow_msg_schedules"], &[true]);
            }
            if config["allow_msg_ttl"] == true {
                self.maybe(3, &mut config["subject_delete_marker_ttl"], &[HOUR]);
            }
        }
        self.push("stream", name, config.clone());
        self.streams.push(Stream { name, config, append_only, consumers: Vec::new() });
    }

    fn origin(&mut self, name: &'static str) {
        let mut config = json!({"subjects": [format!("{name}.*")], "duplicate_window": HOUR});
        // nats-server copies from the other kinds through a consumer that acknowledges.
        if !self.copies && !self.one_in(3) {
            config["retention"] = self.pick(&["interest", "workqueue"]).into();
        }
        self.create(name, config);
    }

    /// Moves the last step to a random place from `first` on, and returns the place after it.
    fn scatter(&mut self, first: usize) -> usize {
        let step = self.script.0.pop().expect("a step");
        let at = first + self.random.below((self.script.0.len() + 1 - first).div_ceil(2));
        self.script.0.insert(at, step);
        at + 1
    }

    /// Adds `@P`, and a mirror or source `@Q` that reads it through a named consumer.
    fn durable_sourcing(&mut self) {
        let retention = self.pick(&["limits", "interest", "workqueue"]);
        self.push("stream", "@P", json!({"subjects": ["@P.*"], "retention": retention}));
        let mut next = self.scatter(0);
        self.push("feed", "@P", json!({}));
        next = self.scatter(next);
        let link = json!({"name": "@P", "consumer": {"name": "feed", "deliver_subject": "to.@P"}});
        let copy = self.pick(&[json!({"mirror": link}), json!({"sources": [link]})]);
        let before = self.random.below(3);
        for count in 0..6 {
            let to = self.pick(&TOKENS);
            if count == before {
                self.push("stream", "@Q", copy.clone());
            } else {
                self.push("publish", "@P", json!({"to": to}));
            }
            next = self.scatter(next);
        }
    }

    /// Adds changes of leader, each for the target of the step before it.
    fn elections(&mut self) {
        for step in std::mem::take(&mut self.script.0) {
            let target = step.target.clone();
            self.script.0.push(step);
            if !target.is_empty() && self.one_in(4) {
                self.push("elect", &target, json!({}));
            }
        }
    }

    /// Adds requests that move streams between jetwake's nodes, and publishes that pose as copies.
    fn administration(&mut self) {
        for _ in 0..3 {
            let at = self.random.below(self.streams.len());
            let cancel = self.one_in(3);
            self.push("move", self.streams[at].name, json!({"cancel": cancel}));
            self.scatter(self.script.0.len() / 3);
        }
        self.push("publish", "@A", json!({"Nats-Stream-Source": "@B 99 > >"}));
        self.scatter(1);
    }

    fn link(&mut self, origin: &str) -> Value {
        let mut link = json!({"name": origin});
        match self.random.below(6) {
            0 | 1 => link["filter_subject"] = self.filter().into(),
            2 => {
                let transform = json!({"src": self.filter(), "dest": "{{wildcard(1)}}.z"});
                link["subject_transforms"] = json!([transform]);
            }
            _ => {}
        }
        if self.one_in(6) {
            link["opt_start_seq"] = self.up_to(2).into();
        }
        link
    }

    /// Adds a mirror or a source. Sources come one at a time, and no message has two paths into a
    /// stream, because the order of their copies would be a race.
    fn copy(&mut self) {
        match self.streams.len() {
            2 => {
                let link = self.link("@A");
                let config = match self.one_in(3) {
                    true => json!({"mirror": link}),
                    false => json!({"sources": [link], "subjects": ["@C.*"]}),
                };
                self.create("@C", config);
            }
            3 if self.streams[2].config["sources"].as_array().is_some_and(|all| all.len() == 1) => {
                // Without a start, nats-server skips what is older than the stream's last message.
                let mut link = self.link("@B");
                link["opt_start_seq"] = self.up_to(2).into();
                let sources = json!([self.streams[2].config["sources"][0], link]);
                self.streams[2].config["sources"] = sources.clone();
                self.push("update", "@C", json!({"sources": sources}));
            }
            3 => {
                let origin = self.pick(&["@A", "@C"]);
                let link = self.link(origin);
                let mut config = self.pick(&[json!({"mirror": link}), json!({"sources": [link]})]);
                // After a restart, nats-server copies again what found no interest.
                let policies = &["workqueue", "interest"][..if self.restarts { 1 } else { 2 }];
                self.maybe(2, &mut config["retention"], policies);
                self.create("@D", config);
            }
            _ => self.publish(0),
        }
    }

    fn step(&mut self) {
        if self.copies && self.one_in(7) {
            return self.copy();
        }
        let index = if self.one_in(3) { 0 } else { self.random.below(self.streams.len()) };
        let Stream { name, append_only, .. } = self.streams[index];
        match self.random.below(20) {
            0..9 if self.copies || !self.streams[index].consumers.is_empty() => self.publish(index),
            0..4 => self.publish(index),
            9 if !append_only => {
                let sequence = self.up_to(8);
                self.push("delete", name, json!({"seq": sequence}));
            }
            10 if !append_only => {
                let (mut options, filter) = (json!({}), self.filter());
                self.maybe(2, &mut options["filter"], &[filter]);
                let bound = self.pick(&["seq", "keep"]);
                self.maybe(2, &mut options[bound], &[1, 2, 3, 5]);
                self.push("purge", name, options);
            }
            11 if !append_only => self.change_limits(index),
            _ => self.consume(index),
        }
    }

    fn publish(&mut self, index: usize) {
        let index = if self.streams[index].config["subjects"].is_null() { 0 } else { index };
        if self.one_in(if self.streams[index].config["allow_batched"] == true { 3 } else { 40 }) {
            return self.fast_batch(index);
        }
        let mut options = json!({"to": self.pick(&TOKENS)});
        self.maybe(5, &mut options["size"], &[60, 150]);
        let ids = [1, 2, 3].map(|id| format!("{}-{id}", self.id_generation));
        self.maybe(4, &mut options["Nats-Msg-Id"], &ids);
        // A standalone server checks an expectation before the id, and a cluster after it.
        if options["Nats-Msg-Id"].is_null() {
            self.maybe(16, &mut options["Nats-Expected-Last-Subject-Sequence"], &["0", "1", "2"]);
        }
        let config = self.streams[index].config.clone();
        let rarity = |option: &str| if config[option] == true { 4 } else { 30 };
        self.maybe(
            rarity("allow_rollup_hdrs"),
            &mut options["Nats-Rollup"],
            &["sub", "sub", "all"],
        );
        // A standalone server checks a schedule before the id, and a cluster after it.
        // jetwake refuses one that no consumer of an interest stream would keep.
        if options["Nats-Msg-Id"].is_null()
            && self.streams[index].config["retention"] != "interest"
            && self.one_in(rarity("allow_msg_schedules"))
        {
            // None of these fires while the test runs.
            let patterns =
                ["0 0 0 29 2 *", "5/9 0 3 29 feb ?", "@every 9h", "0 0 0 30 2 *", "* * *"];
            options = json!({"to": options["to"], "Nats-Schedule": self.pick(&patterns)});
            options["Nats-Schedule-Target"] = format!("{}.t", self.streams[index].name).into();
            self.maybe(3, &mut options["Nats-Schedule-Time-Zone"], &["UTC", "Asia/Tokyo", "Mars"]);
            self.maybe(3, &mut options["Nats-Schedule-Rollup"], &["sub", "sub", "all"]);
            return self.push("publish", self.streams[index].name, options);
        }
        // A message could expire before it is copied.
        let ttls = &["1h", "never", SHORT_TTL][..if self.copies { 2 } else { 3 }];
        self.maybe(rarity("allow_msg_ttl"), &mut options["Nats-TTL"], ttls);
        self.push("publish", self.streams[index].name, options);
    }

    fn fast_batch(&mut self, index: usize) {
        let (count, mut number, mut messages) = (self.up_to(5), 0, Vec::new());
        for position in 1..=count {
            number += 1 + usize::from(position > 1 && self.one_in(8));
            let operation = match position {
                1 if count == 1 => 2,
                1 => 0,
                _ if position == count => self.pick(&[2, 3]),
                _ => 1,
            };
            let field = match self.random.below(12) {
                0 | 1 => format!("/Nats-Msg-Id:{1}-{0}", self.up_to(3), self.id_generation),
                2 => "/Nats-Expected-Stream:other".into(),
                _ => String::new(),
            };
            messages.push(format!("{}/{number}.{operation}{field}", self.pick(&TOKENS)));
        }
        // A limit could remove a message of the batch before a mirror or source has copied it.
        let limits = ["max_msgs", "max_bytes", "max_msgs_per_subject"];
        let mut own = self.script.0.iter().filter(|it| it.target == self.streams[index].name);
        let is_limited = own.any(|step| limits.iter().any(|it| step.options[it].is_u64()));
        if is_limited && self.streams.len() > 2 && count > 1 {
            messages = vec![messages[0].replace("/1.0", "/1.2")];
        }
        let options = json!({"gap": self.pick(&["ok", "fail"]), "messages": messages.join(" ")});
        self.push("batch", self.streams[index].name, options);
    }

    fn change_limits(&mut self, index: usize) {
        let name = self.streams[index].name;
        // Delete markers would expire too, at times of their own.
        let config = &self.streams[index].config;
        // nats-server obeys a copied `Nats-TTL: never` even in a stream that allows no TTLs.
        let is_copy = !config["mirror"].is_null() || !config["sources"].is_null();
        let may_age = config["subject_delete_marker_ttl"].is_null()
            && (!is_copy || config["allow_msg_ttl"] == true);
        if self.one_in(3) && may_age {
            let window = self.streams[index].config["duplicate_window"].as_u64().unwrap_or(0);
            self.push("update", name, json!({"max_age": SHORT_AGE, "duplicate_window": SHORT_AGE}));
            self.push("update", name, json!({"max_age": 0, "duplicate_window": window}));
            self.id_generation += 1;
            return;
        }
        let (limit, values) = self.pick(&[
            ("max_msgs", [-1, 2, 5]),
            ("max_bytes", [-1, 300, 600]),
            ("max_msgs_per_subject", [-1, 1, 3]),
        ]);
        let value = self.pick(&values);
        self.push("update", name, json!({limit: value}));
    }

    fn consume(&mut self, index: usize) {
        let consumers = self.streams[index].consumers.clone();
        if consumers.is_empty() || (consumers.len() < 3 && self.one_in(6)) {
            return self.add_consumer(index);
        }
        let (target, config) = self.pick(&consumers);
        let (verb, options) = match self.random.below(16) {
            0 => {
                self.streams[index].consumers.retain(|(other, _)| *other != target);
                ("remove", json!({}))
            }
            1 => return self.change_filter(index, &target),
            kind if kind < 7 || config["ack_policy"] == "none" => {
                ("fetch", json!({"batch": self.up_to(4)}))
            }
            7..13 => ("ack", json!({"index": self.random.below(3)})),
            13 => ("term", json!({"index": self.random.below(3)})),
            _ => ("nak", json!({"index": self.random.below(3)})),
        };
        if !options["index"].is_null() && self.one_in(2) {
            self.push("fetch", &target, json!({"batch": 2}));
        }
        self.push(verb, &target, options);
    }

    fn change_filter(&mut self, index: usize, target: &str) {
        let filter = self.filter();
        let has_pulled =
            self.script.0.iter().any(|it| it.target == target && it.verb != "consumer");
        let Stream { config: stream, consumers, .. } = &mut self.streams[index];
        // jetwake refuses filters that overlap in a work queue, also in an update.
        let may_overlap = stream["retention"] == "workqueue" && consumers.len() > 1;
        let (_, config) = consumers.iter_mut().find(|(it, _)| it == target).expect("a consumer");
        // nats-server delivers what the previous filter skipped only if it restarts in between.
        if may_overlap || (has_pulled && is_filtered(config)) {
            return;
        }
        (config["filter_subject"], config["filter_subjects"]) = (filter.into(), Value::Null);
        let config = config.clone();
        self.push("consumer", target, config);
    }

    fn add_consumer(&mut self, index: usize) {
        let mut config = json!({"ack_policy": "explicit"});
        let work_queue = self.streams[index].config["retention"] == "workqueue";
        match self.random.below(5) {
            0 | 1 => config["filter_subject"] = self.filter().into(),
            2 => config["filter_subjects"] = json!(["*.x", "*.y"]),
            _ => {}
        }

        if !work_queue || self.one_in(10) {
            // Under `all`, nats-server takes the removal of a pending message for an ack.
            let policies = &["none", "all"][..if self.streams[index].append_only { 2 } else { 1 }];
            self.maybe(3, &mut config["ack_policy"], policies);
            let Stream { append_only, config: stream, .. } = &self.streams[index];
            let limits = stream["retention"].is_null();
            let mut starts = vec!["new"];
            // Without a filter, nats-server starts at the last sequence even if that is removed.
            if is_filtered(&config) || (*append_only && limits) {
                starts.push("last");
            }
            // nats-server forgets these at a restart, and removes what they skip from an interest
            // stream only when a timer fires.
            if limits && !self.restarts {
                starts.push("by_start_sequence");
                // A pull from nats-server ends at an initial message that was removed.
                starts.extend(append_only.then_some("last_per_subject"));
            }
            self.maybe(3, &mut config["deliver_policy"], &starts);
            if config["deliver_policy"] == "by_start_sequence" {
                config["opt_start_seq"] = self.up_to(6).into();
            }
        }
        if config["ack_policy"] != "none" {
            self.maybe(3, &mut config["max_deliver"], &[1, 2]);
            self.maybe(4, &mut config["max_ack_pending"], &[1, 3]);
        }
        config["ack_wait"] = HOUR.into();
        let target = format!("{}.c{}", self.streams[index].name, self.script.0.len());
        self.push("consumer", &target, config.clone());
        self.streams[index].consumers.push((target, config));
    }
}
