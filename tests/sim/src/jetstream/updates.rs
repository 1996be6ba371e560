//! Updates of the streams and consumers that have order by key or dead letters.
//!
//! An update only narrows what the planned configuration allows, so the promises of that one still
//! hold. The exception is [`OPTIONAL`]. After the faults, the planned configurations return.

use serde_json::{Value, json};

use super::plan::{DEAD, ORDERS, Plan, one_of};
use crate::dice::Dice;

/// The subject that an update may remove from a consumer's filters.
pub(crate) const OPTIONAL: &str = "orders.2";

/// The subject and the body of an API request.
type Request = (String, Value);

/// The requests that set the planned configurations.
pub(super) fn planned(plan: &Plan) -> Vec<Request> {
    let streams = [ORDERS, DEAD].into_iter().filter_map(|name| {
        let config = plan.streams.iter().find(|it| it["name"] == name)?;
        Some((format!("STREAM.UPDATE.{name}"), config.clone()))
    });
    let consumers = plan.consumers.iter().filter(|it| it["metadata"].is_object()).map(|config| {
        let name = config["durable_name"].as_str().unwrap_or_default();
        let body = json!({ "stream_name": ORDERS, "config": config, "action": "update" });
        (format!("CONSUMER.CREATE.{ORDERS}.{name}"), body)
    });
    streams.chain(consumers).collect()
}

pub(super) fn draw(plan: &Plan, dice: &mut Dice) -> Request {
    let mut all = planned(plan);
    let (subject, mut body) = all.swap_remove(dice.place(all.len()));
    match body["name"].as_str() {
        // The size refuses about half of the letters.
        Some(DEAD) if dice.chance(800_000) => body["max_msg_size"] = 430.into(),
        Some(DEAD) => {
            (body["max_msgs"], body["discard"]) = (one_of(dice, [-1, 1]).into(), "new".into())
        }
        Some(_) if body["retention"] == "limits" => {
            body["max_msgs"] = one_of(dice, [-1, 5, 50]).into()
        }
        Some(_) => body["max_msgs_per_subject"] = one_of(dice, [-1, 3]).into(),
        None => narrow(&mut body["config"], dice),
    }
    (subject, body)
}

fn narrow(config: &mut Value, dice: &mut Dice) {
    let (metadata, letters) = (&mut config["metadata"], "jetwake.dead_letter");
    match dice.below(6) {
        0 => metadata["jetwake.max_ack_pending_per_key"] = "1".into(),
        // All messages have the same first token.
        1 => metadata["jetwake.order_by"] = "1".into(),
        2 if metadata.get(letters).is_some() => metadata[letters] = "nowhere".into(),
        3 => config["max_ack_pending"] = 1.into(),
        4 => match config["filter_subjects"].as_array_mut().filter(|it| !it.is_empty()) {
            Some(filters) => filters.retain(|it| it != OPTIONAL),
            None => config["filter_subjects"] = json!(["orders.0", "orders.1", "orders.timer"]),
        },
        _ => config["description"] = "updated".into(),
    }
}
