//! The streams and consumers of a run, as the JSON that a client sends to create them.

use jetwake::internals::stream::UNCLAIMED_THROUGH;
use serde_json::{Value, json};

use crate::dice::{Dice, PerMillion};

/// The stream that clients publish to and consume, with the subjects `orders.0` to `orders.2`.
pub(crate) const ORDERS: &str = "ORDERS";
/// The stream of the key-value bucket `B`.
pub(crate) const BUCKET: &str = "KV_B";
/// A stream with one replica in memory and no consumers, with the subject `buffer`.
pub(crate) const BUFFER: &str = "BUFFER";

/// The stream of the dead letters.
pub(crate) const DEAD: &str = "DEAD";

/// A stream with schedules on `timed.schedule`, which publish to `timed.fired`.
pub(crate) const TIMED: &str = "TIMED";
/// A work queue with the subject `jobs`, and the stream that sources it through the consumer `FEED`.
pub(crate) const JOBS: &str = "JOBS";
pub(crate) const FED: &str = "FED";
pub(crate) const FEED: &str = "feed";

const MILLISECOND: u64 = 1_000_000;

/// The configurations of a run.
#[derive(Debug)]
pub(crate) struct Plan {
    pub(crate) streams: Vec<Value>,
    /// The consumers of [`ORDERS`].
    pub(crate) consumers: Vec<Value>,
    /// Whether publishes have a `Nats-Msg-Id`. Each stream gets the same ids.
    pub(crate) message_ids: bool,
    /// The share of deliveries that workers reject at once, which makes dead letters.
    pub(crate) rejections: PerMillion,
    /// Whether clients get keys from the leader, and whether with linearizable direct gets too.
    pub(crate) gets: (bool, bool),
    /// Whether clients send [updates](super::updates), and delete from a stream of any retention.
    pub(crate) updates: bool,
}

pub(super) fn one_of<T: Copy, const N: usize>(dice: &mut Dice, choices: [T; N]) -> T {
    choices[dice.place(N)]
}

impl Plan {
    pub(crate) fn draw(machines: usize, dice: &mut Dice) -> Self {
        let retention = one_of(dice, ["limits", "limits", "workqueue", "interest"]);
        let mut orders =
            json!({ "name": ORDERS, "subjects": ["orders.*"], "retention": retention });
        if retention == "limits" {
            orders["max_msgs"] = one_of(dice, [-1, -1, 20]).into();
            orders["allow_rollup_hdrs"] = dice.chance(500_000).into();
            orders["max_age"] = (one_of(dice, [0, 0, 500, 2000]) * MILLISECOND).into();
            if orders["max_age"] != 0 && orders["allow_rollup_hdrs"] == true {
                orders["subject_delete_marker_ttl"] = (1000 * MILLISECOND).into();
                orders["allow_msg_ttl"] = true.into();
            }
        }
        let bucket = json!({
            "name": BUCKET, "subjects": ["$KV.B.>"], "discard": "new", "allow_direct": true,
            "max_msgs_per_subject": one_of(dice, [1, 5]),
        });
        let mut origins = vec![json!({ "name": BUCKET })];
        if retention == "limits" || dice.chance(700_000) {
            let filter = one_of(dice, ["", "orders.1"]);
            origins.push(json!({ "name": ORDERS, "filter_subject": filter }));
        }
        let origin = &origins[dice.place(origins.len())];
        // The server copies this from an origin that exists, which would change a repeated request.
        let direct = origin["name"] == BUCKET;
        let mirror = json!({
            "name": "MIRROR", "mirror": origin, "mirror_direct": direct,
            "allow_rollup_hdrs": dice.chance(250_000),
        });
        let buffer = dice.chance(400_000).then(|| {
            origins.push(json!({ "name": BUFFER }));
            json!({
                "name": BUFFER, "subjects": ["buffer"], "storage": "memory", "num_replicas": 1,
                "retention": one_of(dice, ["limits", "workqueue", "interest"]),
            })
        });
        // The positions in the origins must outlast discarded messages, and a full stream falls behind.
        let (max_msgs, discard) = one_of(dice, [(-1, "old"), (-1, "old"), (1, "old"), (10, "new")]);
        let merged = json!({
            "name": "MERGED", "sources": origins, "max_msgs": max_msgs, "discard": discard,
            "allow_rollup_hdrs": discard == "old" && dice.chance(250_000),
        });
        let mut streams = vec![orders, bucket, mirror, merged];
        for stream in &mut streams {
            stream["num_replicas"] = one_of(dice, [1, 2, 3, 3, 4, 5]).min(machines).into();
        }
        streams.extend(buffer);
        // The filters of a work queue's consumers must not overlap.
        let filters: &[&[&str]] = match dice.below(4) {
            0 => &[&["orders.0"], &["orders.1", "orders.2"]],
            1 if retention != "workqueue" => &[&[], &["orders.1"]],
            2 => &[&["orders.0", "orders.2"]],
            _ => &[&[]],
        };
        let consumers = filters.iter().enumerate();
        let consumers = consumers.map(|(at, filters)| draw_consumer(at, filters, retention, dice));
        let consumers = consumers.collect();
        let rejections =
            if retention == "interest" { one_of(dice, [0, 500_000, 500_000]) } else { 0 };
        let message_ids = dice.chance(400_000);
        let mut plan = Self {
            streams,
            consumers,
            message_ids,
            rejections,
            gets: (false, false),
            updates: false,
        };
        // A generator of its own leaves the other runs as they would be without these features.
        plan.extend(machines, &mut Dice::new(!dice.clone().bits()));
        plan.add_newer_features(machines, &mut Dice::new(dice.clone().bits().rotate_left(32)));
        plan
    }

    /// Moves some streams and consumers to memory, in three runs of ten.
    pub(crate) fn use_memory(&mut self, dice: &mut Dice) {
        let share = if dice.chance(300_000) { 400_000 } else { 0 };
        for stream in self.streams.iter_mut().filter(|_| dice.chance(share)) {
            stream["storage"] = "memory".into();
        }
        for consumer in self.consumers.iter_mut().filter(|_| dice.chance(share)) {
            consumer["mem_storage"] = true.into();
        }
    }

    pub(crate) fn has(&self, stream: &str) -> bool {
        self.streams.iter().any(|it| it["name"] == stream)
    }

    /// Whether a publish to a stream may make room for itself.
    pub(crate) fn may_evict(&self, stream: &str) -> bool {
        stream == ORDERS && (self.updates || self.streams[0]["max_msgs"].is_u64())
    }

    /// Adds fast batches, cron schedules and durable sourcing, each to a quarter of the runs. Half of
    /// the interest streams get the mark of an import.
    fn add_newer_features(&mut self, machines: usize, dice: &mut Dice) {
        let mut streams = Vec::new();
        if dice.chance(250_000) {
            self.streams[0]["allow_batched"] = true.into();
        }
        if dice.chance(250_000) {
            streams.push(json!({
                "name": TIMED, "subjects": ["timed.*"], "allow_msg_schedules": true,
                "allow_rollup_hdrs": true, "allow_msg_ttl": true,
            }));
        }
        if dice.chance(250_000) {
            let source =
                json!({ "name": JOBS, "consumer": { "name": FEED, "deliver_subject": "to.fed" } });
            streams.push(json!({ "name": JOBS, "subjects": ["jobs"], "retention": "workqueue" }));
            streams.push(json!({ "name": FED, "sources": [source] }));
        }
        for mut stream in streams {
            stream["num_replicas"] = one_of(dice, [1, 3, 3, 3]).min(machines).into();
            self.streams.insert(4, stream);
        }
        if self.streams[0]["retention"] == "interest" && dice.chance(500_000) {
            self.streams[0]["metadata"] = json!({ UNCLAIMED_THROUGH: "20" });
        }
    }

    /// Adds order by key, dead letters and linearizable gets to half of the runs.
    fn extend(&mut self, machines: usize, dice: &mut Dice) {
        if dice.chance(500_000) {
            return;
        }
        self.gets = (true, dice.chance(600_000));
        self.streams[1]["metadata"] = json!({ "jetwake.linearizable": self.gets.1.to_string() });
        let replicas = one_of(dice, [1, 3, 3]).min(machines);
        self.streams
            .insert(4, json!({ "name": DEAD, "subjects": ["dead"], "num_replicas": replicas }));
        for config in self.consumers.iter_mut().filter(|it| it["ack_policy"] == "explicit") {
            if dice.chance(700_000) {
                let limit = one_of(dice, ["1", "1", "2"]);
                config["metadata"]["jetwake.max_ack_pending_per_key"] = limit.into();
            }
            if dice.chance(700_000) {
                config["metadata"]["jetwake.dead_letter"] = "dead".into();
            }
        }
        self.updates = dice.chance(600_000);
        let orders = &mut self.streams[0];
        if self.updates && orders["retention"] == "limits" && dice.chance(500_000) {
            for flag in ["allow_msg_schedules", "allow_msg_ttl", "allow_rollup_hdrs"] {
                orders[flag] = true.into();
            }
        }
    }
}

/// The consumer of [`JOBS`].
pub(crate) fn feed() -> Value {
    json!({ "durable_name": FEED, "ack_policy": "flow_control", "deliver_subject": "to.fed", "max_ack_pending": 8 })
}

fn draw_consumer(number: usize, filters: &[&str], retention: &str, dice: &mut Dice) -> Value {
    let name = format!("c{number}");
    let mut config = json!({
        "durable_name": name, "filter_subjects": filters,
        "deliver_policy": "all", "ack_policy": "explicit",
    });
    if retention != "workqueue" {
        config["ack_policy"] = one_of(dice, ["explicit", "explicit", "all", "none"]).into();
        config["deliver_policy"] = one_of(dice, ["all", "all", "new"]).into();
    }
    if retention == "limits" {
        config["num_replicas"] = one_of(dice, [0, 0, 0, 1]).into();
    }
    // Only its consumers' state keeps the dead letters in an interest stream.
    let usual = if retention == "interest" { 1 } else { -1 };
    config["max_deliver"] = one_of(dice, [-1, usual, usual, 1, 3]).into();
    if config["ack_policy"] != "none" {
        let wait = one_of(dice, [100, 300, 1000]) * MILLISECOND;
        config["ack_wait"] = wait.into();
        config["max_ack_pending"] = one_of(dice, [2, 5, 1000]).into();
        if config["max_deliver"] == 3 && dice.chance(500_000) {
            config["backoff"] = json!([wait, 2 * wait]);
        }
    }
    if dice.chance(400_000) {
        config["deliver_subject"] = format!("push.{name}").into();
        if dice.chance(500_000) {
            config["deliver_group"] = "workers".into();
        } else {
            config["idle_heartbeat"] = (500 * MILLISECOND).into();
        }
    }
    config
}

impl Plan {
    /// Whether a stream remembers the ids of its publishes for longer than a client repeats them.
    pub(crate) fn detects_duplicates(&self, stream: &str) -> bool {
        let config = self.streams.iter().find(|config| config["name"] == stream);
        let has_short_window = |config: &Value| {
            ["max_age", "duplicate_window"].iter().any(|key| config[key].as_i64() > Some(0))
        };
        self.message_ids
            && !self.updates
            && stream != BUFFER
            && !config.is_none_or(has_short_window)
    }
}
