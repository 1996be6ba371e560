//! Times publishes, from their arrival in the event loop to their acks.

use std::collections::BTreeMap;

use bytes::Bytes;
use jetwake::command::ClientCommand;
use jetwake::event::ClientEvent;
use jetwake::ids::GroupId;
use jetwake::internals::names::Names;
use jetwake::time::{Duration, Time};

use crate::latency::Latencies;

/// The time after which a publish that is being timed is assumed to get no ack.
const ACK_TIMEOUT: Duration = Duration::from_secs(10);

/// The commit latencies of a node's groups.
#[derive(Default)]
pub struct Commits {
    pub(crate) groups: BTreeMap<GroupId, Latencies>,
    /// The reply subject and arrival time of the one NATS client's publish that is being timed.
    timed: Option<(Bytes, Time)>,
}

impl Commits {
    /// Drops the statistics of a closed group.
    pub fn closed(&mut self, group: GroupId) {
        self.groups.remove(&group);
    }

    /// Records the latency of a publish if its answer is an ack, and returns whether it is.
    pub fn answered(&mut self, group: GroupId, latency: Duration, answer: &[u8]) -> bool {
        // An ack is recognized by its first key, as there is no time to parse each one.
        let is_ack = answer.starts_with(br#"{"stream""#);
        is_ack.then(|| self.groups.entry(group).or_default().observe(latency)).is_some()
    }

    /// Starts timing a NATS client's publish, unless one is being timed. Matching every ack to its
    /// publish would take a lookup for each message.
    pub fn received(&mut self, now: Time, events: &[ClientEvent]) {
        if self.timed.as_ref().is_none_or(|(_, since)| now.since(*since) > ACK_TIMEOUT) {
            self.timed = events.iter().find_map(|event| {
                let ClientEvent::Message(message) = event else { return None };
                let is_publish = !message.reply.is_empty() && !message.subject.starts_with(b"$JS.");
                is_publish.then(|| (Bytes::copy_from_slice(&message.reply), now))
            });
        }
    }

    /// Records the latency of the timed publish if this command acknowledges it.
    pub fn sent(&mut self, now: Time, command: &ClientCommand, names: &Names) {
        if let ClientCommand::Publish(ack) = command
            && let Some((_, since)) = self.timed.take_if(|(reply, _)| *reply == ack.subject)
            && ack.payload.starts_with(br#"{"stream""#)
            && let Ok(json) = serde_json::from_slice::<serde_json::Value>(&ack.payload)
            && let Some(group) = json["stream"].as_str().and_then(|it| names.group(it.as_bytes()))
        {
            self.groups.entry(group).or_default().observe(now.since(since));
        }
    }
}
