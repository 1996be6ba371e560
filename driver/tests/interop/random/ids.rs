//! The ids of a script's messages. A restart makes nats-server forget those of removed messages, which
//! jetwake keeps. Such an id therefore gets another name, and the id of a stored message stays as it is.

use std::collections::BTreeMap;

use serde_json::Value;

use super::script::Step;
use super::view::View;

const FIELD: &str = "Nats-Msg-Id";

/// The present name of each id that the script has used.
#[derive(Default)]
pub(super) struct Ids(BTreeMap<String, String>);

impl Ids {
    fn name(&mut self, id: &str) -> String {
        self.0.entry(id.into()).or_insert_with(|| id.into()).clone()
    }

    /// Puts the present names into a publish or a batch.
    pub(super) fn rename(&mut self, step: &mut Step) {
        if let Some(Value::String(id)) = step.options.get_mut(FIELD) {
            *id = self.name(id);
        }
        if let Some(Value::String(messages)) = step.options.get_mut("messages") {
            let renamed = messages.split(' ').map(|message| match message.split_once(FIELD) {
                Some((start, id)) => format!("{start}{FIELD}:{}", self.name(&id[1..])),
                None => message.into(),
            });
            *messages = Vec::from_iter(renamed).join(" ");
        }
    }

    /// Gives up each name that some stream does not store.
    pub(super) fn restart(&mut self, streams: &BTreeMap<String, View>) {
        for name in self.0.values_mut() {
            let has = |view: &View| view.messages.values().any(|it| it["headers"][FIELD] == **name);
            if !streams.values().all(has) {
                name.push('r');
            }
        }
    }
}
