//! The streams and consumers of a run, as the JSON that a client sends to create them.

use serde_json::{Value, json};

use crate::dice::Dice;

/// The stream that clients publish to and consume, with the subjects `orders.0` to `orders.2`.
pub(crate) const ORDERS: &str = "ORDERS";
/// The stream of the key-value bucket `B`.
pub(crate) const BUCKET: &str = "KV_B";

const MILLISECOND: u64 = 1_000_000;

/// The configurations of a run.
#[derive(Debug)]
pub(crate) struct Plan {
    pub(crate) streams: Vec<Value>,
    /// The consumers of [`ORDERS`].
    pub(crate) consumers: Vec<Value>,
}

fn one_of<T: Copy, const N: usize>(dice: &mut Dice, choices: [T; N]) -> T {
    choices[dice.place(N)]
}

impl Plan {
    pub(crate) fn draw(machines: usize, dice: &mut Dice) -> Self {
        let retention = one_of(dice, ["limits", "limits", "workqueue", "workqueue", "interest"]);
        let max_msgs = if retention == "limits" { one_of(dice, [-1, -1, 20]) } else { -1 };
        let mut streams = vec![
            json!({
                "name": ORDERS, "subjects": ["orders.*"], "retention": retention,
                "max_msgs": max_msgs,
            }),
            json!({
                "name": BUCKET, "subjects": ["$KV.B.>"], "discard": "new", "allow_direct": true,
                "max_msgs_per_subject": one_of(dice, [1, 5]),
            }),
        ];
        // Other retention policies remove messages regardless of copies in this cluster.
        let mut origins = vec![json!({ "name": BUCKET })];
        if retention == "limits" {
            let filter = one_of(dice, ["", "", "orders.1"]);
            origins.push(json!({ "name": ORDERS, "filter_subject": filter }));
        }
        let origin = &origins[dice.place(origins.len())];
        // The server copies this from an origin that exists, which would change a repeated request.
        let direct = origin["name"] == BUCKET;
        streams.push(json!({ "name": "MIRROR", "mirror": origin, "mirror_direct": direct }));
        // With a limit, the positions in the origins must outlast the messages.
        let max_msgs = one_of(dice, [-1, -1, 1]);
        streams.push(json!({ "name": "MERGED", "sources": origins, "max_msgs": max_msgs }));
        for stream in &mut streams {
            stream["num_replicas"] = one_of(dice, [1, 3, 3, 3, 3, 5]).min(machines).into();
        }
        // The filters of a work queue's consumers must not overlap.
        let filters: &[&[&str]] = match dice.below(4) {
            0 => &[&["orders.0"], &["orders.1", "orders.2"]],
            1 if retention != "workqueue" => &[&[], &["orders.1"]],
            _ => &[&[]],
        };
        let consumers = filters.iter().enumerate();
        let consumers = consumers.map(|(at, filters)| draw_consumer(at, filters, retention, dice));
        Self { streams, consumers: consumers.collect() }
    }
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
    config["max_deliver"] = one_of(dice, [-1, -1, -1, 1, 3]).into();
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
